//! Handles batches of publishes and settlements from sessions. Unreplicated queues process them
//! immediately. For a shard they become part of a log entry, when [`intake`] admits them.
//!
//! Invariant: each batch of a session is accepted once, in sequence and without gaps, and none is
//! accepted after the session's incarnation has ended. Applying the log must accept exactly the
//! same batches, or a queue would wait for admitted messages that never arrive.

mod early;
mod intake;
mod waiting;
mod window;

pub(super) use intake::NOTICE_INTERVAL;

use super::deletion::refusals::{BatchRefusals, PendingOutcome};
use super::{QueueLeader, StepContext};
use crate::protocol::{PublishBatch, PublishItem, SettlementItem, ShardBatch, ToSession};
use crate::queue::{Admission, QueueChange, QueueEnv};
use crate::types::refused_items::RefusedItems;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use waiting::{OfferedBatch, WaitingBatches};
use warren_model::message::preload;
use warren_model::stream::StreamPayload;
use warren_model::{ConsumerId, Incarnation, NodeId, QueueId, SessionId, mutant};
use window::CommitWindow;

/// How long a batch that no client awaits may wait for others to share its entry. See
/// [`QueueLeader::expect_burst`] and [`early`].
const BURST_DELAY: Duration = Duration::from_millis(5);

/// A shard leader's bookkeeping for the batches of its sessions.
#[derive(Debug, Default)]
pub(super) struct BatchIntake {
    accepted: BTreeMap<SessionId, AcceptedBatches>,
    /// The latest ended incarnation of each node. The shard state no longer has sequence numbers
    /// for its sessions, so their batches would be skipped.
    ended: BTreeMap<NodeId, Incarnation>,
    /// Sessions whose end has been proposed but not yet applied. Later batches would be skipped.
    ending: BTreeSet<SessionId>,
    waiting: WaitingBatches,
    window: CommitWindow,
    /// The earliest time of the next notice to the sessions whose batches are held.
    next_notice: Duration,
    /// Set when a batch that waits for a queue may have become admissible.
    pub(super) may_resume: bool,
    /// The oldest queue that a batch waits for because the routing table does not have it yet.
    pub(super) awaited_queue: Option<QueueId>,
    /// The refused items of in-flight batches.
    refused: BTreeMap<(SessionId, u64), Vec<u32>>,
    /// The in-flight batches whose outcomes may have to wait for the dead letters of a queue.
    paced_by: BTreeMap<(SessionId, u64), QueueId>,
}

/// What a leader has accepted from one session in this term.
#[derive(Debug, Default)]
struct AcceptedBatches {
    last_number: u64,
    /// The time until which the next batch may wait for others.
    next_due: Duration,
    /// The number of the entry with the session's last publish.
    last_publish_entry: u64,
}

/// The result of admitting a batch. Items are identified by their index in the batch.
#[derive(Default)]
struct BatchAdmission {
    refused: Vec<u32>,
    /// The refused and duplicate items, which are not written to the log.
    omitted: Vec<u32>,
    /// The keys of accepted items, and state changes of items that are dead-lettered on arrival.
    /// They follow the batch in the same entry.
    state_changes: Vec<(QueueId, QueueChange)>,
}

/// Groups consecutive items by queue, and pairs each item with its index in the batch.
fn runs(
    items: &[PublishItem],
) -> impl Iterator<Item = (QueueId, impl Iterator<Item = (u32, &PublishItem)> + Clone)> {
    items
        .chunk_by(|a, b| a.queue == b.queue)
        .scan(0, |next, run| {
            let first = std::mem::replace(next, *next + run.len() as u32);
            Some((run[0].queue, (first..).zip(run)))
        })
}

/// Whether an item for a stream comes from a named publisher.
fn is_deduplicated(batch: &ShardBatch, item: &PublishItem) -> bool {
    StreamPayload::of(&batch.block[item.offset as usize..][..item.len as usize]).is_deduplicated()
}

/// Returns the items without the `omitted` ones, grouped by queue and in order within each queue.
///
/// Each run of an entry takes an extent on every replica. The items of a fanout alternate between its
/// queues, and would otherwise take one each.
fn items_to_log<'a>(items: &'a [PublishItem], omitted: &[u32]) -> Cow<'a, [PublishItem]> {
    if omitted.is_empty() && items.is_sorted_by_key(|item| item.queue) {
        return items.into();
    }
    let kept = (0..)
        .zip(items)
        .filter(|(n, _)| omitted.binary_search(n).is_err());
    let mut kept: Vec<PublishItem> = kept.map(|(_, item)| *item).collect();
    kept.sort_by_key(|item| item.queue);
    kept.into()
}

