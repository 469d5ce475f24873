//! Carries messages between sessions and queue workers, either directly or over a peer link.
//!
//! Publishes, settlements, credit, requests, direct replies and node-level messages form one sequence
//! from each node to each peer. Deliveries and results form a second. The node relies on two properties:
//! - Messages arrive once and in order. Batch numbers therefore have no gaps, a request or a fence follows
//!   its session's publishes, a node reports its reattachment after its sessions' requests, and the last
//!   alarm or count wins.
//! - Messages are lost only with the main connection, and none arrives after that. Only then does the
//!   node resend batches and requests, reset credit, reattach consumers and discard the peer's alarms.

use super::Cluster;
use super::batch_group::{BatchGroup, GroupMember};
use super::directory::assignment::{WorkerAddress, slot_of_shard};
use super::directory::leaders::ReattachGuard;
use super::inbox::InboxMessage;
use super::retained::{BatchKey, Dispatch, RetainedBatches};
use super::shard_watches::ShardWatchers;
use super::wire::{PublishBatch, ToQueueLeader, ToSession, encode_to_session, encode_to_worker};
use parking_lot::RwLock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::mpsc;
use warren_model::{NodeId, QueueId, SessionId, ShardId};
use warren_routing::Table;
use warren_transport::{Frame, Hello, TrafficClass};

/// Close reason for connections that belong to an ended incarnation.
pub const CUT_OFF_REASON: &str = "the node was cut off from the cluster; reconnect";

/// Close reason for connections to a node that has no lease while its peers route.
pub const LAG_REASON: &str = "the cluster is running without this node; reconnect to another node";

/// Close reason for connections that used a shard before its recovery.
pub const RECOVERED_REASON: &str =
    "a queue that this connection used was recovered from a single replica; reconnect";

/// The target worker's node is currently unreachable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Unreachable;

/// The queue workers of this node, as sessions see them.
pub trait LocalWorkers: Send + Sync {
    fn send_from_session(
        &self,
        cluster: &Cluster,
        slot: u8,
        message: ToQueueLeader,
    ) -> Result<(), Unreachable>;
}

/// Holds the inboxes of this node's sessions, and reaches any session or worker in the cluster.
pub struct Messenger {
    pub(crate) cluster: Arc<Cluster>,
    workers: Box<dyn LocalWorkers>,
    pub sessions: RwLock<BTreeMap<u64, mpsc::UnboundedSender<InboxMessage>>>,
    /// The sessions to notify of the deletion of each queue.
    pub queue_watchers: RwLock<BTreeSet<(QueueId, SessionId)>>,
    pub(super) shard_watchers: ShardWatchers,
    pub retained: RetainedBatches,
    last_session: AtomicU64,
    /// Set while the node starts a new incarnation after being marked down.
    pub resetting: AtomicBool,
    /// The close reason for all connections, while this node has withdrawn.
    withdrawal: RwLock<Option<&'static str>>,
    /// See [`Messenger::recoveries`].
    recoveries: RwLock<BTreeMap<ShardId, u64>>,
}

impl Messenger {
    pub fn new(cluster: Arc<Cluster>, workers: Box<dyn LocalWorkers>) -> Self {
        Self {
            retained: RetainedBatches::new(&cluster.local),
            cluster,
            workers,
            sessions: RwLock::default(),
            queue_watchers: RwLock::default(),
            shard_watchers: ShardWatchers::default(),
            last_session: AtomicU64::new(0),
            resetting: AtomicBool::new(false),
            withdrawal: RwLock::new(None),
            recoveries: RwLock::default(),
        }
    }

    /// Ends the sessions that have used a shard, because its log may have lost entries.
    pub fn shard_recovered(&self, shard: ShardId) {
        *self.recoveries.write().entry(shard).or_default() += 1;
        self.broadcast_to_sessions(|| InboxMessage::ShardRecovered(shard));
    }

    /// Returns how many recoveries of a shard this process has seen. A position from before a
    /// recovery may name another message after it.
    pub(crate) fn recoveries(&self, shard: ShardId) -> u64 {
        self.recoveries.read().get(&shard).copied().unwrap_or(0)
    }

