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

mod adapter;
pub(crate) mod amqp091;
pub(crate) mod amqp10;
mod driver;
mod events;
mod header;
mod host;
mod identity;
mod lease;
pub(crate) mod mqtt;
pub(crate) mod registry;
pub(crate) mod sockets;
pub(crate) mod stomp;
pub(crate) mod stream;
mod topology;
mod unread;

pub(crate) use driver::CLOSE_TIMEOUT;

use crate::alarms::Alarms;
use crate::auth::AccessControl;
use crate::cluster::Cluster;
use crate::cluster::messaging::Messenger;
use crate::proposals::Proposer;
use crate::publish::PublishHandles;
use crate::stats::Counters;
use crate::streams::Streams;
use registry::Registry;
use std::sync::Arc;

/// What client connections use of the rest of the node.
pub(crate) struct ConnectionHandles {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) messenger: Arc<Messenger>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) access: Arc<AccessControl>,
    pub(crate) alarms: Arc<Alarms>,
    pub(crate) proposer: Proposer,
    pub(crate) publish: Arc<PublishHandles>,
    pub(crate) streams: Arc<Streams>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) suspected_peers: topology::cleanup::SuspectedPeers,
    pub(crate) unread: unread::UnreadTotals,
    /// Each deletion of a session's exclusive queues holds a read lock. A stopping node takes the
    /// write lock before it publishes its last events.
    pub(crate) exclusive_deletions: Arc<tokio::sync::RwLock<()>>,
}
