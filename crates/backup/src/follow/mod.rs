//! A continuous backup's protocol and contents. It does no I/O of its own.
//!
//! A *chain* is a full backup followed by increments, each of which ends in an *instant*. The
//! [`Follower`] of a chain builds the requests, and turns each response into the bytes to store. A
//! [`Fold`] reads those bytes back, and an [`Extraction`] turns them into an ordinary backup.
//!
//! ```text
//! response   begin instant listed* missing* (queue | edits)* definitions* state-end message* end
//! stored     begin (deleted | missing | queue | edits | definitions | reused-text)* state-end message* end
//! ```
//!
//! Message frames hold only records and positions. The first instant has the sections of an ordinary
//! backup, and in each later one a queue's positions ascend.
//!
//! Invariant: positions can be reused, so a source continues a queue only from its own copy of the
//! previous instant, or from a message whose contents it has compared.
//!
//! Cost: a follower holds the definitions and each queue's ranges of positions. A fold also holds keys
//! and delivery states. Neither holds more than one message body.

mod extraction;
mod fold;
mod followed_queue;
mod follower;
mod holders;
mod increment;
mod live_ranges;
mod request;
#[cfg(test)]
mod tests;
mod text_patch;

pub use extraction::Extraction;
pub use fold::{Fold, FoldError};
pub use follower::{Follower, InstantSummary, Received};
pub use holders::{ChainError, Holder, Holders, needed_holders};
pub use increment::{FollowError, Increment, InstantHeader};
pub use request::{FollowRequest, Witness};
