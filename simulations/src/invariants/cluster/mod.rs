//! The invariants of nodes, Raft groups and shard placement.

pub(super) mod availability;
pub(super) mod committed_entries;
pub(super) mod forced_recovery;
pub(super) mod isolated_leaders;
pub(super) mod lagging_nodes;
pub(super) mod leaders;
pub(super) mod levels;
pub(super) mod memory;
pub(super) mod moves;
pub(super) mod overload;
pub(super) mod placement;
pub(super) mod space;
pub(super) mod suspensions;
