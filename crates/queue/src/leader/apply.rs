//! Handles applied log entries on the leader: passes new messages to their queues, confirms
//! publishes, and runs the actions that were waiting for the entry.

use super::proposals::DeferredAction;
use super::{QueueLeader, StepContext};
use crate::format::entry::{MessageRun, MessageSpan, record_at};
use crate::queue::{BlockHolder, Record};
use crate::replica::shard::ApplyEffect;
use crate::types::discard::DiscardReason;
use bytes::Bytes;
use std::ops::Range;
use std::time::Duration;
use warren_model::QueueId;

impl QueueLeader {
    /// Processes the effects of an entry that the shard state has just applied. Returns how long
    /// the entry was in flight, if this leader proposed it.
    pub fn handle_applied(
        &mut self,
        (term, payload): (u64, &Bytes),
        effects: &[ApplyEffect],
        step: &mut StepContext<'_>,
    ) -> Option<Duration> {
        let mut receivers: Vec<QueueId> = Vec::new();
        if self.term() == term && !payload.is_empty() {
            // A message with a TTL of 0 may arrive in the entry that settles its predecessor.
            self.release_groups(step);
        }
        // A new horizon already applies to the messages that arrive in the same entry.
        for effect in effects {
            if let ApplyEffect::HorizonSet(queue) = *effect {
                self.with_queue(queue, step, |served, _| served.queue.horizon_applied());
            }
        }
        // Messages that leave out of order have one removal each.
        let queue_of = |effect: &ApplyEffect| removal(effect).map(|span| span.queue);
        for group in effects.chunk_by(|a, b| queue_of(a).is_some() && queue_of(a) == queue_of(b)) {
            match group[0] {
                ApplyEffect::Arrived {
                    run,
                    position,
                    at_ms,
                } => {
                    self.enqueue_run(payload, &run, (position, at_ms), step);
                    receivers.push(run.queue);
                }
                ApplyEffect::Removed(span) => {
                    self.with_queue(span.queue, step, |served, _| {
                        for span in group.iter().filter_map(removal) {
                            served.queue.removal_applied(positions(span));
                        }
                    });
                }
                ApplyEffect::StateSet(span, state) => {
                    self.with_queue(span.queue, step, |served, _| {
                        served.queue.state_applied(positions(span), state)
                    });
                }
                ApplyEffect::Applied(session, number) => self.confirm(session, number, step),
                ApplyEffect::StreamChanged(queue, count) => self.stream_changed(queue, count, step),
                ApplyEffect::StreamDuplicates(queue, count) => {
                    self.count_discarded(queue, DiscardReason::Duplicate, count, step);
                }
                ApplyEffect::Caused(..) | ApplyEffect::HorizonSet(_) => {}
                ApplyEffect::SessionEnded(session) => self.session_end_applied(session),
                // A handover affects all queues. A closed one gets its mode when it is reopened.
                ApplyEffect::DeliveredTo(queue, _) if self.closed.contains_key(&queue) => {}
                ApplyEffect::DeliveredTo(queue, _) => self.update_service_mode(queue, step),
            }
        }
        self.finish_block(receivers, payload, false);
        self.counted_deletions.forget_dropped(step);
        let own = self
            .term
            .as_mut()
            .filter(|own| own.number == term && !payload.is_empty());
        let (commit_time, actions) = own?.proposals.pop_applied(step.now.monotonic)?;
        self.record_commit(step);
        for action in actions {
            self.run_deferred(action, step);
        }
        Some(commit_time)
    }

    fn enqueue_run(
        &mut self,
        block: &Bytes,
        run: &MessageRun,
        (first, arrived_ms): (u64, u64),
        step: &mut StepContext<'_>,
    ) {
        self.with_queue(run.queue, step, |served, context| {
            served.queue.arrivals_applied(first + u64::from(run.count));
            let records =
                (0..run.count).map_while(|n| record_at(block, run.items_at, run.block_at, n));
            for (position, (offset, len)) in (first..).zip(records) {
                served.queue.enqueue(
                    position,
                    &Record {
                        block,
                        offset,
                        len,
                        arrived_ms,
                    },
                    context,
                );
            }
        });
    }

    /// Notifies the queues that they have received all their records from `block`. Those of a fanout do
    /// not copy theirs out, because the copies would be larger than the block.
    pub(super) fn finish_block(
        &mut self,
        mut queues: Vec<QueueId>,
        block: &Bytes,
        is_fanout: bool,
    ) {
        queues.sort_unstable();
        queues.dedup();
        let (is_shared, mut shared, mut holders) = (queues.len() > 1, None, Vec::new());
        for queue in queues {
            let Some(served) = self.queues.get_mut(&queue) else {
                continue;
            };
            if !is_fanout {
                served.queue.finish_block(block);
            }
            if is_shared {
                let first = served.queue.share_block(block, || {
                    let add = || self.shared_blocks.add(block.len());
                    shared.get_or_insert_with(add).clone()
                });
                let first = first.filter(|_| self.paging.is_some());
                holders.extend(first.map(|first| BlockHolder { queue, first }));
            }
        }
        if let Some(shared) = shared {
            shared.set_holders(holders);
        }
    }

    /// Runs `action` once all changes so far have been applied, or immediately for unreplicated
    /// queues.
    pub(super) fn defer_until_applied(
        &mut self,
        action: DeferredAction,
        step: &mut StepContext<'_>,
    ) {
        let immediate = match &mut self.term {
            Some(term) => term.proposals.defer_until_applied(action),
            None => Some(action),
        };
        if let Some(action) = immediate {
            self.run_deferred(action, step);
        }
    }

    fn run_deferred(&mut self, action: DeferredAction, step: &mut StepContext<'_>) {
        match action {
            DeferredAction::Respond(session, id, response) => {
                step.out.outbox.respond(session, id, response)
            }
            DeferredAction::IdleTimerReset(queue) => self.idle_reset_applied(queue, step),
            DeferredAction::StreamQuery(query) => self.answer_stream_query(query, step),
            DeferredAction::PurgeDeleted(queue) => self.purge_deleted(queue, step),
            DeferredAction::ReadStore(request) => {
                self.process_request(step.now.monotonic, request, step)
            }
            DeferredAction::CompleteFlush => step.out.completed_flushes += 1,
            DeferredAction::EndHandover(number) => self.end_handover(number, step),
            DeferredAction::DeleteSealed(deletion) => step.out.deletions.push(*deletion),
            DeferredAction::Delete(request) => self.delete_requested(request, step),
        }
    }
}

#[inline]
fn removal(effect: &ApplyEffect) -> Option<MessageSpan> {
    if let ApplyEffect::Removed(span) = effect {
        Some(*span)
    } else {
        None
    }
}

fn positions(span: MessageSpan) -> Range<u64> {
    span.position..span.position.saturating_add(span.count.into())
}
