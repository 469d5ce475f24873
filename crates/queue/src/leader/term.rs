//! A shard leader's state for one Raft term, and the conditions under which its queues may deliver.
//!
//! A new leader first runs consumer recovery: it waits for every node's sessions to reattach their
//! consumers with their unacked messages. It then delivers only while its lease is valid, meaning
//! that a quorum acknowledged it so recently that no other leader can have been elected. Before a
//! handover it logs which messages it has delivered.

use super::activity::take_slice;
use super::batches::BatchIntake;
use super::groups::GroupReleases;
use super::proposals::{DeferredAction, EntryPipeline};
use super::{ConsumerRecovery, QueueLeader, StepContext};
use crate::queue::ServiceMode;
use crate::replica::index::{QueueIndex, USED_BY_CONSUMERS, USED_BY_GETS};
use crate::replica::shard::ShardState;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::time::Duration;
use warren_model::{NodeId, QueueId, ShardId, mutant};

/// How often a leader without a valid lease checks it again.
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often a leader checks whether the routing table has a queue that batches wait for.
const TABLE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The state that a shard leader keeps for the duration of one Raft term.
#[derive(Debug)]
pub(super) struct ShardTerm {
    pub(super) shard: ShardId,
    pub(super) number: u64,
    pub(super) proposals: EntryPipeline,
    pub(super) intake: BatchIntake,
    pub(super) group_releases: GroupReleases,
    pub(super) recovery: ConsumerRecovery,
    /// For each queue, the position before which an earlier leader may have delivered messages.
    /// Sorted by id.
    inherited: Vec<(QueueId, u64)>,
    /// The queues from which an earlier leader may have delivered early, each with whether the last
    /// leader that delivered from it has handed over. Sorted by id.
    early_queues: Vec<(QueueId, bool)>,
    /// The queues that had pending dead letters at the election, until their deletion is handled.
    pub(super) with_dead_letters: BTreeSet<QueueId>,
    /// Queues that have had consumers and may have none now. They are checked for auto-delete once
    /// the leader can deliver.
    pub(super) auto_delete_candidates: BTreeSet<QueueId>,
    has_lease: bool,
    is_handing_over: bool,
    /// The number of handovers that this term has begun.
    handovers: u64,
    /// How long the leader has been unable to deliver, up to `observed_ms`. Only differences count.
    suspended_ms: u64,
    observed_ms: u64,
}

impl ShardTerm {
    pub(super) fn inherited(&self, queue: QueueId) -> u64 {
        let found = self.inherited.binary_search_by_key(&queue, |(id, _)| *id);
        found.map_or(0, |at| self.inherited[at].1)
    }

    /// Whether the leader of `first_term` may have delivered a message that its log then lost. A
    /// handover commits all deliveries of its own term, but proves nothing about earlier ones.
    pub(super) fn may_have_lost_deliveries(&self, queue: QueueId, first_term: u64) -> bool {
        let found = self
            .early_queues
            .binary_search_by_key(&queue, |(id, _)| *id);
        found.is_ok_and(|at| !(self.early_queues[at].1 && first_term == self.number - 1))
    }

    pub(super) fn next_deadline(&mut self, now: Duration) -> Option<Duration> {
        let deadlines = [
            self.recovery.next_deadline(now),
            (!self.has_lease).then_some(now + LEASE_POLL_INTERVAL),
            self.intake.may_resume.then_some(now),
            self.intake.awaited_queue.map(|_| now + TABLE_POLL_INTERVAL),
            self.proposals.next_deadline(now),
        ];
        deadlines.into_iter().flatten().min()
    }
}

impl QueueLeader {
    /// Creates the leader of a shard for a new term. Call [`QueueLeader::refresh_queue`] for each
    /// of the shard's queues soon. Requests need not wait for that.
    pub fn for_shard(
        (shard, number): (ShardId, u64),
        state: &ShardState,
        recovery: ConsumerRecovery,
    ) -> Self {
        let (mut inherited, mut candidates) = (Vec::new(), Vec::new());
        let (mut with_dead_letters, mut early_queues) = (BTreeSet::new(), Vec::new());
        for (id, index) in state.queues() {
            with_dead_letters.extend(index.states().has_dead_letters().then_some(id));
            early_queues.extend(index.delivers_early().then_some((id, !index.is_in_use())));
            let position = index.delivered_to().min(index.next());
            inherited.extend((position > 0).then_some((id, position)));
            candidates.extend((index.delivered_to() == USED_BY_CONSUMERS).then_some(id));
        }
        if mutant!(DeliveredToIgnored) {
            inherited.clear();
        }
        let term = ShardTerm {
            shard,
            number,
            proposals: EntryPipeline::default(),
            intake: BatchIntake::default(),
            group_releases: GroupReleases::default(),
            recovery,
            inherited,
            early_queues,
            with_dead_letters,
            auto_delete_candidates: candidates.into_iter().collect(),
            has_lease: false,
            is_handing_over: false,
            handovers: 0,
            suspended_ms: 0,
            observed_ms: 0,
        };
        Self {
            term: Some(term),
            ..Self::default()
        }
    }

