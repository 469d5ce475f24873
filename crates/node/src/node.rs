//! [`Node`], which assembles the subsystems and offers the public API. No subsystem imports it.
//!
//! A publish passes from the session through [`warren_node_core::publish`], which routes and
//! batches it, to a worker on the queue leader, locally or over a peer link. For a replicated
//! queue, the worker first commits it to the shard's log. The worker then sends it to the
//! consumer's session.
//!
//! A declare passes from the session through [`warren_node_clients`] to `Metadata::propose`.
//! The client gets its reply once every node that may route has applied it.

mod first_start;
mod lifecycle;
pub(crate) mod lost_shards;
mod missed_losses;
mod readiness;
mod start;
mod verification;
mod wiring;
mod withdrawal;

use crate::admin::Admin;
use crate::admin::nodes::certificates::{Certificate, CertificateUse};
use crate::recovery::RecoveryAction;
use crate::recovery::fence::NodeFence;
use crate::recovery::supervisor::{self, Faults, RecoveryEvent, RecoveryHost};
use parking_lot::Mutex;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use warren_consensus::Shards;
use warren_consensus::{Metadata, OpenError, ProposeError, Proposed, ShardStatus};
use warren_model::command::{DeclareQueue, QueueLocation};
use warren_model::{Command, NodeId, SessionId, ShardId};
use warren_node_clients::ConnectionHandles;
use warren_node_clients::registry::{ConnectionOrigin, Registry};
use warren_node_clients::sockets::SocketBudget;
use warren_node_clients::stream::StreamListener;
use warren_node_core::alarms::Alarms;
use warren_node_core::audit::Actor;
use warren_node_core::auth::AccessControl;
use warren_node_core::auth::limits::ApiSession;
use warren_node_core::auth::principal::Principal;
use warren_node_core::cluster::Cluster;
use warren_node_core::cluster::clock::ClockStatus;
use warren_node_core::cluster::directory::incarnations::IncarnationTracker;
use warren_node_core::cluster::directory::leader_directory::LeaderDirectory;
use warren_node_core::cluster::messaging::Messenger;
use warren_node_core::config::{Config, Settings};
use warren_node_core::events::Events;
use warren_node_core::health::Health;
use warren_node_core::proposals::Proposer;
use warren_node_core::publish::single::{self, PublishError};
use warren_node_core::publish::{OutgoingMessage, PublishHandles};
use warren_node_core::stats::Counters;
use warren_node_core::streams::super_streams::{self, SuperStream, SuperStreamError};
use warren_node_shards::placement::PlacementView;
use warren_node_shards::worker::WorkerInboxes;
use warren_routing::Table;
use warren_storage::Storage;
use warren_storage::{StorageError, StorageStats};
use warren_transport::{StartError, Tls};

