//! Shovels and federation. A *link* is an AMQP client inside the broker that consumes from a
//! source and publishes to a destination: a shovel, or one federated exchange or queue with one of
//! its upstreams. Links are unrelated to the peer links between nodes.
//!
//! | module | job |
//! |---|---|
//! | `definition` | parses and validates parameters and URIs |
//! | `settings`, `host` | what a link may dial, and what it needs from its node |
//! | `plan` | derives all links, and the node that runs each, from the routing table, and limits their number |
//! | `authority` | whose rights a link has, and which permissions it needs |
//! | `client` | an AMQP connection, which several links may share |
//! | `status` | what a running link reports |
//! | `run` | the task of one link |
//! | `supervisor` | starts and stops this node's tasks to match the plan |
//!
//! # Invariants
//!
//! - A node runs a link only while it holds its lease and the plan names it.
//! - In `on-confirm` mode, a delivery is acknowledged only after the destination has confirmed it.
//! - Within this cluster, a link has only the rights of its authors.
//! - A link requeues no delivery because its destination fails, unless it halts.
//! - A link halts if its source keeps failing on the same message, or before a repeated failure
//!   would exceed a known delivery limit.
//! - A message keeps its AMQP 1.0 sections unless it crosses a network in AMQP 0-9-1. A shovel that
//!   can see the fields which this would drop halts instead, unless its definition names that protocol.
//! - No error, log line or status contains a password.
//! - A link's memory is bounded, whatever its peers send.
//!
//! Time comes from tokio and sockets from a [`Dialer`], so that links can be simulated.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod authority;
mod client;
mod definition;
mod host;
mod plan;
mod run;
mod settings;
mod status;
mod supervisor;

pub use authority::{
    Authority, Denial, Permission, PermissionCheck, PermissionError, Requirement, UserDenial,
};
pub use client::ConnectionPool;
pub use definition::credentials::hide_credentials;
pub use definition::shovel::{Destination, Shovel, Source};
pub use definition::upstream::{POLICY_KEYS, Upstream};
pub use definition::uri::{Address, Uri, Uris};
pub use definition::uri_query::{KeyPassword, TlsOptions};
pub use definition::{DefinitionError, Parameter};
pub use host::{Dialer, Host, LocalRouting, QueueState, Stream};
pub use plan::{
    Definition, Fate, Federated, Forecast, LimitError, Link, LinkId, LinkKind, Runner,
    check_limits, own_queue_here, plan,
};
pub use settings::{HostPattern, InvalidHostPattern, NotAllowed, Settings};
pub use status::{Backlog, End, Failure, Phase, Report, Status, Totals};
pub use supervisor::Supervisor;

/// The client property `product` of a link's connections, by which Warren nodes recognize them.
pub const PRODUCT: &str = "Warren";
/// The client property with which a link proves that it empties an in-memory queue of some node.
pub const DRAIN_TICKET: &str = "warren_drain_ticket";
/// The start of the name of the durable queue through which a shovel consumes from an exchange.
pub const SHOVEL_QUEUE_PREFIX: &str = "shovel: ";
