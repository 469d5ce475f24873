//! [`Metadata`], the node's handle to the metadata group, and `MetadataCore`, the state shared by
//! the group's tasks.
//!
//! The node [opens](super::open) the group, starts it on a transport, and forwards link events and
//! requests to it. Starting spawns the tasks for lease renewal, data generations, leader tracking,
//! proposals, bootstrap, presence and the leader's duties. Each task is implemented on
//! `MetadataCore` in its own module.

use futures::FutureExt;
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use warren_model::change::Origin;
use warren_model::{Backoff, Command, FeatureLevel, Incarnation, NodeId};
use warren_storage::StorageError;
use warren_transport::{Frame, Hello, ReplyTo, TrafficClass, Transport};

use crate::health::successor::TransferReason;
use crate::metadata::batcher::{ProposalBatcher, SharedLeaseTable};
use crate::metadata::config::{Config, ProposeError};
use crate::metadata::lease::holder::Lease;
use crate::metadata::machine::MetadataMachine;
use crate::metadata::proposer::{ProposalTimeout, Proposed, Proposer};
use crate::metadata::shared_table::SharedTable;
use crate::metadata::snapshots::IncomingSnapshot;
use crate::metadata::status::Status;
use crate::metadata::{PeerRefusal, Raft};
use crate::raft::leadership::election_gate::ElectionGate;
use crate::raft::leadership::follower_acks::FollowerAcks;
use crate::raft::leadership::heartbeat_ack::HeartbeatAcker;
use crate::raft::leadership::vote_policy::VotePolicy;
use crate::raft::log::RaftLog;
use crate::raft::messages::{LeaderHint, Reply, Request};
use crate::raft::metadata_backlog::bulk_head;
use crate::raft::wire::{ReplySender, Wire, WireSlot};
use crate::raft::{CallbackResponder, LeaderId, Payload, Spawner, WriteResult, in_order};
use crate::recovery::{CommitGuard, DataGenerations, RollbackStatus, StateDifference};

/// Handle to this node's member of the metadata group. Clones refer to one member.
#[derive(Clone)]
pub struct Metadata {
    pub(super) core: Arc<MetadataCore>,
}

impl fmt::Debug for Metadata {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Metadata({}, applied {})",
            self.core.config.name,
            self.core.machine.table().version()
        )
    }
}

/// State shared by all tasks of the metadata group.
pub(crate) struct MetadataCore {
    pub(crate) config: Config,
    pub(crate) generations: DataGenerations,
    pub(crate) vote_policy: Mutex<VotePolicy>,
    pub(crate) commit_guard: CommitGuard,
    pub(crate) raft: Raft,
    pub(super) log: RaftLog,
    pub(crate) elections: ElectionGate,
    pub(crate) heartbeat_acker: Arc<HeartbeatAcker>,
    pub(crate) machine: MetadataMachine,
    pub(crate) lease: Arc<Lease>,
    pub(crate) lease_table: Arc<SharedLeaseTable>,
    pub(crate) acks: Arc<FollowerAcks>,
    /// How the table differs from other nodes' tables, as of the last conclusive comparison.
    pub(crate) table_difference: Mutex<Option<StateDifference>>,
    /// Whether a majority has had this table since the start, and no difference is known.
    pub(crate) is_table_confirmed: AtomicBool,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) batcher: Arc<ProposalBatcher>,
    pub(crate) wire: Arc<WireSlot>,
    /// The current leader, as far as this node knows.
    pub(crate) leader: watch::Sender<Option<NodeId>>,
    /// The leader, if it has stopped responding. Its link may still be up.
    pub(crate) unresponsive_leader: Mutex<Option<NodeId>>,
    /// The peers that are currently connected.
    pub(crate) links: Mutex<BTreeMap<NodeId, Hello>>,
    /// Wake the bootstrap, presence, duties and sweeper tasks when they may have work.
    pub(crate) wakeups: [Notify; 4],
    /// The incarnation under which this node should be up: the one it started with, or a renewed
    /// one.
    pub(crate) incarnation: AtomicU64,
    /// Whether the storage was empty when the group was opened, and this node has not bootstrapped
    /// a cluster since.
    pub(crate) opened_fresh: AtomicBool,
    /// Whether the leader has reported that this node is not a member.
    pub(crate) not_a_member: AtomicBool,
    /// Whether a starting node is waiting for this leader to determine if the whole cluster
    /// restarted.
    pub(crate) continuity_in_doubt: AtomicBool,
    /// A leader that a peer named and to which this node has no link.
    pub(crate) hinted_leader: Mutex<Option<LeaderHint>>,
    /// The reason this node's last join request was refused.
    pub(crate) last_join_refusal: Mutex<String>,
    pub(super) started: AtomicBool,
    pub(crate) leaving: AtomicBool,
    /// Whether requests from peers are no longer served.
    pub(crate) stopped: AtomicBool,
    pub(crate) snapshots: Mutex<BTreeMap<NodeId, IncomingSnapshot>>,
    pub(crate) spawner: Spawner,
    pub(crate) runtime: tokio::runtime::Handle,
    pub(super) tasks: Mutex<Vec<JoinHandle<()>>>,
}

