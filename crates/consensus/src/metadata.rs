//! The handle of a node's part in the metadata group, and what its tasks share.

use futures::FutureExt;
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use warren_model::{Command, FeatureLevel, Incarnation, NodeId};
use warren_storage::StorageError;
use warren_transport::{Frame, Hello, ReplyTo, TrafficClass, Transport};

use crate::MetadataHooks;
use crate::config::{Config, OpenError, ProposeError};
use crate::editions::{DataGenerations, RollbackStatus};
use crate::following::HeartbeatAcker;
use crate::in_order;
use crate::leader::{ProposalBatcher, SharedLeaseTable};
use crate::lease::Lease;
use crate::ledger::LeaseTable;
use crate::log::{METADATA, RaftLog};
use crate::machine::{AppliedObserver, MetadataMachine};
use crate::network::{GroupNetwork, NetworkConfig};
use crate::proposer::{Proposed, Proposer};
use crate::raft::{CallbackResponder, LeaderId, LogId, Payload, Raft, Spawner, WriteResult};
use crate::shared::SharedTable;
use crate::snapshots::IncomingSnapshot;
use crate::status::Status;
use crate::wire::{LeaderHint, Notification, Reply, ReplySender, Request, Wire, WireSlot};

/// A node's part in the metadata group. Clones are handles of one part.
#[derive(Clone)]
pub struct Metadata {
    core: Arc<MetadataCore>,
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

/// The state that all tasks share.
pub(crate) struct MetadataCore {
    pub(crate) config: Config,
    pub(crate) generations: DataGenerations,
    pub(crate) raft: Raft,
    pub(crate) heartbeat_acker: Arc<HeartbeatAcker>,
    pub(crate) machine: MetadataMachine,
    pub(crate) lease: Arc<Lease>,
    pub(crate) lease_table: Arc<SharedLeaseTable>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) batcher: Arc<ProposalBatcher>,
    pub(crate) wire: Arc<WireSlot>,
    /// The leader, as this node knows it.
    pub(crate) leader: watch::Sender<Option<NodeId>>,
    /// The leader, if it does not answer although it may still be linked.
    pub(crate) unresponsive_leader: Mutex<Option<NodeId>>,
    /// Nodes that are linked now.
    pub(crate) links: Mutex<BTreeMap<NodeId, Hello>>,
    /// Woken when something changed that bootstrap, presence or duties may act on.
    pub(crate) wakeups: [Notify; 3],
    /// Incarnation that this node is to be up under: the process's, or a renewed one.
    pub(crate) incarnation: AtomicU64,
    /// Nothing had been stored here when this part was opened, and it has founded nothing since.
    pub(crate) opened_fresh: AtomicBool,
    /// The leader does not know this node as a member.
    pub(crate) not_a_member: AtomicBool,
    /// A node that wants to come up waits for the leader, this node, to know whether any has been up all the time.
    pub(crate) continuity_in_doubt: AtomicBool,
    /// A leader that this node was told of but has no link to.
    pub(crate) hinted_leader: Mutex<Option<LeaderHint>>,
    /// Why this node was not let in when it asked last.
    pub(crate) last_join_refusal: Mutex<String>,
    started: AtomicBool,
    pub(crate) leaving: AtomicBool,
    /// Requests of others are not answered any more.
    pub(crate) stopped: AtomicBool,
    pub(crate) snapshots: Mutex<BTreeMap<NodeId, IncomingSnapshot>>,
    pub(crate) spawner: Spawner,
    pub(crate) runtime: tokio::runtime::Handle,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

/// Index of bootstrap's wake-up in [`MetadataCore::wakeups`].
pub(crate) const BOOTSTRAP: usize = 0;
/// Index of presence's wake-up.
pub(crate) const PRESENCE: usize = 1;
/// Index of the leader's duties' wake-up.
pub(crate) const DUTIES: usize = 2;
/// How often bootstrap, presence and duties look around without being woken.
pub(crate) const TASK_POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Metadata {
    /// Restores the table from storage and prepares the node's part in the group. Nothing is sent or voted on before [`Self::start`].
    /// Must be called on the tokio runtime that its tasks are to run on.
    // Boxed, so that crates that await it do not compile openraft once more.
    pub fn open(
        config: Config,
        generations: DataGenerations,
        hooks: Arc<dyn MetadataHooks>,
    ) -> BoxFuture<'static, Result<Metadata, OpenError>> {
        Self::unboxed_open(config, generations, hooks).boxed()
    }

