//! Publishes and settlements of sessions, which for a shard become entries of its log.
//!
//! Invariant: a session's batches are taken in the order of their numbers, without a gap, each
//! once, and none once its incarnation has ended. The log takes just the same ones: else a queue
//! would wait for messages that never come.

use super::{QueueLeader, StepContext};
use crate::calls::{PublishBatch, PublishItem, SettlementItem, ShardBatch, ToSession};
use crate::queue::{Admission, QueueChange};
use crate::refusals::RefusedItems;
use std::collections::{BTreeMap, BTreeSet};
use warren_model::message::preload;
use warren_model::{
    ConsumerId, FeatureLevel, Incarnation, NodeId, QueueId, SessionId, Settlement, planted,
};

/// A shard leader's record of its sessions' batches.
#[derive(Debug, Default)]
pub(super) struct BatchIntake {
    /// The last batch of each session that was taken in this term.
    accepted: BTreeMap<SessionId, u64>,
    /// The last incarnation of each node that has ended. The log has nothing of its sessions any
    /// more to count their batches by, and passes them over.
    ended: BTreeMap<NodeId, Incarnation>,
    /// Sessions whose end is on its way through the log, which passes over batches behind that.
    ending: BTreeSet<SessionId>,
    /// Batches that cannot be decided yet, and those of the same sessions behind them, in order.
    waiting: Vec<ShardBatch>,
    /// The event that they wait for may have happened.
    pub(super) may_resume: bool,
    /// Refused items of batches that are under way.
    refused: BTreeMap<(SessionId, u64), Vec<u32>>,
}

/// The queues' verdict on a batch's items, by their numbers.
#[derive(Default)]
struct BatchAdmission {
    refused: Vec<u32>,
    /// Those of them that the log does not get.
    omitted: Vec<u32>,
    /// A later leader could not tell from the routing table that they were refused.
    hit_length_limit: bool,
    /// Marks of the items that die as they arrive. The log has them behind the batch.
    state_changes: Vec<(QueueId, QueueChange)>,
}

/// Runs of items of one queue, each item with its number.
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

