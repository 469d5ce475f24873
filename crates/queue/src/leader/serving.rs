//! A shard's leader in its term, and when its queues may deliver.
//!
//! A leader first gathers: it waits for every node's sessions to attach their consumers with the
//! messages that they hold. It delivers only while a majority has backed it of late, since no other
//! can have been elected then. Before it hands over, it says what was delivered.

use super::batches::Intake;
use super::proposals::{Due, Proposals};
use super::{Gathering, Leader, Turn};
use crate::index::{GOT_FROM, IN_USE, Index};
use crate::queue::Service;
use crate::shard::Shard;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use warren_model::{NodeId, QueueId, ShardId, planted};

/// How soon a leader that no majority backs wants to hear again whether one does.
const BACKING_PAUSE: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(super) struct Term {
    pub(super) shard: ShardId,
    pub(super) number: u64,
    pub(super) proposals: Proposals,
    pub(super) intake: Intake,
    pub(super) gathering: Gathering,
    /// By queue: messages before this position may have been delivered by an earlier leader.
    inherited: BTreeMap<QueueId, u64>,
    /// Queues that have had consumers, of which it is not known yet whether they have one now.
    pub(super) doubtful: BTreeSet<QueueId>,
    is_backed: bool,
    is_handing_over: bool,
}

impl Term {
    pub(super) fn inherited(&self, queue: QueueId) -> u64 {
        self.inherited.get(&queue).copied().unwrap_or(0)
    }

    pub(super) fn next_moment(&mut self, now: Duration) -> Option<Duration> {
        let moments = [
            self.gathering.next_moment(now),
            (!self.is_backed).then_some(now + BACKING_PAUSE),
            self.intake.may_resume.then_some(now),
            self.proposals.next_moment(now),
        ];
        moments.into_iter().flatten().min()
    }
}

impl Leader {
    /// The leader of a shard in a new term. Call [`Leader::review`] for the shard's queues next.
    pub fn of_shard((shard, number): (ShardId, u64), state: &Shard, gathering: Gathering) -> Self {
        let inherited = state
            .queues()
            .map(|(id, index)| (id, index.delivered_to().min(index.next())))
            .filter(|(_, position)| *position > 0 && !planted!(DeliveredToIgnored));
        let used = state
            .queues()
            .filter(|(_, index)| index.delivered_to() == IN_USE);
        let term = Term {
            shard,
            number,
            proposals: Proposals::default(),
            intake: Intake::default(),
            gathering,
            inherited: inherited.collect(),
            doubtful: used.map(|(id, _)| id).collect(),
            is_backed: false,
            is_handing_over: false,
        };
        Self {
            term: Some(term),
            ..Self::default()
        }
    }

    /// The next entry to propose. Ask after each [`Leader::end_turn`] until there is none.
    pub fn next_entry(&mut self, now: Duration) -> Option<Bytes> {
        self.term.as_mut()?.proposals.next_entry(now)
    }

    /// Whether it knows all consumers, and no other leader can know better.
    pub fn delivers(&self) -> bool {
        self.term.as_ref().is_none_or(|term| {
            term.gathering.is_over()
                && (term.is_backed || planted!(StaleLeaderDelivers))
                && !term.is_handing_over
        })
    }

    /// Whether a majority has backed this leader of late. Say so before each turn: a leader that
    /// was starved of processor time, or cut off, must neither deliver nor call a queue empty.
    pub fn set_backed(&mut self, is_backed: bool, turn: &mut Turn<'_>) {
        self.change_term(turn, |term| term.is_backed = is_backed);
    }

    /// All sessions of a node have attached their consumers.
    pub fn reattached(&mut self, node: NodeId, turn: &mut Turn<'_>) {
        self.sessions_back(node, turn);
        self.change_term(turn, |term| term.gathering.answered(node));
    }

    pub(super) fn give_up_gathering(&mut self, turn: &mut Turn<'_>) {
        let (now, world) = (turn.now.steady, turn.world);
        self.change_term(turn, |term| term.gathering.give_up(now, world));
    }

    /// Leadership is about to be handed over: says of each queue what was delivered, so that the
    /// next leader flags no more than that. See [`super::Output::may_hand_over`].
    pub fn hand_over(&mut self, turn: &mut Turn<'_>) {
        self.change_term(turn, |term| term.is_handing_over = true);
        self.log_use(|served| served.queue.delivered_to());
        self.when_applied(Due::HandOver, turn);
    }

    /// The hand-over came to nothing: queues are in use again.
    pub fn resume(&mut self, turn: &mut Turn<'_>) {
        self.log_use(|served| {
            if served.has_consumers() {
                IN_USE
            } else {
                GOT_FROM
            }
        });
        self.change_term(turn, |term| term.is_handing_over = false);
    }

    fn log_use(&mut self, delivered_to: impl Fn(&super::Served) -> u64) {
        let Some(term) = &mut self.term else { return };
        for (id, served) in self.queues.iter().filter(|(_, served)| served.is_asked_for) {
            term.proposals
                .urgently()
                .delivered_to(*id, delivered_to(served));
        }
    }

    #[inline]
    fn change_term(&mut self, turn: &mut Turn<'_>, change: impl FnOnce(&mut Term)) {
        let before = self.delivers();
        if let Some(term) = &mut self.term {
            change(term);
        }
        if self.delivers() == before {
            return;
        }
        for id in self.queues() {
            self.serve_as_due(id, turn);
        }
        if let Some(term) = self.term.as_mut().filter(|_| !before) {
            term.intake.may_resume = true;
            for id in std::mem::take(&mut term.doubtful) {
                self.delete_if_unused(id, turn);
            }
        }
    }

    /// Lets a queue act as far as it may now.
    pub(super) fn serve_as_due(&mut self, id: QueueId, turn: &mut Turn<'_>) {
        let is_in_use = self.term.is_none() || turn.state.queue(id).is_some_and(Index::is_in_use);
        let service = match (self.delivers(), is_in_use) {
            (false, _) => Service::Suspended,
            (true, false) => Service::Unused,
            (true, true) => Service::Full,
        };
        let now_ms = turn.now.wall_ms;
        self.with(id, turn, |served, around| {
            if service != Service::Suspended {
                served.close_claims(around);
            }
            served.queue.set_service(service);
            served
                .unused
                .set_running(service != Service::Suspended, now_ms);
        });
    }
}
