//! Queue workers: the tasks that own this node's queues. Each queue belongs to one worker, so
//! queues need no locks. Each shard thread has one worker.
//!
//! A worker performs the I/O for several [`QueueLeader`]s, which are pure state machines: one for
//! its non-replicated queues, and one for each of its shards that this node leads. In each
//! iteration the worker takes the pending messages, passes each to its leader, and executes the
//! leaders' output. It then sleeps until the next message or the earliest leader deadline.
//!
//! Some work is not sliced. A checkpoint visits the queues that have changed, an election or the start of a
//! snapshot all indexes of the shard, and a handover or a change of the lease the leader's open queues.
//!
//! Invariants:
//! - An iteration never waits for another task, another node or the disk. [`shards::reads`],
//!   [`shards::persistence`] and [`paging`] run all disk I/O on blocking threads.
//! - Work that visits all queues takes one slice per iteration ([`reconcile`], [`queue_changes`], [`statistics`]).
//! - The worker opens its first queue only after the clock has settled, because a node may start
//!   with a wrong wall clock.
//! - A message for a queue that the routing table does not have yet is deferred ([`deferred`]).
//!   Such a queue is never treated as deleted. Any other that is missing from the table is.

mod dead_letters;
mod deferred;
mod deleted_queues;
mod deleting;
mod discards;
mod dispatch;
mod environment;
mod handles;
mod holdings;
mod key_budget;
mod memory;
mod message;
mod ordered;
mod paging;
mod position_trace;
mod queue_changes;
pub mod queue_reports;
mod reconcile;
mod repair;
mod shards;
mod spans;
mod statistics;

pub use handles::{LeadershipObserver, WorkerHandles, WorkerInboxes};
pub use key_budget::enforce_key_budget;
pub use memory::reclaim_when_scarce;
pub use message::{ShardMessage, WorkerMessage};
pub use queue_changes::QueueChange;
pub use repair::{MissingEntries, ReplayMode, watch_evidence};
pub use shards::backup::BackupQuery;
pub(crate) use shards::raft_adapter::{load_replica, open_replica};
pub use shards::scrub::run_scrub;

use dead_letters::{DeadLetterForwarder, DeadLetterHold};
use deferred::DeferredMessages;
use environment::WorkerEnvironment;
use memory::WorkerMemory;
use reconcile::Reconciliation;
use repair::RepairSchedule;
use shards::log_space::LogSpace;
use shards::persistence::Persistence;
use statistics::PendingReport;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until};
use warren_model::command::QueueLocation;
use warren_model::{QueueId, SessionId, ShardId};
use warren_node_core::cluster::wire::{
    QueueRequest, QueueRequestKind, QueueResponse, ToQueueLeader,
};
use warren_node_core::stats::queue_rows::ReplicaCounts;
use warren_queue::MemoryUse;
use warren_queue::leader::{LeaderOutput, QueueLeader, StepContext, StepTime};
use warren_shard_store::ShardReplica;

/// Maximum messages per iteration: enough for batching, but few enough that a session waits less
/// than a millisecond for the results.
const BATCH_MAX: usize = 128;
/// Longest sleep while a deadline is pending, because the cluster's time may step.
const SLEEP_MAX: Duration = Duration::from_secs(10);
/// How long a starting worker waits for the clock to settle. Only a node without a quorum takes
/// this long, and its queues drop nothing until the clock has settled.
const CLOCK_TIMEOUT: Duration = Duration::from_secs(4);

/// Identifies the queues that share one leader.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum QueueGroup {
    /// The worker's non-replicated queues.
    Memory,
    Shard(ShardId),
}

/// A leader together with its I/O resources.
#[derive(Default)]
struct ActiveLeader {
    leader: QueueLeader,
    /// Forwards dead letters. Started when the first one occurs.
    forwarder: Option<DeadLetterForwarder>,
    routers: ordered::OrderedRouters,
    hold: DeadLetterHold,
    /// The transfers and drains that wait for a [flush](QueueLeader::flush), oldest first.
    flushes: VecDeque<oneshot::Sender<()>>,
    /// The waits for each queue whose deletion has yet to be proposed. Dropping a guard ends its wait.
    deletion_guards: BTreeMap<QueueId, Vec<watch::Receiver<()>>>,
    reconciliation: Reconciliation,
}

