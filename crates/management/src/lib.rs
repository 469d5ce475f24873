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
//! A module imports only from modules earlier in this list: `error`, `limits`, `names`,
//! `exposition`, `json`, `server`, `auth`, `route`, `openapi`, `api`, `metrics`, `ui`, `router`,
//! `serve`, `local`.
//!
//! # Invariants
//!
//! - Except for the UI's static files, every route is declared once, with its access rule, in the
//!   `routes.rs` beside its handler.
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
//! This crate may depend on `warren-node`, the crates below it, and `warren-amqp091-client`. Only binaries
//! depend on it.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod api;
mod auth;
mod error;
mod exposition;
mod json;
mod limits;
mod local;
mod metrics;
mod names;
mod openapi;
mod route;
mod router;
mod serve;
mod server;
mod ui;

pub use api::cluster::log::LogWriter;
pub use api::definitions::export::export_definitions;
pub use api::definitions::startup::{DefinitionsError, DefinitionsFile, import_files};
pub use api::messages::transfer::export_message;
pub use auth::locality::{FORWARDING_HEADERS, as_remote, is_loopback_origin};
pub use local::LocalApi;
pub use router::{Routes, router};
pub use serve::{serve, serve_with};
pub use server::slot::{ConnectionSlot, ConnectionSlots};
