//! Tests of the HTTP API against a real node in this process.
//!
//! They form a single test binary, because each separate binary would have to link the whole node
//! again.

#![allow(clippy::unwrap_used, missing_docs)]

mod administrators;
mod api;
mod checks;
mod common;
mod connections;
mod definitions;
mod fields;
mod limits;
mod logins;
mod messages;
mod metrics;
mod openapi;
mod page;
mod parameters;
mod policies;
mod publishing;
mod rights;
mod shelves;
mod transfer;
mod vhost_details;
mod wire;