/// An error that prevents a node from starting.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The data directory is unusable.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The node's stored identity or incarnation is corrupt.
    #[error(
        "failed to read the node's {key} record: the data directory is corrupt; keep it, and see \"Stored data is corrupt\" in the manual"
    )]
    Identity {
        /// Key of the corrupt record.
        key: &'static str,
    },
    /// The metadata group failed to open.
    #[error(transparent)]
    Metadata(#[from] OpenError),
    /// The peer transport failed to start.
    #[error(transparent)]
    Transport(#[from] StartError),
}

impl NodeError {
    /// Whether the data belongs to a member with another name than the configured one.
    pub fn is_wrong_name(&self) -> bool {
        matches!(self, Self::Metadata(OpenError::WrongName(_)))
    }

    /// Returns the corruption that prevented the start on `storage`, if stored data is missing or
    /// damaged. Only a quarantine or a backup can then bring the node back.
    ///
    /// Corruption that did not cause the failure does not count, because only a running node can
    /// check that its peers can do without its intact shards.
    pub fn corruption(&self, storage: &dyn Storage) -> Option<StorageError> {
        if storage.failure().is_some() {
            return None;
        }
        match self {
            Self::Storage(error) | Self::Metadata(OpenError::Storage(error)) => {
                matches!(error, StorageError::Corrupt { .. }).then(|| error.clone())
            }
            // These errors keep only the text of a failed read.
            Self::Metadata(OpenError::Malformed(_) | OpenError::Table(_) | OpenError::Raft(_)) => {
                storage.corruption()
            }
            Self::Identity { .. }
            | Self::Metadata(OpenError::Config(_) | OpenError::WrongName(_))
            | Self::Transport(_) => None,
        }
    }
}

/// A running node.
pub struct Node {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) health: Arc<Health>,
    pub(crate) messenger: Arc<Messenger>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) access: Arc<AccessControl>,
    pub(crate) alarms: Arc<Alarms>,
    pub(crate) proposer: Proposer,
    pub(crate) publish: Arc<PublishHandles>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) storage: Arc<dyn Storage>,
    pub(crate) shards: Arc<Shards>,
    pub(crate) workers: WorkerInboxes,
    pub(crate) placement: Arc<PlacementView>,
    pub(crate) admin: Arc<Admin>,
    pub(crate) connections: Arc<ConnectionHandles>,
    /// The action required after a data rollback. It is set at most once per process.
    recovery_action: Arc<OnceLock<RecoveryAction>>,
    fence: NodeFence,
    /// The `cluster.name` of each peer that has linked recently.
    peer_cluster_names: Mutex<std::collections::BTreeMap<NodeId, String>>,
    incarnations: Mutex<IncarnationTracker>,
}

impl Node {
    /// Serves one connection of either version of AMQP until it ends.
    pub async fn serve<S: AsyncRead + AsyncWrite + Unpin>(
        self: Arc<Self>,
        stream: S,
        peer: std::net::SocketAddr,
    ) {
        let origin = ConnectionOrigin {
            peer,
            local: None,
            tls: None,
        };
        self.serve_from(stream, origin).await;
    }

    /// Like [`Node::serve`], but also records the connection's local address and TLS details.
    pub async fn serve_from<S: AsyncRead + AsyncWrite + Unpin>(
        self: Arc<Self>,
        stream: S,
        origin: ConnectionOrigin,
    ) {
        let declined =
            warren_node_clients::amqp091::serve(self.connections.clone(), stream, origin, None)
                .await;
        if let Some(accepted) = declined {
            // Without the box, every connection's task would have room for the larger session.
            Box::pin(warren_node_clients::amqp10::serve(accepted)).await;
        }
    }

    /// Serves an AMQP 0-9-1 session that the HTTP API has opened for its user. The EXTERNAL mechanism
    /// logs in as `operator`, who must be a [`Principal::local_operator`].
    pub async fn serve_api<S: AsyncRead + AsyncWrite + Unpin>(
        self: Arc<Self>,
        stream: S,
        peer: std::net::SocketAddr,
        operator: Option<Principal>,
        kind: ApiSession,
    ) {
        let origin = ConnectionOrigin {
            peer,
            local: None,
            tls: None,
        };
        let handles = self.connections.clone();
        warren_node_clients::amqp091::serve_api(handles, stream, origin, operator, kind).await;
    }

    /// Returns the protocol and address of each listener that the node's record in the routing table lacks.
    pub fn other_listeners(&self) -> Vec<(String, String)> {
        self.cluster.local.listeners.lock().clone()
    }

    /// Adds a listener that was opened after the start to [`Node::other_listeners`].
    pub fn report_listener(&self, protocol: &str, address: String) {
        let mut listeners = self.cluster.local.listeners.lock();
        listeners.push((protocol.to_owned(), address));
    }

    /// Serves one MQTT connection until it ends.
    pub async fn serve_mqtt<S: AsyncRead + AsyncWrite + Unpin>(
        self: Arc<Self>,
        stream: S,
        origin: ConnectionOrigin,
        carrier: warren_node_core::stats::protocol::Carrier,
    ) {
        warren_node_clients::mqtt::serve(self.connections.clone(), stream, origin, carrier).await;
    }

