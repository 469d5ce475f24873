//! Lanes: the tasks that own this node's queues, so that queues need no locks.
//!
//! A lane is the I/O around [`Leader`]s: one for its queues that are not replicated, and one for
//! each of its shards that this node leads. A turn takes the messages that have come, gives each to
//! its leader, and carries out what they ask for. Then the lane sleeps until the next message, or
//! the moment that a leader has named.
//! Invariant: a turn waits for no other task or node, and no queue's records are read in it
//! ([`reads`]) but to move them to the store. Its writes, such as checkpoints, are unsynced.
//! A message about a queue that the table does not have yet is put aside ([`deferred`]); any other
//! queue that the table lacks is deleted.

mod checkpoints;
mod dead_letters;
mod deleting;
mod early;
mod from_group;
mod leading;
mod message;
mod reads;
mod replica;
pub(crate) mod state_keys;
mod stored_messages;
mod view;
mod world;

pub(crate) use from_group::open_replica;
pub(crate) use leading::LEADER_LEASE;
pub(crate) use message::{ShardMessage, WorkerMessage};
pub(crate) use replica::ShardReplica;

use crate::node::Node;
use crate::node::counters::queue_rows::QueueStatsReport;
use crate::node::directory::owners::{worker_index_of_queue, worker_index_of_shard};
use crate::wire::{QueueRequest, QueueRequestKind, QueueResponse, ToQueueLeader};
use dead_letters::DeadLetterForwarder;
use early::DeferredMessages;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};
use warren_model::command::QueueLocation;
use warren_model::{QueueId, SessionId, ShardId};
use warren_queue::leader::{LeaderOutput, QueueLeader, StepContext, StepTime};
use world::WorkerEnvironment;

/// Messages taken a turn: enough to batch, few enough that a session waits less than a millisecond
/// for its turn's outcome.
const BATCH_MAX: usize = 128;
/// A lane with a deadline looks at the wall clock this often at least: that may be set.
const SLEEP_MAX: Duration = Duration::from_secs(10);

/// The queues of one leader.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum QueueGroup {
    /// Those of the lane that are not replicated.
    Memory,
    Shard(ShardId),
}

/// A leader with its I/O.
#[derive(Default)]
struct ActiveLeader {
    leader: QueueLeader,
    /// Started with the first dead letter.
    forwarder: Option<DeadLetterForwarder>,
    /// Each waits until the log says what was delivered.
    hand_overs: Vec<oneshot::Sender<()>>,
}

pub(crate) struct Worker {
    node: Arc<Node>,
    index: u8,
    replicas: BTreeMap<ShardId, ShardReplica>,
    /// Stands for the replica that queues in memory do not have.
    no_replica: ShardReplica,
    leaders: BTreeMap<QueueGroup, ActiveLeader>,
    now: StepTime,
    out: LeaderOutput,
    deferred: DeferredMessages,
    /// Record bytes that the node's account has for this lane.
    reported_bytes: u64,
    /// Deletions of unused queues that sessions' releases have led to and that are under way.
    deletions: BTreeMap<SessionId, Vec<JoinHandle<()>>>,
}

/// The lane that serves a queue on its owner.
pub(crate) fn worker_index_at(queue: QueueId, location: QueueLocation) -> u8 {
    match location {
        QueueLocation::Shard(shard) => worker_index_of_shard(shard),
        QueueLocation::Node(..) => worker_index_of_queue(queue),
    }
}

impl Worker {
    pub(crate) async fn run(
        node: Arc<Node>,
        index: u8,
        mut inbox: mpsc::UnboundedReceiver<WorkerMessage>,
    ) {
        let mut worker = Self {
            node,
            index,
            replicas: BTreeMap::new(),
            no_replica: ShardReplica::default(),
            leaders: BTreeMap::from([(QueueGroup::Memory, ActiveLeader::default())]),
            now: StepTime::default(),
            out: LeaderOutput::default(),
            deferred: DeferredMessages::default(),
            reported_bytes: 0,
            deletions: BTreeMap::new(),
        };
        let mut messages = Vec::with_capacity(BATCH_MAX);
        let mut timer = std::pin::pin!(sleep_until(Instant::now()));
        let mut wake = None;
        loop {
            if let Some(wake) = wake.filter(|wake| *wake != timer.deadline()) {
                timer.as_mut().reset(wake);
            }
            tokio::select! {
                biased;
                taken = inbox.recv_many(&mut messages, BATCH_MAX) => if taken == 0 { return },
                () = &mut timer, if wake.is_some() => {}
            }
            let started = worker.begin_iteration();
            for message in messages.drain(..) {
                worker.handle_or_defer(message);
            }
            wake = worker
                .end_iteration()
                .map(|after| started + after.min(SLEEP_MAX));
            if wake == Some(started) {
                // More is due at once. The sessions that this turn has woken may wait for this very
                // thread, which tokio would leave to the lane for a hundred turns.
                tokio::task::yield_now().await;
            }
        }
    }

