//! Tests of peer connections, on loopback and on simulated networks.

#![allow(clippy::unwrap_used)]

mod authentication;
mod bottleneck;
mod common;
mod links;
mod networks;
mod resolver;
#[cfg(feature = "turmoil")]
mod simulated;
mod threads;
mod tls;
mod traffic;
