//! Tests of the HTTP API against a real node in this process.
//!
//! They form a single test binary, because each separate binary would have to link the whole node
//! again.

#![allow(clippy::unwrap_used, missing_docs)]

mod administrators;
mod api;
mod browse;
mod checks;
mod common;
mod connections;
mod doctor;
mod export_import;
mod fields;
mod limits;
mod logins;
mod messages;
mod metrics;
mod parameters;
mod policies;
mod publishing;
mod request_guards;
mod rights;
mod tools;
mod topology;
mod ui;
mod vhost_details;
mod wire;
