//! Access to the Raft groups of a stopped node: reading them to the end of their logs, and making
//! the node their only voter.
//!
//! A stopped node does not know which of its entries were committed, so all of them count. Among
//! several copies of a group, the one with the highest [`LogEnd`] has every committed entry that any
//! of them has, as in a Raft election.
//!
//! Rewriting a membership breaks Raft's guarantees towards the former members. The caller must
//! rewrite the metadata group too, whose new cluster id keeps them out.

mod checkpoint;
mod metadata;
mod shard;

pub use checkpoint::{checkpointed_entry, verify_checkpoint};
pub use metadata::StoredMetadata;
pub use shard::{StoredShardLog, discard_shard, make_sole_voter};

use crate::raft::LogId;

/// How far one copy of a group reaches. Only copies of the same group are comparable.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LogEnd(LogId);
