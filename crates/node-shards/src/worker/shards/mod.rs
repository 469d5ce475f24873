//! A worker's shard replicas: connects each to its Raft group, and executes its disk work.

pub(super) mod backup;
pub(super) mod leading;
pub(super) mod log_retention;
pub(super) mod log_space;
pub(super) mod persistence;
pub(super) mod raft_adapter;
pub(super) mod reads;
pub(super) mod scrub;
pub(super) mod snapshots;