    async fn unboxed_open(
        config: Config,
        generations: DataGenerations,
        hooks: Arc<dyn MetadataHooks>,
    ) -> Result<Metadata, OpenError> {
        config.validate()?;
        let storage = generations.storage();
        let wire: Arc<WireSlot> = Arc::default();
        let leader = watch::Sender::new(None);
        let lease_table = Arc::new(SharedLeaseTable::new(LeaseTable::new(config.lease)));
        let lease = Arc::new(Lease::new());
        let observer = observer(&config, &wire, &leader, &lease_table, &lease);
        let machine = MetadataMachine::open(
            config.node,
            config.incarnation,
            config.max_level,
            storage.state(),
            hooks,
            observer,
        )?;
        lease.applied(machine.table().version(), machine.in_service());
        if config.max_level < FeatureLevel::DATA_GENERATIONS {
            generations.disable_check();
        } else {
            let mut members = machine.members(&config.name);
            if members.is_empty() {
                members.extend(config.names().into_iter().map(|name| (name, false)));
            }
            generations.open(&config, members, machine.applied())?;
        }
        // openraft's lease is as long.
        let heartbeat_acker = Arc::new(HeartbeatAcker::new(config.election_timeout.1));
        let log = RaftLog::new(storage.log(), Arc::clone(&heartbeat_acker));
        let fresh = log.is_pristine()? && machine.applied().is_none();
        let network = GroupNetwork {
            wire: Arc::clone(&wire),
            config: NetworkConfig::metadata(config.heartbeat * 5),
            generations: generations.clone(),
        };
        let spawner = Spawner::new(config.seed ^ config.node.0);
        let raft = spawner
            .scope(Raft::build(
                config.node,
                Arc::new(raft_config(&config)?),
                network,
                log,
                machine.clone(),
            ))
            .await;
        let raft = raft.map_err(|error| OpenError::Raft(error.to_string()))?;
        generations.add_group(METADATA, raft.metrics());
        let batcher = ProposalBatcher::new(Arc::clone(&lease_table));
        let core = MetadataCore {
            proposer: Proposer::new(config.node, config.incarnation),
            incarnation: AtomicU64::new(config.incarnation.0),
            config,
            generations,
            raft,
            heartbeat_acker,
            machine,
            lease,
            lease_table,
            batcher,
            wire,
            leader,
            unresponsive_leader: Mutex::default(),
            links: Mutex::default(),
            wakeups: Default::default(),
            opened_fresh: AtomicBool::new(fresh),
            not_a_member: AtomicBool::new(false),
            continuity_in_doubt: AtomicBool::new(false),
            hinted_leader: Mutex::default(),
            last_join_refusal: Mutex::default(),
            started: AtomicBool::new(false),
            leaving: AtomicBool::new(false),
            stopped: AtomicBool::new(false),
            snapshots: Mutex::default(),
            spawner,
            runtime: tokio::runtime::Handle::current(),
            tasks: Mutex::default(),
        };
        let core = Arc::new(core);
        core.batcher.set_writer(core.entry_writer());
        Ok(Metadata { core })
    }