impl QueueLeader {
    /// Handles publishes to unreplicated queues.
    pub fn publish(&mut self, batch: &PublishBatch, step: &mut StepContext<'_>) {
        let refused = self.enqueue(batch, step);
        self.complete_batch(batch, refused, step);
    }

    /// Adds a batch to its unreplicated queues, and returns the refused items.
    pub(super) fn enqueue(&mut self, batch: &PublishBatch, step: &mut StepContext<'_>) -> Vec<u32> {
        let (mut refused, mut receivers) = (Vec::new(), Vec::new());
        preload(
            batch
                .items
                .iter()
                .map(|item| (&batch.block[..], item.offset)),
        );
        for (id, run) in runs(&batch.items) {
            if !self.open(id, step) {
                refused.extend(run.map(|(n, _)| n));
                continue;
            }
            receivers.push(id);
            self.with_queue(id, step, |served, context| {
                served
                    .queue
                    .record_publish_ttl(context.settings_are_current());
                for (n, item) in run {
                    let is_open = served.deletions == 0;
                    if !(is_open
                        && served
                            .queue
                            .publish(&batch.block, item.offset, item.len, context))
                    {
                        refused.push(n);
                    }
                }
            });
        }
        let item_bytes = || {
            batch
                .items
                .iter()
                .map(|item| item.len as usize)
                .sum::<usize>()
        };
        let is_fanout = receivers.len() > 1 && item_bytes() >= 2 * batch.block.len();
        self.finish_block(receivers, &batch.block, is_fanout);
        refused
    }

    /// Handles a session's settlements.
    pub fn settle(
        &mut self,
        session: SessionId,
        items: &[SettlementItem],
        step: &mut StepContext<'_>,
    ) {
        self.settle_each(session, items, step, |_| {});
    }

    /// Like [`Self::settle`], and passes the index of each ignored item to `on_ignored`.
    pub(super) fn settle_each(
        &mut self,
        session: SessionId,
        items: &[SettlementItem],
        step: &mut StepContext<'_>,
        mut on_ignored: impl FnMut(usize),
    ) {
        let key = |item: &SettlementItem| (item.queue, item.consumer, item.settlement);
        let (mut positions, mut first) = (Vec::new(), 0);
        for run in items.chunk_by(|a, b| key(a) == key(b)) {
            let (queue, number, settlement) = key(&run[0]);
            positions.clear();
            positions.extend(run.iter().map(|item| item.position));
            if step.now.has_applied_declaration(queue) {
                self.open(queue, step);
            }
            self.with_queue(queue, step, |served, context| {
                served.queue.settle_each(
                    ConsumerId { session, number },
                    &positions,
                    settlement,
                    context,
                    |index| on_ignored(first + index),
                )
            });
            first += run.len();
        }
    }

    /// Whether this leader has admitted a session's batch. It may instead be waiting, or have been lost.
    pub(super) fn has_accepted(&self, session: SessionId, number: u64) -> bool {
        let last = self
            .term
            .as_ref()
            .and_then(|term| term.intake.accepted.get(&session));
        last.is_some_and(|accepted| accepted.last_number >= number)
    }

    /// Lets a session's next batch wait briefly, if it arrives soon. A client that redeclares between its
    /// publishes would otherwise cause a commit for each, although neither it nor a consumer awaits them.
    pub(super) fn expect_burst(&mut self, session: SessionId, now: Duration) {
        if let Some(term) = &mut self.term
            && let Some(accepted) = term.intake.accepted.get_mut(&session)
        {
            accepted.next_due = now + BURST_DELAY;
        }
    }

