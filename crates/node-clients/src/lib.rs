//! Client connections, from the socket to the messages sent to queue leaders. A session is the
//! state of one connection.
//!
//! A protocol is a state machine in a crate without I/O, and an adapter that runs it here:
//! [`amqp091`], [`amqp10`], [`stomp`] or [`stream`]. The other modules import no protocol and no adapter, which
//! the rules check of `xtask` enforces:
//! - [`driver`] is the connection's task: socket, inbox, timers, heartbeats and shutdown.
//! - [`adapter`] joins the driver, a session that uses queues, and its host.
//! - [`header`] distinguishes the versions of AMQP, which share their ports.
//! - [`identity`] has the login, its renewal and expiry, and the connection limits.
//! - [`topology`] checks permissions and declarations.
//! - [`host`] has publishes, requests to queues, consumers and their failover.
//! - [`unread`] bounds the deliveries that clients have not read.
//! - [`lease`] and [`events`] follow the node's lease and the event exchange's bindings.
//! - [`registry`] lists the open connections for the admin API, and [`sockets`] limits their number.
//!
//! A connection starts in the 0-9-1 adapter. After a header of 1.0, the driver passes the socket, the inbox
//! and the running handshake timeout on. The stream protocol uses only the driver and the identity.
//! A new protocol also needs a variant of `ClientProtocol`, and rows in the server's listener table.

#![allow(
    missing_docs,
    reason = "most items are public only for the other crates of a node"
)]
#![allow(
    rustdoc::private_intra_doc_links,
    reason = "these pages are read with their private items"
)]
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod adapter;
pub mod amqp091;
pub mod amqp10;
pub mod driver;
mod events;
mod header;
mod host;
pub mod identity;
mod lease;
pub mod mqtt;
pub mod registry;
pub mod sockets;
pub mod stomp;
pub mod stream;
pub mod topology;
pub mod unread;

pub use driver::CLOSE_TIMEOUT;

use registry::Registry;
use std::sync::Arc;
use warren_node_core::alarms::Alarms;
use warren_node_core::auth::AccessControl;
use warren_node_core::cluster::Cluster;
use warren_node_core::cluster::messaging::Messenger;
use warren_node_core::proposals::Proposer;
use warren_node_core::publish::PublishHandles;
use warren_node_core::stats::Counters;
use warren_node_core::streams::Streams;

/// What client connections use of the rest of the node.
pub struct ConnectionHandles {
    pub cluster: Arc<Cluster>,
    pub messenger: Arc<Messenger>,
    pub counters: Arc<Counters>,
    pub access: Arc<AccessControl>,
    pub alarms: Arc<Alarms>,
    pub proposer: Proposer,
    pub publish: Arc<PublishHandles>,
    pub streams: Arc<Streams>,
    pub registry: Arc<Registry>,
    pub suspected_peers: topology::cleanup::SuspectedPeers,
    pub unread: unread::UnreadTotals,
    /// Each deletion of a session's exclusive queues holds a read lock. A stopping node takes the
    /// write lock before it publishes its last events.
    pub exclusive_deletions: Arc<tokio::sync::RwLock<()>>,
}
