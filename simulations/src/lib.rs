//! Deterministic simulation of whole Warren clusters under faults. One seed always produces the
//! same history.
//!
//! [`Options::from_seed`] derives a run from its seed: cluster size, latencies, workloads and
//! faults. [`run`] creates the hosts on turmoil, steps them, injects the faults on schedule and
//! performs the final checks. Nodes run the production code; only UDP, TCP, the clock and the disk
//! are simulated. Clients speak AMQP through [`client`]. All observations go to the [`oracle`],
//! which checks them against the [`invariants`]. The first violation ends the run, and a [`Report`]
//! describes the result.
//!
//! All randomness comes from the seed, and no decision depends on the real clock. The simulator
//! binary also seeds the system randomness that libraries use (TLS keys, hash seeds). Without that
//! a run is still valid, but may not repeat byte for byte.
//!
//! This crate may depend on the node, management and client crates and on everything below them. No
//! production crate depends on it.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod certificates;
pub mod client;
mod cluster;
pub mod coverage;
pub mod faults;
pub mod invariants;
mod message;
mod operator;
pub mod options;
pub mod oracle;
mod placement;
pub mod random_operator;
mod run;
pub mod timeline;
pub mod workloads;

pub use certificates::Certificates;
pub use options::Options;
pub use run::{Report, run};
pub use timeline::Detail;
