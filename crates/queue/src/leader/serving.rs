//! A shard's leader in its term, and when its queues may deliver.
//!
//! A leader first gathers: it waits for every node's sessions to attach their consumers with the
//! messages that they hold. It delivers only while a majority has backed it of late, since no other
//! can have been elected then. Before it hands over, it says what was delivered.

use super::batches::BatchIntake;
use super::proposals::{DeferredAction, EntryPipeline};
use super::{ConsumerRecovery, QueueLeader, StepContext};
use crate::index::{QueueIndex, USED_BY_CONSUMERS, USED_BY_GETS};
use crate::queue::ServiceMode;
use crate::shard::ShardState;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use warren_model::{NodeId, QueueId, ShardId, planted};

/// How soon a leader that no majority backs wants to hear again whether one does.
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(super) struct ShardTerm {
    pub(super) shard: ShardId,
    pub(super) number: u64,
    pub(super) proposals: EntryPipeline,
    pub(super) intake: BatchIntake,
    pub(super) recovery: ConsumerRecovery,
    /// By queue: messages before this position may have been delivered by an earlier leader.
    inherited: BTreeMap<QueueId, u64>,
    /// Queues that have had consumers, of which it is not known yet whether they have one now.
    pub(super) auto_delete_candidates: BTreeSet<QueueId>,
    has_lease: bool,
    is_handing_over: bool,
}

impl ShardTerm {
    pub(super) fn inherited(&self, queue: QueueId) -> u64 {
        self.inherited.get(&queue).copied().unwrap_or(0)
    }

    pub(super) fn next_deadline(&mut self, now: Duration) -> Option<Duration> {
        let deadlines = [
            self.recovery.next_deadline(now),
            (!self.has_lease).then_some(now + LEASE_POLL_INTERVAL),
            self.intake.may_resume.then_some(now),
            self.proposals.next_deadline(now),
        ];
        deadlines.into_iter().flatten().min()
    }
}

impl QueueLeader {
    /// The leader of a shard in a new term. Call [`Leader::refresh_queue`] for the shard's queues next.
    pub fn for_shard(
        (shard, number): (ShardId, u64),
        state: &ShardState,
        recovery: ConsumerRecovery,
    ) -> Self {
        let inherited = state
            .queues()
            .map(|(id, index)| (id, index.delivered_to().min(index.next())))
            .filter(|(_, position)| *position > 0 && !planted!(DeliveredToIgnored));
        let used = state
            .queues()
            .filter(|(_, index)| index.delivered_to() == USED_BY_CONSUMERS);
        let term = ShardTerm {
            shard,
            number,
            proposals: EntryPipeline::default(),
            intake: BatchIntake::default(),
            recovery,
            inherited: inherited.collect(),
            auto_delete_candidates: used.map(|(id, _)| id).collect(),
            has_lease: false,
            is_handing_over: false,
        };
        Self {
            term: Some(term),
            ..Self::default()
        }
    }

    /// The next entry to propose. Ask after each [`Leader::end_iteration`] until there is none.
    pub fn next_entry(&mut self, now: Duration) -> Option<Bytes> {
        self.term.as_mut()?.proposals.next_entry(now)
    }

    /// Whether it knows all consumers, and no other leader can know better.
    pub fn can_deliver(&self) -> bool {
        self.term.as_ref().is_none_or(|term| {
            term.recovery.is_complete()
                && (term.has_lease || planted!(StaleLeaderDelivers))
                && !term.is_handing_over
        })
    }

    /// Whether a majority has backed this leader of late. Say so before each turn: a leader that
    /// was starved of processor time, or cut off, must neither deliver nor call a queue empty.
    pub fn set_lease_valid(&mut self, has_lease: bool, step: &mut StepContext<'_>) {
        self.update_term(step, |term| term.has_lease = has_lease);
    }

    /// All sessions of a node have attached their consumers.
    pub fn node_reattached(&mut self, node: NodeId, step: &mut StepContext<'_>) {
        self.finish_reattach(node, step);
        self.update_term(step, |term| term.recovery.node_reported(node));
    }

    pub(super) fn expire_recovery(&mut self, step: &mut StepContext<'_>) {
        let (now, env) = (step.now.monotonic, step.env);
        self.update_term(step, |term| term.recovery.expire(now, env));
    }

    /// Leadership is about to be handed over: says of each queue what was delivered, so that the
    /// next leader flags no more than that. See [`super::Output::may_hand_over`].
    pub fn hand_over(&mut self, step: &mut StepContext<'_>) {
        self.update_term(step, |term| term.is_handing_over = true);
        self.log_delivered_to(|served| served.queue.delivered_to());
        self.defer_until_applied(DeferredAction::HandOver, step);
    }

    /// The hand-over came to nothing: queues are in use again.
    pub fn resume(&mut self, step: &mut StepContext<'_>) {
        self.log_delivered_to(|served| {
            if served.has_consumers() {
                USED_BY_CONSUMERS
            } else {
                USED_BY_GETS
            }
        });
        self.update_term(step, |term| term.is_handing_over = false);
    }

    fn log_delivered_to(&mut self, delivered_to: impl Fn(&super::ServedQueue) -> u64) {
        let Some(term) = &mut self.term else { return };
        for (id, served) in self
            .queues
            .iter()
            .filter(|(_, served)| served.was_consumed_from)
        {
            term.proposals
                .urgently()
                .delivered_to(*id, delivered_to(served));
        }
    }

    #[inline]
    fn update_term(&mut self, step: &mut StepContext<'_>, change: impl FnOnce(&mut ShardTerm)) {
        let before = self.can_deliver();
        if let Some(term) = &mut self.term {
            change(term);
        }
        if self.can_deliver() == before {
            return;
        }
        for id in self.queues() {
            self.update_service_mode(id, step);
        }
        if let Some(term) = self.term.as_mut().filter(|_| !before) {
            term.intake.may_resume = true;
            for id in std::mem::take(&mut term.auto_delete_candidates) {
                self.delete_if_unused(id, step);
            }
        }
    }

    /// Lets a queue act as far as it may now.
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
