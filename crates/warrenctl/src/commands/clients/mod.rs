//! Commands for connected clients: their connections, channels and consumers.

pub mod channel;
pub mod connection;
pub mod consumer;
