//! Tests of the connection's state machine, with a fake host.

#![allow(clippy::unwrap_used, clippy::wildcard_enum_match_arm)]

mod exercise;
#[allow(dead_code, reason = "the tests use a part of this host")]
#[path = "../../../amqp10-session/tests/connection/host.rs"]
mod host;
mod peer;
mod random;
mod retained;
