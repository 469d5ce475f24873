//! The state machine of one MQTT 3.1, 3.1.1 or 5.0 connection. It calls its node through
//! [`warren_session_host::Host`], and does no I/O.
//!
//! An MQTT session consists of ordinary queues and bindings, which [`warren_model::mqtt`] names, so it
//! can resume on any node. The routing table knows which connection has each client id, and its will.
//! Retained messages and the packet identifiers of QoS 2 are in the virtual host's two stores.
//!
//! - `codec` decodes and encodes packets.
//! - `message` converts between MQTT's messages and stored ones.
//! - `subscriptions` has a session's filters, and their bindings.
//! - `connection` has the [`Connection`].

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod codec;
mod connection;
mod failure;
mod message;
mod subscriptions;

pub use codec::Version;
pub use connection::{Conditions, Config, Connection, Ownership};
pub use failure::reason;
