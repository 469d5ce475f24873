//! Handlers that examine the routing table and its history.

pub(crate) mod diff;
pub(crate) mod explain;
pub(super) mod history;
pub(super) mod routes;
mod undo;
