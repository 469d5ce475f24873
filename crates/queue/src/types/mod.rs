//! The values that log entries, replicas and the leader share, with their stored formats.

pub(crate) mod annotations;
pub mod cause;
pub(crate) mod dead_letter_source;
pub mod delivery_state;
pub mod discard;
pub(crate) mod horizon;
pub(crate) mod keys;
pub(crate) mod load;
mod paged_map;
pub(crate) mod refused_items;
pub(crate) mod ttl_history;
pub(crate) mod wait_times;

/// The first position of a queue. Position 0 is never used.
pub(crate) const FIRST_POSITION: u64 = 1;