/// Index of the bootstrap task in [`MetadataCore::wakeups`].
pub(crate) const BOOTSTRAP: usize = 0;
/// Index of the presence task in `wakeups`.
pub(crate) const PRESENCE: usize = 1;
/// Index of the leader's duties task in `wakeups`.
pub(crate) const DUTIES: usize = 2;
/// Index of the leader's sweeper task in `wakeups`.
pub(crate) const SWEEPER: usize = 3;
/// The longest pause of the bootstrap, presence and duties tasks. They normally run at every second
/// tick of the node heartbeats.
pub(crate) const TASK_POLL_INTERVAL: Duration = Duration::from_millis(150);

impl Metadata {
    /// Starts elections, bootstrap and lease renewal on `transport`. Call it once.
    pub fn start(&self, transport: Transport) {
        self.start_on(Arc::new(transport));
    }

    pub(crate) fn start_on(&self, wire: Arc<dyn Wire>) {
        let core = &self.core;
        if core.started.swap(true, Ordering::AcqRel) {
            return;
        }
        if let Some((cluster, _)) = core.machine.table().read().cluster() {
            wire.set_cluster(cluster);
        }
        core.wire.set(Some(wire));
        // Report generations on links that came up before the transport was set.
        core.broadcast_generations();
        if self.is_suspended() {
            return core.start_suspended();
        }
        core.start_task(|core| async move {
            core.raft.run();
            if !core.config.is_fenced && core.generations.wait_participating().await {
                core.elections.start();
                core.wake_all_tasks();
                core.renew_lease().await;
            }
        });
        core.start_task(|core| async move { core.exchange_generations().await });
        if core.config.may_be_restored {
            core.start_task(|core| async move { core.catch_up_to_lower_bounds().await });
        }
        core.start_task(|core| async move { core.watch_leadership().await });
        core.start_task(|core| async move { core.pause_election_timer().await });
        core.start_task(|core| async move { core.lease_table.run().await });
        core.start_task(|core| async move {
            let metadata = Metadata {
                core: Arc::clone(&core),
            };
            futures::join!(core.compare_tables(), metadata.limit_log_size());
        });
        core.start_task(|core| Arc::clone(&core.proposer).run(core.leader.subscribe()));
        core.start_task(|core| async move {
            // After a rollback this incarnation may have been used before, and new proposals would
            // be mistaken for duplicates of the old ones.
            if core.generations.wait_participating().await {
                let weak = Arc::downgrade(&core);
                core.proposer
                    .start_sending(Box::new(move |leader, proposals, on_result| {
                        // Dropping `on_result` without calling it also counts as a failure.
                        if let Some(core) = weak.upgrade() {
                            core.send_proposals(leader, proposals, on_result);
                        }
                    }));
            }
        });
        core.start_task(|core| async move { core.bootstrap().await });
        core.start_task(|core| async move { core.maintain_presence().await });
        core.start_task(|core| async move { core.run_leader_duties().await });
        core.start_task(|core| async move { core.run_sweeper().await });
    }

    /// Returns this node's routing table.
    #[must_use]
    pub fn table(&self) -> &Arc<SharedTable> {
        self.core.machine.table()
    }

    /// Proposes a change to the table. The future resolves when the change is committed and applied
    /// on this node and on every node that may route.
    ///
    /// The call itself fixes the proposal's order among this node's proposals. Polling or dropping
    /// the future has no effect on the proposal.
    ///
    /// # Errors
    /// After an error the change may still be applied, unless the error says otherwise.
    pub fn propose(
        &self,
        command: Command,
        timeout: Duration,
    ) -> impl Future<Output = Result<Proposed, ProposeError>> + Send + use<> {
        self.propose_as(&Origin::default(), command, timeout)
    }

