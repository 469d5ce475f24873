//! Reports a shard's leadership from openraft to the replica, and transfers leadership.
//!
//! A leader transfers leadership in five cases:
//! - The node requests it.
//! - The leader is no longer a member.
//! - Its disk hangs.
//! - Its followers respond too slowly for it to hold a lease.
//! - openraft rejected one of its entries, because no quorum had responded for a lease period,
//!   although it still leads. The term is then fenced, and proposals can resume only in a new one.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::VoteRequest;
use tokio::time::Instant;
use warren_model::NodeId;
use warren_transport::Timing;

use super::config::ChangeError;
use super::group::{Metrics, ShardGroup};
use super::status::CAUGHT_UP_LAG_MAX;
use crate::health::successor::{Candidate, Contact, TransferReason, choose_successor};
use crate::raft::{LeaderId, LogId, Vote};

/// How long to wait for the successor to receive all entries before transferring leadership anyway.
const FINAL_CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);
/// How long to wait for the successor to nearly catch up. Proposals continue during this wait.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// Failed transfers after which a leader steps down without a successor.
const TRANSFER_ATTEMPTS_MAX: u32 = 3;
/// The candidate of the vote with which a leader steps down. openraft orders the votes of a term by
/// node id, so this one never replaces a real vote or deposes a real leader.
const NO_CANDIDATE: NodeId = NodeId(0);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

/// Remembers where the leader's log ended a moment ago. A distant replica of a busy shard always
/// lags by the entries in flight to it, so its progress is compared with this index.
#[derive(Debug, Default)]
pub(super) struct LogHistory {
    sampled_at: Option<Instant>,
    before: Option<u64>,
    last: Option<u64>,
}

impl LogHistory {
    /// Samples the last log index. Called on every heartbeat tick.
    pub(super) fn sample(&mut self, last: Option<u64>) {
        let now = Instant::now();
        let since = self.sampled_at.map(|sampled_at| now - sampled_at);
        if since.is_none_or(|since| since >= SAMPLE_INTERVAL) {
            *self = Self {
                sampled_at: Some(now),
                // An older sample belongs to an earlier term.
                before: self
                    .last
                    .filter(|_| since.is_some_and(|s| s < SAMPLE_INTERVAL * 2)),
                last,
            };
        }
    }

    /// Returns the last log index as of one to two sample intervals ago.
    pub(super) fn before(&self) -> Option<u64> {
        self.before
    }
}

/// Returns the term in which node `me` leads, according to its metrics.
fn elected(metrics: &Metrics, me: NodeId) -> Option<u64> {
    let mine = metrics.vote.committed && metrics.vote.leader_id.node_id == me;
    (metrics.state == ServerState::Leader && mine).then_some(metrics.vote.leader_id.term)
}

impl ShardGroup {
    /// Reports leadership changes to the replica until openraft stops.
    pub(super) async fn watch_leadership(self: Arc<Self>) {
        let mut metrics = self.raft.server_metrics();
        loop {
            let (elected, term, leader, is_member) = {
                let latest = metrics.borrow_watched();
                let vote = &latest.vote;
                let mine = vote.committed && vote.leader_id.node_id == self.me();
                // After a forced recovery, only an uncommitted membership may name this node.
                let committed = &latest.committed_membership_config;
                let removed = committed.log_id().is_some()
                    && !committed
                        .voter_ids()
                        .chain(latest.membership_config.voter_ids())
                        .any(|voter| voter == self.me());
                (
                    (latest.state == ServerState::Leader && mine).then_some(vote.leader_id.term),
                    vote.leader_id.term,
                    latest.current_leader,
                    !removed,
                )
            };
            self.feed.update_leadership(elected, term, leader);
            let elections = &self.config.health.elections;
            if let Some(term) = elected {
                elections.note_leading(Some(self.shard), term);
            }
            if let Some(term) = elected
                && (self.feed.is_fenced(term) || !is_member)
                && self.handover_term.fetch_max(term, Ordering::AcqRel) < term
            {
                if is_member {
                    elections.record_resignation(Some(self.shard));
                }
                let group = Arc::clone(&self);
                drop(self.spawn(async move { group.hand_over(term, None).await }));
            }
            tokio::select! {
                changed = metrics.changed() => if changed.is_err() { break },
                () = self.feed.deposed.notified() => {}
            }
        }
        self.ended.store(true, Ordering::Release);
        let (term, failure) =
            self.with_metrics(|latest| (latest.current_term, latest.running_state.clone().err()));
        self.feed.update_leadership(None, term, None);
        if let Some(failure) = failure.filter(|_| !self.is_stopped()) {
            tracing::error!(shard = self.shard.0, %failure, "shard group failed and has stopped on this node");
        }
    }