/// A queue worker.
pub struct Worker {
    handles: Arc<WorkerHandles>,
    index: u8,
    replicas: BTreeMap<ShardId, ShardReplica>,
    /// An empty placeholder for non-replicated queues, which have no replica.
    no_replica: ShardReplica,
    leaders: BTreeMap<QueueGroup, ActiveLeader>,
    now: StepTime,
    out: LeaderOutput,
    deferred: DeferredMessages,
    queue_changes: queue_changes::QueueChanges,
    persistence: Persistence,
    log_space: LogSpace,
    repairs: RepairSchedule,
    memory: WorkerMemory,
    page_writes: paging::PageWrites,
    reports: VecDeque<PendingReport>,
    /// When deleted queues were last reported, while there are any.
    deleted_queues_reported_at: Option<Duration>,
    /// A session's next fence waits until its channel here is closed. Each deletion that the session's
    /// releases have triggered holds a receiver.
    fences: BTreeMap<SessionId, watch::Sender<()>>,
    /// The number of `fences` after the closed ones were last removed.
    fences_kept: usize,
}

impl Worker {
    pub async fn run(
        handles: Arc<WorkerHandles>,
        index: u8,
        mut inbox: mpsc::UnboundedReceiver<WorkerMessage>,
    ) {
        let in_memory = ActiveLeader {
            leader: paging::memory_leader(handles.cluster.settings().paging),
            ..ActiveLeader::default()
        };
        let mut worker = Self {
            page_writes: paging::PageWrites::default(),
            memory: WorkerMemory::new(&handles.alarms.memory),
            handles,
            index,
            replicas: BTreeMap::new(),
            no_replica: ShardReplica::default(),
            leaders: BTreeMap::from([(QueueGroup::Memory, in_memory)]),
            now: StepTime::default(),
            out: LeaderOutput::default(),
            deferred: DeferredMessages::default(),
            queue_changes: queue_changes::QueueChanges::default(),
            persistence: Persistence::default(),
            log_space: LogSpace::default(),
            repairs: RepairSchedule::default(),
            reports: VecDeque::new(),
            deleted_queues_reported_at: None,
            fences: BTreeMap::new(),
            fences_kept: 0,
        };
        let mut messages = Vec::with_capacity(BATCH_MAX);
        let mut timer = std::pin::pin!(sleep_until(Instant::now()));
        let (mut wake, mut has_awaited_clock) = (None, false);
        loop {
            if let Some(wake) = wake.filter(|wake| *wake != timer.deadline()) {
                timer.as_mut().reset(wake);
            }
            tokio::select! {
                biased;
                taken = inbox.recv_many(&mut messages, BATCH_MAX) => if taken == 0 { return },
                () = &mut timer, if wake.is_some() => {}
            }
            if !has_awaited_clock && messages.iter().any(WorkerMessage::may_open_queue) {
                has_awaited_clock = true;
                let clock = &worker.handles.cluster.clock;
                clock.wait_settled(CLOCK_TIMEOUT).await;
            }
            let started = worker.begin_iteration();
            for message in messages.drain(..) {
                worker.handle_or_defer(message);
            }
            wake = worker
                .end_iteration()
                .map(|after| started + after.min(SLEEP_MAX));
            if wake == Some(started) || !inbox.is_empty() {
                // More work is due immediately. Yield, because the Raft groups and their links share
                // this thread, and tokio would otherwise let the worker run for about a hundred
                // iterations.
                tokio::task::yield_now().await;
            }
        }
    }

    fn begin_iteration(&mut self) -> Instant {
        let (started, metadata) = (Instant::now(), self.handles.cluster.metadata());
        let clock = &self.handles.cluster.clock;
        // Read before the time, which may step when the clock settles.
        let is_settled = clock.is_settled();
        // Read before the level, so that the level is at least that of this index.
        let table_index = metadata.table().version();
        self.now = StepTime {
            monotonic: started - self.handles.cluster.local.started,
            wall_ms: clock.queue_time_ms(),
            level: metadata.table().level(),
            table_is_current: is_settled && metadata.may_route(),
            table_index,
        };
        self.refresh_leader_leases();
        started
    }

