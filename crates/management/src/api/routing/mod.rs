//! Handlers that examine the routing table.

pub(crate) mod diff;
pub(crate) mod explain;
pub(super) mod routes;