    /// Fences `term` and transfers leadership until this node no longer leads in it. Tries `to`
    /// first, then the best successor, and steps down if no voter takes over.
    async fn hand_over(&self, term: u64, mut to: Option<NodeId>) {
        self.feed.fence(term);
        let timeout = self.config.lease * 3;
        let leads = || self.with_metrics(|metrics| elected(metrics, self.me())) == Some(term);
        for _ in (0..TRANSFER_ATTEMPTS_MAX).take_while(|_| leads()) {
            let best = || self.successor(TransferReason::Fenced, None, |_| true);
            let Some(next) = to.take().or_else(best) else {
                // There is no other voter to take over.
                break;
            };
            let (silence, began) = (self.stall_towards(next, term), Instant::now());
            let has_all = self.wait_for_metrics(FINAL_CATCH_UP_TIMEOUT, |metrics| {
                let lost_leadership = elected(metrics, self.me()) != Some(term);
                (lost_leadership || replication_lag(metrics, next) == Some(0)).then_some(())
            });
            // Proceed even on timeout: a successor that lacks entries either waits for them or
            // loses the election to a voter with a longer log.
            let _ = has_all.await;
            tracing::debug!(shard = self.shard.0, term, %next, "transferring shard leadership");
            if self.raft.trigger().transfer_leader(next).await.is_err() {
                return;
            }
            let lost_leadership = self.wait_for_metrics(timeout, |metrics| {
                (elected(metrics, self.me()) != Some(term)).then_some(())
            });
            if lost_leadership.await.is_none() {
                self.resign_if_removed().await;
            } else if let Some(silence) = silence {
                // A write during a stall has ended the term. No heartbeat may reveal that stall to this
                // node, which would then lose its term in every further one.
                self.config.record_silence(silence + began.elapsed());
            }
        }
        if leads() {
            self.step_down(term).await;
        }
    }

    /// Returns for how long a follower has been silent, unless a slow link explains that.
    fn stall_towards(&self, follower: NodeId, term: u64) -> Option<Duration> {
        let round_trip = self.wire.get()?.round_trip(follower)?;
        let silence = self.silence_without_lease(follower, term);
        silence.filter(|_| round_trip <= self.config.lease / 2)
    }

    /// Ends the fenced `term` by moving to the next one, so that this node can stand for election.
    ///
    /// openraft sends no heartbeats during a transfer, and with elections paused it never gives up.
    /// It would not notice that the only other voter has lost entries and can therefore not be elected.
    async fn step_down(&self, term: u64) {
        tracing::debug!(
            shard = self.shard.0,
            term,
            "no replica took over; stepping down"
        );
        let node_id = self.me();
        let request = VoteRequest {
            vote: Vote::new(term + 1, NO_CANDIDATE),
            last_log_id: Some(LogId::new(LeaderId { term, node_id }, u64::MAX)),
            leadership_transfer_from: Some(Vote::new_committed(term, node_id)),
        };
        // Fails only if openraft has stopped.
        let _ = self.raft.vote(request).await;
    }

    /// Steps down if this node was removed. With `StepDownPolicy::Never`, openraft keeps a removed
    /// leader until it is told to refresh its state.
    async fn resign_if_removed(&self) {
        let (removed, vote, at) = self.with_metrics(|metrics| {
            let removed = !metrics
                .committed_membership_config
                .voter_ids()
                .any(|voter| voter == self.me());
            let at = *metrics.membership_config.log_id();
            (removed, metrics.vote, at)
        });
        if removed {
            // Fails only if openraft has stopped.
            let _ = self
                .raft
                .trigger()
                .refresh_server_state(Some(vote), at)
                .await;
        }
    }

