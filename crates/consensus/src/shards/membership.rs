//! Changes the replica set of a shard, on its leader.
//!
//! New replicas are added as learners and catch up. The voters are then replaced by joint
//! consensus, and the remaining old replicas are removed. One change runs at a time, and a newer
//! request cancels one that is still waiting for learners.

use std::collections::BTreeSet;
use std::future::Future;
use std::time::Duration;

use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{ChangeMembers, Instant as _};
use openraft_rt_tokio::TokioInstant;
use tokio::time::Instant;
use warren_model::NodeId;

use super::config::ChangeError;
use super::group::ShardGroup;
use super::leadership::replication_lag;
use crate::raft::{Member, TypeConfig};

/// Delay before retrying while an earlier membership change is uncommitted.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for committing a membership change.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

type MembershipWriteError = RaftError<TypeConfig, ClientWriteError<TypeConfig>>;

impl ShardGroup {
    /// Makes `replicas` the shard's replica set. This node must be the leader.
    pub(super) async fn set_replicas(&self, replicas: Vec<NodeId>) -> Result<(), ChangeError> {
        let wanted: BTreeSet<NodeId> = replicas.into_iter().collect();
        if wanted.is_empty() {
            return Err(ChangeError::NoReplicas { shard: self.shard });
        }
        let mut superseded = self.changes.subscribe();
        self.changes.send_modify(|changes| *changes += 1);
        let this_change = *superseded.borrow_and_update();
        let _one_at_a_time = self.changing.lock().await;
        if *superseded.borrow() != this_change {
            return Err(self.cancelled_error());
        }
        let Some(term) = self.feed.leading() else {
            return Err(self.not_leading());
        };
        let members: BTreeSet<NodeId> = self.with_metrics(|metrics| {
            metrics
                .membership_config
                .nodes()
                .map(|(node, _)| *node)
                .collect()
        });
        for node in wanted.difference(&members) {
            self.commit("adding a replica", || {
                self.raft.add_learner(*node, Member::default(), false)
            })
            .await?;
        }
        // Existing voters need not catch up: a majority of them is available, or nothing would
        // commit.
        let learning: BTreeSet<NodeId> = self.with_metrics(|metrics| {
            let votes = |node: &NodeId| metrics.membership_config.voter_ids().any(|n| n == *node);
            wanted.iter().copied().filter(|node| !votes(node)).collect()
        });
        tokio::select! {
            caught_up = self.catch_up(term, &learning) => caught_up?,
            // The sender lives as long as the group.
            _ = superseded.changed() => return Err(self.cancelled_error()),
        }
        let (voters, joint) = self.with_metrics(|metrics| {
            let voters: BTreeSet<NodeId> = metrics.membership_config.voter_ids().collect();
            let sets = metrics
                .membership_config
                .membership()
                .get_joint_config()
                .len();
            (voters, sets > 1)
        });
        if voters != wanted || joint {
            self.commit("replacing the replicas", || {
                let change = ChangeMembers::ReplaceAllVoters(wanted.clone());
                self.raft.change_membership(change, false)
            })
            .await?;
        }
        let others: BTreeSet<NodeId> = self.with_metrics(|metrics| {
            let nodes = metrics.membership_config.nodes().map(|(node, _)| *node);
            nodes.filter(|node| !wanted.contains(node)).collect()
        });
        if !others.is_empty() {
            self.commit("removing replicas", || {
                self.raft
                    .change_membership(ChangeMembers::RemoveNodes(others.clone()), false)
            })
            .await?;
        }
        Ok(())
    }

    /// Cancels a change that is waiting for new replicas to catch up.
    pub(super) fn cancel_change(&self) {
        self.changes.send_modify(|changes| *changes += 1);
    }

    fn cancelled_error(&self) -> ChangeError {
        ChangeError::Cancelled { shard: self.shard }
    }

    /// Waits for two rounds of catching up. In each round, every node in `wanted` must reach the
    /// index that was last in the log when the round began.
    async fn catch_up(&self, term: u64, wanted: &BTreeSet<NodeId>) -> Result<(), ChangeError> {
        let timeout = self.config.catch_up_timeout;
        let until = Instant::now() + timeout;
        for round in 0..2 {
            let last = self.with_metrics(|metrics| metrics.last_log_index);
            let left = until.saturating_duration_since(Instant::now());
            let caught_up = self.wait_for_metrics(left, |metrics| {
                let lost_leadership = self.feed.leading() != Some(term);
                let grown = metrics
                    .last_log_index
                    .unwrap_or(0)
                    .saturating_sub(last.unwrap_or(0));
                let all = wanted.iter().all(|node| {
                    *node == self.me()
                        || replication_lag(metrics, *node).is_some_and(|lag| lag <= grown)
                });
                (lost_leadership || all).then_some(lost_leadership)
            });
            match caught_up.await {
                Some(false) => tracing::debug!(shard = self.shard.0, round, "replicas caught up"),
                Some(true) => return Err(self.not_leading()),
                None => {
                    return Err(ChangeError::TimedOut {
                        shard: self.shard,
                        operation: "catch-up of new replicas",
                        waited: timeout,
                    });
                }
            }
        }
        Ok(())
    }

    /// Commits a membership change, retrying while an earlier one is uncommitted.
    async fn commit<R, F>(
        &self,
        operation: &'static str,
        change: impl Fn() -> F,
    ) -> Result<(), ChangeError>
    where
        F: Future<Output = Result<R, MembershipWriteError>>,
    {
        let until = Instant::now() + COMMIT_TIMEOUT;
        loop {
            let timed_out = ChangeError::TimedOut {
                shard: self.shard,
                operation,
                waited: COMMIT_TIMEOUT,
            };
            self.renew_raft_lease(TokioInstant::now()).await;
            match tokio::time::timeout_at(until, change()).await {
                Ok(Ok(_)) => return Ok(()),
                Err(_) => return Err(timed_out),
                Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => {
                    return Err(self.not_leading());
                }
                Ok(Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
                    ChangeMembershipError::InProgress(_),
                )))) if Instant::now() < until => tokio::time::sleep(RETRY_INTERVAL).await,
                Ok(Err(error)) => {
                    return Err(ChangeError::Refused {
                        shard: self.shard,
                        reason: format!("{operation} failed: {error}"),
                    });
                }
            }
        }
    }
}
