//! Tests of the connection's state machine, with a fake host.

#![allow(clippy::unwrap_used, clippy::wildcard_enum_match_arm)]

mod exercise;
#[path = "../../../amqp10-session/tests/connection/host.rs"]
mod host;
mod order;
mod peer;
mod random;