    fn handle(&mut self, message: WorkerMessage) {
        match message {
            WorkerMessage::Session(message) => self.handle_session_message(message),
            WorkerMessage::Shared(shared) => self.handle_shared(shared),
            WorkerMessage::Shard(shard, message) => self.handle_shard_message(shard, message),
            WorkerMessage::QueuesChanged(change, ids) => self.queues_changed(change, ids),
            WorkerMessage::Forwarded {
                group,
                term,
                queue,
                results,
            } => {
                self.with_leader_in_term(group, term, |leader, context| {
                    leader.complete_dead_letters(queue, &results, context)
                });
            }
            WorkerMessage::Routed {
                group,
                term,
                store,
                results,
                sent_end,
            } => {
                self.with_leader_in_term(group, term, |leader, context| {
                    leader.complete_ordered_publishes(store, (&results, sent_end), context)
                });
            }
            WorkerMessage::PeerGone(node, None) => {
                self.with_each_leader(|leader, context| leader.link_lost(node, context))
            }
            WorkerMessage::PeerGone(node, Some(incarnation)) => {
                self.with_each_leader(|leader, context| {
                    leader.incarnation_ended(node, incarnation, context)
                });
            }
            WorkerMessage::PeerSilent(node) => {
                self.with_each_leader(|leader, context| leader.detach_node(node, context));
            }
            WorkerMessage::PeerResubscribed(node) => {
                self.with_leader(QueueGroup::Memory, |leader, context| {
                    leader.stop_awaiting_consumers(node, context)
                });
            }
            WorkerMessage::Reconcile => self
                .groups()
                .into_iter()
                .for_each(|group| self.reconcile(group)),
            WorkerMessage::Reset(incarnation) => {
                self.handle(WorkerMessage::PeerGone(
                    self.handles.cluster.id(),
                    Some(incarnation),
                ));
                self.with_leader(QueueGroup::Memory, |leader, context| {
                    leader
                        .queues()
                        .into_iter()
                        .for_each(|id| leader.queue_lost(id, context));
                });
            }
            WorkerMessage::CaughtUp => self.retry_deferred(),
            WorkerMessage::ReclaimMemory => self.reclaim_memory(),
            WorkerMessage::Paging(message) => self.handle_paging_message(*message),
            WorkerMessage::KeySizes(reply) => drop(reply.send(self.key_sizes())),
            WorkerMessage::LimitKeys(limits) => self.limit_keys(&limits),
            // The requester may have timed out.
            WorkerMessage::Counts(ids, reply) => drop(reply.send(self.counts(&ids))),
            WorkerMessage::StoreSize(store, reply) => drop(reply.send(self.store_size(store))),
            WorkerMessage::Report(request) => self.begin_report(request),
            WorkerMessage::StoredCounts(shard, reply) => {
                if let Some(replica) = self.replicas.get(&shard) {
                    drop(reply.send(ReplicaCounts::of(&replica.state)));
                }
            }
        }
    }

    /// Handles a message from a session. Messages for a shard that this worker does not lead are
    /// dropped; the session resends them when the next leader is announced.
    fn handle_session_message(&mut self, message: ToQueueLeader) {
        match message {
            ToQueueLeader::Publish(batch) => self
                .with_leader(QueueGroup::Memory, |leader, context| {
                    leader.publish(&batch, context)
                }),
            ToQueueLeader::Retained(batch) => {
                self.with_leader(QueueGroup::Memory, |leader, context| {
                    leader.publish_once(&batch, context)
                });
            }
            ToQueueLeader::Settle(settled) => {
                self.with_leader(QueueGroup::Memory, |leader, context| {
                    leader.settle(settled.session, &settled.items, context)
                });
            }
            ToQueueLeader::Shard(batch) => {
                self.with_leader(QueueGroup::Shard(batch.shard), |leader, context| {
                    leader.handle_shard_batch(batch, context)
                });
            }
            ToQueueLeader::Unawaited(unawaited) => {
                self.with_leader(
                    QueueGroup::Shard(unawaited.batch.shard),
                    |leader, context| leader.handle_unawaited_batch(*unawaited, context),
                );
            }
            ToQueueLeader::Consumer(call) => {
                if let Ok(group) = self.group_of(call.queue) {
                    self.with_leader(group, |leader, context| {
                        leader.handle_control(&call, context)
                    });
                }
            }
            ToQueueLeader::Request(QueueRequest {
                session,
                id,
                kind: QueueRequestKind::Fence,
                ..
            }) => self.fence(session, id, || true),
            ToQueueLeader::Request(request) => {
                let response = match self.group_of(request.queue) {
                    Ok(group) => {
                        return self.with_leader(group, |leader, context| {
                            leader.handle_request(request, context)
                        });
                    }
                    Err(QueueAbsence::Elsewhere) if self.read_stream_on_follower(&request) => {
                        return;
                    }
                    Err(QueueAbsence::Elsewhere) => QueueResponse::NotLeader,
                    Err(QueueAbsence::Deleted) => request.kind.response_for_deleted_queue(),
                };
                self.out
                    .outbox
                    .respond(request.session, request.id, response);
            }
            ToQueueLeader::SessionGone(session) => {
                self.with_each_leader(|leader, context| leader.session_gone(session, context))
            }
        }
    }

