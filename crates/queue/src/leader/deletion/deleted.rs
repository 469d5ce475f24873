//! Keeps a deleted queue until the targets of its pending dead letters have confirmed them.
//!
//! While a queue has dead letters, its leader logs their [`DeadLetterSource`]. Any later leader can
//! therefore send them without the routing table. The queue's other messages are removed at once.
//!
//! Invariants:
//! - A source is logged no later than a queue's first dead letter.
//! - Dead letters are routed only if their virtual host was created no later than the queue.
//! - A deleted queue never grows, and ends after [`TARGET_WAIT`] without progress.
//! - Dead letters that it gives up are reported as [`LostDeadLetters`].
//!
//! Cost: a deleted queue is visited once per second. A source is logged again only after the queue's
//! dead-letter settings have changed.

use crate::leader::context::QueueContext;
use crate::leader::proposals::{DeferredAction, EntryPipeline};
use crate::leader::{QueueDefinition, QueueLeader, ServedQueue, StepContext};
use crate::queue::{DeadLetterOutcome, QueueChange, SendStop, UNREADABLE_RETRY_MS};
use crate::types::cause::ChangeCause;
use crate::types::dead_letter_source::DeadLetterSource;
use crate::types::discard::DiscardReason;
use crate::types::keys::KeyUpdate;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use warren_model::queue_settings::DeadLetterStrategy;
use warren_model::{QueueId, QueueSettings, mutant};

/// How long a deleted queue waits for the repair of a dead letter.
const REPAIR_WAIT: Duration = Duration::from_secs(60);
/// How long it waits for its targets to accept another one. It keeps its disk space meanwhile.
const TARGET_WAIT: Duration = Duration::from_secs(24 * 3600);
/// The approximate memory of a deleted queue without its messages.
pub(in crate::leader) const DELETED_QUEUE_BYTES: u64 = 4096;

/// A deleted queue that has pending dead letters.
#[derive(Debug)]
pub(in crate::leader) struct DeletedQueue {
    pub(in crate::leader) served: Box<ServedQueue>,
    source: Arc<DeadLetterSource>,
    /// The monotonic time of the deletion, or of the last outcome of a dead letter.
    progress_at: Duration,
    /// The numbers of dead letters that it has given up but not reported yet.
    lost: BTreeMap<LossCause, u64>,
}

/// Dead letters that a deleted queue has given up.
#[derive(Debug)]
pub struct LostDeadLetters {
    /// The deleted queue.
    pub queue: QueueId,
    /// Its names, which are empty for [`LossCause::SourceUnknown`].
    pub source: Arc<DeadLetterSource>,
    /// The number of dead letters.
    pub messages: u64,
    /// Why they were given up.
    pub cause: LossCause,
}

/// Why a deleted queue has given up dead letters.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, thiserror::Error)]
pub enum LossCause {
    /// They could not be read.
    #[error("they are damaged, and no intact copy was reachable; check the disk")]
    Damaged,
    /// An existing queue would have parked them.
    #[error("they no longer route to a queue")]
    Unroutable,
    /// The targets kept refusing them. The worker must stop retrying those in flight.
    #[error("their targets have accepted none for 24 hours")]
    Refused,
    /// An unreplicated queue had more than it may keep in memory.
    #[error("an in-memory queue keeps at most 64 MiB of them")]
    OverLimit,
    /// The log has no source for them.
    #[error("they predate feature level 9, and the queue's leader has changed")]
    SourceUnknown,
}

impl ServedQueue {
    /// Logs the source of the queue's pending dead letters, unless the log has the current one. If the
    /// logged source is newer than the routing table, the queue adopts its settings instead.
    #[inline]
    pub(in crate::leader) fn log_dead_letter_source(
        &mut self,
        id: QueueId,
        proposals: &mut EntryPipeline,
        step: &StepContext<'_>,
    ) {
        if mutant!(DeadLetterSourceForgotten) {
            return;
        }
        if self.queue.dead_lettering() > 0
            && self.definition.settings.store.is_none()
            && let Some(source) = self.reconcile_source(id, step)
        {
            proposals.lazily().dead_letter_source(id, &source);
            self.dead_letter_source = Some(source.into());
        }
    }

