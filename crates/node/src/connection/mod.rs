//! Client connections, from the socket to the messages sent to queue leaders. A session is the
//! state of one connection.
//!
//! Each protocol has a state machine in a crate without I/O, a host that serves its requests, and a
//! task that drives both: [`task`] and [`client`] for AMQP 0-9-1, and [`stream`] for the stream
//! protocol. The rest is shared:
//! - [`client_socket`] reads, writes and keeps heartbeats.
//! - [`lifecycle`] has the timeouts, counters, log and audit records.
//! - [`memory`] counts buffers, and releases those of idle connections.
//! - [`admission`] applies the connection limits and the access to virtual hosts.
//! - [`registry`] lists the open connections for the admin API.

mod admission;
pub(crate) mod amqp091;
mod driver;
mod events;
mod exclusives;
pub(crate) mod queues;
pub(crate) mod registry;
pub(crate) mod sockets;
pub(crate) mod stream;

use crate::alarms::Alarms;
use crate::auth::AccessControl;
use crate::auth::proposals::Proposer;
use crate::cluster::Cluster;
use crate::cluster::messaging::Messenger;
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
    pub(crate) suspected_peers: queues::cleanup::SuspectedPeers,
}