    /// Opens the queues that had pending dead letters at the election. Those from before feature level 9
    /// have no logged source, so only an open queue knows their exchange once its definition is gone.
    pub fn open_queues_with_dead_letters(&mut self, step: &mut StepContext<'_>) {
        let Some(term) = &self.term else { return };
        for id in term.with_dead_letters.clone() {
            self.open(id, step);
        }
    }

    /// Returns the parts of the next entry. After each [`QueueLeader::end_iteration`], call this
    /// until it returns `None`.
    pub fn next_entry(&mut self, now: Duration) -> Option<Vec<Bytes>> {
        self.term.as_mut()?.proposals.next_entry(now)
    }

    /// Returns the size of the entries that this leader has begun, and that have yet to be applied.
    pub fn unapplied_bytes(&self) -> u64 {
        self.term
            .as_ref()
            .map_or(0, |term| term.proposals.unapplied_bytes())
    }

    /// Whether the leader may deliver: consumer recovery is complete, its lease is valid and no
    /// handover is in progress.
    pub fn can_deliver(&self) -> bool {
        self.term.as_ref().is_none_or(|term| {
            if mutant!(StaleLeaderDelivers) {
                return term.recovery.is_complete() && !term.is_handing_over;
            }
            term.recovery.is_complete() && term.has_lease && !term.is_handing_over
        })
    }

    /// Sets whether a quorum has acknowledged this leader recently. Call this before each
    /// iteration: a leader that was starved of CPU or partitioned must neither deliver nor report a
    /// queue as empty.
    pub fn set_lease_valid(&mut self, has_lease: bool, step: &mut StepContext<'_>) {
        self.update_term(step, |term| term.has_lease = has_lease);
    }

    /// Records that all sessions of `node` have reattached their consumers.
    pub fn node_reattached(&mut self, node: NodeId, step: &mut StepContext<'_>) {
        // The messages that its sessions have settled would otherwise be delivered again.
        self.settle_waiting_of(node, step);
        self.finish_reattach(node, step);
        self.stop_awaiting_consumers(node, step);
        self.update_term(step, |term| term.recovery.stop_awaiting(node));
    }

    pub(super) fn expire_recovery(&mut self, step: &mut StepContext<'_>) {
        let Some(term) = &self.term else { return };
        for node in term.recovery.overdue(step.now.monotonic, step.env) {
            self.await_consumers(node, step);
            self.update_term(step, |term| term.recovery.stop_awaiting(node));
        }
    }

    /// Prepares a leadership handover. Logs how far each queue has delivered, so that the next
    /// leader flags only those messages as redelivered. This ends with a [flush](Self::flush).
    pub fn hand_over(&mut self, step: &mut StepContext<'_>) {
        self.update_term(step, |term| {
            term.is_handing_over = true;
            term.handovers += 1;
        });
        self.log_delivered_to(step, |delivered_to, _| delivered_to);
        self.flush(step);
    }

    /// Commits all changes so far without delay. See [`super::LeaderOutput::completed_flushes`].
    pub fn flush(&mut self, step: &mut StepContext<'_>) {
        self.defer_until_applied(DeferredAction::CompleteFlush, step);
    }

    /// Logs that the queues are in use again after a failed handover, and resumes service once that is
    /// applied. If only the handover's entry survived, the next leader would not flag later deliveries.
    pub fn resume(&mut self, step: &mut StepContext<'_>) {
        self.log_delivered_to(step, |_, has_consumers| {
            if has_consumers {
                USED_BY_CONSUMERS
            } else {
                USED_BY_GETS
            }
        });
        if let Some(term) = self.term.as_ref().filter(|term| term.is_handing_over) {
            self.defer_until_applied(DeferredAction::EndHandover(term.handovers), step);
        }
    }

