//! Publishes and settlements of sessions, which for a shard become entries of its log.
//!
//! Invariant: a session's batches are taken in the order of their numbers, without a gap, each
//! once, and none once its incarnation has ended. The log takes just the same ones: else a queue
//! would wait for messages that never come.

use super::{Leader, Turn};
use crate::calls::{Batch, Item, Settled, ShardBatch, ToSession};
use crate::queue::{Admission, Change};
use crate::refusals::Refused;
use std::collections::{BTreeMap, BTreeSet};
use warren_model::message::preload;
use warren_model::{
    ConsumerId, Incarnation, Level, NodeId, QueueId, SessionId, Settlement, planted,
};

/// A shard leader's record of its sessions' batches.
#[derive(Debug, Default)]
pub(super) struct Intake {
    /// The last batch of each session that was taken in this term.
    taken: BTreeMap<SessionId, u64>,
    /// The last incarnation of each node that has ended. The log has nothing of its sessions any
    /// more to count their batches by, and passes them over.
    ended: BTreeMap<NodeId, Incarnation>,
    /// Sessions whose end is on its way through the log, which passes over batches behind that.
    leaving: BTreeSet<SessionId>,
    /// Batches that cannot be decided yet, and those of the same sessions behind them, in order.
    waiting: Vec<ShardBatch>,
    /// The event that they wait for may have happened.
    pub(super) may_resume: bool,
    /// Refused items of batches that are under way.
    refused: BTreeMap<(SessionId, u64), Vec<u32>>,
}

/// The queues' verdict on a batch's items, by their numbers.
#[derive(Default)]
struct Verdict {
    refused: Vec<u32>,
    /// Those of them that the log does not get.
    left_out: Vec<u32>,
    /// A later leader could not tell from the routing table that they were refused.
    is_by_limit: bool,
    /// Marks of the items that die as they arrive. The log has them behind the batch.
    marks: Vec<(QueueId, Change)>,
}

/// Runs of items of one queue, each item with its number.
fn runs(
    items: &[Item],
) -> impl Iterator<Item = (QueueId, impl Iterator<Item = (u32, &Item)> + Clone)> {
    items
        .chunk_by(|a, b| a.queue == b.queue)
        .scan(0, |next, run| {
            let first = std::mem::replace(next, *next + run.len() as u32);
            Some((run[0].queue, (first..).zip(run)))
        })
}

impl Leader {
    /// Publishes to queues that are not replicated.
    pub fn publish(&mut self, batch: &Batch, turn: &mut Turn<'_>) {
        let (mut refused, mut reached) = (Vec::new(), Vec::new());
        preload((batch.items.iter()).map(|item| (&batch.block[..], item.offset)));
        for (id, run) in runs(&batch.items) {
            if !self.open(id, turn) {
                refused.extend(run.map(|(n, _)| n));
                continue;
            }
            reached.push(id);
            self.with(id, turn, |served, around| {
                for (n, item) in run {
                    let is_open = served.deletions == 0;
                    if !(is_open
                        && served
                            .queue
                            .publish(&batch.block, item.offset, item.len, around))
                    {
                        refused.push(n);
                    }
                }
            });
        }
        self.seal(reached, &batch.block);
        self.tell_outcome(batch.session, batch.number, refused, turn);
    }

    /// A session settles messages.
    pub fn settle(&mut self, session: SessionId, items: &[Settled], turn: &mut Turn<'_>) {
        let key = |item: &Settled| (item.queue, item.consumer, item.settlement);
        let mut positions = Vec::new();
        for run in items.chunk_by(|a, b| key(a) == key(b)) {
            let (queue, number, settlement) = key(&run[0]);
            positions.clear();
            positions.extend(run.iter().map(|item| item.position));
            self.open(queue, turn);
            self.with(queue, turn, |served, around| {
                served.queue.settle(
                    ConsumerId { session, number },
                    &positions,
                    settlement,
                    around,
                )
            });
        }
    }