    /// Makes this node refuse new messaging clients, at most until it restarts, or accept them.
    pub fn set_listeners_suspended(&self, actor: &Actor, is_suspended: bool) {
        self.sockets().set_suspended(is_suspended);
        let state = if is_suspended { "suspended" } else { "resumed" };
        tracing::info!(user = actor.user, "client listeners {state}");
        warren_node_core::audit::listeners_set(actor, self.name(), state);
    }

    /// Serves one connection of the stream protocol until it ends.
    pub async fn serve_stream_protocol<S: AsyncRead + AsyncWrite + Unpin>(
        self: Arc<Self>,
        stream: S,
        origin: ConnectionOrigin,
        listener: &StreamListener,
    ) {
        warren_node_clients::stream::serve(self.connections.clone(), stream, origin, listener)
            .await;
    }

    /// Serves one STOMP connection until it ends.
    pub async fn serve_stomp<S: AsyncRead + AsyncWrite + Unpin>(
        self: Arc<Self>,
        stream: S,
        origin: ConnectionOrigin,
        carrier: warren_node_core::stats::protocol::Carrier,
    ) {
        warren_node_clients::stomp::serve(self.connections.clone(), stream, origin, carrier).await;
    }

    /// Creates a super stream's exchange, partitions and bindings, or none of them. The caller
    /// checks permissions.
    pub async fn create_super_stream(
        &self,
        actor: &Actor,
        super_stream: SuperStream,
    ) -> Result<(), SuperStreamError> {
        super_streams::create(&self.proposer, self.alarms(), actor, &super_stream).await
    }

    /// Deletes a super stream's exchange and partitions. The caller checks permissions.
    pub async fn delete_super_stream(
        &self,
        actor: &Actor,
        vhost: &str,
        name: &str,
    ) -> Result<(), SuperStreamError> {
        super_streams::delete(&self.proposer, actor, vhost, name).await
    }

    /// Returns the interface to the cluster's streams.
    pub fn streams(&self) -> &Arc<warren_node_core::streams::Streams> {
        &self.connections.streams
    }

    /// Returns the logins, tickets and permissions.
    pub fn access(&self) -> &Arc<AccessControl> {
        &self.access
    }

    /// Returns the admin queries about this node and its cluster.
    pub fn admin(&self) -> &Arc<Admin> {
        &self.admin
    }

    /// Returns the queries about replica placement.
    pub fn placement(&self) -> &PlacementView {
        &self.placement
    }

    /// Returns the limit on client sockets, which the listeners enforce.
    pub fn sockets(&self) -> &Arc<SocketBudget> {
        &self.registry.sockets
    }

    /// Returns whether large deliveries have waited long for the memory of unread ones.
    pub fn has_delivery_alarm(&self) -> bool {
        self.connections.unread.has_alarm()
    }

    /// Returns the handle for publishing to the event exchange.
    pub fn events(&self) -> &Events {
        &self.cluster.events
    }

    /// Returns the detector of hung disks and broken links.
    pub fn health(&self) -> &Health {
        &self.health
    }

    /// Returns the resource alarms.
    pub fn alarms(&self) -> &Alarms {
        &self.alarms
    }

    /// Returns whether shutdown has begun.
    pub fn is_stopping(&self) -> bool {
        self.cluster.local.is_stopping()
    }

    /// Marks the start or the end of the import of definitions at startup. The node is not ready
    /// in between.
    pub fn set_importing_definitions(&self, is_importing: bool) {
        self.cluster
            .local
            .importing_definitions
            .send_replace(is_importing);
    }

    /// Returns whether definitions are being imported at startup.
    pub fn is_importing_definitions(&self) -> bool {
        *self.cluster.local.importing_definitions.borrow()
    }

    /// Waits until [`Node::is_importing_definitions`] is false.
    pub async fn wait_for_definitions(&self) {
        let mut importing = self.cluster.local.importing_definitions.subscribe();
        // The sender lives as long as the node.
        let _ = importing.wait_for(|is_importing| !is_importing).await;
    }

    /// Returns the node's id.
    pub fn id(&self) -> NodeId {
        self.cluster.id()
    }