    fn begin_iteration(&mut self) -> Instant {
        let (started, metadata) = (Instant::now(), self.node.metadata());
        self.now = StepTime {
            monotonic: started - self.node.started(),
            wall_ms: (self.node.settings().wall_clock_ms)(),
            level: metadata.table().level(),
            table_is_current: metadata.may_route(),
        };
        self.refresh_leader_leases();
        started
    }

    fn handle(&mut self, message: WorkerMessage) {
        match message {
            WorkerMessage::Session(message) => self.handle_session_message(message),
            WorkerMessage::Shard(shard, message) => self.handle_shard_message(shard, message),
            WorkerMessage::Created(queue) => {
                if let Ok(group) = self.group_of(queue) {
                    self.with_leader(group, |leader, context| {
                        leader.refresh_queue(queue, context)
                    });
                }
            }
            WorkerMessage::Deleted(ids) => {
                self.with_each_leader(|leader, context| {
                    ids.iter().for_each(|id| leader.queue_deleted(*id, context))
                });
            }
            WorkerMessage::DeletionFailed {
                group,
                term,
                queue,
                try_again,
            } => {
                self.with_leader_in_term(group, term, |leader, context| {
                    leader.deletion_failed(queue, try_again, context)
                });
            }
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
            WorkerMessage::PeerGone(node, None) => {
                self.with_each_leader(|leader, context| leader.link_lost(node, context))
            }
            WorkerMessage::PeerGone(node, Some(incarnation)) => {
                self.with_each_leader(|leader, context| {
                    leader.incarnation_ended(node, incarnation, context)
                });
            }
            WorkerMessage::Reconcile => self
                .groups()
                .into_iter()
                .for_each(|group| self.reconcile(group)),
            WorkerMessage::Reset(incarnation) => {
                self.handle(WorkerMessage::PeerGone(self.node.id(), Some(incarnation)));
                self.with_leader(QueueGroup::Memory, |leader, context| {
                    leader
                        .queues()
                        .into_iter()
                        .for_each(|id| leader.queue_deleted(id, context));
                });
            }
            WorkerMessage::CaughtUp => self.retry_deferred(),
            // The asker may have given up.
            WorkerMessage::Counts(ids, reply) => drop(reply.send(self.counts(ids.as_deref()))),
        }
    }

