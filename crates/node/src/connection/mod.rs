//! Client connections, from the socket to the messages sent to queue leaders. A session is the
//! state of one AMQP connection.
//!
//! [`task`] performs the socket I/O, and [`client`] serves the requests of the AMQP state machine.
//! [`registry`] lists the open connections for the admin API.

pub(crate) mod client;
mod exclusives;
pub(crate) mod lingering_close;
pub(crate) mod registry;
pub(crate) mod sockets;
pub(crate) mod task;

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
}