    /// Takes part from now on: elections, bootstrap, leases. Call it once.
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
        // Of links that were up before that.
        core.broadcast_generations();
        core.start_task(|core| async move {
            core.raft.runtime_config().elect(false);
            core.raft.run();
            if core.generations.wait_participating().await {
                core.raft.runtime_config().elect(true);
                core.wake_all_tasks();
                core.renew_lease().await;
            }
        });
        core.start_task(|core| async move { core.exchange_generations().await });
        if core.config.may_be_copy {
            core.start_task(|core| async move { core.catch_up_to_lower_bounds().await });
        }
        core.start_task(|core| async move { core.watch_leadership().await });
        core.start_task(|core| async move { core.lease_table.run().await });
        core.start_task(|core| {
            let (proposer, leaders, weak) = (
                Arc::clone(&core.proposer),
                core.leader.subscribe(),
                Arc::downgrade(&core),
            );
            let run = proposer.run(
                leaders,
                Box::new(move |leader, proposals, on_result| {
                    // Dropping `landed` uncalled is a failure, too.
                    if let Some(core) = weak.upgrade() {
                        core.send_proposals(leader, proposals, on_result);
                    }
                }),
            );
            async move {
                // Under an incarnation that was there before, proposals would be taken for those
                // that were made then.
                if core.generations.wait_participating().await {
                    run.await;
                }
            }
        });
        core.start_task(|core| async move { core.bootstrap().await });
        core.start_task(|core| async move { core.maintain_presence().await });
        core.start_task(|core| async move { core.run_leader_duties().await });
    }

    /// The routing table of this node.
    #[must_use]
    pub fn table(&self) -> &Arc<SharedTable> {
        self.core.machine.table()
    }

    /// Proposes a change of the table. Its place among this node's proposals is fixed by this call, not when the future is
    /// polled; dropping the future changes nothing. The answer comes when the change is committed and applied on this node
    /// and on every node that may route.
    ///
    /// # Errors
    /// After an error the change may still be made, unless the error says otherwise.
    pub fn propose(
        &self,
        command: Command,
        timeout: Duration,
    ) -> impl Future<Output = Result<Proposed, ProposeError>> + Send + use<> {
        let all = self.propose_all(vec![command], timeout);
        async move {
            let proposed = all.await?.pop();
            proposed.ok_or(ProposeError::Stopped)
        }
    }

    /// Proposes changes next to each other, as with [`Self::propose`], and answers when all of them are made.
    ///
    /// # Errors
    /// With the first that fails: what became of the others is not told.
    pub fn propose_all(
        &self,
        commands: Vec<Command>,
        timeout: Duration,
    ) -> impl Future<Output = Result<Vec<Proposed>, ProposeError>> + Send + use<> {
        let refused = commands
            .iter()
            .find_map(|command| self.core.check_feature_level(command));
        let receivers = match refused {
            None => Ok(self.core.proposer.propose(commands, timeout)),
            Some(refused) => Err(refused),
        };
        let core = Arc::clone(&self.core);
        async move {
            let mut all = Vec::new();
            for receiver in receivers? {
                let proposed = receiver.await.unwrap_or(Err(ProposeError::Stopped))?;
                core.machine.table().applied_everywhere(proposed.index);
                core.wait_applied(proposed.index).await;
                all.push(proposed);
            }
            Ok(all)
        }
    }

    /// Whether this node may route by its table now: it is up in its cluster, holds a lease, and its table shows
    /// everything that was answered.
    /// Costs an atomic load and a reading of the clock.
    #[inline]
    #[must_use]
    pub fn may_route(&self) -> bool {
        self.core.lease.is_valid()
    }

    /// Waits until [`Self::may_route`]; false if it does not come within the deadline.
    pub async fn wait_routable(&self, timeout: Duration) -> bool {
        let mut changes = self.core.lease.subscribe();
        let routable = changes.wait_for(|_| self.core.lease.is_valid());
        tokio::time::timeout(timeout, routable)
            .await
            .is_ok_and(|result| result.is_ok())
    }

    /// Waits until this node's table shows at least everything that had been answered when this was called, and returns the
    /// index that it had applied. At once while the node holds its lease.
    ///
    /// # Errors
    /// When no leader that is backed by a majority can be asked within the deadline.
    pub async fn barrier(&self, timeout: Duration) -> Result<u64, ProposeError> {
        let core = &self.core;
        let until = Instant::now() + timeout;
        let mut pause = Duration::from_millis(2);
        loop {
            if core.lease.is_valid() {
                return Ok(core.machine.table().version());
            }
            if Instant::now() >= until {
                return Err(ProposeError::NoQuorum { waited: timeout });
            }
            let left = until - Instant::now();
            if let Some(index) = core.read_index(left).await {
                return match tokio::time::timeout_at(until, core.wait_applied(index)).await {
                    Ok(()) => Ok(core.machine.table().version()),
                    Err(_) => Err(ProposeError::TimedOut { waited: timeout }),
                };
            }
            tokio::time::sleep(pause.min(left)).await;
            pause = (pause * 2).min(Duration::from_millis(50));
        }
    }

    /// Waits until the table has applied `index`; false if it has not within the deadline.
    pub async fn wait_applied(&self, index: u64, timeout: Duration) -> bool {
        tokio::time::timeout(timeout, self.core.wait_applied(index))
            .await
            .is_ok()
    }

    /// The group's leader, as far as this node knows.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        *self.core.leader.borrow()
    }

    /// The group's status now.
    #[must_use]
    pub fn status(&self) -> Status {
        self.core.status()
    }

    /// Whether the table says that this node is down although it runs: it was cut off for long. Its non-durable queues are
    /// gone. Its owner ends its sessions and calls [`Self::renew_incarnation`].
    #[must_use]
    pub fn is_marked_down(&self) -> bool {
        self.core.is_marked_down()
    }

    /// Comes up again under a new incarnation, after [`Self::is_marked_down`] and when the node has ended all that belonged
    /// to the one before. It must be greater than the one before and be stored first: a later start must be greater still.
    pub fn renew_incarnation(&self, incarnation: Incarnation) {
        self.core.generations.renew(incarnation);
        self.core
            .incarnation
            .fetch_max(incarnation.0, Ordering::AcqRel);
        self.core.wakeups[PRESENCE].notify_one();
    }

    /// The use that this node may make of its data.
    #[must_use]
    pub fn rollback_status(&self) -> RollbackStatus {
        self.core.generations.rollback_status()
    }

    /// [`Self::rollback_status`], to be waited on. The receiver keeps nothing of this alive.
    #[must_use]
    pub fn watch_rollback_status(&self) -> watch::Receiver<RollbackStatus> {
        self.core.generations.watch_rollback_status()
    }

    /// The names of the nodes that this one waits for, since its data may be a copy.
    #[must_use]
    pub fn awaited_peers(&self) -> Vec<String> {
        match self.rollback_status() {
            RollbackStatus::Pending => self.core.generations.awaited_peers(),
            RollbackStatus::Participating | RollbackStatus::RolledBack { .. } => Vec::new(),
        }
    }

    /// Waits until the data has all that this node may have promised. That is at once, but for
    /// [`Config::may_be_restored`].
    pub async fn wait_data_complete(&self) {
        self.core.generations.wait_data_complete().await;
    }

    /// See [`Editions::accept_loss`].
    ///
    /// # Errors
    /// When that cannot be stored.
    pub async fn accept_loss(&self) -> Result<Option<Incarnation>, StorageError> {
        self.core.generations.accept_loss().await
    }

    /// See [`Editions::revert`].
    ///
    /// # Errors
    /// When that cannot be stored.
    pub async fn revert_generations(&self) -> Result<(), StorageError> {
        self.core.generations.revert().await
    }

    /// Whether to be linked with a peer: one of another cluster is refused.
    pub fn admit(&self, peer: &Hello) -> Result<(), String> {
        self.core.admit(peer)
    }

    /// A link to a peer is up.
    pub fn on_link_up(&self, peer: &Hello) {
        self.core.link_up(peer);
    }

    /// A link to a peer is down.
    pub fn on_link_down(&self, peer: &Hello) {
        self.core.link_down(peer);
    }

    /// A one-way message on the Raft or Control class.
    pub fn on_message(&self, from: NodeId, class: TrafficClass, frame: Frame) {
        self.core.handle_message(from, class, &frame);
    }

    /// A request on the Raft or Control class.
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
        match Request::decode(&frame.head, self.core.config.max_level) {
            Ok(request) => self
                .core
                .handle_request(from, request, frame.bulk, reply_to),
            Err(error) => {
                tracing::warn!(%from, ?class, %error, "a request cannot be read");
                reply_to.send(&Reply::Failed(error.to_string()));
            }
        }
    }

    /// Leaves in good order: routes no more, marks this node down, hands leadership over, gives the lease up. Afterwards
    /// nothing is sent, answered or stored any more.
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

    /// Stops at once, as if the process were killed, but for what is being stored.
    pub(crate) async fn stop(&self) {
        let core = &self.core;
        core.leaving.store(true, Ordering::Release);
        core.stopped.store(true, Ordering::Release);
        core.lease.release();
        core.proposer.stop();
        let tasks = std::mem::take(&mut *core.tasks.lock());
        for task in tasks {
            task.abort();
            // Aborted, or ended before.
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
            tracing::warn!("the metadata group's task had failed before it was stopped");
        }
        core.wire.set(None);
        if let Err(error) = core.machine.flush() {
            tracing::debug!(%error, "the applied state could not be written; the log replays it");
        }
    }
}

