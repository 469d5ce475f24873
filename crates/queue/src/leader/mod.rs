//! The leader of a shard's queues, or of one queue worker's unreplicated queues. It is a pure state
//! machine that never blocks; the queue worker drives it and performs all I/O.
//!
//! Its inputs are messages from sessions, committed entries and routing table changes. Each comes
//! with a [`StepContext`] that carries the time. Its outputs are:
//!
//! - events for sessions, dead letters and queue deletions ([`LeaderOutput`])
//! - log entries to propose ([`QueueLeader::next_entry`])
//! - disk reads to perform ([`QueueLeader::next_read`])
//! - page files to write and read ([`QueueLeader::next_page_write`], [`QueueLeader::next_page_read`])
//! - the delay until it must be called again ([`QueueLeader::end_iteration`])
//!
//! A publish to a shard is admitted and added to the pending log entry. When that entry has been
//! committed and applied, the leader passes the message to its queue and confirms the publish. A
//! classic queue may deliver a publish without confirms before that.
//!
//! A queue is opened on its first use in a term. One that has nothing to do is closed again, into a
//! compact form that any use reopens, and its statistics join the totals of the idle queues
//! ([`QueueLeader::idle_summary`]).
//!
//! Invariants:
//!
//! - Only an applied entry removes a message from an index.
//! - A queue delivers only after an applied entry has recorded that it is in use, and only up to
//!   its logged horizon. A later leader therefore knows which messages may have been delivered, and
//!   flags them as redelivered.

mod activity;
mod apply;
mod batches;
mod context;
mod damage;
mod deletion;
mod discards;
mod groups;
mod holdings;
mod keys;
mod load;
mod pacing;
mod paging;
mod proposals;
mod reads;
mod retained;
mod sessions;
mod step;
mod stream_room;
mod streams;
mod term;
#[cfg(test)]
mod tests;

pub use crate::queue::{PageFile, PageReadError, PageStorage};
pub use deletion::deleted::{LossCause, LostDeadLetters};
pub use deletion::{DeletionReason, DeletionWaiter, QueueDeletion};
pub use discards::UnexpectedDiscards;
pub use paging::{LostPages, PageRead, PageReadResult, PageSizes, PageWrite, PageWriteResult};
pub use reads::{DiskRead, DiskReadResult, RecordSource, RecordStorage};
pub use sessions::consumer_recovery::ConsumerRecovery;
pub use sessions::outbox::Outbox;
pub use sessions::requests::REQUEST_TIMEOUT;
pub use step::{DeadLetterBatch, LeaderEnv, LeaderOutput, QueueDefinition, StepContext, StepTime};

use crate::queue::{CacheLimit, DeadLetterOutcome, MemoryUse, RoutedPublish, SharedBlocks};
use crate::replica::index::QueueIndex;
use crate::stats::{FlowStats, MessageCounts};
use activity::ActivitySchedule;
use activity::closed::ClosedQueue;
use activity::served::ServedQueue;
use activity::totals::IdleTotals;
use context::QueueContext;
use deletion::deleted::{DELETED_QUEUE_BYTES, DeletedQueue};
use reads::ReadScheduler;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use term::ShardTerm;
use warren_model::{QueueId, SessionId};

/// Maximum queues for which one iteration does each kind of background work, such as timers.
const SLICE_MAX: usize = 256;

/// Serves a group of queues. The default value serves unreplicated queues.
#[derive(Debug, Default)]
pub struct QueueLeader {
    /// The state of the current Raft term, or `None` for unreplicated queues.
    term: Option<ShardTerm>,
    queues: BTreeMap<QueueId, Box<ServedQueue>>,
    closed: BTreeMap<QueueId, Box<ClosedQueue>>,
    idle_totals: IdleTotals,
    schedule: ActivitySchedule,
    /// Grows whenever the settings of any queue may have changed.
    settings_version: u32,
    deleted_queues: BTreeMap<QueueId, DeletedQueue>,
    reads: ReadScheduler,
    /// Set if unreplicated queues can be paged.
    paging: Option<Box<paging::Paging>>,
    /// The queues in which each session has a consumer or getter.
    sessions: BTreeMap<SessionId, BTreeSet<QueueId>>,
    absent_consumers: deletion::absent_consumers::AbsentConsumers,
    counted_deletions: discards::CountedDeletions,
    retained_outcomes: retained::RetainedOutcomes,
    /// The outcomes that wait for the result of each queue's deletion.
    pending_outcomes: BTreeMap<QueueId, Vec<deletion::refusals::PendingOutcome>>,
    paced: pacing::PacedOutcomes,
    /// Queues modified in this iteration.
    dirty: Vec<QueueId>,
    /// The next wake-up of each queue, in Unix milliseconds.
    timers: BTreeSet<(u64, QueueId)>,
    /// The sum of the queues' memory use.
    memory: MemoryUse,
    /// The memory of the queues' keys, which has a budget of its own.
    key_bytes: u64,
    shared_blocks: SharedBlocks,
    cache_limit: CacheLimit,
}

