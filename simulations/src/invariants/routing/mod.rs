//! The invariants of the routing table and of exchanges.

pub(super) mod binding_counts;
pub(super) mod declares;
pub(super) mod digests;
pub(super) mod exclusives;
pub(super) mod hash_ring;
pub(super) mod history_replay;
pub(super) mod homes;
pub(super) mod patterns;
pub(super) mod routing_history;
