//! The shard groups: any number of Raft groups per node, each of which replicates one shard's
//! state. A shard holds the contents of many durable queues.
//!
//! # Flow
//! [`Shards::open`] runs a group on the node's log store, with a [`Replica`] that owns the shard's
//! state. On one node the replica receives [`Leadership::Leading`], and that node proposes entries
//! with [`Shards::propose`]. openraft replicates them on the transport's `Shard` class, and every
//! replica receives them once they are committed.
//!
//! # Invariants
//! - All replicas of a shard receive identical entries in identical order, each once, or a snapshot
//!   that replaces them.
//! - Leadership changes are ordered with entries: a replica becomes leader only after it has
//!   received all entries of earlier terms.
//! - Only entries that the replica has released and checkpointed are purged from the log. openraft
//!   purges and takes snapshots only on request.
//! - A group whose storage fails stops without affecting the others, and reports the failure in its
//!   status. A damaged log entry stops no group.
//!
//! # Cost
//! An entry wakes no task of this module: it is passed to openraft within `propose` and to the
//! replica within `apply`. It is copied once when encoded for the log, and once per follower if
//! several entries are packed into one append. An idle group wakes no task at all.

mod append_space;
mod config;
mod damage;
mod election_status;
mod epoch;
mod group;
mod handle;
mod heartbeats;
mod leader_monitor;
mod leadership;
mod lease;
mod machine;
mod membership;
mod pending_appends;
mod proposals;
mod replica;
mod replica_feed;
mod serve;
mod snapshots;
mod status;
#[cfg(test)]
mod tests;

pub use config::{ChangeError, ShardOpenError, ShardsConfig};
pub use election_status::{ElectionStatus, LogPosition};
pub use handle::Shards;
pub use replica::{Committed, Leadership, Replica};
pub(crate) use replica_feed::ShardPosition;
pub use status::{ReplicaStatus, ShardStatus};
