//! Handlers that examine the routing table and its history.

pub(crate) mod diff;
pub(crate) mod explain;
mod history;
pub(super) mod routes;
mod undo;