    /// Returns the voter that should take over, among those that `is_allowed` accepts.
    pub(super) fn successor(
        &self,
        reason: TransferReason,
        preferred: Option<NodeId>,
        is_allowed: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let (status, config) = (self.status(), &self.config);
        let describe = |node| Candidate {
            node,
            contact: match status.replica(node).and_then(|replica| replica.acked_ago) {
                Some(age) if age <= config.usable_round_trip => Contact::Prompt,
                Some(age) if age <= config.lease => Contact::Recent,
                Some(age) if age <= Timing::REPLICA_SILENCE => Contact::Late,
                Some(_) | None => Contact::Silent,
            },
            has_caught_up: status.has_caught_up(node),
            fitness: config.health.fitness(node),
            has_working_disk: config.health.may_take_over(node),
            is_preferred: preferred == Some(node),
            matched: status.replica(node).and_then(|replica| replica.matched),
        };
        let voters = status.voters.iter().copied();
        let others = voters.filter(|node| *node != self.me() && is_allowed(*node));
        choose_successor(reason, others.map(describe))
    }

    /// Transfers leadership to the voter `to` and waits until it leads.
    pub(super) async fn transfer(&self, to: NodeId) -> Result<(), ChangeError> {
        let shard = self.shard;
        let (term, votes) = self.with_metrics(|metrics| {
            let votes = metrics
                .membership_config
                .voter_ids()
                .any(|voter| voter == to);
            (elected(metrics, self.me()), votes)
        });
        let Some(term) = term.filter(|term| self.feed.leading() == Some(*term)) else {
            return Err(self.not_leading());
        };
        if !votes {
            return Err(ChangeError::NotAReplica { shard, to });
        }
        if to == self.me() {
            return Ok(());
        }
        let near = self.wait_for_metrics(CATCH_UP_TIMEOUT, |metrics| {
            let lost_leadership = elected(metrics, self.me()) != Some(term);
            (lost_leadership || self.is_nearly_caught_up(metrics, to)).then_some(())
        });
        if near.await.is_none() {
            return Err(ChangeError::TimedOut {
                shard,
                operation: "catch-up of the next leader",
                waited: CATCH_UP_TIMEOUT,
            });
        }
        if self.handover_term.fetch_max(term, Ordering::AcqRel) < term {
            self.hand_over(term, Some(to)).await;
        }
        // Allow for further elections in case the successor does not win the first.
        let waited = FINAL_CATCH_UP_TIMEOUT + self.config.lease * 10;
        let leader = self.wait_for_metrics(waited, |metrics| {
            let is_over = metrics.current_term > term && elected(metrics, self.me()) != Some(term);
            metrics.current_leader.filter(|_| is_over)
        });
        match leader.await {
            Some(leader) if leader == to => Ok(()),
            Some(leader) => Err(ChangeError::Refused {
                shard,
                reason: format!("node {leader} was elected instead of node {to}"),
            }),
            None => Err(ChangeError::TimedOut {
                shard,
                operation: "the election of the next leader",
                waited,
            }),
        }
    }

    /// Whether a replica is close enough to receive the remaining entries shortly.
    fn is_nearly_caught_up(&self, metrics: &Metrics, node: NodeId) -> bool {
        let (lag, before) = (
            replication_lag(metrics, node),
            self.log_history.lock().before(),
        );
        let all = metrics.last_log_index.map_or(0, |last| last + 1);
        let recently_appended = before.map_or(0, |before| all.saturating_sub(before + 1));
        lag.is_some_and(|lag| lag <= CAUGHT_UP_LAG_MAX.max(recently_appended))
    }

    pub(super) fn not_leading(&self) -> ChangeError {
        ChangeError::NotLeading {
            shard: self.shard,
            leader: self
                .with_metrics(|metrics| metrics.current_leader)
                .filter(|leader| *leader != self.me()),
        }
    }
}

/// Returns the number of entries that a replica lacks, if this node is the leader and tracks it.
pub(super) fn replication_lag(metrics: &Metrics, node: NodeId) -> Option<u64> {
    let matched = metrics.replication.as_ref()?.get(&node)?.as_ref();
    let has = matched.map_or(0, |id| id.index + 1);
    let all = metrics.last_log_index.map_or(0, |last| last + 1);
    Some(all.saturating_sub(has))
}