    /// Returns the user who requested one of this node's proposals, until its result arrives.
    #[must_use]
    pub fn author(&self, sequence: u64) -> Option<String> {
        self.core.proposer.author(sequence)
    }

    /// Like [`Self::propose`], with an origin for the routing history and for [`Self::author`].
    ///
    /// # Errors
    /// As for [`Self::propose`].
    pub fn propose_as(
        &self,
        origin: &Origin,
        command: Command,
        timeout: Duration,
    ) -> impl Future<Output = Result<Proposed, ProposeError>> + Send + use<> {
        let all = self.propose_all_as(origin, vec![command], timeout);
        async move {
            let proposed = all.await?.pop();
            proposed.ok_or(ProposeError::Stopped)
        }
    }

    /// Proposes consecutive changes, like [`Self::propose`], and resolves when all are applied.
    ///
    /// # Errors
    /// Returns the first error. The outcomes of the other commands are not reported.
    pub fn propose_all(
        &self,
        commands: Vec<Command>,
        timeout: Duration,
    ) -> impl Future<Output = Result<Vec<Proposed>, ProposeError>> + Send + use<> {
        self.propose_all_as(&Origin::default(), commands, timeout)
    }

    /// Like [`Self::propose_all`], with an origin as for [`Self::propose_as`].
    ///
    /// # Errors
    /// As for [`Self::propose_all`].
    pub fn propose_all_as(
        &self,
        origin: &Origin,
        commands: Vec<Command>,
        timeout: Duration,
    ) -> impl Future<Output = Result<Vec<Proposed>, ProposeError>> + Send + use<> {
        let refused = commands
            .iter()
            .find_map(|command| self.core.check_feature_level(command));
        let each = match refused {
            None => Ok(self.propose_each_as(origin, commands, ProposalTimeout::fixed(timeout))),
            Some(refused) => Err(refused),
        };
        async move {
            let mut all = Vec::new();
            for proposed in each? {
                all.push(proposed.await?);
            }
            Ok(all)
        }
    }

    /// Submits independent changes together, and returns the future of [`Self::propose_as`] for each.
    pub fn propose_each_as(
        &self,
        origin: &Origin,
        commands: Vec<Command>,
        timeout: ProposalTimeout,
    ) -> Vec<impl Future<Output = Result<Proposed, ProposeError>> + Send + use<>> {
        let refusals = Vec::from_iter(commands.iter().map(|c| self.core.check_feature_level(c)));
        let commands = commands.into_iter().zip(&refusals);
        let accepted =
            commands.filter_map(|(command, refusal)| refusal.is_none().then_some(command));
        // Collected here, so that an import is not encoded under the proposer's lock.
        let accepted = Vec::from_iter(accepted.map(self.core.attribute_to(origin)));
        let author = Some(origin.user.as_str()).filter(|user| !user.is_empty());
        let mut receivers = self
            .core
            .proposer
            .propose_as(author, accepted, timeout)
            .into_iter();
        let result = |refusal: Option<ProposeError>| {
            let receiver =
                refusal.map_or_else(|| receivers.next().ok_or(ProposeError::Stopped), Err);
            let core = Arc::clone(&self.core);
            async move {
                let proposed = receiver?.await.unwrap_or(Err(ProposeError::Stopped))?;
                core.machine.table().applied_everywhere(proposed.index);
                core.wait_applied(proposed.index).await;
                Ok(proposed)
            }
        };
        refusals.into_iter().map(result).collect()
    }

    /// Whether this node may route with its table now: it is up, holds a lease, and has applied
    /// every acknowledged change.
    ///
    /// Costs one atomic load and one clock read.
    #[inline]
    #[must_use]
    pub fn may_route(&self) -> bool {
        self.core.lease.is_valid()
    }

    /// Returns the time since the last lease ran out, which includes any suspension of the machine.
    #[must_use]
    pub fn lease_expired_for(&self) -> Duration {
        self.core.lease.expired_for()
    }

    /// Waits until [`Self::may_route`] is true. Returns false on timeout.
    pub async fn wait_routable(&self, timeout: Duration) -> bool {
        let mut changes = self.core.lease.subscribe();
        let routable = changes.wait_for(|_| self.core.lease.is_valid());
        tokio::time::timeout(timeout, routable)
            .await
            .is_ok_and(|result| result.is_ok())
    }

