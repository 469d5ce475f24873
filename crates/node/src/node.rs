//! A whole node: metadata group, links, lanes of queues and client sessions, wired together.
//!
//! A publish: session → [`crate::sessions::publisher`] (routes, batches) → lane of the owner, here
//! or over a link → for a replicated queue: the log of its shard, and back → session of the
//! consumer. A declare: session → [`crate::sessions::client`] → `Metadata::propose` → applied on
//! every node that may route → reply.

pub(crate) mod counters;
pub(crate) mod directory;
mod exclusives;
mod first_start;
pub(crate) mod inquiry;
mod locating;
mod proposing;
mod sending;
mod start;
mod wiring;

use first_start::random_bytes;
pub(crate) use first_start::store_incarnation;
pub(crate) use proposing::COMMAND_TIMEOUT;

use crate::access::AccessState;
use crate::config::{Config, Settings};
use crate::lanes::WorkerMessage;
use crate::node::counters::Counters;
use crate::node::directory::endings::IncarnationTracker;
use crate::node::directory::leaders::{AnnouncedLeader, ReattachGuard, ShardLeaders};
use crate::node::directory::owners::AssignmentCache;
use crate::operators::history::History;
use crate::sessions::alarms::AlarmState;
use crate::sessions::alarms::watermarks::Watermarks;
use crate::sessions::connection::InboxMessage;
use crate::sessions::registry::{Certificate, ConnectionOrigin, Registry};
use crate::sessions::replies::Recipients;
use crate::shards::desk::PlacerInbox;
use crate::shards::older_data::RecoveryAction;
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