    fn group_of(&self, queue: QueueId) -> Result<QueueGroup, QueueAbsence> {
        if let Some((group, _)) = self
            .leaders
            .iter()
            .find(|(_, active)| active.leader.serves(queue))
        {
            return Ok(*group);
        }
        let table = self.handles.cluster.metadata().table().read();
        let absence = match self.now.has_applied_declaration(queue) {
            true => QueueAbsence::Deleted,
            false => QueueAbsence::Elsewhere,
        };
        let location = table.queue_by_id(queue).ok_or(absence)?.place;
        if self.handles.workers.index_at(queue, location) != self.index {
            return Err(QueueAbsence::Elsewhere);
        }
        let mut groups = self.leaders.keys().copied();
        groups
            .find(|group| group.location(&self.handles) == location)
            .ok_or(QueueAbsence::Elsewhere)
    }

    fn groups(&self) -> Vec<QueueGroup> {
        self.leaders.keys().copied().collect()
    }

    /// Runs `call` on the group's leader, if this worker has one, and executes its output.
    fn with_leader(
        &mut self,
        group: QueueGroup,
        call: impl FnOnce(&mut QueueLeader, &mut StepContext<'_>),
    ) {
        let Some(active) = self.leaders.get_mut(&group) else {
            return;
        };
        let replica = group.shard().and_then(|shard| self.replicas.get(&shard));
        let (handles, replica) = (&*self.handles, replica.unwrap_or(&self.no_replica));
        let mut context = StepContext {
            now: self.now,
            state: &replica.state,
            env: &WorkerEnvironment {
                handles,
                group,
                replica,
                log_space: &self.log_space,
            },
            out: &mut self.out,
        };
        call(&mut active.leader, &mut context);
        self.execute_output(group);
    }

    /// Like [`Self::with_leader`], but only if the leader's term is still `term`.
    fn with_leader_in_term(
        &mut self,
        group: QueueGroup,
        term: u64,
        call: impl FnOnce(&mut QueueLeader, &mut StepContext<'_>),
    ) {
        if self
            .leaders
            .get(&group)
            .is_some_and(|active| active.leader.term() == term)
        {
            self.with_leader(group, call);
        }
    }

    fn with_each_leader(&mut self, mut call: impl FnMut(&mut QueueLeader, &mut StepContext<'_>)) {
        for group in self.groups() {
            self.with_leader(group, &mut call);
        }
    }

    /// Executes a leader's output. Events for sessions are held until the end of the iteration.
    fn execute_output(&mut self, group: QueueGroup) {
        let Some(active) = self.leaders.get_mut(&group) else {
            return;
        };
        let term = active.leader.term();
        for _ in 0..std::mem::take(&mut self.out.completed_flushes) {
            if let Some(done) = active.flushes.pop_front() {
                // The requester may have timed out.
                let _ = done.send(());
            }
        }
        for letters in self.out.dead_letters.drain(..) {
            if letters.definition.settings.store.is_some() {
                let store = letters.queue;
                active.routers.send(letters, || ordered::StoreLeader {
                    handles: self.handles.clone(),
                    worker: self.index,
                    group,
                    term,
                    store,
                    hold: active.hold.clone(),
                });
                continue;
            }
            let start = || {
                let (handles, hold) = (self.handles.clone(), active.hold.clone());
                DeadLetterForwarder::start(handles, self.index, group, term, hold)
            };
            active.forwarder.get_or_insert_with(start).send(letters);
        }
        if !self.out.spans.is_empty() {
            self.export_spans();
        }
        for (queue, waiter) in std::mem::take(&mut self.out.deletion_waiters) {
            self.await_deletion(group, queue, waiter);
        }
        for deletion in std::mem::take(&mut self.out.deletions) {
            self.propose_deletion(group, deletion);
        }
        if let Some(shard) = group.shard() {
            for read in std::mem::take(&mut self.out.stream_reads) {
                self.read_stream(shard, read);
            }
        }
        for lost in std::mem::take(&mut self.out.lost_dead_letters) {
            self.handle_lost_dead_letters(group, &lost);
        }
        if let Some(queue) = self.out.omitted_annotations.take() {
            self.log_omitted_annotations(queue);
        }
        if !self.out.unreadable.is_empty() {
            let (shard, lost) = (group.shard(), std::mem::take(&mut self.out.unreadable));
            let (shard, first, count) = (shard.map(|shard| shard.0), lost.first(), lost.len());
            tracing::warn!(
                shard,
                ?first,
                count,
                "queues are waiting for messages that cannot be read"
            );
        }
        if let (Some(shard), bytes @ 1..) =
            (group.shard(), std::mem::take(&mut self.out.wasted_bytes))
        {
            self.record_wasted_reads(shard, bytes);
        }
    }

    fn log_omitted_annotations(&self, id: QueueId) {
        let table = self.handles.cluster.metadata().table().read();
        if let Some(queue) = table.queue_by_id(id) {
            tracing::warn!(
                vhost = queue.vhost,
                queue = queue.name,
                "dropping annotations of modified messages: their headers would exceed 64 KiB"
            );
        }
    }

    /// Proposes the iteration's log entries and sends its events. Returns the delay until the next
    /// iteration is due.
    fn end_iteration(&mut self) -> Option<Duration> {
        let (handles, mut next, mut memory) = (self.handles.clone(), None, MemoryUse::default());
        let is_reconciling = self.continue_queue_changes() | self.continue_reconciling();
        let scan_delay = (self.continue_reports() || is_reconciling).then_some(Duration::ZERO);
        self.adjust_cache_limit();
        let cache_limit = self.memory.cache_limit;
        for group in self.groups() {
            let mut wanted = None;
            self.with_leader(group, |leader, context| {
                leader.set_cache_limit(cache_limit);
                next = leader.end_iteration(context).into_iter().chain(next).min();
                memory = memory + leader.memory();
                wanted = leader.next_read(context).map(|read| (leader.term(), read));
                while let Some((shard, entry)) =
                    group.shard().zip(leader.next_entry(context.now.monotonic))
                {
                    // If the proposal is refused, the worker's next message reports the loss of
                    // leadership.
                    let _ = handles.shards.propose(shard, leader.term(), &entry);
                }
            });
            if let (Some(shard), Some((term, read))) = (group.shard(), wanted) {
                self.begin_read(shard, term, read);
            }
        }
        let leaders = self.leaders.values();
        let unapplied = leaders.map(|active| active.leader.unapplied_bytes()).sum();
        self.log_space.set_unapplied(&handles, unapplied);
        self.report_discards();
        self.send_events();
        let tick_delay = self.tick_replicas();
        self.review_indexes();
        let count_delay = self.report_memory(memory);
        self.report_keys();
        self.report_deleted_queues();
        let paging_delay = self.continue_paging();
        let delays = [
            tick_delay,
            self.tick_repairs(),
            scan_delay,
            count_delay,
            paging_delay,
            next,
        ];
        delays.into_iter().flatten().min()
    }

    fn send_events(&mut self) {
        for (session, events) in self.out.outbox.take() {
            self.handles.messenger.send_to_session(session, events);
        }
    }
}

/// The reason why this worker cannot serve a queue.
enum QueueAbsence {
    Deleted,
    /// Another worker leads it, or the routing table does not have it yet.
    Elsewhere,
}

impl QueueGroup {
    fn shard(self) -> Option<ShardId> {
        match self {
            Self::Memory => None,
            Self::Shard(shard) => Some(shard),
        }
    }

    /// Returns the location that the routing table records for this group's queues.
    fn location(self, handles: &WorkerHandles) -> QueueLocation {
        self.shard().map_or_else(
            || QueueLocation::Node(handles.cluster.id(), handles.cluster.incarnation()),
            QueueLocation::Shard,
        )
    }
}
