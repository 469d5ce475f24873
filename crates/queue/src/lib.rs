//! Queues as pure state machines: no I/O, no clock.
//!
//! - [`shard`] is what every replica keeps: an [`index`] for each queue, changed by the [`entry`]s
//!   of the shard's log. It knows nothing of rules or consumers.
//! - `queue` is one queue as its leader serves it: which message goes to whom, and what its rules
//!   do to it. It works on positions, and reads a record only when it needs one.
//! - [`leader`] serves all queues of a shard, or a lane's queues that are not replicated. It turns
//!   what sessions say ([`wire_messages`]) into entries, deliveries and answers.
//!
//! Invariant: the leader decides, and the log has the result. A follower never looks at a clock or
//! a policy, so replicas cannot disagree about either.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod calls;
pub mod cause;
mod codec;
pub mod death;
pub mod entry;
#[cfg(test)]
mod golden;
pub mod headers;
pub mod index;
pub mod leader;
pub mod mark;
pub mod marks;
pub mod numbers;
mod queue;
pub mod refusals;
pub mod shard;
pub mod stored;
#[cfg(test)]
mod testing;

pub use numbers::MessageCounts;
pub use queue::{DeadLetter, DeadLetterOutcome, PARKED_MAX};