    /// Waits until this node's table includes every change acknowledged before the call, and
    /// returns the applied index. Returns immediately while the node holds its lease.
    ///
    /// # Errors
    /// Fails if no leader with a quorum responds within `timeout`.
    pub async fn barrier(&self, timeout: Duration) -> Result<u64, ProposeError> {
        let core = &self.core;
        let until = Instant::now() + timeout;
        let backoff = Backoff::from_millis(2, 50);
        let mut pause = backoff.min;
        loop {
            if core.lease.is_valid() {
                return Ok(core.machine.table().version());
            }
            if Instant::now() >= until {
                return Err(ProposeError::NoQuorum { waited: timeout });
            }
            let left = until - Instant::now();
            if let Some(index) = core.read_index(left).await {
                let applied = tokio::time::timeout_at(until, core.wait_applied(index)).await;
                applied.map_err(|_| ProposeError::TimedOut { waited: timeout })?;
                // The caller's changes would otherwise apply under the rules of an old level.
                if core.machine.table().has_served_level() {
                    return Ok(core.machine.table().version());
                }
            }
            tokio::time::sleep(pause.min(left)).await;
            pause = backoff.after(pause);
        }
    }

    /// Waits until the table has applied `index`. Returns false on timeout.
    pub async fn wait_applied(&self, index: u64, timeout: Duration) -> bool {
        tokio::time::timeout(timeout, self.core.wait_applied(index))
            .await
            .is_ok()
    }

    /// Waits until the routing table satisfies `is_met`, which runs after each applied entry and must be
    /// cheap. Returns false on timeout.
    pub async fn wait_until(
        &self,
        timeout: Duration,
        is_met: impl Fn(&warren_routing::Table) -> bool,
    ) -> bool {
        let awaited_index = || {
            let table = self.table().read();
            (!is_met(&table)).then(|| table.index() + 1)
        };
        let met = async {
            while let Some(index) = awaited_index() {
                self.core.wait_applied(index).await;
            }
        };
        tokio::time::timeout(timeout, met).await.is_ok()
    }

