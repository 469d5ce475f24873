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
//!   for that before it is written down ([`Following::turn`]), and openraft tells nobody of it
//!   before. It has to wait only where openraft had not come to the heartbeat yet.
//! - An append without entries may also ask what this replica has, when its leader does not know.
//!   That is answered here only if this replica has said so before, to the same leader.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::raft::{LeaderId, LogId, Vote};

/// A node that has voted sends nobody else to the polls for so many times as long as it took to
/// write that down: others write as much before the leader that comes of it is heard of.
const WRITES_OF_OTHERS: u32 = 4;
/// But no longer than this: it may have been this process alone that stood still.
const REST_MAX: Duration = Duration::from_secs(1);

/// See the module.
#[derive(Debug)]
pub(crate) struct Following {
    lease: Duration,
    state: watch::Sender<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The leader that is followed: the vote for it is on disk.
    leader: Option<LeaderId>,
    /// This replica has told it that it has its log up to here.
    stored: Option<LogId>,
    /// When it was last answered here.
    told: Option<Instant>,
    /// The candidate that this process has last voted for, or is about to.
    vote: Option<LeaderId>,
    is_voting: bool,
    rests_until: Option<Instant>,
}

impl Following {
    /// Follows nobody yet. Leaders count on an answer for `lease`.
    pub(crate) fn new(lease: Duration) -> Self {
        let state = watch::Sender::new(State::default());
        Self { lease, state }
    }

    /// Waits until a leader can be told that it is followed and that its log is here up to
    /// `previous`, and takes note that it is told.
    pub(crate) async fn tell(&self, leader: LeaderId, previous: Option<LogId>) {
        let mut changes = self.state.subscribe();
        while !self.tells(leader, previous) {
            // It does not fail as long as this lives.
            let _ = changes.changed().await;
        }
    }

    fn tells(&self, leader: LeaderId, previous: Option<LogId>) -> bool {
        let mut tells = false;
        self.state.send_if_modified(|state| {
            tells = state.leader == Some(leader) && previous <= state.stored;
            if tells {
                state.told = Some(Instant::now());
            }
            false
        });
        tells
    }

    /// openraft has acknowledged to a leader that its log is on disk here up to `last`.
    pub(crate) fn acknowledged(&self, leader: LeaderId, last: Option<LogId>) {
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
                (state.leader, state.stored, state.told) = (None, None, None);
            }
            false
        });
    }

    /// openraft has changed its vote: waits until that may be written down.
    pub(crate) async fn turn(&self, to: LeaderId) {
        let mut told = None;
        self.state.send_modify(|state| {
            if state.leader != Some(to) {
                told = state.told.take();
                (state.leader, state.stored) = (None, None);
            }
            (state.vote, state.is_voting) = (Some(to), true);
        });
        if let Some(until) = told.map(|told| told + self.lease)
            && until > Instant::now()
        {
            tokio::time::sleep_until(until).await;
        }
    }

    /// The vote is on disk, after so long.
    pub(crate) fn voted(&self, vote: &Vote, took: Duration) {
        let rest = (took * WRITES_OF_OTHERS).min(REST_MAX);
        self.state.send_modify(|state| {
            if vote.committed {
                state.leader = Some(vote.leader_id);
            }
            (state.is_voting, state.rests_until) = (false, Some(Instant::now() + rest));
        });
    }

    /// Whether a leader may be about to come of this replica's last vote.
    pub(crate) fn is_resting(&self) -> bool {
        let state = self.state.borrow();
        let rests = |until| until > Instant::now();
        state.is_voting || state.rests_until.is_some_and(rests)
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

    fn tells(following: &Following, term: u64, previous: Option<LogId>) -> bool {
        following
            .tell(leader(term), previous)
            .now_or_never()
            .is_some()
    }

    /// Votes for a leader, and returns how long that had to wait.
    async fn follow(following: &Following, term: u64) -> Duration {
        let began = Instant::now();
        following.turn(leader(term)).await;
        let vote = Vote {
            leader_id: leader(term),
            committed: true,
        };
        following.voted(&vote, Duration::ZERO);
        began.elapsed()
    }

    /// Timers are right to a millisecond.
    fn is_about(took: Duration, expected: Duration) -> bool {
        took.abs_diff(expected) < Duration::from_millis(2)
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_is_told_what_it_was_told_before() {
        let following = Following::new(LEASE);
        assert!(!tells(&following, 1, None), "who knows whom it follows");
        follow(&following, 1).await;
        assert!(tells(&following, 1, None));
        assert!(!tells(&following, 2, None), "another one");
        assert!(!tells(&following, 1, at(3)), "not known to be here");
        following.acknowledged(leader(1), at(3));
        assert!(tells(&following, 1, at(3)));
        assert!(!tells(&following, 1, at(4)));
        follow(&following, 2).await;
        assert!(!tells(&following, 1, None));
        assert!(!tells(&following, 2, at(3)), "its log may be another");
        following.acknowledged(leader(1), at(9));
        assert!(!tells(&following, 1, None), "that came late");
    }

    #[tokio::test(start_paused = true)]
    async fn whom_it_followed_before_its_start_it_follows() {
        let following = Following::new(LEASE);
        following.acknowledged(leader(1), at(3));
        assert!(tells(&following, 1, at(3)));
    }

    #[tokio::test(start_paused = true)]
    async fn nobody_else_is_voted_for_while_a_leader_counts_on_it() {
        let following = Following::new(LEASE);
        assert_eq!(follow(&following, 1).await, Duration::ZERO);
        assert!(tells(&following, 1, None));
        tokio::time::sleep(LEASE / 4).await;
        assert!(is_about(follow(&following, 2).await, LEASE * 3 / 4));
        assert_eq!(follow(&following, 3).await, Duration::ZERO, "not told");
        assert!(tells(&following, 3, None));
        following.release(2);
        assert!(tells(&following, 3, None), "an earlier one handed over");
        following.release(3);
        assert!(!tells(&following, 3, None));
        assert_eq!(follow(&following, 4).await, Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn whoever_waits_is_told_once_the_vote_is_written_down() {
        let following = Following::new(LEASE);
        let voting = async {
            tokio::time::sleep(LEASE).await;
            follow(&following, 1).await;
        };
        let told = async {
            following.tell(leader(1), None).await;
            Instant::now()
        };
        let began = Instant::now();
        let (told, ()) = tokio::join!(told, voting);
        assert!(is_about(told - began, LEASE));
    }

    #[tokio::test(start_paused = true)]
    async fn who_has_written_its_vote_slowly_rests_for_longer() {
        let following = Following::new(LEASE);
        following.turn(leader(1)).await;
        assert!(following.is_resting());
        let vote = Vote {
            leader_id: leader(1),
            committed: false,
        };
        following.voted(&vote, LEASE);
        assert!(!tells(&following, 1, None), "it does not lead yet");
        tokio::time::sleep(LEASE * 3).await;
        assert!(following.is_resting());
        tokio::time::sleep(LEASE).await;
        assert!(!following.is_resting());
        following.voted(&vote, LEASE * 100);
        tokio::time::sleep(REST_MAX).await;
        assert!(!following.is_resting());
    }
}
