//! Acknowledges the leader's heartbeats on a follower without waiting for the disk. This is a
//! deviation from openraft, used by every group.
//!
//! A leader relies on each follower that acknowledged its heartbeat not to vote for another node
//! during one lease period. openraft acknowledges a heartbeat only after all earlier entries are on
//! disk, so a disk slower than the lease would cost the leader its healthy followers. A heartbeat
//! that requires nothing new is therefore acknowledged here, as soon as the vote for its leader is
//! on disk. openraft still receives the heartbeat, and refuses other candidates from then on. A node
//! heartbeat does not reach openraft, so `VotePolicy` refuses them instead.
//!
//! # Invariants
//! - After an acknowledgement here, the follower does not vote against that leader for one lease
//!   period. [`HeartbeatAcker::before_vote`] delays persisting a changed vote until then, and
//!   openraft reveals a vote only after persisting it. The delay occurs only if openraft had not
//!   yet processed the heartbeat.
//! - A leader also sends empty appends to probe a follower's log. Such a probe is acknowledged here
//!   only if openraft has already acknowledged that log position to this leader.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use warren_model::mutant;

use crate::health::NodeHealth;
use crate::raft::{LeaderId, LogId, Vote};

/// After voting, refuse pre-votes for this multiple of the time taken to persist the vote. Other
/// nodes need about as many writes before the new leader's first heartbeat arrives.
const COOLDOWN_FACTOR: u32 = 4;
/// The most that this write counts unless others are as slow. It may only mean that the process was paused.
const WRITE_TIME_MAX: Duration = Duration::from_millis(250);

/// Tracks the leader that a replica follows, in order to acknowledge heartbeats ahead of openraft.
#[derive(Debug)]
pub(crate) struct HeartbeatAcker {
    lease: Duration,
    health: Arc<NodeHealth>,
    state: watch::Sender<FollowerState>,
}

#[derive(Debug, Default)]
struct FollowerState {
    /// The current leader. The vote for it is on disk.
    leader: Option<LeaderId>,
    /// The last log id that this replica has acknowledged to the leader as durable.
    stored: Option<LogId>,
    /// When a heartbeat was last acknowledged here.
    acked_at: Option<Instant>,
    /// The number of heartbeats that were acknowledged here.
    acknowledgements: u64,
    /// The candidate that this process last voted for, or is about to vote for.
    vote: Option<LeaderId>,
    is_voting: bool,
    /// When the last vote was persisted, and how long that took.
    last_write: Option<(Instant, Duration)>,
}

impl HeartbeatAcker {
    /// Creates a tracker with no leader. A leader relies on each acknowledgement for `lease`.
    pub(crate) fn new(lease: Duration, health: Arc<NodeHealth>) -> Self {
        let state = watch::Sender::new(FollowerState::default());
        Self {
            lease,
            health,
            state,
        }
    }

    /// Waits until a heartbeat from `leader` at log position `previous` may be acknowledged, and
    /// records the acknowledgement.
    pub(crate) async fn ack_heartbeat(&self, leader: LeaderId, previous: Option<LogId>) {
        let mut changes = self.state.subscribe();
        while !self.try_ack_heartbeat(leader, previous) {
            // Cannot fail: the sender lives as long as `self`.
            let _ = changes.changed().await;
        }
    }

    /// Records the acknowledgement of a heartbeat and returns true, if it may be acknowledged now.
    pub(crate) fn try_ack_heartbeat(&self, leader: LeaderId, previous: Option<LogId>) -> bool {
        if mutant!(HeartbeatsBehindDisk) {
            return false;
        }
        let mut can_ack = false;
        self.state.send_if_modified(|state| {
            can_ack = state.leader == Some(leader) && previous <= state.stored;
            if can_ack {
                state.acked_at = Some(Instant::now());
                state.acknowledgements += 1;
            }
            false
        });
        can_ack
    }

    /// Records that openraft has acknowledged the log as durable up to `last` to `leader`.
    pub(crate) fn record_append_ack(&self, leader: LeaderId, last: Option<LogId>) {
        self.state.send_if_modified(|state| {
            // The replica may have voted for another node in the meantime. If this process has not
            // voted, it was already following this leader before the restart.
            if state.vote.is_some_and(|vote| vote != leader) {
                return false;
            }
            let is_new = state.leader.replace(leader) != Some(leader);
            state.stored = state.stored.max(last);
            is_new
        });
    }

    /// Records that the leader of `term` or an earlier term has transferred leadership and no
    /// longer relies on its lease.
    pub(crate) fn release(&self, term: u64) {
        self.state.send_if_modified(|state| {
            if state.leader.is_some_and(|leader| leader.term <= term) {
                (state.leader, state.stored, state.acked_at) = (None, None, None);
            }
            false
        });
    }

    /// Waits until a vote for `to` may be persisted, that is, until the previous leader's lease has
    /// expired.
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

