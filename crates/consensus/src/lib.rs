//! Raft groups of a Warren node, built on openraft.
//!
//! There are two kinds of group:
//! - The **metadata group** ([`Metadata`]) has every node as a member and replicates the routing
//!   table ([`SharedTable`]). A node may route messages only while it holds a lease from the
//!   group's leader, so a stale table is never used.
//! - Each **shard group** ([`Shards`]) replicates the contents of many durable queues to a few
//!   nodes. The node supplies its state through the [`Replica`] trait.
//!
//! [`DataGenerations`] wraps the storage that both kinds use, and detects at startup whether the
//! node's data was rolled back, for example by restoring a backup.
//!
//! The crate may depend on `model`, `routing`, `placement`, `storage` and `transport`.
//!
//! # Flow of a metadata change
//! [`Metadata::propose`] queues a command in this node's `Proposer`, which sends it to the leader.
//! The leader's `ProposalBatcher` combines all pending proposals into one log entry, and openraft
//! replicates it. Each node applies the entry to its table and reports its applied index to the
//! leader. The leader's `LeaseTable` withholds the acknowledgement until every node that may route
//! has applied the entry, so an acknowledged change is visible on all of them.
//!
//! # Invariants
//! - Nodes with equal applied indexes have equal tables, including
//!   [`warren_routing::Table::digest`]. Nodes compare their digests, and one that differs from the
//!   majority does not route.
//! - When a proposal is acknowledged, every node for which [`Metadata::may_route`] is true has
//!   applied it. The module of `LeaseTable` gives the safety argument.
//! - A proposal is applied at most once, and one node's proposals are applied in call order.
//! - A cluster is bootstrapped once, by the node whose name sorts first, and only when all
//!   configured nodes are connected and none has ever belonged to a cluster. A node that loses its
//!   data joins as a new member with a new id.
//! - After a start, a node neither votes nor accepts entries in any group until its peers have
//!   confirmed that they know of no newer generation of its data.
//! - No node is marked up or routes while its table is below
//!   [`warren_model::FeatureLevel::OLDEST_SERVED`].
//!
//! # Time and randomness
//! Time comes from tokio and a [`LeaseClock`], and randomness from [`Config::seed`]. Blocking work goes
//! through a [`BlockingPool`]. The code therefore runs unchanged in the simulator.
// rkyv's derive generates `Archived*` types that cannot be documented.
#![allow(missing_docs)]
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod health;
mod metadata;
pub mod offline;
mod raft;
mod recovery;
mod repair;
mod replay_rules;
mod shards;
#[cfg(test)]
mod tests;

pub use health::election_log::ElectionLog;
pub use health::successor::{Fitness, TransferReason};
pub use health::{DiskState, NodeHealth};
pub use metadata::{
    Config, MemberStatus, Metadata, MetadataHooks, OpenError, PeerRefusal, ProposalTimeout,
    ProposeError, Proposed, SharedTable, Status, WrongName, has_stored_cluster,
};
pub use raft::blocking::BlockingPool;
pub use raft::leadership::heartbeat_schedule::HeartbeatSchedule;
pub use raft::leadership::lease_clock::LeaseClock;
pub use raft::shared_bodies::{BatchId, BatchLocator, BodyCache, BodySpan, SharedBody};
pub use raft::snapshot_sender::{IncrementalSnapshot, ShardSnapshot};
pub use recovery::{
    DataGenerations, DataHistory, GenerationEvidence, PeerHistories, RollbackStatus,
    StateComparison, StateDifference, StateSample, StoredGenerations, Verdict,
};
pub use repair::RepairOutcome;
pub use shards::{
    ChangeError, Committed, ElectionStatus, Leadership, LogPosition, Replica, ReplicaStatus,
    ShardOpenError, ShardStatus, Shards, ShardsConfig,
};
