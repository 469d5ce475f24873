//! The sockets that clients and local commands connect to, and TLS for clients.

pub(crate) mod listener;
pub(crate) mod local;
mod subject;
pub(crate) mod tls;