    /// Returns the node's name.
    pub fn name(&self) -> &str {
        &self.config().name
    }

    /// Returns the node's configuration.
    pub fn config(&self) -> &Config {
        &self.cluster.local.config
    }

    /// Returns the tunable settings.
    pub fn settings(&self) -> &Settings {
        self.cluster.settings()
    }

    /// Returns the cluster's time in milliseconds since the Unix epoch.
    pub fn now_ms(&self) -> u64 {
        self.cluster.clock.now_ms()
    }

    /// Returns the time by which queues measure ages and deadlines. Steps of the clocks do not affect it.
    pub fn queue_time_ms(&self) -> u64 {
        self.cluster.clock.queue_time_ms()
    }

    /// Converts a [queue time](Self::queue_time_ms) to the cluster's time.
    pub fn cluster_time_at(&self, queue_ms: u64) -> u64 {
        self.cluster.clock.steps().cluster_time_at(queue_ms)
    }

    /// Returns how this node's wall clock compares with the cluster's time.
    pub fn clock_status(&self) -> ClockStatus {
        self.cluster.clock.status()
    }

    /// Returns the metadata group, which holds the routing table.
    pub fn metadata(&self) -> &Metadata {
        self.cluster.metadata()
    }

    /// Returns the number of registered sessions.
    pub fn session_count(&self) -> usize {
        self.messenger.session_count()
    }

    /// Returns the session id that represents the node itself in commands.
    pub fn own_session(&self) -> SessionId {
        self.cluster.local.own_session()
    }

    /// Returns, for each virtual host with a publish rate, how long its publishes have waited on this node.
    pub fn throttled_times(&self) -> Vec<(String, Duration)> {
        self.publish.quotas.throttled_times()
    }

    /// Returns the global parameter `cluster_name`, or else the configured cluster name.
    pub fn cluster_name(&self) -> String {
        self.cluster.cluster_name()
    }

    /// Returns the RabbitMQ version whose behaviour clients can rely on.
    pub fn compatible_version(&self) -> String {
        warren_node_core::cluster::COMPATIBLE_VERSION.to_owned()
    }

    /// Returns the leaders of queues and shards for `table`, which the caller has locked.
    pub fn queue_leaders(&self, table: &Table) -> LeaderDirectory {
        self.cluster.queue_leaders(table)
    }

    /// Returns the test for the queues that this node currently serves.
    pub fn locality(&self) -> warren_routing::Locality {
        self.cluster.locality()
    }

    /// Returns the location that a queue would get if declared on this node now, unless it is
    /// pinned to its connection's node. Returns `None` while no eligible node is up.
    pub fn locate_new_queue(&self, table: &Table, queue: &DeclareQueue) -> Option<QueueLocation> {
        self.cluster.locate_new_queue(table, queue)
    }

    /// Returns the local status of a shard's Raft group, or `None` if this node has no replica.
    pub fn shard_status(&self, shard: ShardId) -> Option<ShardStatus> {
        self.shards.status(shard)
    }

    /// Proposes a command on behalf of `actor` and records the outcome in the audit log. The
    /// command is submitted during this call, not when the future is first polled.
    pub fn propose_for(
        &self,
        actor: &dyn Fn() -> Actor,
        command: Command,
        timeout: Duration,
    ) -> impl Future<Output = Result<Proposed, ProposeError>> + Send + use<> {
        self.proposer.propose_for(actor, command, timeout)
    }

    /// Returns the certificates last passed to [`Node::set_certificates`].
    pub fn certificates(&self) -> Vec<Certificate> {
        self.admin.certificates.read().clone()
    }

    /// Records the certificates that this node presents for one `usage`, replacing the previous ones.
    pub fn set_certificates(&self, usage: CertificateUse, certificates: Vec<Certificate>) {
        let mut all = self.admin.certificates.write();
        all.retain(|certificate| certificate.usage != usage);
        all.extend(certificates);
        all.sort_by_key(|certificate| certificate.usage);
    }

