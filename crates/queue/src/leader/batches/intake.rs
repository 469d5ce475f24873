//! Decides when a shard leader admits each batch: in sequence, once its queues can decide on it, and
//! when the [window](super::window) has room for it.
//!
//! A busy leader notifies the sessions whose batches it holds each time it has committed, at most every
//! [`NOTICE_INTERVAL`]. Their deadlines then count from that notice.

use super::waiting::{OfferedBatch, WaitReason};
use super::window::cost;
use super::{is_deduplicated, runs};
use crate::leader::{QueueLeader, ServedQueue, StepContext};
use crate::protocol::{SettlementItem, ShardBatch, ToSession, UnawaitedBatch};
use std::collections::BTreeMap;
use std::time::Duration;
use warren_model::{NodeId, QueueId, SessionId, Settlement, mutant};

/// Replaces the queue of a settlement that took effect ahead of its batch. No queue has this id.
/// Removing the item instead would change the indexes in the batch's outcome.
const ALREADY_SETTLED: QueueId = QueueId(0);
/// Replaces the position of a settlement that was ignored ahead of its batch. No message has this
/// position. The settlement could otherwise still remove a message that was reported as released.
const ALREADY_IGNORED: u64 = 0;
/// A session's turn ends with the batch that reaches this cost.
const TURN_BYTES: u64 = 256 << 10;
pub(in crate::leader) const NOTICE_INTERVAL: Duration = Duration::from_secs(2);

/// A batch's claim to be admitted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Claim {
    /// It has just arrived.
    Arrival,
    /// Its session has its turn.
    Turn,
    /// Its session has used up its turn.
    NextTurn,
    /// Its session has ended, so it may not wait for anything.
    Final,
}

impl QueueLeader {
    /// Adds a batch to a log entry, unless it is a duplicate or an earlier batch is missing.
    pub fn handle_shard_batch(&mut self, batch: ShardBatch, step: &mut StepContext<'_>) {
        let first_term = None;
        self.offer_batch(OfferedBatch { batch, first_term }, Claim::Arrival, step);
    }

    /// Like [`Self::handle_shard_batch`], for a batch whose messages may be delivered before their commit.
    pub fn handle_unawaited_batch(
        &mut self,
        unawaited: UnawaitedBatch,
        step: &mut StepContext<'_>,
    ) {
        let (batch, first_term) = (unawaited.batch, Some(unawaited.first_term));
        self.offer_batch(OfferedBatch { batch, first_term }, Claim::Arrival, step);
    }

    /// Gives the waiting sessions their turns, as far as the window allows.
    pub(in crate::leader) fn resume_batches(&mut self, step: &mut StepContext<'_>) {
        let Some(term) = &mut self.term else { return };
        let has_arrived = |id: &mut QueueId| step.now.has_applied_declaration(*id);
        if term.intake.awaited_queue.take_if(has_arrived).is_some()
            | std::mem::take(&mut term.intake.may_resume)
        {
            term.intake.waiting.unblock();
        }
        while let Some(term) = &mut self.term
            && term.intake.window.has_room()
            && let Some(session) = term.intake.waiting.next_in_turn()
        {
            let mut bytes = 0;
            for offered in term.intake.waiting.take(session) {
                let claim = match bytes < TURN_BYTES || cost(&offered.batch) == 0 {
                    true => Claim::Turn,
                    false => Claim::NextTurn,
                };
                bytes += cost(&offered.batch);
                self.offer_batch(offered, claim, step);
            }
        }
    }

    /// Admits a session's batches out of turn, because its next request must not overtake them.
    pub(in crate::leader) fn hurry_batches(
        &mut self,
        session: SessionId,
        step: &mut StepContext<'_>,
    ) {
        self.offer_waiting(session, Claim::Turn, step);
    }

    /// Admits the batches of a stream's named publishers out of turn. A publisher that has reconnected
    /// would otherwise learn too low a sequence, and its new messages would be dropped as duplicates.
    pub(in crate::leader) fn hurry_named_publishers(
        &mut self,
        stream: QueueId,
        step: &mut StepContext<'_>,
    ) {
        let Some(term) = &self.term else { return };
        let is_named = |batch: &ShardBatch| {
            let mut items = batch.items.iter();
            items.any(|item| item.queue == stream && is_deduplicated(batch, item))
        };
        for session in term.intake.waiting.sessions_with(is_named) {
            self.hurry_batches(session, step);
        }
    }

    /// Admits the batches of a session that has ended.
    pub(in crate::leader) fn finish_batches(
        &mut self,
        session: SessionId,
        step: &mut StepContext<'_>,
    ) {
        self.offer_waiting(session, Claim::Final, step);
    }

    fn offer_waiting(&mut self, session: SessionId, claim: Claim, step: &mut StepContext<'_>) {
        let Some(term) = &mut self.term else { return };
        for offered in term.intake.waiting.take(session) {
            self.offer_batch(offered, claim, step);
        }
    }

