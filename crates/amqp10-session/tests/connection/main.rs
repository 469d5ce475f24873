//! Tests of the connection's state machine, with a fake host and a client that checks every frame.

#![allow(clippy::unwrap_used, clippy::wildcard_enum_match_arm)]

mod exercise;
mod handshake;
mod host;
mod life_cycle;
mod management;
mod monitor;
mod order;
mod peer;
mod pressure;
mod random;
mod receiving;
mod sending;