    /// Records that `vote` is on disk and that writing it took `took`.
    pub(crate) fn after_vote(&self, vote: &Vote, took: Duration) {
        debug_assert!(
            !self.has_live_leader() || self.state.borrow().leader == Some(vote.leader_id),
            "a follower must not vote against a leader that relies on its acknowledgement"
        );
        self.state.send_modify(|state| {
            if vote.committed {
                state.leader = Some(vote.leader_id);
            }
            (state.is_voting, state.last_write) = (false, Some((Instant::now(), took)));
        });
    }

    /// Returns the number of heartbeats that were acknowledged here.
    pub(crate) fn acknowledgements(&self) -> u64 {
        self.state.borrow().acknowledgements
    }

    /// Whether a leader still relies on a heartbeat that was acknowledged here.
    pub(crate) fn has_live_leader(&self) -> bool {
        let acked_at = self.state.borrow().acked_at;
        acked_at.is_some_and(|acked_at| acked_at.elapsed() < self.lease)
    }

    /// Whether this replica voted so recently that the election may still produce a leader.
    pub(crate) fn is_in_vote_cooldown(&self) -> bool {
        let state = self.state.borrow();
        let time_max = WRITE_TIME_MAX.max(self.health.log_write_time());
        let is_recent =
            |(at, took): (Instant, Duration)| at.elapsed() < took.min(time_max) * COOLDOWN_FACTOR;
        state.is_voting || state.last_write.is_some_and(is_recent)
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

    /// Votes for a leader and returns how long the vote was delayed.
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

    /// Timers have a resolution of one millisecond.
    fn is_about(took: Duration, expected: Duration) -> bool {
        took.abs_diff(expected) < Duration::from_millis(2)
    }

    #[tokio::test(start_paused = true)]
    async fn heartbeat_is_acked_only_up_to_acknowledged_position() {
        let acker = HeartbeatAcker::new(LEASE, Arc::default());
        assert!(!acks_immediately(&acker, 1, None), "no leader is known yet");
        follow(&acker, 1).await;
        assert!(acks_immediately(&acker, 1, None));
        assert!(!acks_immediately(&acker, 2, None), "a different leader");
        assert!(
            !acks_immediately(&acker, 1, at(3)),
            "position not acknowledged yet"
        );
        acker.record_append_ack(leader(1), at(3));
        assert!(acks_immediately(&acker, 1, at(3)));
        assert!(!acks_immediately(&acker, 1, at(4)));
        follow(&acker, 2).await;
        assert!(!acks_immediately(&acker, 1, None));
        assert!(
            !acks_immediately(&acker, 2, at(3)),
            "the new leader's log may differ"
        );
        acker.record_append_ack(leader(1), at(9));
        assert!(
            !acks_immediately(&acker, 1, None),
            "a stale acknowledgement is ignored"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn restarted_replica_acks_previous_leader_without_new_vote() {
        let acker = HeartbeatAcker::new(LEASE, Arc::default());
        acker.record_append_ack(leader(1), at(3));
        assert!(acks_immediately(&acker, 1, at(3)));
    }

    #[tokio::test(start_paused = true)]
    async fn vote_change_waits_for_leader_lease() {
        let acker = HeartbeatAcker::new(LEASE, Arc::default());
        assert_eq!(follow(&acker, 1).await, Duration::ZERO);
        assert!(acks_immediately(&acker, 1, None));
        tokio::time::sleep(LEASE / 4).await;
        assert!(is_about(follow(&acker, 2).await, LEASE * 3 / 4));
        assert_eq!(
            follow(&acker, 3).await,
            Duration::ZERO,
            "no heartbeat was acknowledged"
        );
        assert!(acks_immediately(&acker, 3, None));
        acker.release(2);
        assert!(
            acks_immediately(&acker, 3, None),
            "the transfer was by an earlier leader"
        );
        acker.release(3);
        assert!(!acks_immediately(&acker, 3, None));
        assert_eq!(follow(&acker, 4).await, Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn pending_heartbeat_is_acked_once_vote_is_persisted() {
        let acker = HeartbeatAcker::new(LEASE, Arc::default());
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
        let acker = HeartbeatAcker::new(LEASE, Arc::default());
        acker.before_vote(leader(1)).await;
        assert!(acker.is_in_vote_cooldown());
        let vote = Vote {
            leader_id: leader(1),
            committed: false,
        };
        acker.after_vote(&vote, LEASE);
        assert!(
            !acks_immediately(&acker, 1, None),
            "the candidate is not the leader yet"
        );
        tokio::time::sleep(LEASE * 3).await;
        assert!(acker.is_in_vote_cooldown());
        tokio::time::sleep(LEASE).await;
        assert!(!acker.is_in_vote_cooldown());
        acker.after_vote(&vote, LEASE * 100);
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(!acker.is_in_vote_cooldown());
        acker.health.set_log_write_time(Duration::from_secs(2));
        assert!(acker.is_in_vote_cooldown(), "other writes are slow too");
        tokio::time::sleep(Duration::from_secs(7)).await;
        assert!(!acker.is_in_vote_cooldown());
    }
}
