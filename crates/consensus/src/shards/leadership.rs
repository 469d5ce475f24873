//! A shard's leadership: openraft's view of it is told to the replica, and a leader that must not
//! go on hands over.
//!
//! A leader hands over when it is asked to, when it is no member any more, and when openraft did not take one of its entries
//! (because no majority had answered for a lease) though it still leads: the term is fenced then, and only a new one helps.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;
use warren_model::NodeId;

use super::config::ChangeError;
use super::group::{Metrics, ShardGroup};

/// How long the next leader may take to have all entries before it is told to lead without them.
const FINAL_CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);
/// How long entries that the next leader lacks may take before anything is stopped for it.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// Entries that the next leader may lack when the term is fenced; or as many as come in a moment.
const SUCCESSOR_LAG_MAX: u64 = 64;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

/// Where a leader's log ended a moment ago. The lag of a far replica of a busy shard is counted in
/// entries that are on their way to it.
#[derive(Debug, Default)]
pub(super) struct LogHistory {
    sampled_at: Option<Instant>,
    before: Option<u64>,
    last: Option<u64>,
}

impl LogHistory {
    /// Takes note of the log's last entry, often.
    pub(super) fn sample(&mut self, last: Option<u64>) {
        let now = Instant::now();
        let since = self.sampled_at.map(|sampled_at| now - sampled_at);
        if since.is_none_or(|since| since >= SAMPLE_INTERVAL) {
            *self = Self {
                sampled_at: Some(now),
                // Older ones are of an earlier term.
                before: self
                    .last
                    .filter(|_| since.is_some_and(|s| s < SAMPLE_INTERVAL * 2)),
                last,
            };
        }
    }

    /// The last entry between one and two moments ago.
    pub(super) fn before(&self) -> Option<u64> {
        self.before
    }
}

/// The term in which a node leads, by its metrics.
fn elected(metrics: &Metrics, me: NodeId) -> Option<u64> {
    let mine = metrics.vote.committed && metrics.vote.leader_id.node_id == me;
    (metrics.state == ServerState::Leader && mine).then_some(metrics.vote.leader_id.term)
}

impl ShardGroup {
    /// Tells the replica of leadership until openraft stops.
    pub(super) async fn watch_leadership(self: Arc<Self>) {
        let mut metrics = self.raft.server_metrics();
        loop {
            let (elected, term, leader, is_member) = {
                let latest = metrics.borrow_watched();
                let vote = &latest.vote;
                let mine = vote.committed && vote.leader_id.node_id == self.me();
                let removed = latest.committed_membership_config.log_id().is_some()
                    && !latest
                        .committed_membership_config
                        .voter_ids()
                        .any(|voter| voter == self.me());
                (
                    (latest.state == ServerState::Leader && mine).then_some(vote.leader_id.term),
                    vote.leader_id.term,
                    latest.current_leader,
                    !removed,
                )
            };
            self.feed.update_leadership(elected, term, leader);
            if let Some(term) = elected
                && (self.feed.is_fenced(term) || !is_member)
                && self.handover_term.fetch_max(term, Ordering::AcqRel) < term
            {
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
            tracing::error!(shard = self.shard.0, %failure, "the group of a shard has stopped on this node");
        }
    }

    /// Leads no more in this term, and does what can be done for another to lead: that one first, the most advanced later.
    async fn hand_over(&self, term: u64, mut to: Option<NodeId>) {
        self.feed.fence(term);
        let timeout = self.config.lease * 3;
        while self.with_metrics(|metrics| elected(metrics, self.me())) == Some(term) {
            let Some(next) = to.take().or_else(|| self.most_advanced()) else {
                // Alone: nobody can lead in its place.
                return;
            };
            let has_all = self.wait_for_metrics(FINAL_CATCH_UP_TIMEOUT, |metrics| {
                let lost_leadership = elected(metrics, self.me()) != Some(term);
                (lost_leadership || replication_lag(metrics, next) == Some(0)).then_some(())
            });
            // A replica without all entries is refused by the others' logs or waits for them; the others may be quicker.
            let _ = has_all.await;
            tracing::debug!(shard = self.shard.0, term, %next, "handing over");
            if self.raft.trigger().transfer_leader(next).await.is_err() {
                return;
            }
            let lost_leadership = self.wait_for_metrics(timeout, |metrics| {
                (elected(metrics, self.me()) != Some(term)).then_some(())
            });
            if lost_leadership.await.is_none() {
                self.resign_if_removed().await;
            }
        }
    }

    /// openraft lets a removed leader lead until it is told.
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
            // It has stopped if this fails.
            let _ = self
                .raft
                .trigger()
                .refresh_server_state(Some(vote), at)
                .await;
        }
    }

    /// The other voter with the longest log.
    fn most_advanced(&self) -> Option<NodeId> {
        self.with_metrics(|metrics| {
            let matched = |node: &NodeId| {
                let known = metrics.replication.as_ref()?.get(node)?.as_ref();
                known.map(|id| id.index)
            };
            metrics
                .membership_config
                .voter_ids()
                .filter(|voter| *voter != self.me())
                .max_by_key(|voter| matched(voter))
        })
    }

    /// Hands leadership to a voter, and waits until it leads.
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
                what: "catching up of the next leader",
                waited: CATCH_UP_TIMEOUT,
            });
        }
        if self.handover_term.fetch_max(term, Ordering::AcqRel) < term {
            self.hand_over(term, Some(to)).await;
        }
        // Elections that follow if it does not come to lead at once.
        let waited = FINAL_CATCH_UP_TIMEOUT + self.config.lease * 10;
        let leader = self.wait_for_metrics(waited, |metrics| {
            let is_over = metrics.current_term > term && elected(metrics, self.me()) != Some(term);
            metrics.current_leader.filter(|_| is_over)
        });
        match leader.await {
            Some(leader) if leader == to => Ok(()),
            Some(leader) => Err(ChangeError::Refused {
                shard,
                why: format!("node {leader} was elected instead of node {to}"),
            }),
            None => Err(ChangeError::TimedOut {
                shard,
                what: "the election of the next leader",
                waited,
            }),
        }
    }

    /// Whether a replica is soon to have all entries.
    fn is_nearly_caught_up(&self, metrics: &Metrics, node: NodeId) -> bool {
        let (lag, before) = (
            replication_lag(metrics, node),
            self.log_history.lock().before(),
        );
        let all = metrics.last_log_index.map_or(0, |last| last + 1);
        let recently_appended = before.map_or(0, |before| all.saturating_sub(before + 1));
        lag.is_some_and(|lag| lag <= SUCCESSOR_LAG_MAX.max(recently_appended))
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

/// Entries that a replica lacks, if this node leads and knows.
pub(super) fn replication_lag(metrics: &Metrics, node: NodeId) -> Option<u64> {
    let matched = metrics.replication.as_ref()?.get(&node)?.as_ref();
    let has = matched.map_or(0, |id| id.index + 1);
    let all = metrics.last_log_index.map_or(0, |last| last + 1);
    Some(all.saturating_sub(has))
}