impl QueueLeader {
    /// Returns the Raft term, or 0 for unreplicated queues.
    pub fn term(&self) -> u64 {
        self.term.as_ref().map_or(0, |term| term.number)
    }

    /// Returns the queues' memory use at the end of the last iteration.
    pub fn memory(&self) -> MemoryUse {
        let mut memory = self.memory;
        memory.required += self.deleted_queues.len() as u64 * DELETED_QUEUE_BYTES;
        memory + MemoryUse::of_records(self.shared_blocks.bytes(), self.term.is_some())
    }

    /// Sets the cache limit of all queues. [`Self::reclaim_memory`] evicts what exceeds it.
    pub fn set_cache_limit(&mut self, limit: CacheLimit) {
        if std::mem::replace(&mut self.cache_limit, limit) != limit {
            for served in self.queues.values_mut() {
                served.queue.set_cache_limit(limit);
            }
        }
    }

    /// Evicts caches that exceed their limit and releases mostly unused blocks, in all queues.
    pub fn reclaim_memory(&mut self) {
        for (&id, served) in &mut self.queues {
            if served.queue.exceeds_skip_limit() {
                if let Some(before) = served.wake_ms.replace(0) {
                    self.timers.remove(&(before, id));
                }
                self.timers.insert((0, id));
            }
            served.queue.reclaim_memory();
            served.update_memory(&mut self.memory);
        }
    }

    /// Whether the leader has state for the queue, which may be closed.
    pub fn serves(&self, queue: QueueId) -> bool {
        self.queues.contains_key(&queue) || self.closed.contains_key(&queue)
    }

    /// Returns the queues that the leader [serves](Self::serves).
    pub fn queues(&self) -> Vec<QueueId> {
        let ids = self.queues.keys().chain(self.closed.keys());
        ids.copied().collect()
    }

    /// Returns the number of queues that the leader [serves](Self::serves).
    pub fn queue_count(&self) -> usize {
        self.queues.len() + self.closed.len()
    }

    /// Returns, in order, the first `count` queues from `first` on that are served or have an index.
    pub fn known_queues(
        &self,
        first: QueueId,
        count: usize,
        step: &StepContext<'_>,
    ) -> Vec<QueueId> {
        let open = self.queues.range(first..).map(|(id, _)| *id);
        let closed = self.closed.range(first..).map(|(id, _)| *id);
        let indexed = step.state.queue_ids_from(first);
        let all = open
            .take(count)
            .chain(closed.take(count))
            .chain(indexed.take(count));
        let mut ids: Vec<QueueId> = all.collect();
        ids.sort_unstable();
        ids.dedup();
        ids.truncate(count);
        ids
    }

    fn open_queues(&self) -> Vec<QueueId> {
        self.queues.keys().copied().collect()
    }

    /// Makes a queue open and active. Returns false if it is unknown and not in the routing table.
    #[inline]
    fn open(&mut self, id: QueueId, step: &mut StepContext<'_>) -> bool {
        let is_active = |served: &ServedQueue| served.is_active(self.settings_version);
        if self.queues.get(&id).is_some_and(|served| is_active(served)) {
            return true;
        }
        if self.serves(id) {
            self.activate(id, step);
            return true;
        }
        let definition = step.env.definition(id);
        definition.is_some_and(|definition| {
            self.open_new(id, definition, step);
            true
        })
    }