impl QueueLeader {
    /// Publishes to queues that are not replicated.
    pub fn publish(&mut self, batch: &PublishBatch, step: &mut StepContext<'_>) {
        let (mut refused, mut receivers) = (Vec::new(), Vec::new());
        preload((batch.items.iter()).map(|item| (&batch.block[..], item.offset)));
        for (id, run) in runs(&batch.items) {
            if !self.open(id, step) {
                refused.extend(run.map(|(n, _)| n));
                continue;
            }
            receivers.push(id);
            self.with_queue(id, step, |served, context| {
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
        self.finish_block(receivers, &batch.block);
        self.send_outcome(batch.session, batch.number, refused, step);
    }

    /// A session settles messages.
    pub fn settle(
        &mut self,
        session: SessionId,
        items: &[SettlementItem],
        step: &mut StepContext<'_>,
    ) {
        let key = |item: &SettlementItem| (item.queue, item.consumer, item.settlement);
        let mut positions = Vec::new();
        for run in items.chunk_by(|a, b| key(a) == key(b)) {
            let (queue, number, settlement) = key(&run[0]);
            positions.clear();
            positions.extend(run.iter().map(|item| item.position));
            self.open(queue, step);
            self.with_queue(queue, step, |served, context| {
                served.queue.settle(
                    ConsumerId { session, number },
                    &positions,
                    settlement,
                    context,
                )
            });
        }
    }

    /// A batch for the shard becomes part of the next entry, unless the log has it already or an
    /// earlier one is missing.
    pub fn handle_shard_batch(&mut self, batch: ShardBatch, step: &mut StepContext<'_>) {
        self.offer_batch(batch, true, step);
    }

    /// Offers the batches that wait once more; or those of a session that is gone, for the last
    /// time.
    pub(super) fn resume_batches(&mut self, ended: Option<SessionId>, step: &mut StepContext<'_>) {
        let Some(term) = &mut self.term else { return };
        if ended.is_some() || std::mem::take(&mut term.intake.may_resume) {
            let is_due = |batch: &mut ShardBatch| ended.is_none_or(|ended| batch.session == ended);
            for batch in term
                .intake
                .waiting
                .extract_if(.., is_due)
                .collect::<Vec<_>>()
            {
                self.offer_batch(batch, ended.is_none(), step);
            }
        }
    }

    fn offer_batch(&mut self, batch: ShardBatch, may_wait: bool, step: &mut StepContext<'_>) {
        let Some(term) = &self.term else { return };
        let (intake, session) = (&term.intake, batch.session);
        if intake.ended.get(&session.node) >= Some(&session.incarnation)
            || intake.ending.contains(&session)
        {
            return;
        }
        let applied = step.state.last_batch(session);
        if batch.number <= applied {
            return self.repeat_outcome(&batch, step);
        }
        let waiting = intake
            .waiting
            .iter()
            .rfind(|other| other.session == session);
        let waiting = waiting.map(|before| before.number);
        let last = waiting
            .or(intake.accepted.get(&session).copied())
            .unwrap_or(0)
            .max(applied);
        if batch.number != last + 1 && !planted!(GapAccepted) {
            // It is under way, or the one before was lost with a link and comes again with this.
            return;
        }
        let must_wait = self.must_wait(&batch, step) && may_wait;
        match &mut self.term {
            Some(term) if must_wait || waiting.is_some() => term.intake.waiting.push(batch),
            Some(_) | None => self.accept_batch(&batch, step),
        }
    }

    /// Opens a batch's queues, and says whether one cannot decide yet. Only the end of a deletion
    /// says whether a publish is refused; and a queue's length is not known before all consumers
    /// have said what they hold.
    fn must_wait(&mut self, batch: &ShardBatch, step: &mut StepContext<'_>) -> bool {
        let (delivers, mut waits) = (self.can_deliver(), false);
        let is_undecided = |served: &super::ServedQueue| {
            served.deletions > 0
                || served.queue.blocks_publishes()
                || (!delivers && served.queue.settings().rejects_publishes())
        };
        for (id, _) in runs(&batch.items) {
            waits |= match self.queues.get(&id) {
                Some(served) => is_undecided(served),
                None => self.open(id, step) && is_undecided(&self.queues[&id]),
            };
        }
        waits
    }

    fn accept_batch(&mut self, batch: &ShardBatch, step: &mut StepContext<'_>) {
        self.settle(batch.session, &batch.settled, step);
        let admitted = self.admit(batch);
        let Some(term) = &mut self.term else { return };
        let (session, number) = (batch.session, batch.number);
        let is_awaited = !batch.items.is_empty()
            || batch
                .settled
                .iter()
                .any(|s| s.settlement == Settlement::AutoAckGet);
        let entry = if is_awaited {
            term.proposals.urgently()
        } else {
            term.proposals.lazily()
        };
        if step.now.settings_enabled() && !batch.items.is_empty() {
            entry.time(step.now.wall_ms);
        }
        if admitted.hit_length_limit && !planted!(RefusalsForgotten) {
            entry.refused(session, &RefusedItems::new(number, &admitted.refused));
        }
        let items = (0..)
            .zip(&batch.items)
            .filter(|(n, _)| admitted.omitted.binary_search(n).is_err());
        let items = items.map(|(_, item)| (item.queue, item.offset, item.len));
        entry.batch(session, number, items, &[], &batch.block);
        for (queue, change) in admitted.state_changes {
            term.proposals.add_change(
                queue,
                change,
                step.now.level.max(FeatureLevel::QUEUE_SETTINGS),
            );
        }
        term.proposals.complete_if_large();
        term.intake.accepted.insert(session, number);
        if !admitted.refused.is_empty() {
            term.intake
                .refused
                .insert((session, number), admitted.refused);
        }
        if planted!(ConfirmBeforeCommit) {
            self.confirm(session, number, step);
        }
    }

    fn admit(&mut self, batch: &ShardBatch) -> BatchAdmission {
        let mut admitted = BatchAdmission::default();
        for (id, run) in runs(&batch.items) {
            let Some(served) = self.queues.get_mut(&id).filter(|s| s.deletions == 0) else {
                admitted.refused.extend(run.clone().map(|(n, _)| n));
                admitted.omitted.extend(run.map(|(n, _)| n));
                continue;
            };
            for (n, item) in run {
                let admission = served
                    .queue
                    .admit(&batch.block[item.offset as usize..][..item.len as usize]);
                if !admission.is_confirmed() {
                    admitted.hit_length_limit = true;
                    admitted.refused.push(n);
                    admitted
                        .omitted
                        .extend((admission == Admission::Refused).then_some(n));
                }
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

    /// A batch is applied.
    pub(super) fn confirm(&mut self, session: SessionId, number: u64, step: &mut StepContext<'_>) {
        let refused = self
            .term
            .as_mut()
            .and_then(|term| term.intake.refused.remove(&(session, number)));
        self.send_outcome(session, number, refused.unwrap_or_default(), step);
    }

    /// A batch that the log has comes again. No message of a queue that is gone is said to be kept.
    fn repeat_outcome(&mut self, batch: &ShardBatch, step: &mut StepContext<'_>) {
        let (refusals, mut refused) = (step.state.refusals(), Vec::new());
        for (id, run) in runs(&batch.items) {
            let is_deleted = step.env.definition(id).is_none();
            let numbers = run.map(|(n, _)| n);
            refused
                .extend(numbers.filter(|n| {
                    is_deleted || refusals.is_refused(batch.session, batch.number, *n)
                }));
        }
        self.send_outcome(batch.session, batch.number, refused, step);
    }

    fn send_outcome(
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

    /// A session is over: the log need not count its batches any more.
    pub(super) fn propose_session_end(&mut self, session: SessionId, step: &StepContext<'_>) {
        if let Some(term) = &mut self.term
            && (term.intake.accepted.remove(&session).is_some()
                || step.state.last_batch(session) > 0)
            && term.intake.ending.insert(session)
        {
            term.proposals.lazily().session_ended(session);
        }
    }

    /// The log has applied that.
    pub(super) fn session_end_applied(&mut self, session: SessionId) {
        if let Some(term) = &mut self.term {
            term.intake.ending.remove(&session);
        }
    }

    /// All sessions of a node's incarnations up to this one are over.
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
