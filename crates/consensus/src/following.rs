//! A replica's answers to the leader that it follows, beside openraft's.
//!
//! A leader counts on each node that has answered its heartbeat for a lease. openraft answers one
//! only when all that came before it is on disk: where that takes longer than the lease, a leader
//! loses followers that live. So a heartbeat that asks for nothing new is answered here, as soon as
//! the vote for its leader is on disk. openraft gets it all the same, and votes for nobody else
//! then.
//!
//! # Invariants
//! - A leader that was answered here is not voted against for a lease: a change of the vote waits
//!   for that before it is written down ([`HeartbeatAcker::before_vote`]), and openraft tells nobody of it
//!   before. It has to wait only where openraft had not come to the heartbeat yet.
//! - An append without entries may also ask what this replica has, when its leader does not know.
//!   That is answered here only if this replica has said so before, to the same leader.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::raft::{LeaderId, LogId, Vote};

/// A node that has voted sends nobody else to the polls for so many times as long as it took to
/// write that down: others write as much before the leader that comes of it is heard of.
const COOLDOWN_FACTOR: u32 = 4;
/// But no longer than this: it may have been this process alone that stood still.
const COOLDOWN_MAX: Duration = Duration::from_secs(1);

/// See the module.
#[derive(Debug)]
pub(crate) struct HeartbeatAcker {
    lease: Duration,
    state: watch::Sender<FollowerState>,
}

#[derive(Debug, Default)]
struct FollowerState {
    /// The leader that is followed: the vote for it is on disk.
    leader: Option<LeaderId>,
    /// This replica has told it that it has its log up to here.
    stored: Option<LogId>,
    /// When it was last answered here.
    acked_at: Option<Instant>,
    /// The candidate that this process has last voted for, or is about to.
    vote: Option<LeaderId>,
    is_voting: bool,
    cooldown_until: Option<Instant>,
}

impl HeartbeatAcker {
    /// Follows nobody yet. Leaders count on an answer for `lease`.
    pub(crate) fn new(lease: Duration) -> Self {
        let state = watch::Sender::new(FollowerState::default());
        Self { lease, state }
    }

    /// Waits until a leader can be told that it is followed and that its log is here up to
    /// `previous`, and takes note that it is told.
    pub(crate) async fn ack_heartbeat(&self, leader: LeaderId, previous: Option<LogId>) {
        let mut changes = self.state.subscribe();
        while !self.try_ack_heartbeat(leader, previous) {
            // It does not fail as long as this lives.
            let _ = changes.changed().await;
        }
    }

    fn try_ack_heartbeat(&self, leader: LeaderId, previous: Option<LogId>) -> bool {
        let mut can_ack = false;
        self.state.send_if_modified(|state| {
            can_ack = state.leader == Some(leader) && previous <= state.stored;
            if can_ack {
                state.acked_at = Some(Instant::now());
            }
            false
        });
        can_ack
    }

    /// openraft has acknowledged to a leader that its log is on disk here up to `last`.
    pub(crate) fn record_append_ack(&self, leader: LeaderId, last: Option<LogId>) {
        self.state.send_if_modified(|state| {
            // It may have voted for another meanwhile. If it has not voted, it has followed this
            // one since before this process.
            if state.vote.is_some_and(|vote| vote != leader) {
                return false;
            }
            let is_new = state.leader.replace(leader) != Some(leader);
            state.stored = state.stored.max(last);
            is_new
        });
    }

    /// A leader has handed over that led in this term or an earlier one: it counts on nobody any
    /// more.
    pub(crate) fn release(&self, term: u64) {
        self.state.send_if_modified(|state| {
            if state.leader.is_some_and(|leader| leader.term <= term) {
                (state.leader, state.stored, state.acked_at) = (None, None, None);
            }
            false
        });
    }

    /// openraft has changed its vote: waits until that may be written down.
    pub(crate) async fn before_vote(&self, to: LeaderId) {
        let mut acked_at = None;
        self.state.send_modify(|state| {
            if state.leader != Some(to) {
                acked_at = state.acked_at.take();
                (state.leader, state.stored) = (None, None);
            }
            (state.vote, state.is_voting) = (Some(to), true);
        });
        if let Some(until) = acked_at.map(|acked_at| acked_at + self.lease)
            && until > Instant::now()
        {
            tokio::time::sleep_until(until).await;
        }
    }

    /// The vote is on disk, after so long.
    pub(crate) fn after_vote(&self, vote: &Vote, took: Duration) {
        let cooldown = (took * COOLDOWN_FACTOR).min(COOLDOWN_MAX);
        self.state.send_modify(|state| {
            if vote.committed {
                state.leader = Some(vote.leader_id);
            }
            (state.is_voting, state.cooldown_until) = (false, Some(Instant::now() + cooldown));
        });
    }