    fn open_new(
        &mut self,
        id: QueueId,
        mut definition: QueueDefinition,
        step: &mut StepContext<'_>,
    ) {
        self.schedule.share(&mut definition.settings);
        let mut served = ServedQueue::new(id, definition, self.term.as_ref(), step);
        served.queue.set_cache_limit(self.cache_limit);
        served.settings_version = self.settings_version;
        self.queues.insert(id, Box::new(served));
        // A deleted queue is opened for its dead letters.
        if self.queues[&id].is_sealed && step.env.definition(id).is_some() {
            self.propose_deletion(id, DeletionReason::Inherited, None, step);
        }
        self.log_stream_layout(id, step);
        self.update_service_mode(id, step);
    }

    /// Runs `act` on a served queue, adds its changes to the next log entry and marks it dirty.
    #[inline]
    fn with_queue<R>(
        &mut self,
        id: QueueId,
        step: &mut StepContext<'_>,
        act: impl FnOnce(&mut ServedQueue, &mut QueueContext<'_>) -> R,
    ) -> Option<R> {
        let term = self.term();
        let served = match self.queues.get_mut(&id) {
            Some(served) if served.is_active(self.settings_version) => served,
            Some(_) | None => {
                self.activate(id, step);
                self.queues.get_mut(&id)?
            }
        };
        let mut context = QueueContext::new(id, term, step);
        served.queue.refill_tokens(&context);
        let was_blocking = served.queue.blocks_publishes();
        let result = act(served, &mut context);
        context.finish(served);
        if !served.queue.awaited().is_empty() {
            self.reads.enqueue(id);
        }
        if let Some(term) = &mut self.term {
            term.intake.may_resume |= was_blocking && !served.queue.blocks_publishes();
            served.log_dead_letter_source(id, &mut term.proposals, step);
            for change in served.queue.take_changes() {
                term.proposals.add_change(id, change);
            }
            if served.queue.is_grouped() {
                term.track_groups(id, &mut served.queue);
            }
        }
        if !std::mem::replace(&mut served.is_dirty, true) {
            self.dirty.push(id);
        }
        Some(result)
    }

    /// Records that the settings of any queue may have changed. Each queue looks its own up before its
    /// next use. The caller must also refresh them all in time, because some may get no use.
    pub fn invalidate_settings(&mut self) {
        self.settings_version = self.settings_version.wrapping_add(1);
    }

    /// Like [`Self::invalidate_settings`], for those of `ids` that the leader serves.
    pub fn invalidate_settings_of(&mut self, ids: &[QueueId]) {
        let outdated = self.settings_version.wrapping_sub(1);
        for id in ids {
            if let Some(served) = self.queues.get_mut(id) {
                served.settings_version = outdated;
            } else if let Some(closed) = self.closed.get_mut(id) {
                closed.settings_version = outdated;
            }
        }
    }

    /// Handles a new queue or changed settings in the routing table. The queue is opened before any
    /// request arrives if a timer may affect it.
    pub fn refresh_queue(&mut self, id: QueueId, step: &mut StepContext<'_>) {
        let Some(definition) = step.env.definition(id) else {
            return;
        };
        let (known, version, lacks_ttls) =
            match (self.queues.get_mut(&id), self.closed.get_mut(&id)) {
                (Some(served), _) => (
                    &served.definition,
                    &mut served.settings_version,
                    served.queue.lacks_ttl_history(),
                ),
                (None, Some(closed)) => (
                    &closed.definition,
                    &mut closed.settings_version,
                    closed.state.lacks_ttl_history(),
                ),
                (None, None) => {
                    if definition.settings.expires_ms.is_some() || has_state(step.state.queue(id)) {
                        self.open_new(id, definition, step);
                    }
                    return;
                }
            };
        *version = self.settings_version;
        let settings = definition.settings;
        let begins_ttls = lacks_ttls && step.now.has_applied_upgrade();
        if known.settings != settings || begins_ttls {
            let resets_idle_timer = known.settings.expires_ms != settings.expires_ms;
            self.with_queue(id, step, |served, context| {
                let before = served.queue.settings().clone();
                if begins_ttls {
                    served.queue.begin_ttl_history();
                }
                served.set_settings(settings);
                served.queue.reconfigure(&before, context);
            });
            if resets_idle_timer {
                self.reset_idle_timer(id, step);
            }
        }
    }

    /// Reports the outcomes of a queue's dead letters, by position.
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
        self.complete_deleted(queue, outcomes, step);
    }