    fn offer_batch(&mut self, offered: OfferedBatch, claim: Claim, step: &mut StepContext<'_>) {
        let batch = &offered.batch;
        let Some(term) = &self.term else { return };
        let (intake, session) = (&term.intake, batch.session);
        if intake.ended.get(&session.node) >= Some(&session.incarnation)
            || intake.ending.contains(&session)
        {
            return;
        }
        let applied = step.state.last_batch(session);
        if batch.number <= applied {
            return self.repeat_outcome(batch, step);
        }
        let waiting = intake.waiting.last_number(session);
        let mut last = waiting
            .or(intake
                .accepted
                .get(&session)
                .map(|batches| batches.last_number))
            .unwrap_or(0)
            .max(applied);
        if mutant!(GapAccepted) {
            last = batch.number.saturating_sub(1);
        }
        if batch.number != last + 1 {
            // Either the batch is already in flight, or its predecessor was lost with a link and
            // the session will resend both.
            return;
        }
        let has_turn = match claim {
            Claim::Arrival => {
                (intake.window.has_room() && intake.waiting.next_in_turn().is_none())
                    || intake.window.lets_pass(cost(batch))
            }
            Claim::Turn | Claim::Final => true,
            Claim::NextTurn => false,
        };
        let reason = match self.must_wait(batch, step) && claim != Claim::Final {
            true => Some(WaitReason::Queue),
            false => (waiting.is_some() || !has_turn).then_some(WaitReason::Turn),
        };
        match (&mut self.term, reason) {
            (Some(term), Some(reason)) => term.intake.waiting.push(offered, reason),
            (_, _) => self.accept_batch(&offered, step),
        }
    }

    /// Opens the batch's queues and returns whether any of them cannot decide on admission yet. The
    /// routing table must have applied its declaration, a pending deletion must finish, and its length
    /// is unknown until all consumers have reported their unacked messages.
    ///
    /// A named publisher also waits for a restoring stream, which could not store a refused publishing
    /// id after a later one. If its session times out, the client resends in order.
    fn must_wait(&mut self, batch: &ShardBatch, step: &mut StepContext<'_>) -> bool {
        let (delivers, mut waits) = (self.can_deliver(), false);
        let mut newest = batch.settled.iter().map(|item| item.queue).max();
        for (id, run) in runs(&batch.items) {
            let is_undecided = |served: &ServedQueue| {
                served.deletions > 0
                    || served.queue.blocks_publishes()
                    || (!delivers && served.queue.settings().rejects_publishes())
                    || (served.stream.is_some()
                        && served.queue.is_restoring()
                        && run.clone().any(|(_, item)| is_deduplicated(batch, item)))
            };
            newest = newest.max(Some(id));
            waits |= match self.queues.get(&id) {
                Some(served) if served.is_active(self.settings_version) => is_undecided(served),
                // The table may advance between the last batches of an ended session. The queue must not
                // then accept the later ones after it has refused the earlier ones.
                _ if !step.now.has_applied_declaration(id) && !self.serves(id) => true,
                Some(_) | None => self.open(id, step) && is_undecided(&self.queues[&id]),
            };
        }
        if let Some(term) = &mut self.term
            && let Some(id) = newest.filter(|id| !step.now.has_applied_declaration(*id))
        {
            let awaited = term.intake.awaited_queue.get_or_insert(id);
            *awaited = id.min(*awaited);
            return true;
        }
        waits
    }

    /// Handles the settlements in the waiting batches of a node's sessions, ahead of those batches.
    pub(in crate::leader) fn settle_waiting_of(
        &mut self,
        node: NodeId,
        step: &mut StepContext<'_>,
    ) {
        let sessions = self
            .term
            .iter()
            .flat_map(|term| term.intake.waiting.sessions());
        for session in Vec::from_iter(sessions.filter(|session| session.node == node)) {
            self.settle_waiting(session, None, step);
        }
    }

    /// Handles the settlements in a session's waiting batches, ahead of those batches. `consumer` selects
    /// those of one consumer.
    pub(in crate::leader) fn settle_waiting(
        &mut self,
        session: SessionId,
        consumer: Option<u32>,
        step: &mut StepContext<'_>,
    ) {
        let Some(mut waiting) = self.waiting_batches(session).map(std::mem::take) else {
            return;
        };
        for OfferedBatch { batch, .. } in &mut waiting {
            let is_due = |item: &&mut SettlementItem| {
                consumer.is_none_or(|number| item.consumer == number)
                    && item.queue != ALREADY_SETTLED
                    && step.now.has_applied_declaration(item.queue)
            };
            let due = Vec::from_iter(batch.settled.iter_mut().filter(is_due));
            let items = Vec::from_iter(due.iter().map(|item| **item));
            let ignored = self.settle_batch(session, (&items, &batch.block), step);
            for (index, item) in due.into_iter().enumerate() {
                if ignored.binary_search(&index).is_ok() {
                    (item.position, item.settlement) = (ALREADY_IGNORED, Settlement::Requeue);
                } else {
                    item.queue = ALREADY_SETTLED;
                }
            }
            if let Some(term) = &mut self.term {
                term.proposals.complete_if_large();
            }
        }
        if let Some(batches) = self.waiting_batches(session) {
            *batches = waiting;
        }
    }

    fn waiting_batches(&mut self, session: SessionId) -> Option<&mut Vec<OfferedBatch>> {
        self.term.as_mut()?.intake.waiting.batches_mut(session)
    }

    /// Frees the window of the entry that was just applied, and notifies the sessions that still wait.
    pub(in crate::leader) fn record_commit(&mut self, step: &mut StepContext<'_>) {
        let Some(term) = &mut self.term else { return };
        let (intake, now) = (&mut term.intake, step.now.monotonic);
        let applied = term.proposals.applied_count();
        intake.window.release_through(applied, now);
        if now < intake.next_notice {
            return;
        }
        intake.next_notice = now + NOTICE_INTERVAL;
        let mut held = BTreeMap::from_iter(intake.waiting.in_turn());
        for (session, number, admitted_at) in intake.window.batches() {
            if held.contains_key(&session) || admitted_at + NOTICE_INTERVAL <= now {
                let first = held.entry(session).or_insert(number);
                *first = number.min(*first);
            }
        }
        let shard = term.shard;
        for (session, number) in held {
            step.out
                .outbox
                .push(session, ToSession::Held { shard, number });
        }
    }
}
