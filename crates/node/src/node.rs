//! [`Node`], which connects the metadata group, peer links, queue workers and client sessions.
//!
//! A publish passes from the session through [`crate::publish`], which routes and
//! batches it, to a worker on the queue leader, locally or over a peer link. For a replicated
//! queue, the worker first commits it to the shard's log. The worker then sends it to the
//! consumer's session.
//!
//! A declare passes from the session through [`crate::connection::client`] to `Metadata::propose`.
//! The client gets its reply once every node that may route has applied it.

mod exclusives;
mod first_start;
mod locating;
mod proposing;
mod sending;
mod start;
mod wiring;

use first_start::random_bytes;
pub(crate) use first_start::store_incarnation;
pub(crate) use proposing::COMMAND_TIMEOUT;

use crate::admin::history::History;
use crate::alarms::AlarmState;
use crate::alarms::watermarks::Watermarks;
use crate::auth::AccessState;
use crate::cluster::directory::assignment::AssignmentCache;
use crate::cluster::directory::incarnations::IncarnationTracker;
use crate::cluster::directory::leaders::{AnnouncedLeader, ReattachGuard, ShardLeaders};
use crate::config::{Config, Settings};
use crate::connection::registry::{Certificate, ConnectionOrigin, Registry};
use crate::connection::task::InboxMessage;
use crate::placement::placer_inbox::PlacerInbox;
use crate::publish::replies::Recipients;
use crate::recovery::RecoveryAction;
use crate::recovery::supervisor::{self, Faults, RecoveryEvent, RecoveryHost};
use crate::stats::Counters;
use crate::worker::WorkerMessage;
use crate::{AccessControl, Admin, Alarms, PlacementView};
use base64::Engine;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use rand::rngs::StdRng;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::Instant;
use warren_consensus::{Metadata, OpenError, Shards};
use warren_model::{Incarnation, NodeId, SessionId, ShardId};
use warren_session::ServerIdentity;
use warren_storage::{Storage, StorageError, StorageStats};
use warren_transport::{StartError, Transport};

