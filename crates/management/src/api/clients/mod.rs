//! Handlers for the connections, channels, sessions and consumers of clients.

pub(crate) mod channels;
pub(crate) mod connections;
pub(crate) mod consumers;
pub(crate) mod pages;
pub(super) mod routes;
pub(super) mod schemas;
mod sessions;
mod suspension;
