//! The leader of a shard's queues, or of a lane's queues that are not replicated.
//!
//! In go what sessions say, committed entries and changes of the routing table, each with a
//! [`StepContext`] that has the time. Out come events for sessions, dead letters and deletions
//! ([`Output`]), entries to propose ([`Leader::next_entry`]), reads to perform
//! ([`Leader::next_read`]), and the next moment at which the leader wants a turn
//! ([`Leader::end_iteration`]). It never waits.
//!
//! Flow of a publish to a shard: `batches` adds it to the entry that `proposals` gathers. When
//! that is committed, `applying` gives it to its queue and answers the session. `questions` answers
//! gets, consumers and operators; `sessions` follows who is there; `serving` says when a leader
//! may deliver; `unused` counts for `x-expires`; `deleting` ends queues.
//!
//! Invariants:
//! - A message is removed from an index by an applied entry only.
//! - A queue's first delivery under any leader comes after an applied entry says that it is in
//!   use, so that a later leader knows that messages may have been delivered, and flags them.

mod applying;
mod batches;
mod deleting;
mod gathering;
mod outbox;
mod proposals;
mod questions;
mod reads;
mod served;
mod serving;
mod sessions;
mod surroundings;
#[cfg(test)]
mod tests;
mod turn;
mod unused;

pub use deleting::{DeletionReason, QueueDeletion};
pub use gathering::ConsumerRecovery;
pub use outbox::Outbox;
pub use questions::REQUEST_TIMEOUT;
pub use reads::{DiskRead, DiskReadResult, RecordSource};
pub use turn::{DeadLetterBatch, LeaderEnv, LeaderOutput, QueueDefinition, StepContext, StepTime};

use crate::numbers::{FlowStats, MessageCounts};
use crate::queue::DeadLetterOutcome;
use reads::ReadScheduler;
use served::ServedQueue;
use serving::ShardTerm;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use surroundings::QueueContext;
use warren_model::{QueueId, SessionId};

/// Queues whose time has come that are tended in one turn.
const TIMERS_PER_ITERATION_MAX: usize = 256;

/// A leader. The default one is that of queues that are not replicated.
#[derive(Debug, Default)]
pub struct QueueLeader {
    /// Of a shard.
    term: Option<ShardTerm>,
    queues: BTreeMap<QueueId, Box<ServedQueue>>,
    /// Deleted queues whose last dead letters await their records.
    deleted_queues: BTreeMap<QueueId, Box<ServedQueue>>,
    reads: ReadScheduler,
    /// Queues that a session consumes or got from.
    sessions: BTreeMap<SessionId, BTreeSet<QueueId>>,
    /// Queues that something has happened to in this turn.
    dirty: Vec<QueueId>,
    /// When queues want to be tended, by the wall clock.
    timers: BTreeSet<(u64, QueueId)>,
    memory_bytes: u64,
}

impl QueueLeader {
    /// The term in which it leads its shard; 0 if it has none.
    pub fn term(&self) -> u64 {
        self.term.as_ref().map_or(0, |term| term.number)
    }

    /// Record bytes that its queues had in memory at the end of the last turn.
    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    /// Whether it has begun to serve a queue.
    pub fn serves(&self, queue: QueueId) -> bool {
        self.queues.contains_key(&queue)
    }

    /// The queues that it has begun to serve.
    pub fn queues(&self) -> Vec<QueueId> {
        self.queues.keys().copied().collect()
    }

    /// Begins to serve a queue, unless it does already. False if the table does not have it.
    #[inline]
    fn open(&mut self, id: QueueId, step: &mut StepContext<'_>) -> bool {
        if !self.serves(id) {
            let Some(definition) = step.env.definition(id) else {
                return false;
            };
            let served = ServedQueue::new(id, definition, self.term.as_ref(), step);
            self.queues.insert(id, Box::new(served));
            self.update_service_mode(id, step);
        }
        true
    }

