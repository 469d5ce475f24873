//! A node's HTTP API: RabbitMQ's management API, health checks, Prometheus metrics, routing table
//! diagnostics and the management UI.
//!
//! The server binary calls [`serve`] or [`serve_with`], which accept connections and pass requests
//! to the [`router`]. Middleware authenticates the user and checks the operation's access rule. The
//! handler then reads the node's routing table (its replica of the cluster metadata) or proposes a
//! command, and responds with JSON. Bodies and errors use RabbitMQ's format
//! (`{"error": …, "reason": …}`) so that RabbitMQ's tools work. [`LogWriter`] captures recent log
//! lines for `GET /api/log`.
//!
//! # Layers
//!
//! A module imports only from modules earlier in this list: `error`, `exposition`, `json`,
//! `server`, `auth`, `openapi`, `api`, `metrics`, `ui`, `router`, `serve`.
//!
//! # Invariants
//!
//! - Except for the UI's static files, a route is served only if the operations table has an access
//!   rule for it.
//! - Definitions are read only from a routing table that includes every change acknowledged so far.
//!   Otherwise the response is 503.
//! - The routing table is locked for at most `CHUNK_SIZE` items at a time.
//! - Every request has a timeout, which starts after authentication.
//! - Publishing, getting and purging require the user's AMQP permissions.
//!
//! # Differences from RabbitMQ
//!
//! Counts and rates are fetched from the queue leaders on each request. Any node responds for the
//! whole cluster and omits nodes that do not respond in time.
//!
//! # Dependencies
//!
//! This crate may depend on `warren-node`, the crates below it, and `warren-client`. Only binaries
//! depend on it.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod api;
mod auth;
mod error;
mod exposition;
mod json;
mod metrics;
mod openapi;
mod router;
mod serve;
mod server;
mod ui;

pub use api::cluster::log::LogWriter;
pub use api::definitions::export::export_definitions;
pub use api::definitions::startup::{DefinitionsError, DefinitionsFile, import_files};
pub use api::messages::transfer::export_message;
pub use router::router;
pub use serve::{serve, serve_with};

use error::Error;
use std::sync::Arc;
use std::time::Duration;
use warren_node::Node;

/// Maximum number of queues or bindings read under one lock of the routing table. There may be a
/// million of them, and the lock delays applying log entries, which in turn delays heartbeats.
const CHUNK_SIZE: usize = 512;
/// Timeout for requests to other nodes.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for committing and applying a metadata change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum length of a name, as in RabbitMQ.
const NAME_BYTES_MAX: usize = 255;

/// Extractor for the node, which is the state shared by all handlers.
type NodeState = axum::extract::State<Arc<Node>>;

/// Rejects a name that does not fit in an AMQP short string. `label` names it in the error.
fn check_name(label: &str, name: &str) -> Result<(), Error> {
    if name.len() <= NAME_BYTES_MAX {
        return Ok(());
    }
    Err(Error::bad_request(format!(
        "the {label} is too long: {} bytes, maximum {NAME_BYTES_MAX}",
        name.len()
    )))
}

/// Resolves an exchange name from a path or parameter: `amq.default` denotes the default exchange,
/// whose name is empty.
fn exchange_name(name: &str) -> &str {
    if name == "amq.default" { "" } else { name }
}