/// The RabbitMQ version whose behaviour clients can rely on.
const COMPATIBLE_VERSION: &str = "4.3.0";
/// Name of the global parameter that holds the cluster name.
pub const CLUSTER_NAME: &str = "cluster_name";
/// Close reason for connections that belong to an ended incarnation.
const CUT_OFF_REASON: &str = "the node was cut off from the cluster; reconnect";
/// How long a shutdown or reset waits for sessions to end.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// An error that prevents a node from starting.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The data directory is unusable.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The node's stored identity or incarnation is corrupt.
    #[error(
        "failed to read the node's {what} record: the data directory is corrupt; restore it, or wipe it and let the node rejoin"
    )]
    Identity {
        /// Key of the corrupt record.
        what: &'static str,
    },
    /// The metadata group failed to open.
    #[error(transparent)]
    Metadata(#[from] OpenError),
    /// The peer transport failed to start.
    #[error(transparent)]
    Transport(#[from] StartError),
}

/// A running node.
pub struct Node {
    id: NodeId,
    incarnation: AtomicU64,
    config: Config,
    storage: Arc<dyn Storage>,
    metadata: OnceLock<Metadata>,
    transport: OnceLock<Transport>,
    shards: Shards,
    leaders: ShardLeaders,
    /// Peers that currently have a link to this node.
    linked_peers: RwLock<BTreeSet<NodeId>>,
    pub(crate) placer_inbox: PlacerInbox,
    assignment: OnceLock<AssignmentCache>,
    workers: Vec<mpsc::UnboundedSender<WorkerMessage>>,
    sessions: RwLock<BTreeMap<u64, mpsc::UnboundedSender<InboxMessage>>>,
    last_session: AtomicU64,
    random: Mutex<StdRng>,
    pub(crate) watermarks: Watermarks,
    pub(crate) alarm_state: AlarmState,
    /// Open client connections, for the admin API.
    registry: Registry,
    recipients: Recipients,
    counters: Counters,
    pub(crate) history: History,
    pub(crate) access: AccessState,
    certificates: RwLock<Vec<Certificate>>,
    started: Instant,
    /// Set while the node starts a new incarnation after being marked down.
    resetting: AtomicBool,
    incarnations: Mutex<IncarnationTracker>,
    stopping: AtomicBool,
    /// The runtime for queue workers and sessions.
    runtime: Handle,
}

impl Node {
    /// Serves one client connection until it ends.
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
        crate::connection::task::serve(self, stream, origin).await;
    }

    /// Shuts down gracefully: hands over shard leadership, closes client connections and syncs
    /// storage.
    pub fn shutdown(self: &Arc<Self>) -> BoxFuture<'_, ()> {
        self.unboxed_shutdown().boxed()
    }

    async fn unboxed_shutdown(self: &Arc<Self>) {
        self.stopping.store(true, Ordering::Release);
        self.placer_inbox.wake();
        self.access.usage.notify_changed();
        crate::placement::hand_over::transfer_all_shards(self).await;
        self.broadcast_to_sessions(|| {
            InboxMessage::Close("broker forced connection closure with reason 'shutdown'".into())
        });
        let until = tokio::time::Instant::now() + SHUTDOWN_TIMEOUT;
        while !self.sessions.read().is_empty() && tokio::time::Instant::now() < until {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        // This also marks the node down in the routing table.
        self.metadata().shutdown().await;
        self.shards.shutdown().await;
        if let Some(transport) = self.transport.get() {
            transport.shutdown().await;
        }
        if let Err(error) = self.storage.close() {
            tracing::error!(%error, "failed to close storage cleanly");
        }
        tracing::info!(node = %self.id, "node stopped");
    }

    /// Returns the handle for logins, tickets and permissions.
    pub fn access(self: &Arc<Self>) -> AccessControl<'_> {
        AccessControl { node: self }
    }

    /// Returns the handle for admin queries about this node and its cluster.
    pub fn admin(self: &Arc<Self>) -> Admin<'_> {
        Admin { node: self }
    }

    /// Returns the handle for queries about replica placement.
    pub fn placement(self: &Arc<Self>) -> PlacementView<'_> {
        PlacementView { node: self }
    }

    /// Returns the handle for resource alarms.
    pub fn alarms(self: &Arc<Self>) -> Alarms<'_> {
        Alarms { node: self }
    }

    /// Returns whether shutdown has begun.
    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Returns the node's id.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Returns the node's name.
    pub fn name(&self) -> &str {
        &self.config.name
    }

    /// Returns the node's configuration.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the metadata group, which holds the routing table.
    pub fn metadata(&self) -> &Metadata {
        match self.metadata.get() {
            Some(metadata) => metadata,
            None => unreachable!("metadata group accessed before it was opened"),
        }
    }

    /// Returns the number of registered sessions.
    pub fn session_count(&self) -> usize {
        self.sessions.read().len()
    }

    /// Returns the certificates last passed to [`Node::set_certificates`].
    pub fn certificates(&self) -> Vec<Certificate> {
        self.certificates.read().clone()
    }

    /// Records the certificates that this node presents, replacing the previous list.
    pub fn set_certificates(&self, certificates: Vec<Certificate>) {
        *self.certificates.write() = certificates;
    }

    pub(crate) fn registry(&self) -> &Registry {
        &self.registry
    }

    pub(crate) fn recipients(&self) -> &Recipients {
        &self.recipients
    }

    pub(crate) fn started(&self) -> Instant {
        self.started
    }

    /// Returns the node's counters since startup.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Returns the session id that represents the node itself in commands.
    pub fn own_session(&self) -> SessionId {
        SessionId {
            node: self.id,
            incarnation: self.incarnation(),
            number: 0,
        }
    }

    /// Generates a random, globally unique name of 22 characters.
    pub fn unique_name(&self) -> String {
        base64::engine::general_purpose::URL_SAFE_NO_PAD
            .encode(random_bytes::<16>(&mut self.random.lock()))
    }

    /// Returns how often since startup a message skipped a queue because its publisher lacked write
    /// permission on that queue.
    pub fn queue_writes_denied(&self) -> u64 {
        self.access.denials.total()
    }

    pub(crate) fn random(&self) -> &Mutex<StdRng> {
        &self.random
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        Incarnation(self.incarnation.load(Ordering::Acquire))
    }

    /// Returns the tunable settings.
    pub fn settings(&self) -> &Settings {
        &self.config.settings
    }

    /// Returns the cluster name: the global parameter `cluster_name`, as in RabbitMQ, or the
    /// configured name if that parameter is not set to a string.
    pub fn cluster_name(&self) -> String {
        let parameter = {
            let table = self.metadata().table().read();
            let json = table.global_parameter(CLUSTER_NAME);
            json.and_then(|json| serde_json::from_str(json).ok())
        };
        parameter.unwrap_or_else(|| self.config.cluster_name.clone())
    }

    /// Returns the RabbitMQ version whose behaviour clients can rely on.
    pub fn compatible_version(&self) -> String {
        self.identity().compatible_version
    }

    pub(crate) fn identity(&self) -> ServerIdentity {
        ServerIdentity {
            compatible_version: COMPATIBLE_VERSION.into(),
            version: env!("CARGO_PKG_VERSION").into(),
            cluster_name: self.cluster_name(),
            node_name: self.config.name.clone(),
        }
    }

    pub(crate) fn shards(&self) -> &Shards {
        &self.shards
    }

    pub(crate) fn leaders(&self) -> &ShardLeaders {
        &self.leaders
    }

    /// Returns the failure that made storage stop accepting writes, if any. After such a failure
    /// the node does not participate in Raft until it is restarted.
    pub fn storage_failure(&self) -> Option<StorageError> {
        self.storage.failure()
    }

    /// Returns the first corruption that a storage read detected, if any. Corrupt data is never
    /// served.
    pub fn storage_corruption(&self) -> Option<StorageError> {
        self.storage.corruption()
    }

    /// Returns the action required after a data rollback (a restored backup), once it has been
    /// decided. The node does not participate in Raft until the action is taken.
    pub fn recovery_action(&self) -> Option<RecoveryAction> {
        self.placer_inbox.recovery_action.get().copied()
    }

    /// Waits until failed, rolled-back or corrupt storage requires the caller to act, and acting is
    /// safe for the cluster.
    pub async fn wait_for_recovery(self: &Arc<Self>, host: &impl RecoveryHost) -> RecoveryEvent {
        let faults = || Faults {
            failure: self.storage_failure(),
            rollback: self.recovery_action(),
            corruption: self.storage_corruption(),
        };
        let has_quorum = async || self.placement().has_quorum_without_self().await;
        supervisor::supervise(host, faults, has_quorum).await
    }

    /// Returns storage statistics since the storage was opened.
    pub fn storage_stats(&self) -> StorageStats {
        self.storage.stats()
    }

    pub(crate) fn storage(&self) -> &dyn Storage {
        &*self.storage
    }

    /// Runs blocking work, such as disk I/O, off the async worker threads.
    pub(crate) fn spawn_blocking(&self, work: impl FnOnce() + Send + 'static) {
        if self.config.seed.is_some() {
            // A simulation has one thread. The delay lets other tasks interleave, as they would in
            // production.
            drop(self.runtime.spawn(async {
                tokio::time::sleep(Duration::from_millis(1)).await;
                work();
            }));
        } else {
            drop(self.runtime.spawn_blocking(work));
        }
    }

    /// Returns the peers that currently have a link to this node.
    pub(crate) fn linked_peers(&self) -> Vec<NodeId> {
        self.linked_peers.read().iter().copied().collect()
    }

    /// Called when this node becomes the leader of a shard.
    pub(crate) fn on_elected(&self, shard: ShardId) {
        self.placer_inbox.clear_leadership_request(shard);
    }

    /// Called when this node stops leading a shard.
    pub(crate) fn on_resigned(&self, shard: ShardId, term: u64) {
        let node = self.id;
        self.leaders.clear(shard, AnnouncedLeader { term, node });
        self.placer_inbox.wake();
    }

    /// Stops a failed shard replica until the process restarts. Its log and votes are kept, because
    /// the other replicas rely on what it has acknowledged.
    pub(crate) fn stop_shard(self: Arc<Self>, shard: ShardId) {
        let node = self.clone();
        self.runtime
            .spawn(async move { node.shards.halt(shard).await });
    }

    pub(crate) fn notify_sessions_of_leader(&self, guard: &Arc<ReattachGuard>) {
        self.broadcast_to_sessions(|| InboxMessage::LeaderAnnounced(guard.clone()));
    }

    pub(crate) fn register_session(&self, inbox: mpsc::UnboundedSender<InboxMessage>) -> SessionId {
        let number = self.last_session.fetch_add(1, Ordering::Relaxed) + 1;
        self.sessions.write().insert(number, inbox.clone());
        if self.stopping.load(Ordering::Acquire) {
            // The inbox is new, so this is the first message that the session receives.
            let _ = inbox.send(InboxMessage::Close("the node is shutting down".into()));
        } else if self.resetting.load(Ordering::Acquire) {
            // The session belongs to the ended incarnation and would never get a response.
            let _ = inbox.send(InboxMessage::Close(CUT_OFF_REASON.into()));
        }
        SessionId {
            node: self.id,
            incarnation: self.incarnation(),
            number,
        }
    }

    pub(crate) fn unregister_session(&self, session: SessionId) {
        self.sessions.write().remove(&session.number);
    }

    /// Returns the number of tasks waiting for a thread on the runtime of workers and sessions.
    pub(crate) fn run_queue_depth(&self) -> usize {
        self.runtime.metrics().global_queue_depth()
    }

    pub(crate) fn transport(&self) -> Option<&Transport> {
        self.transport.get()
    }

    fn on_members_changed(self: &Arc<Self>) {
        if let Some(roster) = self.access.roster.get() {
            self.access().audit_membership(roster);
        }
        let table = self.metadata().table().read();
        let endings = self.incarnations.lock().update(table.nodes());
        drop(table);
        for (node, ended) in endings {
            if node != self.id {
                self.broadcast_to_workers(|| WorkerMessage::PeerGone(node, Some(ended)));
            }
        }
        self.placer_inbox.wake();
        self.broadcast_to_sessions(|| InboxMessage::MembersChanged);
        if self.metadata().is_marked_down()
            && !self.stopping.load(Ordering::Acquire)
            && !self.resetting.swap(true, Ordering::AcqRel)
        {
            self.runtime.clone().spawn(self.clone().reset());
        }
    }

    /// Starts a new incarnation after the cluster marked this node down while it was unreachable.
    /// All sessions and in-memory queues of the old incarnation are discarded.
    async fn reset(self: Arc<Self>) {
        tracing::warn!(node = %self.id, "this node was marked down while unreachable; closing its connections and rejoining as a new incarnation");
        self.broadcast_to_sessions(|| InboxMessage::Close(CUT_OFF_REASON.into()));
        let until = tokio::time::Instant::now() + SHUTDOWN_TIMEOUT;
        while !self.sessions.read().is_empty() && tokio::time::Instant::now() < until {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        self.broadcast_to_workers(|| WorkerMessage::Reset(self.incarnation()));
        // The routing table may record a later incarnation, if this node's data was rolled back and
        // no peer was available to detect it.
        let recorded = {
            let table = self.metadata().table().read();
            table.node(self.id).map(|record| record.incarnation)
        };
        let next = Incarnation(self.incarnation().max(recorded.unwrap_or(Incarnation(0))).0 + 1);
        match store_incarnation(&*self.storage, next) {
            Ok(()) => {
                self.incarnation.store(next.0, Ordering::Release);
                self.metadata().renew_incarnation(next);
            }
            Err(error) => {
                tracing::error!(%error, "failed to persist the new incarnation; node stays down; fix the disk and restart")
            }
        }
        self.resetting.store(false, Ordering::Release);
    }
}

/// Counts in-flight operations.
#[derive(Debug, Default)]
pub(crate) struct InFlightCounter(AtomicU64);

/// Counts as one in-flight operation until dropped.
#[derive(Debug)]
pub(crate) struct InFlightGuard(Arc<InFlightCounter>);

impl InFlightCounter {
    /// Registers an operation, which ends when the guard is dropped.
    pub(crate) fn enter(counter: &Arc<Self>) -> InFlightGuard {
        counter.0.fetch_add(1, Ordering::AcqRel);
        InFlightGuard(counter.clone())
    }

    /// Returns whether any operation is in flight.
    pub(crate) fn any(&self) -> bool {
        self.0.load(Ordering::Acquire) > 0
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::AcqRel);
    }
}