    /// Reports the results of a store's ordered publishes, which it has emitted as dead letters. Those
    /// before `sent_end` leave its window, so that one which waits for a silent node delays no other.
    pub fn complete_ordered_publishes(
        &mut self,
        store: QueueId,
        (results, sent_end): (&[RoutedPublish], u64),
        step: &mut StepContext<'_>,
    ) {
        let now_ms = step.now.wall_ms;
        self.with_queue(store, step, |served, _| {
            for routed in results {
                served.queue.complete_copy(*routed, now_ms);
            }
            served.queue.release_window(sent_end);
        });
    }

    /// Returns a queue's counts and statistics, or `None` if it is empty and has not been used in
    /// this term.
    pub fn queue_stats(
        &mut self,
        id: QueueId,
        step: &mut StepContext<'_>,
    ) -> Option<(MessageCounts, FlowStats)> {
        let (index, monotonic) = (step.state.queue(id), step.now.monotonic);
        if has_state(index) {
            // A new leader may not have reached the queue yet.
            self.open(id, step);
        }
        self.with_queue(id, step, |served, context| {
            served.stats(index, monotonic, context)
        })
    }

    /// Ends an event-loop iteration: ticks the dirty queues and those whose timers are due. Returns
    /// the delay until the next call is needed.
    pub fn end_iteration(&mut self, step: &mut StepContext<'_>) -> Option<Duration> {
        let now = step.now;
        self.expire_recovery(step);
        self.resume_batches(step);
        self.send_held_outcomes(step);
        for _ in 0..SLICE_MAX {
            let Some(&(_, id)) = self.timers.first().filter(|(at, _)| *at <= now.wall_ms) else {
                break;
            };
            self.timers.pop_first();
            self.with_queue(id, step, |served, _| served.wake_ms = None);
            self.flush_dead_letters(id, step);
        }
        self.check_auto_delete_candidates(step);
        self.run_schedule(step);
        let mut dirty = std::mem::take(&mut self.dirty);
        for id in dirty.drain(..) {
            self.tick_queue(id, step);
        }
        dirty.append(&mut self.dirty);
        self.dirty = dirty;
        self.send_paced_outcomes(step);
        let queue_delay = self
            .timers
            .first()
            .map(|(at, _)| at.saturating_sub(now.wall_ms));
        let term_deadline = self
            .term
            .as_mut()
            .and_then(|term| term.next_deadline(now.monotonic));
        let candidates_deadline = self.has_due_candidates().then_some(now.monotonic);
        let deadlines = [
            term_deadline,
            candidates_deadline,
            self.schedule_deadline(now.monotonic),
            self.paging.as_ref().and_then(|paging| paging.deadline()),
            self.paced.deadline(),
        ];
        let delays = deadlines
            .into_iter()
            .flatten()
            .map(|at| at.saturating_sub(now.monotonic));
        queue_delay
            .map(Duration::from_millis)
            .into_iter()
            .chain(delays)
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
            self.delete_unused(id, None, step);
        }
        let wake_ms = queue_wake_ms
            .into_iter()
            .chain(self.delete_if_expired(id, step))
            .chain(self.tick_stream(id, step))
            .min();
        let Some(served) = self.queues.get_mut(&id) else {
            return;
        };
        served.is_dirty = false;
        served.meter.tick(
            step.now.monotonic,
            &served.queue.flow,
            served.queue.is_saturated(),
        );
        if let Some(paging) = &mut self.paging {
            paging.track(id, &mut served.queue, step.now.wall_ms);
        }
        served.update_memory(&mut self.memory);
        self.key_bytes -= std::mem::replace(&mut served.key_bytes, served.queue.key_bytes());
        self.key_bytes += served.key_bytes;
        // Only ever move the timer to an earlier time: a spurious wake-up is cheaper than
        // rescheduling for each message.
        if let Some(wake_ms) =
            wake_ms.filter(|at| served.wake_ms.is_none_or(|scheduled| *at < scheduled))
        {
            if let Some(before) = served.wake_ms.replace(wake_ms) {
                self.timers.remove(&(before, id));
            }
            self.timers.insert((wake_ms, id));
        }
        if served.review_at.is_none() || served.meter.is_still(step.now.monotonic) {
            self.review_activity(id, step);
        }
    }
}

/// Whether a queue with this index differs from a new one.
fn has_state(index: Option<&QueueIndex>) -> bool {
    index.is_some_and(|index| {
        index.live() > 0
            || index.is_paused()
            || index.is_sealed()
            || index.keys().is_some()
            || index.load_progress().is_some()
    })
}