    fn accept_batch(&mut self, offered: &OfferedBatch, step: &mut StepContext<'_>) {
        let batch = &offered.batch;
        let ignored = self.settle_batch(batch.session, (&batch.settled, &batch.block), step);
        let is_quiet = self.is_quiet(batch);
        let mut admitted = self.admit(batch, step);
        let indexes = ignored.into_iter().map(|n| batch.settlement_index(n));
        admitted.refused.extend(indexes);
        let paced_by = self.pacing_queue((&batch.items, &batch.block), step);
        let Some(term) = &mut self.term else { return };
        let (session, number) = (batch.session, batch.number);
        if let Some(queue) = paced_by {
            term.intake.paced_by.insert((session, number), queue);
        }
        let accepted = term.intake.accepted.entry(session).or_default();
        let due = std::mem::take(&mut accepted.next_due);
        accepted.last_number = number;
        if !batch.items.is_empty() {
            accepted.last_publish_entry = term.proposals.pending_entry();
        }
        let entry = term.proposals.lazily();
        if !batch.items.is_empty() {
            entry.time(step.now.wall_ms);
        }
        // The outcome of a resent batch must not be inferred from the routing table: a queue that is
        // being deleted now may exist then.
        if !admitted.refused.is_empty() && !mutant!(RefusalsForgotten) {
            entry.refused(session, &RefusedItems::new(number, &admitted.refused));
        }
        let logged = items_to_log(&batch.items, &admitted.omitted);
        let items = logged
            .iter()
            .map(|item| (item.queue, item.offset, item.len));
        entry.shared_batch(session, number, items, &batch.block);
        for (queue, change) in admitted.state_changes {
            term.proposals.add_change(queue, change);
        }
        let may_wait = offered.first_term.is_some_and(|first_term| {
            self.handle_unawaited((&logged, &batch.block), first_term, step)
        });
        let Some(term) = &mut self.term else { return };
        if may_wait {
            term.proposals.due_by(step.now.monotonic + BURST_DELAY);
        } else if batch.is_urgent() {
            term.proposals.due_by(due);
        }
        let entry = term.proposals.last_entry();
        term.intake.window.admit(batch, entry, step.now.monotonic);
        if is_quiet {
            term.intake.window.cap(step.now.monotonic);
        }
        term.proposals.complete_if_large();
        if !admitted.refused.is_empty() {
            let refusals = BatchRefusals::new(&batch.items, admitted.refused);
            term.intake
                .refused
                .insert((session, number), refusals.finish(step));
        }
        if mutant!(ConfirmBeforeCommit) {
            self.confirm(session, number, step);
        }
    }

    /// Whether a batch is a reason to cap the [`window`].
    fn is_quiet(&self, batch: &ShardBatch) -> bool {
        let Some(term) = &self.term else { return false };
        let applied = term.proposals.applied_count();
        let session_is_quiet = || {
            let accepted = term.intake.accepted.get(&batch.session);
            accepted.is_none_or(|accepted| accepted.last_publish_entry <= applied)
        };
        let queue_is_quiet = |id| {
            let served = self.queues.get(&id);
            served.is_none_or(|served| served.last_publish_entry <= applied)
        };
        term.intake.window.may_be_quiet(batch)
            && session_is_quiet()
            && runs(&batch.items).all(|(id, _)| queue_is_quiet(id))
    }

    fn admit(&mut self, batch: &ShardBatch, step: &mut StepContext<'_>) -> BatchAdmission {
        let now_ms = step.now.wall_ms;
        let mut admitted = BatchAdmission::default();
        let has_space =
            batch.items.is_empty() || step.env.claim_log_space(batch.block.len() as u64);
        for (id, run) in runs(&batch.items) {
            let served = self.queues.get_mut(&id);
            let Some(served) = served.filter(|s| s.deletions == 0 && !s.queue.is_restoring())
            else {
                if let Some(served) = self.queues.get_mut(&id).filter(|s| s.deletions == 0) {
                    for (_, item) in run.clone() {
                        let record = &batch.block[item.offset as usize..][..item.len as usize];
                        served.queue.report_unstored(record, Admission::Refused);
                    }
                    step.out.collect_spans(served);
                }
                admitted.refused.extend(run.clone().map(|(n, _)| n));
                admitted.omitted.extend(run.map(|(n, _)| n));
                continue;
            };
            if let Some(term) = &self.term {
                served.last_publish_entry = term.proposals.pending_entry();
            }
            if let Some(stream) = &mut served.stream {
                let may_grow = has_space && step.env.streams_may_grow();
                let bytes_max = served.definition.settings.stream.and_then(|s| s.bytes_max);
                let stored = || step.state.stream(id).map_or(0, |index| index.stats().bytes);
                let free_bytes = bytes_max.map(|max| max.saturating_sub(stored()));
                let limit = free_bytes.zip(self.term.as_ref());
                for (n, item) in run {
                    let record = || &batch.block[item.offset as usize..][..item.len as usize];
                    // The retry of a refused publishing id would count as a duplicate once a later one
                    // is stored. Named publishers therefore wait in their connections instead.
                    if (may_grow || is_deduplicated(batch, item))
                        && limit.is_none_or(|(free_bytes, term)| {
                            stream.room.admit(record(), free_bytes, &term.proposals)
                        })
                    {
                        stream.was_written = true;
                    } else {
                        admitted.refused.push(n);
                        admitted.omitted.push(n);
                    }
                }
                continue;
            }
            // A table from before the upgrade may lack the policy whose TTL the backlog must get.
            if step.now.has_applied_upgrade() {
                served.queue.record_publish_ttl(step.now.table_is_current);
            }
            for (n, item) in run {
                let record = &batch.block[item.offset as usize..][..item.len as usize];
                let admission = if has_space {
                    served.queue.admit(record, now_ms)
                } else {
                    served.queue.report_unstored(record, Admission::Refused);
                    Admission::Refused
                };
                if matches!(
                    admission,
                    Admission::Duplicate | Admission::Deletion | Admission::Shed
                ) {
                    admitted.omitted.push(n);
                } else if !admission.is_confirmed() {
                    admitted.refused.push(n);
                    admitted
                        .omitted
                        .extend((admission == Admission::Refused).then_some(n));
                }
            }
            step.out.collect_spans(served);
            if let Some(term) = &mut self.term {
                served.log_dead_letter_source(id, &mut term.proposals, step);
            }
            admitted.state_changes.extend(
                served
                    .queue
                    .take_changes()
                    .into_iter()
                    .map(|change| (id, change)),
            );
        }
        admitted
    }