    /// Lets a queue that is served do something, and has the log say what came of it.
    #[inline]
    fn with_queue<R>(
        &mut self,
        id: QueueId,
        step: &mut StepContext<'_>,
        act: impl FnOnce(&mut ServedQueue, &mut QueueContext<'_>) -> R,
    ) -> Option<R> {
        let mut context = QueueContext::new(id, self.term(), step);
        let served = self.queues.get_mut(&id)?;
        let was_blocking = served.queue.blocks_publishes();
        let result = act(served, &mut context);
        context.finish(served);
        if let Some(term) = &mut self.term {
            term.intake.may_resume |= was_blocking && !served.queue.blocks_publishes();
            if !served.queue.awaited().is_empty() {
                self.reads.enqueue(id);
            }
            for change in served.queue.take_changes() {
                term.proposals.add_change(id, change, step.now.level);
            }
        }
        if !std::mem::replace(&mut served.is_dirty, true) {
            self.dirty.push(id);
        }
        Some(result)
    }

    /// The table has a new queue of this leader's, or other rules for one. A queue is served before
    /// anybody asks for it if time may do something to it.
    pub fn refresh_queue(&mut self, id: QueueId, step: &mut StepContext<'_>) {
        let Some(QueueDefinition { settings, .. }) = step.env.definition(id) else {
            return;
        };
        let Some(served) = self.queues.get(&id) else {
            let index = step.state.queue(id);
            if settings.expires_ms.is_some() || index.is_some_and(|i| i.live() > 0 || i.is_paused())
            {
                self.open(id, step);
            }
            return;
        };
        if *served.queue.settings() != settings {
            if served.queue.settings().expires_ms != settings.expires_ms {
                self.reset_idle_timer(id, step);
            }
            self.with_queue(id, step, |served, _| served.set_settings(settings));
        }
    }

    /// Dead letters of a queue have come to the end of their way.
    pub fn complete_dead_letters(
        &mut self,
        queue: QueueId,
        outcomes: &[(u64, DeadLetterOutcome)],
        step: &mut StepContext<'_>,
    ) {
        let now_ms = step.now.wall_ms;
        self.with_queue(queue, step, |served, _| {
            for (position, outcome) in outcomes {
                served
                    .queue
                    .complete_dead_letter(*position, *outcome, now_ms);
            }
        });
    }

    /// A queue's numbers, if it is served. One that is not is empty.
    pub fn queue_stats(
        &mut self,
        id: QueueId,
        step: &mut StepContext<'_>,
    ) -> Option<(MessageCounts, FlowStats)> {
        let (index, monotonic) = (step.state.queue(id), step.now.monotonic);
        self.with_queue(id, step, |served, context| {
            served.stats(index, monotonic, context)
        })
    }

    /// Does what the turn and the time have made due. Returns after how long more will be.
    pub fn end_iteration(&mut self, step: &mut StepContext<'_>) -> Option<Duration> {
        let now = step.now;
        self.expire_recovery(step);
        self.resume_batches(None, step);
        for _ in 0..TIMERS_PER_ITERATION_MAX {
            let Some(&(_, id)) = self.timers.first().filter(|(at, _)| *at <= now.wall_ms) else {
                break;
            };
            self.timers.pop_first();
            self.with_queue(id, step, |served, _| served.wake_ms = None);
        }
        let mut dirty = std::mem::take(&mut self.dirty);
        for id in dirty.drain(..) {
            self.tick_queue(id, step);
        }
        dirty.append(&mut self.dirty);
        self.dirty = dirty;
        let queue_delay = self
            .timers
            .first()
            .map(|(at, _)| at.saturating_sub(now.wall_ms));
        let term_deadline = self
            .term
            .as_mut()
            .and_then(|term| term.next_deadline(now.monotonic));
        let term_delay = term_deadline.map(|at| at.saturating_sub(now.monotonic));
        queue_delay
            .map(Duration::from_millis)
            .into_iter()
            .chain(term_delay)
            .min()
    }

    fn tick_queue(&mut self, id: QueueId, step: &mut StepContext<'_>) {
        self.retry_requests(id, step);
        let Some((queue_wake_ms, lost_last_consumer)) =
            self.with_queue(id, step, ServedQueue::tick)
        else {
            return;
        };
        if lost_last_consumer {
            self.delete_unused(id, None, None, step);
        }
        let wake_ms = queue_wake_ms
            .into_iter()
            .chain(self.delete_if_expired(id, step))
            .min();
        let Some(served) = self.queues.get_mut(&id) else {
            return;
        };
        served.is_dirty = false;
        served.meter.tick(step.now.monotonic, &served.queue.flow);
        let bytes = served.queue.counts().bytes;
        self.memory_bytes += bytes;
        self.memory_bytes -= std::mem::replace(&mut served.memory_bytes, bytes);
        // A wake that comes too early costs less than moving it with each message.
        if let Some(wake_ms) =
            wake_ms.filter(|at| served.wake_ms.is_none_or(|scheduled| *at < scheduled))
        {
            if let Some(before) = served.wake_ms.replace(wake_ms) {
                self.timers.remove(&(before, id));
            }
            self.timers.insert((wake_ms, id));
        }
    }
}