    /// Whether a leader may be about to come of this replica's last vote.
    pub(crate) fn is_in_vote_cooldown(&self) -> bool {
        let state = self.state.borrow();
        let is_active = |until| until > Instant::now();
        state.is_voting || state.cooldown_until.is_some_and(is_active)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use warren_model::NodeId;

    use super::*;

    const LEASE: Duration = Duration::from_millis(200);

    fn leader(term: u64) -> LeaderId {
        LeaderId {
            term,
            node_id: NodeId(term),
        }
    }

    fn at(index: u64) -> Option<LogId> {
        Some(LogId::new(leader(1), index))
    }

    fn acks_immediately(acker: &HeartbeatAcker, term: u64, previous: Option<LogId>) -> bool {
        acker
            .ack_heartbeat(leader(term), previous)
            .now_or_never()
            .is_some()
    }

    /// Votes for a leader, and returns how long that had to wait.
    async fn follow(acker: &HeartbeatAcker, term: u64) -> Duration {
        let began = Instant::now();
        acker.before_vote(leader(term)).await;
        let vote = Vote {
            leader_id: leader(term),
            committed: true,
        };
        acker.after_vote(&vote, Duration::ZERO);
        began.elapsed()
    }

    /// Timers are right to a millisecond.
    fn is_about(took: Duration, expected: Duration) -> bool {
        took.abs_diff(expected) < Duration::from_millis(2)
    }

    #[tokio::test(start_paused = true)]
    async fn heartbeat_is_acked_only_up_to_acknowledged_position() {
        let acker = HeartbeatAcker::new(LEASE);
        assert!(
            !acks_immediately(&acker, 1, None),
            "who knows whom it follows"
        );
        follow(&acker, 1).await;
        assert!(acks_immediately(&acker, 1, None));
        assert!(!acks_immediately(&acker, 2, None), "another one");
        assert!(!acks_immediately(&acker, 1, at(3)), "not known to be here");
        acker.record_append_ack(leader(1), at(3));
        assert!(acks_immediately(&acker, 1, at(3)));
        assert!(!acks_immediately(&acker, 1, at(4)));
        follow(&acker, 2).await;
        assert!(!acks_immediately(&acker, 1, None));
        assert!(
            !acks_immediately(&acker, 2, at(3)),
            "its log may be another"
        );
        acker.record_append_ack(leader(1), at(9));
        assert!(!acks_immediately(&acker, 1, None), "that came late");
    }

    #[tokio::test(start_paused = true)]
    async fn restarted_replica_acks_previous_leader_without_new_vote() {
        let acker = HeartbeatAcker::new(LEASE);
        acker.record_append_ack(leader(1), at(3));
        assert!(acks_immediately(&acker, 1, at(3)));
    }

    #[tokio::test(start_paused = true)]
    async fn vote_change_waits_for_leader_lease() {
        let acker = HeartbeatAcker::new(LEASE);
        assert_eq!(follow(&acker, 1).await, Duration::ZERO);
        assert!(acks_immediately(&acker, 1, None));
        tokio::time::sleep(LEASE / 4).await;
        assert!(is_about(follow(&acker, 2).await, LEASE * 3 / 4));
        assert_eq!(follow(&acker, 3).await, Duration::ZERO, "not told");
        assert!(acks_immediately(&acker, 3, None));
        acker.release(2);
        assert!(
            acks_immediately(&acker, 3, None),
            "an earlier one handed over"
        );
        acker.release(3);
        assert!(!acks_immediately(&acker, 3, None));
        assert_eq!(follow(&acker, 4).await, Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn pending_heartbeat_is_acked_once_vote_is_persisted() {
        let acker = HeartbeatAcker::new(LEASE);
        let voting = async {
            tokio::time::sleep(LEASE).await;
            follow(&acker, 1).await;
        };
        let acked_at = async {
            acker.ack_heartbeat(leader(1), None).await;
            Instant::now()
        };
        let began = Instant::now();
        let (acked_at, ()) = tokio::join!(acked_at, voting);
        assert!(is_about(acked_at - began, LEASE));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_vote_write_extends_cooldown() {
        let acker = HeartbeatAcker::new(LEASE);
        acker.before_vote(leader(1)).await;
        assert!(acker.is_in_vote_cooldown());
        let vote = Vote {
            leader_id: leader(1),
            committed: false,
        };
        acker.after_vote(&vote, LEASE);
        assert!(!acks_immediately(&acker, 1, None), "it does not lead yet");
        tokio::time::sleep(LEASE * 3).await;
        assert!(acker.is_in_vote_cooldown());
        tokio::time::sleep(LEASE).await;
        assert!(!acker.is_in_vote_cooldown());
        acker.after_vote(&vote, LEASE * 100);
        tokio::time::sleep(COOLDOWN_MAX).await;
        assert!(!acker.is_in_vote_cooldown());
    }
}