    /// A shard that this lane does not lead takes nothing: the session hears of the next leader,
    /// and says it again.
    fn handle_session_message(&mut self, message: ToQueueLeader) {
        match message {
            ToQueueLeader::Publish(batch) => self
                .with_leader(QueueGroup::Memory, |leader, context| {
                    leader.publish(&batch, context)
                }),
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
            }) => self.fence(session, id),
            ToQueueLeader::Request(request) => {
                let response = match self.group_of(request.queue) {
                    Ok(group) => {
                        return self.with_leader(group, |leader, context| {
                            leader.handle_request(request, context)
                        });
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
        let table = self.node.metadata().table().read();
        let location = table.queue_by_id(queue).ok_or(QueueAbsence::Deleted)?.place;
        let mut groups = self.leaders.keys().copied();
        groups
            .find(|group| group.location(&self.node) == location)
            .ok_or(QueueAbsence::Elsewhere)
    }

    fn groups(&self) -> Vec<QueueGroup> {
        self.leaders.keys().copied().collect()
    }

    /// Calls the leader of a realm, if this lane has it.
    fn with_leader(
        &mut self,
        group: QueueGroup,
        call: impl FnOnce(&mut QueueLeader, &mut StepContext<'_>),
    ) {
        let Some(active) = self.leaders.get_mut(&group) else {
            return;
        };
        let replica = group.shard().and_then(|shard| self.replicas.get(&shard));
        let (node, replica) = (&*self.node, replica.unwrap_or(&self.no_replica));
        let mut context = StepContext {
            now: self.now,
            state: &replica.state,
            env: &WorkerEnvironment {
                node,
                group,
                replica,
            },
            out: &mut self.out,
        };
        call(&mut active.leader, &mut context);
        self.execute_output(group);
    }

    /// The same, if it is still the leader of this term.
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

    /// Does what a leader has asked for, but for its events, which wait for the end of the turn.
    fn execute_output(&mut self, group: QueueGroup) {
        let Some(active) = self.leaders.get_mut(&group) else {
            return;
        };
        let term = active.leader.term();
        if std::mem::take(&mut self.out.may_hand_over) {
            for done in active.hand_overs.drain(..) {
                // The asker may have given up.
                let _ = done.send(());
            }
        }
        for letters in self.out.dead_letters.drain(..) {
            let start = || DeadLetterForwarder::start(self.node.clone(), self.index, group, term);
            active.forwarder.get_or_insert_with(start).send(letters);
        }
        for deletion in std::mem::take(&mut self.out.deletions) {
            self.propose_deletion(group, term, deletion);
        }
        if !self.out.unreadable.is_empty() {
            let (shard, lost) = (group.shard(), std::mem::take(&mut self.out.unreadable));
            let (shard, first, count) = (shard.map(|shard| shard.0), lost.first(), lost.len());
            tracing::error!(shard, ?first, count, "messages are missing on the disk");
        }
        if let (Some(shard), bytes @ 1..) =
            (group.shard(), std::mem::take(&mut self.out.wasted_bytes))
        {
            self.record_wasted_reads(shard, bytes);
        }
    }

    /// Numbers of these queues, or of all that are served.
    fn counts(&mut self, ids: Option<&[QueueId]>) -> QueueStatsReport {
        let led = self
            .leaders
            .keys()
            .filter_map(|group| group.shard())
            .collect();
        let mut queues = Vec::new();
        self.with_each_leader(|leader, context| {
            for id in ids.map_or_else(|| leader.queues(), <[QueueId]>::to_vec) {
                let numbers = leader.queue_stats(id, context);
                queues.extend(numbers.map(|(counts, stats)| (id, counts, stats.into())));
            }
        });
        QueueStatsReport {
            led_shards: led,
            queues,
        }
    }

    /// Proposes and sends what the turn has gathered. Returns after how long the next one is due.
    fn end_iteration(&mut self) -> Option<Duration> {
        let (node, mut next, mut bytes) = (self.node.clone(), None, 0);
        for group in self.groups() {
            let mut wanted = None;
            self.with_leader(group, |leader, context| {
                next = leader.end_iteration(context).into_iter().chain(next).min();
                bytes += leader.memory_bytes();
                wanted = leader.next_read(context).map(|read| (leader.term(), read));
                while let Some((shard, entry)) =
                    group.shard().zip(leader.next_entry(context.now.monotonic))
                {
                    // If it is refused, the lane is told next that it no longer leads.
                    let _ = node.shards().propose(shard, leader.term(), entry);
                }
            });
            if let (Some(shard), Some((term, read))) = (group.shard(), wanted) {
                self.begin_read(shard, term, read);
            }
        }
        self.send_events();
        if bytes != self.reported_bytes {
            node.alarms()
                .account_memory(std::mem::replace(&mut self.reported_bytes, bytes), bytes);
        }
        next
    }

    fn send_events(&mut self) {
        for (session, events) in self.out.outbox.take() {
            self.node.send_to_session(session, events);
        }
    }
}

/// Why a queue cannot be served here.
enum QueueAbsence {
    Deleted,
    Elsewhere,
}

impl QueueGroup {
    fn shard(self) -> Option<ShardId> {
        match self {
            Self::Memory => None,
            Self::Shard(shard) => Some(shard),
        }
    }

    /// The place of its queues in the routing table.
    fn location(self, node: &Node) -> QueueLocation {
        self.shard().map_or_else(
            || QueueLocation::Node(node.id(), node.incarnation()),
            QueueLocation::Shard,
        )
    }
}