    /// Records the CAs that this node trusts on peer links, replacing the previous ones.
    pub fn set_authorities(&self, authorities: Vec<Certificate>) {
        *self.admin.authorities.write() = authorities;
    }

    /// Returns the certificate and the CAs that the peer links currently use.
    pub fn peer_tls(&self) -> Tls {
        let transport = self.cluster.transport();
        transport.map_or_else(|| self.config().tls.clone(), |transport| transport.tls())
    }

    /// Replaces the certificate and the CAs of the peer links.
    ///
    /// # Errors
    /// Fails if the transport cannot use them.
    pub fn set_peer_tls(&self, tls: Tls) -> Result<(), StartError> {
        self.cluster
            .transport()
            .map_or(Ok(()), |transport| transport.set_tls(tls))
    }

    /// Returns the node's counters since startup.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Returns the size of the page files of this node's in-memory queues.
    pub fn paged_bytes(&self) -> u64 {
        self.counters.paged_bytes.load(Ordering::Relaxed)
    }

    /// Returns the bytes that this node has written to page files since startup.
    pub fn paged_bytes_total(&self) -> u64 {
        self.counters.paged_bytes_total.load(Ordering::Relaxed)
    }

    /// Returns the cache of the bodies that the shards of a fanout share.
    pub fn shared_bodies(&self) -> &warren_consensus::BodyCache {
        &self.cluster.bodies
    }

    /// Returns how often since startup a message skipped a queue because its publisher lacked write
    /// permission on that queue.
    pub fn queue_writes_denied(&self) -> u64 {
        self.access.denials.total()
    }

    /// Returns the failure that made storage stop accepting writes, if any. After such a failure
    /// the node does not participate in Raft until it is restarted.
    pub fn storage_failure(&self) -> Option<StorageError> {
        self.storage.failure()
    }

    /// Returns the first corruption that a storage read or a comparison with the peers detected, if
    /// any.
    pub fn storage_corruption(&self) -> Option<StorageError> {
        self.storage.corruption()
    }

    /// Returns the action required after a data rollback (a restored backup), once it has been
    /// decided. The node does not participate in Raft until the action is taken.
    pub fn recovery_action(&self) -> Option<RecoveryAction> {
        self.recovery_action.get().copied()
    }

    /// Returns why this node refuses all peers, if it is fenced.
    pub fn fence_reason(&self) -> Option<&str> {
        self.fence.reason()
    }

    /// Waits until failed, rolled-back or corrupt storage requires the caller to act, and acting is
    /// safe for the cluster.
    pub async fn wait_for_recovery(self: &Arc<Self>, host: &impl RecoveryHost) -> RecoveryEvent {
        let faults = || Faults {
            failure: self.storage_failure(),
            rollback: self.recovery_action(),
            corruption: self.admin.corruption(),
        };
        let has_peers = || self.metadata().status().members.len() > 1;
        let may_quarantine = async || self.admin.claim_quarantine().await;
        let has_quarantined_data = &self.admin.integrity.has_quarantined_data;
        supervisor::supervise(
            host,
            &self.cluster.local.schedule,
            faults,
            has_peers,
            may_quarantine,
            has_quarantined_data,
        )
        .await
    }

    /// Sleeps for about `period`, and wakes together with the node's other periodic tasks.
    pub fn sleep_aligned(&self, period: Duration) -> tokio::time::Sleep {
        self.cluster.local.schedule.sleep_aligned(period)
    }

    /// Returns storage statistics since the storage was opened.
    pub fn storage_stats(&self) -> StorageStats {
        self.storage.stats()
    }
}

/// Publishes a message for an authenticated user and waits up to `timeout` for its queues to accept
/// it. Returns false if the message was unroutable.
///
/// # Errors
/// See [`PublishError`].
pub async fn publish(
    node: &Node,
    principal: &Principal,
    actor: &Actor,
    vhost: &str,
    message: &OutgoingMessage<'_>,
    timeout: Duration,
) -> Result<bool, PublishError> {
    single::publish(&node.publish, principal, actor, vhost, message, timeout).await
}
