//! Handlers for the cluster, its nodes and the placement of its shards.

pub(crate) mod availability;
pub(crate) mod feature_flags;
pub(crate) mod log;
pub(crate) mod log_level;
pub(crate) mod lost_shards;
pub(crate) mod membership;
pub(crate) mod nodes;
pub(crate) mod overview;
pub(crate) mod replicas;
pub(crate) mod ring;
pub(crate) mod ring_settings;
pub(super) mod routes;
mod schemas;
pub(crate) mod status;
mod top;
pub(crate) mod totals;
pub(crate) mod watermarks;
