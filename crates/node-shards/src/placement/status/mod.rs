//! The status model: each shard's actual voters and their progress, gathered from all reachable
//! nodes. Status routes, health checks, the doctor, the log and the guards of dangerous commands
//! all read it.
//!
//! The routing table records only where replicas should be, and the leader directory only what has
//! been announced. Neither shows that a shard has lost its replicas.
//!
//! Each node describes its own replicas ([`report`]). [`survey`] collects those reports, [`shard`]
//! derives a [`shard::ShardHealth`] from them without I/O, and [`loss`] decides whether a shard is
//! lost for good. [`intact_copies`] decides whether this node may give up its data.
//!
//! Invariants:
//! - A shard is available only if its leader has responded, and a majority of each voter set
//!   responds to that leader.
//! - A shard is lost only if no node that could help it to a leader is unaccounted for.
//!
//! Cost: one request per node, or two if a node does not respond. A report has one entry per replica.

mod intact_copies;
pub mod loss;
pub(crate) mod report;
pub mod shard;
pub mod survey;
#[cfg(test)]
mod tests;
