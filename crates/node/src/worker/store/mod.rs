//! Persistence of a worker's shards: checkpoints, snapshots and stored messages.

pub(crate) mod checkpoints;
pub(crate) mod snapshot;
pub(crate) mod state_keys;
pub(crate) mod stored_messages;