    fn reconcile_source(
        &mut self,
        id: QueueId,
        step: &StepContext<'_>,
    ) -> Option<DeadLetterSource> {
        if self.dead_letter_source.is_none() {
            let index = step.state.queue(id);
            self.dead_letter_source = index.and_then(|index| index.dead_letter_source().cloned());
        }
        match &self.dead_letter_source {
            Some(logged) if logged.target == self.definition.settings.dead_letters => None,
            Some(logged)
                if !step.now.table_is_current && step.now.table_index < logged.table_index =>
            {
                // By the time the table has caught up, it may no longer have the queue.
                self.set_settings(Arc::new(QueueSettings {
                    dead_letters: logged.target.clone(),
                    ..(*self.definition.settings).clone()
                }));
                None
            }
            Some(_) | None => Some(source_of(&self.definition, step.now.table_index)),
        }
    }
}

impl QueueLeader {
    /// Returns each deleted queue that has pending dead letters, with their number and the monotonic
    /// time at which it last made progress.
    pub fn deleted_queues(&self) -> impl Iterator<Item = (&DeadLetterSource, u64, Duration)> {
        self.deleted_queues.values().map(|deleted| {
            let messages = deleted.served.queue.dead_lettering();
            (&*deleted.source, messages, deleted.progress_at)
        })
    }

    /// Opens a deleted queue from its index, if an earlier leader has left dead letters in it.
    pub(super) fn open_deleted(&mut self, id: QueueId, step: &mut StepContext<'_>) {
        let is_inherited = self
            .term
            .as_mut()
            .is_some_and(|t| t.with_dead_letters.remove(&id));
        let index = step.state.queue(id);
        let Some(index) = index.filter(|_| is_inherited && !self.serves(id)) else {
            return;
        };
        match index.dead_letter_source() {
            Some(source) => self.open_new(id, definition_of(source), step),
            None => step.out.lost_dead_letters.push(LostDeadLetters {
                queue: id,
                source: Arc::default(),
                messages: index.states().dead_letters().count() as u64,
                cause: LossCause::SourceUnknown,
            }),
        }
    }

    /// Keeps a queue that has just been deleted, if it has dead letters to send.
    pub(super) fn keep_deleted(
        &mut self,
        id: QueueId,
        mut served: Box<ServedQueue>,
        step: &mut StepContext<'_>,
    ) {
        if served.queue.dead_lettering() == 0 || served.definition.settings.dead_letters.is_none() {
            return self.drop_queue(id, Some(&served), step);
        }
        served.queue.keep_only_dead_letters();
        let unlogged = || source_of(&served.definition, step.now.table_index).into();
        let mut deleted = DeletedQueue {
            source: served
                .dead_letter_source
                .get_or_insert_with(unlogged)
                .clone(),
            served,
            progress_at: step.now.monotonic,
            lost: BTreeMap::new(),
        };
        // The node pages the dead letters of a paged queue, so they need no limit.
        if self.term.is_none() && !deleted.served.queue.is_paged() {
            let mut context = QueueContext::new(id, 0, step);
            let excess = deleted.served.queue.send_final_window(&mut context);
            context.finish(&mut deleted.served);
            deleted.count_lost(LossCause::OverLimit, excess);
        }
        self.deleted_queues.insert(id, deleted);
        self.flush_dead_letters(id, step);
        self.defer_until_applied(DeferredAction::PurgeDeleted(id), step);
    }

    /// Removes all but the dead letters from a deleted queue, whose earlier changes have been applied.
    pub(in crate::leader) fn purge_deleted(&mut self, id: QueueId, step: &mut StepContext<'_>) {
        let (deleted, index) = (self.deleted_queues.get_mut(&id), step.state.queue(id));
        let (Some(deleted), Some(index), Some(term)) = (deleted, index, &mut self.term) else {
            return;
        };
        deleted.served.queue.release_unlogged(index.next());
        if index.live() > index.states().dead_letters().count() as u64 {
            let mut start = index.first();
            for end in index.states().dead_letters().chain([index.next()]) {
                if start < end {
                    let change = QueueChange::Removed(start..end, ChangeCause::Purged);
                    term.proposals.add_change(id, change);
                    term.proposals.complete_if_large();
                }
                start = end + 1;
            }
        }
        if index.keys().is_some() {
            let expire_all = KeyUpdate {
                now_ms: u64::MAX,
                capacity: 0,
                added: Vec::new(),
            };
            term.proposals.lazily().keys(id, &expire_all);
        }
        self.flush_dead_letters(id, step);
    }