    /// Sends a message to a local or remote worker. Fails immediately if the worker's node is not
    /// linked.
    pub fn send_to_worker(
        &self,
        address: WorkerAddress,
        message: ToQueueLeader,
    ) -> Result<(), Unreachable> {
        if address.node == self.cluster.id() {
            return self
                .workers
                .send_from_session(&self.cluster, address.worker, message);
        }
        if matches!(message, ToQueueLeader::Request(_))
            && self.retained.of(address.node).lock().awaits_resend()
        {
            return Err(Unreachable);
        }
        let frame = encode_to_worker(address.worker, &message).map_err(|error| {
            tracing::error!(%error, "failed to encode a message to a queue leader");
            Unreachable
        })?;
        self.cluster
            .transport()
            .ok_or(Unreachable)?
            .send(address.node, TrafficClass::Publish, frame)
            .map_err(|_| Unreachable)
    }

    /// Sends a batch to a peer's worker, now or once the peer is reachable.
    pub(crate) fn send_retained(&self, to: WorkerAddress, batch: PublishBatch) -> Dispatch {
        let send = |frame| self.send_retained_frame(to.node, frame);
        let dispatch = self
            .retained
            .of(to.node)
            .lock()
            .push(to.worker, batch, send);
        self.retained.changed.notify_one();
        dispatch
    }

    /// Resends the retained batches over a new link.
    pub fn resend_retained(&self, peer: &Hello) {
        let send = |frame| self.send_retained_frame(peer.node, frame);
        self.retained
            .of(peer.node)
            .lock()
            .link_up(peer.incarnation, send);
    }

    fn send_retained_frame(&self, to: NodeId, frame: Frame) {
        if let Some(transport) = self.cluster.transport() {
            // After a failure the link closes, and the next one carries the frame.
            let _ = transport.send(to, TrafficClass::Publish, frame);
        }
    }

    /// Releases the retained batches whose outcomes are among a peer's events for a session.
    pub fn release_retained(&self, from: NodeId, session: u64, events: &[ToSession]) {
        for event in events {
            if let ToSession::Published {
                shard: None,
                number,
                ..
            } = event
            {
                self.retained.of(from).lock().remove((session, *number));
            }
        }
    }

    /// Drops the retained batches for the incarnations that have ended.
    pub fn follow_incarnations(&self, table: &Table) {
        let peers = table
            .nodes()
            .map(|record| record.id)
            .chain(self.retained.peers());
        for peer in peers.filter(|peer| *peer != self.cluster.id()) {
            let dropped = self
                .retained
                .of(peer)
                .lock()
                .set_incarnation(table.live_incarnation(peer));
            self.report_batches(dropped, InboxMessage::BatchStranded);
        }
        self.retained.changed.notify_one();
    }

    /// Sends each batch's session the `message` for its number.
    pub(crate) fn report_batches(&self, batches: Vec<BatchKey>, message: fn(u64) -> InboxMessage) {
        let sessions = self.sessions.read();
        for (session, number) in batches {
            if let Some(inbox) = sessions.get(&session) {
                // The receiver is dropped when the session ends.
                let _ = inbox.send(message(number));
            }
        }
    }

    /// Sends members of a group to the peer that leads their shards. They keep their order with the
    /// messages of [`Self::send_to_worker`].
    pub(crate) fn send_group(
        &self,
        to: NodeId,
        group: &BatchGroup,
        members: &[&GroupMember],
    ) -> Result<(), Unreachable> {
        let frame = group.encode(members).map_err(|error| {
            tracing::error!(%error, "failed to encode batches for shard leaders");
            Unreachable
        })?;
        let transport = self.cluster.transport().ok_or(Unreachable)?;
        transport
            .send(to, TrafficClass::Publish, frame)
            .map_err(|_| Unreachable)
    }

    /// Caches the bodies of a group from a peer, and passes its batches to their workers.
    pub fn receive_group(&self, group: BatchGroup) {
        group.add_to_cache(&self.cluster.bodies);
        for GroupMember { batch, .. } in group.members {
            let (slot, message) = (slot_of_shard(batch.shard), ToQueueLeader::Shard(batch));
            // A worker is gone only while the node stops.
            let _ = self.workers.send_from_session(&self.cluster, slot, message);
        }
    }