    /// Confirms a batch that has been applied.
    pub(super) fn confirm(&mut self, session: SessionId, number: u64, step: &mut StepContext<'_>) {
        let Some(term) = &mut self.term else { return };
        let refused = term.intake.refused.remove(&(session, number));
        let paced_by = term.intake.paced_by.remove(&(session, number));
        let outcome = PendingOutcome::committed(session, number, refused.unwrap_or_default());
        if let Some(outcome) = self.pace(paced_by, outcome, step) {
            self.send_or_hold(outcome, step);
        }
    }

    /// Repeats the outcome of a resent batch that was already applied. Items for queues that have
    /// since been deleted are reported as refused.
    fn repeat_outcome(&mut self, batch: &ShardBatch, step: &mut StepContext<'_>) {
        let (refusals, mut refused) = (step.state.refusals(), Vec::new());
        for (id, run) in runs(&batch.items) {
            let is_deleted =
                step.now.has_applied_declaration(id) && step.env.definition(id).is_none();
            let numbers = run.map(|(n, _)| n);
            refused
                .extend(numbers.filter(|n| {
                    is_deleted || refusals.is_refused(batch.session, batch.number, *n)
                }));
        }
        let settlements = (0..batch.settled.len()).map(|n| batch.settlement_index(n));
        refused
            .extend(settlements.filter(|n| refusals.is_refused(batch.session, batch.number, *n)));
        let refused = BatchRefusals::new(&batch.items, refused).finish(step);
        self.send_outcome(batch.session, batch.number, refused, step);
    }

    pub(super) fn send_outcome(
        &self,
        session: SessionId,
        number: u64,
        refused: Vec<u32>,
        step: &mut StepContext<'_>,
    ) {
        let shard = self.term.as_ref().map(|term| term.shard);
        step.out.outbox.push(
            session,
            ToSession::Published {
                shard,
                number,
                refused,
            },
        );
    }

    /// Proposes to drop the batch sequence number of a session that has ended.
    pub(super) fn propose_session_end(&mut self, session: SessionId, step: &StepContext<'_>) {
        if let Some(term) = &mut self.term
            && (term.intake.accepted.remove(&session).is_some()
                || step.state.last_batch(session) > 0)
            && term.intake.ending.insert(session)
        {
            term.proposals.lazily().session_ended(session);
        }
    }

    /// Called when the end of a session has been applied.
    pub(super) fn session_end_applied(&mut self, session: SessionId) {
        if let Some(term) = &mut self.term {
            term.intake.ending.remove(&session);
        }
    }

    /// Stops accepting batches from this and earlier incarnations of a node, and proposes to drop
    /// their sequence numbers.
    pub(super) fn propose_incarnation_end(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        step: &StepContext<'_>,
    ) {
        let Some(term) = &mut self.term else { return };
        let has_ended = |s: &SessionId| s.node == node && s.incarnation <= incarnation;
        let last = term.intake.ended.entry(node).or_default();
        *last = (*last).max(incarnation);
        let in_flight = term
            .intake
            .accepted
            .extract_if(.., |s, _| has_ended(s))
            .count();
        if in_flight > 0 || step.state.sessions().any(|(s, _)| has_ended(&s)) {
            term.proposals
                .urgently()
                .incarnation_ended(node, incarnation);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logged_items_form_one_run_per_queue_in_arrival_order() {
        let item = |offset: u32| PublishItem {
            queue: QueueId((2 - offset % 3).into()),
            offset,
            len: 1,
        };
        let items: Vec<_> = (0..300).map(item).collect();
        let logged = items_to_log(&items, &[3, 7]);
        assert_eq!((runs(&logged).count(), logged.len()), (3, 298));
        assert!(logged.is_sorted_by_key(|item| (item.queue, item.offset)));
        assert!(logged.iter().all(|item| ![3, 7].contains(&item.offset)));
    }
}