    /// Handles the outcomes of dead letters, if their queue is deleted.
    pub(in crate::leader) fn complete_deleted(
        &mut self,
        id: QueueId,
        outcomes: &[(u64, DeadLetterOutcome)],
        step: &mut StepContext<'_>,
    ) {
        let Some(deleted) = self.deleted_queues.get_mut(&id) else {
            return;
        };
        for &(position, mut outcome) in outcomes {
            if outcome != DeadLetterOutcome::Refused {
                deleted.progress_at = step.now.monotonic;
            }
            // Nobody could reach a parked message.
            if let DeadLetterOutcome::Unroutable | DeadLetterOutcome::RetryCycle = outcome {
                outcome = DeadLetterOutcome::Dropped;
                let strategy = deleted.served.definition.settings.strategy();
                let is_loss = strategy != Some(DeadLetterStrategy::AtMostOnce);
                deleted.count_lost(LossCause::Unroutable, is_loss.into());
            }
            deleted
                .served
                .queue
                .complete_dead_letter(position, outcome, step.now.wall_ms);
        }
        self.flush_dead_letters(id, step);
    }

    /// Sends a deleted queue's next dead letters and logs its changes, or drops it if none is left.
    pub(in crate::leader) fn flush_dead_letters(
        &mut self,
        id: QueueId,
        step: &mut StepContext<'_>,
    ) {
        let Some(mut deleted) = self.deleted_queues.remove(&id) else {
            return;
        };
        let (now, mut context) = (step.now, QueueContext::new(id, self.term(), step));
        let waited = now.monotonic.saturating_sub(deleted.progress_at);
        deleted.served.queue.set_cache_limit(self.cache_limit);
        if deleted.send(waited, &mut context) == SendStop::Reading {
            self.reads.enqueue(id);
        }
        let queue = &mut deleted.served.queue;
        let pending = queue.dead_lettering();
        if waited >= TARGET_WAIT {
            queue.count_discarded(DiscardReason::DeadLetterFailed, pending);
        }
        context.finish(&mut deleted.served);
        if pending == 0 || waited >= TARGET_WAIT {
            deleted.count_lost(LossCause::Refused, pending);
            deleted.report_losses(id, step);
            return self.drop_queue(id, Some(&deleted.served), step);
        }
        if let Some(term) = &mut self.term {
            for change in deleted.served.queue.take_changes() {
                term.proposals.add_change(id, change);
            }
        }
        if let Some(paging) = &mut self.paging {
            paging.track(id, &mut deleted.served.queue, now.wall_ms);
        }
        deleted.served.update_memory(&mut self.memory);
        if let Some(wake_ms) = deleted.served.wake_ms.take_if(|at| *at <= now.wall_ms) {
            self.timers.remove(&(wake_ms, id));
            deleted.report_losses(id, step);
        }
        let wake_ms = deleted
            .served
            .wake_ms
            .get_or_insert(now.wall_ms + UNREADABLE_RETRY_MS);
        self.timers.insert((*wake_ms, id));
        self.deleted_queues.insert(id, deleted);
    }
}

impl DeletedQueue {
    fn send(&mut self, waited: Duration, context: &mut QueueContext<'_>) -> SendStop {
        loop {
            let stop = self.served.queue.flush_dead_letters(context);
            if stop != SendStop::Unreadable || waited < REPAIR_WAIT {
                return stop;
            }
            self.served.queue.skip_dead_letter();
            self.count_lost(LossCause::Damaged, 1);
        }
    }

    fn count_lost(&mut self, cause: LossCause, messages: u64) {
        if messages > 0 {
            *self.lost.entry(cause).or_default() += messages;
        }
    }

    fn report_losses(&mut self, queue: QueueId, step: &mut StepContext<'_>) {
        for (cause, messages) in std::mem::take(&mut self.lost) {
            step.out.lost_dead_letters.push(LostDeadLetters {
                queue,
                source: self.source.clone(),
                messages,
                cause,
            });
        }
    }
}

fn source_of(definition: &QueueDefinition, table_index: u64) -> DeadLetterSource {
    DeadLetterSource {
        vhost: definition.vhost.clone(),
        queue: definition.name.clone(),
        target: definition.settings.dead_letters.clone(),
        table_index,
    }
}

fn definition_of(source: &DeadLetterSource) -> QueueDefinition {
    QueueDefinition {
        vhost: source.vhost.clone(),
        name: source.queue.clone(),
        auto_delete: false,
        is_history: false,
        settings: Arc::new(QueueSettings {
            dead_letters: source.target.clone(),
            ..QueueSettings::default()
        }),
    }
}