    /// A batch for the shard becomes part of the next entry, unless the log has it already or an
    /// earlier one is missing.
    pub fn shard_batch(&mut self, batch: ShardBatch, turn: &mut Turn<'_>) {
        self.offer(batch, true, turn);
    }

    /// Offers the batches that wait once more; or those of a session that is gone, for the last
    /// time.
    pub(super) fn resume_batches(&mut self, gone: Option<SessionId>, turn: &mut Turn<'_>) {
        let Some(term) = &mut self.term else { return };
        if gone.is_some() || std::mem::take(&mut term.intake.may_resume) {
            let is_due = |batch: &mut ShardBatch| gone.is_none_or(|gone| batch.session == gone);
            for batch in term
                .intake
                .waiting
                .extract_if(.., is_due)
                .collect::<Vec<_>>()
            {
                self.offer(batch, gone.is_none(), turn);
            }
        }
    }

    fn offer(&mut self, batch: ShardBatch, may_wait: bool, turn: &mut Turn<'_>) {
        let Some(term) = &self.term else { return };
        let (intake, session) = (&term.intake, batch.session);
        if intake.ended.get(&session.node) >= Some(&session.incarnation)
            || intake.leaving.contains(&session)
        {
            return;
        }
        let applied = turn.state.last_batch(session);
        if batch.number <= applied {
            return self.repeat_outcome(&batch, turn);
        }
        let waiting = intake
            .waiting
            .iter()
            .rfind(|other| other.session == session);
        let waiting = waiting.map(|before| before.number);
        let last = waiting
            .or(intake.taken.get(&session).copied())
            .unwrap_or(0)
            .max(applied);
        if batch.number != last + 1 && !planted!(GapAccepted) {
            // It is under way, or the one before was lost with a link and comes again with this.
            return;
        }
        let must_wait = self.must_wait(&batch, turn) && may_wait;
        match &mut self.term {
            Some(term) if must_wait || waiting.is_some() => term.intake.waiting.push(batch),
            Some(_) | None => self.take(&batch, turn),
        }
    }

    /// Opens a batch's queues, and says whether one cannot decide yet. Only the end of a deletion
    /// says whether a publish is refused; and a queue's length is not known before all consumers
    /// have said what they hold.
    fn must_wait(&mut self, batch: &ShardBatch, turn: &mut Turn<'_>) -> bool {
        let (delivers, mut waits) = (self.delivers(), false);
        let is_undecided = |served: &super::Served| {
            served.deletions > 0
                || served.queue.holds_publishes()
                || (!delivers && served.queue.rules().rejects_publishes())
        };
        for (id, _) in runs(&batch.items) {
            waits |= match self.queues.get(&id) {
                Some(served) => is_undecided(served),
                None => self.open(id, turn) && is_undecided(&self.queues[&id]),
            };
        }
        waits
    }

    fn take(&mut self, batch: &ShardBatch, turn: &mut Turn<'_>) {
        self.settle(batch.session, &batch.settled, turn);
        let verdict = self.admit(batch);
        let Some(term) = &mut self.term else { return };
        let (session, number) = (batch.session, batch.number);
        let is_awaited = !batch.items.is_empty()
            || batch
                .settled
                .iter()
                .any(|s| s.settlement == Settlement::Got);
        let entry = if is_awaited {
            term.proposals.urgently()
        } else {
            term.proposals.lazily()
        };
        if turn.now.has_rules() && !batch.items.is_empty() {
            entry.time(turn.now.wall_ms);
        }
        if verdict.is_by_limit && !planted!(RefusalsForgotten) {
            entry.refused(session, &Refused::new(number, &verdict.refused));
        }
        let items = (0..)
            .zip(&batch.items)
            .filter(|(n, _)| verdict.left_out.binary_search(n).is_err());
        let items = items.map(|(_, item)| (item.queue, item.offset, item.len));
        entry.batch(session, number, items, &[], &batch.block);
        for (queue, mark) in verdict.marks {
            term.proposals
                .change(queue, mark, turn.now.level.max(Level::QUEUE_RULES));
        }
        term.proposals.complete_if_large();
        term.intake.taken.insert(session, number);
        if !verdict.refused.is_empty() {
            term.intake
                .refused
                .insert((session, number), verdict.refused);
        }
        if planted!(ConfirmBeforeCommit) {
            self.confirm(session, number, turn);
        }
    }