    /// The group's leader, as far as this node knows.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        *self.core.leader.borrow()
    }

    /// Whether this node's disk hangs, and the group has a majority on working disks without it.
    /// As a follower, the node then lets its lease expire.
    #[must_use]
    pub fn should_withdraw(&self) -> bool {
        self.core.should_withdraw()
    }

    /// Starts a transfer of the leadership to the best successor, and returns that voter.
    /// Returns `None` if there is none, or if this node does not lead.
    #[must_use]
    pub fn begin_transfer(&self, reason: TransferReason) -> Option<NodeId> {
        self.core.begin_transfer(reason)
    }

    /// Returns the group's current status.
    #[must_use]
    pub fn status(&self) -> Status {
        self.core.status()
    }

    /// Returns the group's voters, or `None` while they are changing. Does not lock the table.
    #[must_use]
    pub fn settled_voters(&self) -> Option<BTreeSet<NodeId>> {
        self.core.settled_voters()
    }

    /// Whether this node bootstrapped its cluster alone, and no other node has ever joined it.
    #[must_use]
    pub fn has_always_been_alone(&self) -> bool {
        self.core.has_always_been_alone()
    }

    /// Whether the table lists this running node as down, which happens after a long partition. Its
    /// non-durable queues have been deleted. The caller must close the node's sessions and then
    /// call [`Self::renew_incarnation`].
    #[must_use]
    pub fn is_marked_down(&self) -> bool {
        self.core.is_marked_down()
    }

    /// Brings the node up again under a new incarnation. Call it after [`Self::is_marked_down`],
    /// once everything that belonged to the old incarnation has ended.
    ///
    /// `incarnation` must be higher than the previous one and must already be persisted, so that
    /// the next start uses a higher one still.
    pub fn renew_incarnation(&self, incarnation: Incarnation) {
        self.core.generations.renew(incarnation);
        self.core
            .incarnation
            .fetch_max(incarnation.0, Ordering::AcqRel);
        self.core.wakeups[PRESENCE].notify_one();
    }

    /// Returns how this node's routing table differs from other nodes' tables, unless a majority
    /// has the same one.
    #[must_use]
    pub fn table_difference(&self) -> Option<StateDifference> {
        self.core.table_difference.lock().clone()
    }

    /// Whether a majority has had this node's routing table since it started, and no difference is
    /// known. Until then, data must not be deleted merely because the table lacks its queue.
    #[must_use]
    pub fn is_table_confirmed(&self) -> bool {
        self.core.is_table_confirmed.load(Ordering::Acquire)
    }

    /// Makes the node's storage report `error` as its corruption, although no read has failed.
    pub fn report_corruption(&self, error: &StorageError) {
        self.core.generations.report_corruption(error);
    }

    #[cfg(test)]
    pub(crate) fn has_corruption(&self) -> bool {
        self.core.generations.storage().corruption().is_some()
    }

    /// Returns the result of the rollback check.
    #[must_use]
    pub fn rollback_status(&self) -> RollbackStatus {
        self.core.generations.rollback_status()
    }

    /// Returns a receiver of [`Self::rollback_status`]. The receiver does not keep the group alive.
    #[must_use]
    pub fn watch_rollback_status(&self) -> watch::Receiver<RollbackStatus> {
        self.core.generations.watch_rollback_status()
    }

    /// Returns the names of the nodes whose reports this node is waiting for because its data may
    /// be a restored backup.
    #[must_use]
    pub fn awaited_peers(&self) -> Vec<String> {
        match self.rollback_status() {
            RollbackStatus::Pending => self.core.generations.awaited_peers(),
            RollbackStatus::Participating | RollbackStatus::RolledBack { .. } => Vec::new(),
        }
    }

    /// Waits until the data includes every vote and entry that this node may have acknowledged.
    /// Returns immediately unless [`Config::may_be_restored`] is set.
    pub async fn wait_data_complete(&self) {
        self.core.generations.wait_data_complete().await;
    }

    /// See [`DataGenerations::accept_loss`].
    ///
    /// # Errors
    /// Fails if the generation cannot be persisted.
    pub async fn accept_loss(&self) -> Result<Option<Incarnation>, StorageError> {
        self.core.generations.accept_loss().await
    }

    /// See [`DataGenerations::has_diverged`].
    #[must_use]
    pub fn has_diverged(&self) -> bool {
        self.core.generations.has_diverged()
    }

    /// See [`DataGenerations::revert`].
    ///
    /// # Errors
    /// Fails if the generation cannot be persisted.
    pub async fn revert_generations(&self) -> Result<(), StorageError> {
        self.core.generations.revert().await
    }

    /// Decides whether to accept a link. Refuses a peer that belongs to another cluster or does not
    /// support the cluster's feature level.
    pub fn admit(&self, peer: &Hello) -> Result<(), PeerRefusal> {
        self.core.admit(peer)
    }

    /// Handles a new link to a peer.
    pub fn on_link_up(&self, peer: &Hello) {
        self.core.link_up(peer);
    }

    /// Handles the loss of a link to a peer.
    pub fn on_link_down(&self, peer: &Hello) {
        self.core.link_down(peer);
    }

    /// Handles a one-way message on the `Raft` or `Control` traffic class.
    pub fn on_message(&self, from: NodeId, class: TrafficClass, frame: Frame) {
        self.core.handle_message(from, class, &frame);
    }

    /// Returns whether a request on the `Shard` traffic class is for the metadata group.
    pub fn is_bulk_request(&self, frame: &Frame) -> bool {
        bulk_head(TrafficClass::Shard, frame).is_some()
    }

    /// Handles a request on the `Raft` or `Control` traffic class, or a
    /// [bulk request](Self::is_bulk_request).
    pub fn on_request(&self, from: NodeId, class: TrafficClass, frame: Frame, reply: ReplyTo) {
        self.serve(from, class, frame, ReplySender::Transport(reply));
    }

    pub(crate) fn serve(
        &self,
        from: NodeId,
        class: TrafficClass,
        frame: Frame,
        reply_to: ReplySender,
    ) {
        let head = bulk_head(class, &frame).unwrap_or(&frame.head);
        match Request::decode(head, self.core.config.max_level) {
            Ok(request) => self
                .core
                .handle_request(from, request, frame.bulk, reply_to),
            Err(error) => {
                tracing::warn!(%from, ?class, %error, "failed to decode a request");
                reply_to.send(&Reply::Failed(error.to_string()));
            }
        }
    }

    /// Shuts down gracefully: stops routing, marks this node down, transfers leadership and
    /// releases the lease. Afterwards the group sends, serves and stores nothing.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        self.unboxed_shutdown().boxed()
    }

    async fn unboxed_shutdown(&self) {
        let core = Arc::clone(&self.core);
        self.core
            .spawner
            .scope(async move { core.leave().await })
            .await;
        self.stop().await;
    }

    /// Stops immediately, as if the process were killed, except that writes in progress complete.
    pub(crate) async fn stop(&self) {
        let core = &self.core;
        core.leaving.store(true, Ordering::Release);
        core.stopped.store(true, Ordering::Release);
        core.log.stop_waiting();
        core.lease.release();
        core.proposer.stop();
        let tasks = std::mem::take(&mut *core.tasks.lock());
        for task in tasks {
            task.abort();
            // The task was aborted or had already finished.
            drop(task.await);
        }
        core.lease_table
            .abort_with(|lease_table| lease_table.resign());
        let raft = core.raft.clone();
        if core
            .spawner
            .scope(async move { raft.shutdown().await })
            .await
            .is_err()
        {
            tracing::warn!("metadata group task had failed before shutdown");
        }
        core.wire.set(None);
        if let Err(error) = core.machine.flush().await {
            tracing::debug!(%error, "failed to write the applied state; the log will be replayed at the next start");
        }
    }
}

