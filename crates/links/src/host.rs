//! What links need from the node that runs them.

use crate::authority::{Authority, PermissionCheck, Requirement};
use crate::client::ConnectionPool;
use crate::definition::uri::Address;
use crate::settings::Settings;
use crate::status::End;
use futures::future::BoxFuture;
use parking_lot::RecursiveRwLockReadGuard;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};
use tokio::io::{AsyncRead, AsyncWrite};
use warren_memory::Ledger;
use warren_model::command::QueueLocation;
use warren_model::link::LinkChange;
use warren_model::{NodeId, Refusal};
use warren_routing::Table;

/// A byte stream to a broker.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// Opens network connections.
pub trait Dialer: fmt::Debug + Send + Sync {
    /// Connects to `address`, which [`Settings::check`] has allowed, within its timeout, at an IP
    /// address that [`Address::check_resolved`] allows. Then completes the TLS handshake if it has TLS
    /// options.
    fn dial<'a>(&'a self, address: &'a Address) -> BoxFuture<'a, io::Result<Box<dyn Stream>>>;
}

/// How this cluster routes a link's publishes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum LocalRouting {
    /// Like those of any client.
    #[default]
    AllKeys,
    /// By the routing key, ignoring the headers `CC` and `BCC`.
    KeyOnly,
    /// Not at all: they enter this queue unchanged.
    Into(String),
}

/// A federated queue, as its leader sees it.
#[derive(Clone, Copy, Debug)]
pub struct QueueState {
    /// Whether a client wants a message that the queue lacks.
    pub has_demand: bool,
    /// Whether any message is ready.
    pub has_ready: bool,
    /// Its messages, including those that may yet become ready.
    pub messages: u64,
    /// The size of the ready and unacknowledged bodies.
    pub bytes: u64,
}

/// The node that runs links.
pub trait Host: Send + Sync {
    /// Returns the node's id.
    fn node(&self) -> NodeId;

    /// Returns the node's configuration of links.
    fn settings(&self) -> &Settings;

    /// Returns the connections that this node's links share.
    fn connection_pool(&self) -> &ConnectionPool;

    /// Returns the size of the largest message body that the node accepts.
    fn message_max(&self) -> u64;

    /// Returns whether the node holds its lease.
    fn has_lease(&self) -> bool;

    /// Returns the time since the lease ran out, which includes any suspension of the machine.
    fn lease_expired_for(&self) -> Duration;

    /// Returns the node's memory ledger.
    fn memory(&self) -> &Arc<Ledger>;

    /// Locks the routing table.
    fn table(&self) -> RecursiveRwLockReadGuard<'_, Table>;

    /// Returns a number that changes whenever the routing table does.
    fn table_version(&self) -> u64;

    /// Waits until [`Self::table_version`] exceeds `version`.
    fn table_changed(&self, version: u64) -> BoxFuture<'_, ()>;

    /// Returns the cluster's name. The routing table must not be locked.
    fn cluster_name(&self) -> String;

    /// Returns the cluster name and id that the node announces to clients. The routing table must
    /// not be locked.
    fn announced_identity(&self) -> (String, String);

    /// Returns the seconds since the Unix epoch.
    fn unix_time(&self) -> u64;

    /// Returns the node that serves the queues at `location`.
    fn queue_leader(&self, location: QueueLocation) -> Option<NodeId>;

    /// Describes a queue, if this node serves it.
    fn queue_state<'a>(
        &'a self,
        vhost: &'a str,
        queue: &'a str,
    ) -> BoxFuture<'a, Option<QueueState>>;

    /// Reserves a file descriptor for a link until the result is dropped, or returns `None` if the
    /// node cannot spare one.
    fn reserve_socket(&self, authority: &Authority) -> Option<Box<dyn Send>>;

    /// Returns a [`crate::DRAIN_TICKET`] for the link with this short id, whose source is on `node`.
    fn issue_drain_ticket(&self, link: u32, node: NodeId) -> Option<String>;

    /// Opens an AMQP connection to this node that accepts the EXTERNAL mechanism and has the
    /// rights of `authority` at one end of a link.
    ///
    /// Its content frames use [`warren_model::native_framing`].
    fn connect_locally(
        &self,
        authority: &Authority,
        end: End,
        routing: LocalRouting,
    ) -> Box<dyn Stream>;

    /// Returns a check of whether the authors of `authority` meet a link's requirements.
    fn permission_check(
        &self,
        authority: &Authority,
        requirements: Vec<Requirement>,
    ) -> Box<dyn PermissionCheck>;

    /// Commits a change to the routing table.
    fn propose(&self, change: LinkChange) -> BoxFuture<'static, Result<(), Refusal>>;
}