    /// Sends a worker's events to a local or remote session. Events for an ended session are
    /// dropped; the worker learns of the end from the session or from its node.
    pub fn send_to_session(&self, session: SessionId, events: Vec<ToSession>) {
        if session.node == self.cluster.id() {
            if session.incarnation == self.cluster.incarnation() {
                self.send_to_local_session(session.number, events);
            }
            return;
        }
        match encode_to_session(session, events) {
            Ok(frame) => {
                if let Some(transport) = self.cluster.transport() {
                    let _ = transport.send(session.node, TrafficClass::Delivery, frame);
                }
            }
            Err(error) => {
                tracing::error!(%error, %session, "failed to encode events for a session")
            }
        }
    }

    pub fn send_to_local_session(&self, session: u64, events: Vec<ToSession>) {
        if let Some(inbox) = self.sessions.read().get(&session) {
            for event in events {
                // The receiver is dropped when the session ends.
                let _ = inbox.send(InboxMessage::Queue(event));
            }
        }
    }

    /// Sends a message to a session, if that session is on this node.
    pub fn notify_local_session(&self, session: SessionId, message: InboxMessage) {
        if session.node == self.cluster.id()
            && let Some(inbox) = self.sessions.read().get(&session.number)
        {
            // The receiver is dropped when the session ends.
            let _ = inbox.send(message);
        }
    }

    /// Notifies the sessions that watch any of these queues.
    pub fn queues_deleted(&self, queues: &[QueueId]) {
        let watchers = self.queue_watchers.read();
        for &queue in queues {
            let from = watchers.range((queue, SessionId::default())..);
            for (_, session) in from.take_while(|(watched, _)| *watched == queue) {
                self.notify_local_session(*session, InboxMessage::QueueDeleted(queue));
            }
        }
    }

    pub fn broadcast_to_sessions(&self, message: impl Fn() -> InboxMessage) {
        for inbox in self.sessions.read().values() {
            let _ = inbox.send(message());
        }
    }

    /// Closes all sessions, including new ones, while this node has withdrawn from the cluster.
    pub fn set_withdrawn(&self, reason: Option<&'static str>) {
        *self.withdrawal.write() = reason;
        if let Some(reason) = reason {
            self.broadcast_to_sessions(|| InboxMessage::Close(reason.into()));
        }
    }

    /// Returns whether new sessions are closed because of a withdrawal or a reset. Either can end
    /// shortly after the lease has returned.
    pub fn refuses_sessions(&self) -> bool {
        self.withdrawal.read().is_some() || self.resetting.load(Ordering::Acquire)
    }

    pub fn register_session(&self, inbox: mpsc::UnboundedSender<InboxMessage>) -> SessionId {
        let number = self.last_session.fetch_add(1, Ordering::Relaxed) + 1;
        self.sessions.write().insert(number, inbox.clone());
        if self.cluster.local.is_stopping() {
            // The inbox is new, so this is the first message that the session receives.
            let _ = inbox.send(InboxMessage::Close("the node is shutting down".into()));
        } else if let Some(reason) = *self.withdrawal.read() {
            let _ = inbox.send(InboxMessage::Close(reason.into()));
        } else if self.cluster.standing.is_left_behind() && !self.cluster.metadata().may_route() {
            // The login would be checked against stale users.
            let _ = inbox.send(InboxMessage::Close(LAG_REASON.into()));
        } else if self.resetting.load(Ordering::Acquire) {
            // The session belongs to the ended incarnation and would never get a response.
            let _ = inbox.send(InboxMessage::Close(CUT_OFF_REASON.into()));
        }
        SessionId {
            node: self.cluster.id(),
            incarnation: self.cluster.incarnation(),
            number,
        }
    }

    pub fn unregister_session(&self, session: SessionId) {
        self.sessions.write().remove(&session.number);
    }

    /// Returns the number of registered sessions.
    pub fn session_count(&self) -> usize {
        self.sessions.read().len()
    }

    /// Notifies the sessions that use a shard of its leader.
    pub fn notify_sessions_of_leader(&self, guard: &Arc<ReattachGuard>) {
        let (watchers, sessions) = (self.shard_watchers.of(guard.shard), self.sessions.read());
        for inbox in watchers.iter().filter_map(|number| sessions.get(number)) {
            // The receiver is dropped when the session ends.
            let _ = inbox.send(InboxMessage::LeaderAnnounced(guard.clone()));
        }
    }
}