impl MetadataCore {
    /// Starts only the tasks that the links and the shards need. openraft runs, but gets no input.
    fn start_suspended(self: &Arc<Self>) {
        if let Some(wire) = self.wire.get() {
            wire.set_peers(self.peers());
        }
        self.start_task(|core| async move { core.raft.run() });
        self.start_task(|core| async move { core.exchange_generations().await });
        self.start_task(|core| Arc::clone(&core.proposer).run(core.leader.subscribe()));
    }

    /// Spawns a task that runs until the group stops.
    fn start_task<F>(self: &Arc<Self>, task: impl FnOnce(Arc<MetadataCore>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let task = self.spawn(task(Arc::clone(self)));
        self.tasks.lock().push(task);
    }

    /// Spawns a task that may call openraft on the group's runtime.
    pub(crate) fn spawn<F>(&self, task: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        // Boxed futures share one instance of tokio's task harness, which saves compile time.
        let task = futures::FutureExt::boxed(task);
        self.runtime.spawn(self.spawner.scope(task))
    }

    /// Returns a function that passes entries to openraft within the call. Only a few entries are
    /// in flight at once, so openraft's queue has room.
    pub(super) fn entry_writer(
        self: &Arc<Self>,
    ) -> Box<dyn Fn(Payload, LeaderId, CallbackResponder<WriteResult>) + Send + Sync> {
        let core = Arc::downgrade(self);
        Box::new(move |payload, leader, callback| {
            // Dropping `callback` without calling it makes the proposers retry.
            let Some(core) = core.upgrade() else { return };
            let raft = core.raft.clone();
            let mut write = Box::pin(async move {
                if let Err(error) = raft
                    .write(payload)
                    .with_leader(leader)
                    .responder(callback)
                    .await
                {
                    tracing::warn!(%error, "failed to submit an entry: the metadata group has stopped");
                }
            });
            if in_order::poll_first(&mut write).is_pending() {
                drop(core.spawn(write));
            }
        })
    }

    /// Returns an error if `command` needs a higher feature level than the cluster has.
    fn check_feature_level(&self, command: &Command) -> Option<ProposeError> {
        // The table of a starting node may lag behind the cluster's level.
        let level = self
            .machine
            .table()
            .level()
            .max(FeatureLevel::OLDEST_SERVED);
        let needed = command.level();
        (needed > level).then_some(ProposeError::Level { needed, level })
    }

    pub(crate) fn me(&self) -> NodeId {
        self.config.node
    }

    pub(crate) async fn wait_applied(&self, index: u64) {
        if self.machine.table().version() >= index {
            return;
        }
        let mut changes = self.lease.subscribe();
        // The sender lives as long as `self`.
        drop(
            changes
                .wait_for(|_| self.machine.table().version() >= index)
                .await,
        );
    }

    /// Waits until the given task is woken, or for up to `TASK_POLL_INTERVAL`.
    pub(crate) async fn wait_for_wakeup(&self, wakeup: usize) {
        tokio::select! {
            () = self.wakeups[wakeup].notified() => {}
            () = self.config.schedule.sleep_to_tick(TASK_POLL_INTERVAL) => {}
        }
    }

    pub(crate) fn wake_all_tasks(&self) {
        for wakeup in &self.wakeups {
            wakeup.notify_one();
        }
    }
}