impl MetadataCore {
    /// Starts a task of the part's life.
    fn start_task<F>(self: &Arc<Self>, task: impl FnOnce(Arc<MetadataCore>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let task = self.spawn(task(Arc::clone(self)));
        self.tasks.lock().push(task);
    }

    /// Starts a task on the part's runtime, in which openraft may be called.
    pub(crate) fn spawn<F>(&self, task: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        self.runtime.spawn(self.spawner.scope(task))
    }

    /// Gives entries to openraft within the call: a few are under way at once, so there is room in
    /// its queue.
    fn entry_writer(
        self: &Arc<Self>,
    ) -> Box<dyn Fn(Payload, LeaderId, CallbackResponder<WriteResult>) + Send + Sync> {
        let core = Arc::downgrade(self);
        Box::new(move |payload, leader, callback| {
            // Dropping `then` unanswered tells the proposers to ask again.
            let Some(core) = core.upgrade() else { return };
            let raft = core.raft.clone();
            let mut write = Box::pin(async move {
                if let Err(error) = raft
                    .write(payload)
                    .with_leader(leader)
                    .responder(callback)
                    .await
                {
                    tracing::warn!(%error, "the metadata group takes no more entries");
                }
            });
            if in_order::poll_first(&mut write).is_pending() {
                drop(core.spawn(write));
            }
        })
    }

    /// Why a command may not be proposed yet: the cluster has not come to its level. Most are of the first one, for which the table is not looked at.
    fn check_feature_level(&self, command: &Command) -> Option<ProposeError> {
        let needed = command.level();
        if needed == FeatureLevel::FIRST {
            return None;
        }
        let level = self.machine.table().read().level();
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

    /// Waits until kicked, or for a while.
    pub(crate) async fn wait_for_wakeup(&self, wakeup: usize) {
        tokio::select! {
            () = self.wakeups[wakeup].notified() => {}
            () = tokio::time::sleep(TASK_POLL_INTERVAL) => {}
        }
    }

    pub(crate) fn wake_all_tasks(&self) {
        for wakeup in &self.wakeups {
            wakeup.notify_one();
        }
    }
}

/// The observer that tells lease, ledger and leader of every applied index.
fn observer(
    config: &Config,
    wire: &Arc<WireSlot>,
    leader: &watch::Sender<Option<NodeId>>,
    lease_table: &Arc<SharedLeaseTable>,
    lease: &Arc<Lease>,
) -> AppliedObserver {
    let (wire, leader, lease_table, lease) = (
        Arc::clone(wire),
        leader.subscribe(),
        Arc::clone(lease_table),
        Arc::clone(lease),
    );
    let (me, incarnation) = (config.node, config.incarnation);
    Arc::new(move |id: LogId, in_service: bool| {
        lease_table.with(|lease_table| lease_table.applied_here(id));
        lease.applied(id.index, in_service);
        // Sent from here, without waking a task in between: somebody waits for it.
        let to = (*leader.borrow()).filter(|leader| *leader != me);
        if let Some(leader) = to {
            match (Notification::Applied {
                incarnation,
                applied: id.index,
            })
            .encode()
            {
                Ok(head) => wire.send(leader, TrafficClass::Control, Frame::from_head(head)),
                Err(error) => tracing::error!(%error, "a report cannot be encoded"),
            }
        }
    })
}

fn raft_config(config: &Config) -> Result<openraft::Config, OpenError> {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let raft = openraft::Config {
        cluster_name: "metadata".into(),
        heartbeat_interval: millis(config.heartbeat),
        election_timeout_min: millis(config.election_timeout.0),
        election_timeout_max: millis(config.election_timeout.1),
        enable_pre_vote: Some(true),
        max_payload_entries: 1024,
        broadcast_submitted_on_append: Some(true),
        // A leader that restarts may have applied less than it answered for: it must be elected anew, and apply its first
        // entry, before the ledger may count on what it has applied.
        enable_leader_restore: Some(false),
        // A node may have accepted that its data is older than it was (see `editions`): it is sent
        // again what it had.
        allow_log_reversion: Some(true),
        snapshot_policy: openraft::SnapshotPolicy::LogsSinceLast(config.snapshot_every),
        max_in_snapshot_log_to_keep: config.log_kept,
        // Behind what is kept, a node gets a snapshot; before that, entries.
        replication_lag_threshold: config.snapshot_every + config.log_kept,
        purge_batch_size: 256,
        backoff: "50ms 100ms 200ms ...500ms".into(),
        ..openraft::Config::default()
    };
    raft.validate()
        .map_err(|error| OpenError::Config(error.to_string()))
}
