//! The adapter between openraft and Warren's storage and transport. The metadata group and the
//! shard groups share it.

pub(crate) mod blocking;
pub(crate) mod bulk;
pub(crate) mod entry;
pub(crate) mod flow_control;
pub(crate) mod in_order;
pub(crate) mod leadership;
pub(crate) mod log;
pub(crate) mod messages;
pub(crate) mod metadata_backlog;
pub(crate) mod network;
pub(crate) mod position;
mod runtime;
pub(crate) mod serve;
pub(crate) mod shared_bodies;
pub(crate) mod snapshot_data;
pub(crate) mod snapshot_sender;
mod timeout_backoff;
mod types;
pub(crate) mod wire;

pub(crate) use types::*;