    /// Ends the failed handover with this number, unless another has begun since.
    pub(super) fn end_handover(&mut self, number: u64, step: &mut StepContext<'_>) {
        self.update_term(step, |term| {
            term.is_handing_over &= term.handovers != number
        });
    }

    /// Logs a position for each queue that was consumed from. `choose` gets how far the queue has
    /// delivered, and whether it has consumers.
    fn log_delivered_to(&mut self, step: &StepContext<'_>, choose: impl Fn(u64, bool) -> u64) {
        let Some(term) = &mut self.term else { return };
        let open = self
            .queues
            .iter()
            .filter(|(_, served)| served.was_consumed_from)
            .map(|(id, served)| {
                (
                    id,
                    choose(served.queue.delivered_to(), served.has_consumers()),
                )
            });
        let closed = self
            .closed
            .iter()
            .filter(|(_, closed)| closed.was_consumed_from)
            .map(|(id, closed)| (id, choose(closed.state.delivered_to(), false)));
        for (id, position) in open.chain(closed) {
            // Only this mark makes the next leader delete a queue whose consumers never reattach.
            let logged = step.state.queue(*id).map(QueueIndex::delivered_to);
            let keeps_mark = logged == Some(USED_BY_CONSUMERS)
                && step
                    .env
                    .definition(*id)
                    .is_some_and(|queue| queue.auto_delete);
            if !keeps_mark {
                term.proposals.urgently().delivered_to(*id, position);
            }
        }
    }

    /// Returns a clock that runs only while the leader cannot deliver.
    pub(super) fn suspended_ms(&self, now_ms: u64) -> u64 {
        self.term.as_ref().map_or(0, |term| {
            let unobserved_ms = now_ms.saturating_sub(term.observed_ms);
            term.suspended_ms + if self.can_deliver() { 0 } else { unobserved_ms }
        })
    }

    #[inline]
    fn update_term(&mut self, step: &mut StepContext<'_>, change: impl FnOnce(&mut ShardTerm)) {
        let (before, now_ms) = (self.can_deliver(), step.now.wall_ms);
        let suspended_ms = self.suspended_ms(now_ms);
        if let Some(term) = &mut self.term {
            (term.suspended_ms, term.observed_ms) = (suspended_ms, now_ms);
            change(term);
        }
        if self.can_deliver() == before {
            return;
        }
        for id in self.open_queues() {
            self.update_service_mode(id, step);
        }
        if let Some(term) = self.term.as_mut().filter(|_| !before) {
            term.intake.may_resume = true;
            self.check_auto_delete_candidates(step);
        }
    }

    pub(super) fn has_due_candidates(&self) -> bool {
        let has_any = |term: &ShardTerm| !term.auto_delete_candidates.is_empty();
        self.term.as_ref().is_some_and(has_any) && self.can_deliver()
    }

    /// Checks one slice of the candidates for auto-delete, if the leader may deliver.
    pub(super) fn check_auto_delete_candidates(&mut self, step: &mut StepContext<'_>) {
        if self.has_due_candidates()
            && let Some(term) = &mut self.term
        {
            for id in take_slice(&mut term.auto_delete_candidates) {
                self.delete_if_unused(id, step);
            }
        }
    }

    /// Checks a candidate for auto-delete ahead of its slice. A response to a client would
    /// otherwise imply that the queue stays.
    #[inline]
    pub(super) fn check_auto_delete_candidate(&mut self, id: QueueId, step: &mut StepContext<'_>) {
        if self.has_due_candidates()
            && let Some(term) = &mut self.term
            && term.auto_delete_candidates.remove(&id)
        {
            self.delete_if_unused(id, step);
        }
    }

    /// Sets a queue's service mode from the leader's current state.
    pub(super) fn update_service_mode(&mut self, id: QueueId, step: &mut StepContext<'_>) {
        let is_in_use =
            self.term.is_none() || step.state.queue(id).is_some_and(QueueIndex::is_in_use);
        let mode = match (self.can_deliver(), is_in_use) {
            (false, _) => ServiceMode::Suspended,
            (true, false) => ServiceMode::NotInUse,
            (true, true) => ServiceMode::Full,
        };
        let now_ms = step.now.wall_ms;
        self.with_queue(id, step, |served, context| {
            if mode != ServiceMode::Suspended {
                served.close_claims(context);
            }
            served.queue.set_mode(mode);
            served
                .idle
                .set_running(mode != ServiceMode::Suspended, now_ms);
        });
    }
}
