//! Drives a session with hand-built frames and a host that records its calls.

#![allow(clippy::unwrap_used)]

mod chunks;
mod consuming;
mod fuzz;
mod groups;
mod handshake;
mod hostile;
mod peer;
mod publishing;
mod sub_batches;
