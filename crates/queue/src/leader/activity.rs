//! Moves a leader's queues between three states, so that idle ones cost little memory and no time.
//!
//! | State | Form | Statistics |
//! |---|---|---|
//! | Active | Open | Read from the queue |
//! | Idle | Open, because it has consumers, for example | In [the totals](totals) |
//! | Closed | [Compact](closed) | In the totals |
//!
//! A queue whose counters have been still for some seconds closes at the end of a tick if it can.
//! Otherwise it becomes idle at its next *review*, which each active queue has every five seconds.
//!
//! Invariants:
//! - [`QueueLeader::with_queue`] makes a queue active, with current settings, before it changes.
//! - A queue stops being active only at the end of its tick.
//! - An active queue is dirty or has a review scheduled.
//! - A closed queue keeps its timer.

pub(super) mod closed;
pub(super) mod served;
pub(super) mod totals;

use super::context::QueueContext;
use super::{QueueLeader, SLICE_MAX, StepContext};
use crate::queue::{CacheLimit, HeadLookup, ServiceMode};
use crate::stats::SAMPLE_INTERVAL;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use warren_model::{QueueId, QueueSettings};

/// Reviews are due at multiples of this, so that one iteration handles many.
const REVIEW_GRID_MS: u64 = 100;
/// The time between two slices of reads for statistics.
const HEAD_READ_INTERVAL: Duration = Duration::from_millis(20);
/// How many different settings are remembered for sharing between queues.
const SHARED_SETTINGS_MAX: usize = 16;

/// The work that a leader has scheduled for its queues, apart from their timers.
#[derive(Debug, Default)]
pub(super) struct ActivitySchedule {
    reviews: BTreeSet<(Duration, QueueId)>,
    /// Queues that were closed while suspended. They need a tick once the leader may deliver.
    suspended: BTreeSet<QueueId>,
    /// Queues that became idle without knowing the exact age or the timestamp of their first message.
    unread_heads: BTreeSet<QueueId>,
    /// Those of them whose first message is being read, and when the next slice is due.
    wanted_heads: BTreeSet<QueueId>,
    next_heads_at: Duration,
    shared_settings: VecDeque<Arc<QueueSettings>>,
}

impl ActivitySchedule {
    /// Forgets a deleted queue.
    pub(super) fn remove(&mut self, id: QueueId, review_at: Option<Duration>) {
        if let Some(at) = review_at {
            self.reviews.remove(&(at, id));
        }
        self.suspended.remove(&id);
        self.unread_heads.remove(&id);
        self.wanted_heads.remove(&id);
    }

    /// Replaces `settings` by an equal value that other queues use. Policies and MQTT sessions give
    /// many the same.
    pub(super) fn share(&mut self, settings: &mut Arc<QueueSettings>) {
        match self.shared_settings.iter().find(|other| *other == settings) {
            Some(shared) => *settings = shared.clone(),
            None => {
                self.shared_settings.truncate(SHARED_SETTINGS_MAX - 1);
                self.shared_settings.push_front(settings.clone());
            }
        }
    }
}

impl QueueLeader {
    /// Makes a queue active and its settings current. Does nothing if it has never been opened.
    #[cold]
    pub(super) fn activate(&mut self, id: QueueId, step: &mut StepContext<'_>) {
        let (now, was_closed) = (step.now.monotonic, self.reopen_closed(id, step));
        let Some(served) = self.queues.get_mut(&id) else {
            return;
        };
        if let Some(stats) = served.idle_stats.take() {
            self.idle_totals.remove(id, &served.definition, &stats);
            served.meter.resume(now, &served.queue.flow);
        }
        if !std::mem::replace(&mut served.is_dirty, true) {
            self.dirty.push(id);
        }
        let version = std::mem::replace(&mut served.settings_version, self.settings_version);
        if was_closed {
            self.update_service_mode(id, step);
        }
        if version != self.settings_version {
            self.refresh_queue(id, step);
        }
    }

    fn reopen_closed(&mut self, id: QueueId, step: &StepContext<'_>) -> bool {
        let Some(closed) = self.closed.remove(&id) else {
            return false;
        };
        self.idle_totals
            .remove(id, &closed.definition, &closed.stats());
        let mut served = closed.reopen(step.now.monotonic, self.suspended_ms(step.now.wall_ms));
        served.queue.set_cache_limit(self.cache_limit);
        self.queues.insert(id, Box::new(served));
        true
    }

    /// Returns the active queues, each once.
    pub(super) fn active_queues(&self) -> impl Iterator<Item = QueueId> {
        let is_new = |id: &&QueueId| self.queues.get(id).is_some_and(|s| s.review_at.is_none());
        let scheduled = self.schedule.reviews.iter().map(|(_, id)| id);
        scheduled.chain(self.dirty.iter().filter(is_new)).copied()
    }