    fn admit(&mut self, batch: &ShardBatch) -> Verdict {
        let mut verdict = Verdict::default();
        for (id, run) in runs(&batch.items) {
            let Some(served) = self.queues.get_mut(&id).filter(|s| s.deletions == 0) else {
                verdict.refused.extend(run.clone().map(|(n, _)| n));
                verdict.left_out.extend(run.map(|(n, _)| n));
                continue;
            };
            for (n, item) in run {
                let admission = served
                    .queue
                    .admit(&batch.block[item.offset as usize..][..item.len as usize]);
                if !admission.is_confirmed() {
                    verdict.is_by_limit = true;
                    verdict.refused.push(n);
                    verdict
                        .left_out
                        .extend((admission == Admission::Refused).then_some(n));
                }
            }
            verdict.marks.extend(
                served
                    .queue
                    .take_changes()
                    .into_iter()
                    .map(|mark| (id, mark)),
            );
        }
        verdict
    }

    /// A batch is applied.
    pub(super) fn confirm(&mut self, session: SessionId, number: u64, turn: &mut Turn<'_>) {
        let refused = self
            .term
            .as_mut()
            .and_then(|term| term.intake.refused.remove(&(session, number)));
        self.tell_outcome(session, number, refused.unwrap_or_default(), turn);
    }

    /// A batch that the log has comes again. No message of a queue that is gone is said to be kept.
    fn repeat_outcome(&mut self, batch: &ShardBatch, turn: &mut Turn<'_>) {
        let (refusals, mut refused) = (turn.state.refusals(), Vec::new());
        for (id, run) in runs(&batch.items) {
            let is_gone = turn.world.definition(id).is_none();
            let numbers = run.map(|(n, _)| n);
            refused.extend(
                numbers.filter(|n| is_gone || refusals.has(batch.session, batch.number, *n)),
            );
        }
        self.tell_outcome(batch.session, batch.number, refused, turn);
    }

    fn tell_outcome(
        &self,
        session: SessionId,
        number: u64,
        refused: Vec<u32>,
        turn: &mut Turn<'_>,
    ) {
        let shard = self.term.as_ref().map(|term| term.shard);
        turn.out.outbox.push(
            session,
            ToSession::Published {
                shard,
                number,
                refused,
            },
        );
    }

    /// A session is over: the log need not count its batches any more.
    pub(super) fn forget_batches(&mut self, session: SessionId, turn: &Turn<'_>) {
        if let Some(term) = &mut self.term
            && (term.intake.taken.remove(&session).is_some() || turn.state.last_batch(session) > 0)
            && term.intake.leaving.insert(session)
        {
            term.proposals.lazily().gone(session);
        }
    }

    /// The log has applied that.
    pub(super) fn batches_forgotten(&mut self, session: SessionId) {
        if let Some(term) = &mut self.term {
            term.intake.leaving.remove(&session);
        }
    }

    /// All sessions of a node's incarnations up to this one are over.
    pub(super) fn end_batches(&mut self, node: NodeId, incarnation: Incarnation, turn: &Turn<'_>) {
        let Some(term) = &mut self.term else { return };
        let has_ended = |s: &SessionId| s.node == node && s.incarnation <= incarnation;
        let last = term.intake.ended.entry(node).or_default();
        *last = (*last).max(incarnation);
        let under_way = term
            .intake
            .taken
            .extract_if(.., |s, _| has_ended(s))
            .count();
        if under_way > 0 || turn.state.sessions().any(|(s, _)| has_ended(&s)) {
            term.proposals.urgently().ended(node, incarnation);
        }
    }
}
