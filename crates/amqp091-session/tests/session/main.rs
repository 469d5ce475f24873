//! Tests of the session against a fake host that records calls and replies under the test's
//! control.

#![allow(clippy::unwrap_used, clippy::wildcard_enum_match_arm)]

mod cancellation;
mod channels;
mod closing;
mod declares;
mod delivery;
mod fragmentation;
mod handshake;
mod header_fit;
mod host;
mod hostile;
mod operations;
mod peer;
mod pipeline;
mod prefetch;
mod publishing;
mod reply_to;
mod stats;
mod transactions;