/// Version of RabbitMQ whose behaviour clients may count on.
const COMPATIBLE_VERSION: &str = "4.3.0";
/// The global parameter that names the cluster.
pub const CLUSTER_NAME: &str = "cluster_name";
/// Why connections of an incarnation that is over are closed.
const CUT_OFF_REASON: &str = "the node was cut off from the cluster; reconnect";
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a node cannot start.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The data folder cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The data folder's record of the node makes no sense.
    #[error(
        "the node's record {what} in its data folder is damaged; restore the folder, or wipe it and let the node join anew"
    )]
    Identity {
        /// Which record.
        what: &'static str,
    },
    /// The metadata group cannot be opened.
    #[error(transparent)]
    Metadata(#[from] OpenError),
    /// Links cannot be made.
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
    /// Nodes that are linked now.
    linked_peers: RwLock<BTreeSet<NodeId>>,
    pub(crate) placer_inbox: PlacerInbox,
    assignment: OnceLock<AssignmentCache>,
    workers: Vec<mpsc::UnboundedSender<WorkerMessage>>,
    sessions: RwLock<BTreeMap<u64, mpsc::UnboundedSender<InboxMessage>>>,
    last_session: AtomicU64,
    random: Mutex<StdRng>,
    pub(crate) watermarks: Watermarks,
    pub(crate) alarm_state: AlarmState,
    /// Client connections, for operators.
    registry: Registry,
    recipients: Recipients,
    counters: Counters,
    pub(crate) history: History,
    pub(crate) access: AccessState,
    certificates: RwLock<Vec<Certificate>>,
    started: Instant,
    /// A reset after having been counted out is under way.
    resetting: AtomicBool,
    incarnations: Mutex<IncarnationTracker>,
    stopping: AtomicBool,
    /// Where lanes and sessions run.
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

    /// The same for a client whose connection can be told more of.
    pub async fn serve_from<S: AsyncRead + AsyncWrite + Unpin>(
        self: Arc<Self>,
        stream: S,
        origin: ConnectionOrigin,
    ) {
        crate::sessions::connection::serve(self, stream, origin).await;
    }

    /// Stops in good order: clients are told, leadership is handed over, the storage is synced.
    pub fn shutdown(self: &Arc<Self>) -> BoxFuture<'_, ()> {
        self.unboxed_shutdown().boxed()
    }

    async fn unboxed_shutdown(self: &Arc<Self>) {
        self.stopping.store(true, Ordering::Release);
        self.placer_inbox.wake();
        self.access.usage.notify_changed();
        crate::shards::hand_over::transfer_all_shards(self).await;
        self.broadcast_to_sessions(|| {
            InboxMessage::Close("broker forced connection closure with reason 'shutdown'".into())
        });
        let until = tokio::time::Instant::now() + SHUTDOWN_TIMEOUT;
        while !self.sessions.read().is_empty() && tokio::time::Instant::now() < until {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        // Marks this node down.
        self.metadata().shutdown().await;
        self.shards.shutdown().await;
        if let Some(transport) = self.transport.get() {
            transport.shutdown().await;
        }
        if let Err(error) = self.storage.close() {
            tracing::error!(%error, "the storage did not close well");
        }
        tracing::info!(node = %self.id, "node stopped");
    }

    /// Its logins, tickets and permissions.
    pub fn access(self: &Arc<Self>) -> AccessControl<'_> {
        AccessControl { node: self }
    }

    /// Its answers to operators.
    pub fn admin(self: &Arc<Self>) -> Admin<'_> {
        Admin { node: self }
    }

    /// Its view of where replicas are.
    pub fn placement(self: &Arc<Self>) -> PlacementView<'_> {
        PlacementView { node: self }
    }

    /// Its alarms.
    pub fn alarms(self: &Arc<Self>) -> Alarms<'_> {
        Alarms { node: self }
    }

    /// Whether the node has begun to stop.
    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Identity of the node.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.config.name
    }

    /// Its configuration.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// The metadata group, with the routing table.
    pub fn metadata(&self) -> &Metadata {
        match self.metadata.get() {
            Some(metadata) => metadata,
            None => unreachable!("nothing runs before the metadata group is open"),
        }
    }

    /// Client connections.
    pub fn session_count(&self) -> usize {
        self.sessions.read().len()
    }

    /// The certificates that the node shows, as they were told by [`Node::set_certificates`].
    pub fn certificates(&self) -> Vec<Certificate> {
        self.certificates.read().clone()
    }

    /// Tells the node what certificates it shows; they replace those told before.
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

    /// Its counts since its start.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// The session that stands for the node itself in commands.
    pub fn own_session(&self) -> SessionId {
        SessionId {
            node: self.id,
            incarnation: self.incarnation(),
            number: 0,
        }
    }

    /// A name of 22 characters that nobody else makes.
    pub fn unique_name(&self) -> String {
        base64::engine::general_purpose::URL_SAFE_NO_PAD
            .encode(random_bytes::<16>(&mut self.random.lock()))
    }

    /// How often a message did not go to a queue because its publisher may not write to that, since the node was started.
    pub fn queue_writes_denied(&self) -> u64 {
        self.access.denials.total()
    }

    pub(crate) fn random(&self) -> &Mutex<StdRng> {
        &self.random
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        Incarnation(self.incarnation.load(Ordering::Acquire))
    }

    /// The settings that an operator may tune.
    pub fn settings(&self) -> &Settings {
        &self.config.settings
    }

    /// The cluster's name: the global parameter `cluster_name`, as in RabbitMQ, and what this node's configuration calls it where there is no such text.
    pub fn cluster_name(&self) -> String {
        let parameter = {
            let table = self.metadata().table().read();
            let json = table.global_parameter(CLUSTER_NAME);
            json.and_then(|json| serde_json::from_str(json).ok())
        };
        parameter.unwrap_or_else(|| self.config.cluster_name.clone())
    }

    /// The version of RabbitMQ whose behaviour clients may count on.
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

    /// The failure since which the storage takes no more writes, if there was one: the node takes part in nothing until it is started again.
    pub fn storage_failure(&self) -> Option<StorageError> {
        self.storage.failure()
    }

    /// The first damage that a read of the storage has found, if there was some. It was not served.
    pub fn storage_corruption(&self) -> Option<StorageError> {
        self.storage.corruption()
    }

    /// If this node's data is older than it was, since a copy of it was put back: what is to be
    /// done about it, once that is known. It takes part in nothing until then.
    pub fn recovery_action(&self) -> Option<RecoveryAction> {
        self.placer_inbox.recovery_action.get().copied()
    }

    /// The storage's counters since it was opened.
    pub fn storage_stats(&self) -> StorageStats {
        self.storage.stats()
    }

    pub(crate) fn storage(&self) -> &dyn Storage {
        &*self.storage
    }

    /// Runs something that blocks on the disk where it holds up nobody.
    pub(crate) fn spawn_blocking(&self, work: impl FnOnce() + Send + 'static) {
        if self.config.seed.is_some() {
            // A simulation has one thread. Other things happen meanwhile all the same.
            drop(self.runtime.spawn(async {
                tokio::time::sleep(Duration::from_millis(1)).await;
                work();
            }));
        } else {
            drop(self.runtime.spawn_blocking(work));
        }
    }

    /// Nodes that are linked now.
    pub(crate) fn linked_peers(&self) -> Vec<NodeId> {
        self.linked_peers.read().iter().copied().collect()
    }

    /// This node has begun to lead a shard.
    pub(crate) fn on_elected(&self, shard: ShardId) {
        self.placer_inbox.clear_leadership_request(shard);
    }

    /// This node no longer leads a shard.
    pub(crate) fn on_resigned(&self, shard: ShardId, term: u64) {
        let node = self.id;
        self.leaders.clear(shard, AnnouncedLeader { term, node });
        self.placer_inbox.wake();
    }

    /// A shard's replica cannot go on: it takes part no more while this process runs. Its
    /// acknowledgements and votes stay, since the others count on them.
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
            // It has just been opened: its task will find this first.
            let _ = inbox.send(InboxMessage::Close("the node is shutting down".into()));
        } else if self.resetting.load(Ordering::Acquire) {
            // It belongs to the incarnation that is over: nothing would ever be answered to it.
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

    /// Tasks that wait for a thread where lanes and sessions run.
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

    /// The cluster has counted this node out while it could not be reached: all that belonged to its incarnation is gone. Starts another.
    async fn reset(self: Arc<Self>) {
        tracing::warn!(node = %self.id, "this node was cut off and has been marked down: its connections are closed, and it comes back as a new incarnation");
        self.broadcast_to_sessions(|| InboxMessage::Close(CUT_OFF_REASON.into()));
        let until = tokio::time::Instant::now() + SHUTDOWN_TIMEOUT;
        while !self.sessions.read().is_empty() && tokio::time::Instant::now() < until {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        self.broadcast_to_workers(|| WorkerMessage::Reset(self.incarnation()));
        // The table may know a later one, if this node's data is older than it was and nobody was
        // there who would have said so.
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
                tracing::error!(%error, "the new incarnation cannot be stored: the node stays down; mend its disk and restart it")
            }
        }
        self.resetting.store(false, Ordering::Release);
    }
}

/// Counts what is under way.
#[derive(Debug, Default)]
pub(crate) struct InFlightCounter(AtomicU64);

/// One of what is under way, until it is dropped.
#[derive(Debug)]
pub(crate) struct InFlightGuard(Arc<InFlightCounter>);

impl InFlightCounter {
    /// Counts one more.
    pub(crate) fn enter(counter: &Arc<Self>) -> InFlightGuard {
        counter.0.fetch_add(1, Ordering::AcqRel);
        InFlightGuard(counter.clone())
    }

    /// Whether anything is under way.
    pub(crate) fn any(&self) -> bool {
        self.0.load(Ordering::Acquire) > 0
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::AcqRel);
    }
}