    /// Starts to read, in the background, the first messages that the statistics of idle queues lack.
    pub fn read_missing_heads(&mut self) {
        let schedule = &mut self.schedule;
        if schedule.wanted_heads.is_empty() && self.cache_limit != CacheLimit::MIN {
            std::mem::swap(&mut schedule.wanted_heads, &mut schedule.unread_heads);
        }
    }

    /// Marks one slice of the queues with scheduled work as dirty.
    pub(super) fn run_schedule(&mut self, step: &mut StepContext<'_>) {
        let now = step.now.monotonic;
        for _ in 0..SLICE_MAX {
            let Some(&(_, id)) = self.schedule.reviews.first().filter(|(at, _)| *at <= now) else {
                break;
            };
            self.schedule.reviews.pop_first();
            self.with_queue(id, step, |served, _| {
                (served.review_at, served.is_under_review) = (None, true);
            });
        }
        if self.can_deliver() {
            for id in take_slice(&mut self.schedule.suspended) {
                self.with_queue(id, step, |_, _| ());
            }
        }
        if !self.schedule.wanted_heads.is_empty() && now >= self.schedule.next_heads_at {
            self.schedule.next_heads_at = now + HEAD_READ_INTERVAL;
            if self.reads.waiting_queues() < SLICE_MAX {
                for id in take_slice(&mut self.schedule.wanted_heads) {
                    self.queue_stats(id, step);
                }
            }
        }
    }

    /// Returns when [`Self::run_schedule`] has work next.
    pub(super) fn schedule_deadline(&self, now: Duration) -> Option<Duration> {
        let schedule = &self.schedule;
        let deadlines = [
            schedule.reviews.first().map(|(at, _)| *at),
            (!schedule.suspended.is_empty() && self.can_deliver()).then_some(now),
            (!schedule.wanted_heads.is_empty()).then_some(schedule.next_heads_at),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Decides on the state of an active queue at the end of its tick.
    pub(super) fn review_activity(&mut self, id: QueueId, step: &mut StepContext<'_>) {
        let Some(served) = self.queues.get_mut(&id) else {
            return;
        };
        let now = step.now.monotonic;
        let is_under_review = std::mem::take(&mut served.is_under_review);
        // A restore keeps its queues active, so that every report sees their progress.
        let is_still = served.meter.is_still(now) && served.queue.load_progress().is_none();
        if is_still && (is_under_review || served.can_close()) {
            self.deactivate(id, step);
        } else if served.review_at.is_none() {
            let due_ms = (now + SAMPLE_INTERVAL).as_millis() as u64 + 1;
            let at = Duration::from_millis(due_ms.next_multiple_of(REVIEW_GRID_MS));
            served.review_at = Some(at);
            self.schedule.reviews.insert((at, id));
        }
    }

    /// Adds a queue that has just been ticked to the totals, and closes it if possible.
    pub(super) fn deactivate(&mut self, id: QueueId, step: &mut StepContext<'_>) {
        let Some(mut served) = self.queues.remove(&id) else {
            return;
        };
        if let Some(at) = served.review_at.take() {
            self.schedule.reviews.remove(&(at, id));
        }
        let (index, now_ms) = (step.state.queue(id), step.now.wall_ms);
        let mut heads = HeadLookup::without_reads();
        let context = &mut QueueContext::new(id, self.term(), step);
        let stats = served.measure_idle(index, &mut heads, context);
        if heads.has_missed && !served.definition.is_history {
            self.schedule.unread_heads.insert(id);
        } else {
            self.schedule.unread_heads.remove(&id);
        }
        self.idle_totals.add(id, &mut served.definition, &stats);
        if !served.can_close() {
            served.idle_stats = Some(Box::new(stats));
            self.queues.insert(id, served);
            return;
        }
        if served.queue.mode() == ServiceMode::Suspended {
            self.schedule.suspended.insert(id);
        }
        served.queue.shrink();
        served.update_memory(&mut self.memory);
        self.schedule.share(&mut served.definition.settings);
        let closed = served.close(&stats, (now_ms, self.suspended_ms(now_ms)));
        self.closed.insert(id, Box::new(closed));
    }
}

/// Removes and returns up to [`SLICE_MAX`] queues.
pub(super) fn take_slice(ids: &mut BTreeSet<QueueId>) -> Vec<QueueId> {
    let all = std::iter::from_fn(|| ids.pop_first());
    all.take(SLICE_MAX).collect()
}
