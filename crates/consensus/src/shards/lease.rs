//! The leader lease of a shard: the time after a quorum's acknowledgement in which no other node can
//! be elected.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::ServerState;
use openraft_rt_tokio::TokioInstant;
use warren_model::NodeId;

use super::config::ShardsConfig;
use super::group::{Metrics, ShardGroup};
use crate::raft::wire::Wire;

/// A leader resigns after this many lease periods with slow links and no lease.
const RESIGN_AFTER_LEASES: u32 = 10;

impl ShardGroup {
    /// Whether this node is the leader and a quorum has acknowledged it within the last `lease`.
    pub(crate) fn has_leader_lease(&self, lease: Duration) -> bool {
        self.feed.leading().is_some() && self.is_acked_within(lease)
    }

    /// Like [`Self::has_leader_lease`], but also true for a leader that may not propose.
    pub(super) fn is_acked_within(&self, lease: Duration) -> bool {
        self.with_metrics(|metrics| {
            let is_recent = |node: &&NodeId| {
                let age = self.acked_ago(metrics, **node);
                age.is_some_and(|age| age <= lease)
            };
            let sets = metrics.membership_config.membership().get_joint_config();
            metrics.state == ServerState::Leader
                && sets
                    .iter()
                    .all(|set| set.iter().filter(is_recent).count() * 2 > set.len())
        })
    }

    /// On the leader, returns the age of the newest request that `node` has acknowledged.
    pub(super) fn acked_ago(&self, metrics: &Metrics, node: NodeId) -> Option<Duration> {
        if node == metrics.id {
            return Some(Duration::ZERO);
        }
        self.acks.age(node, metrics.current_term)
    }

    /// Whether the disk of a replica, which may be this one, is known to hang.
    pub(super) fn has_hung_disk(&self, node: NodeId) -> bool {
        if node == self.me() {
            return self.config.health.is_disk_hung();
        }
        self.config.health.is_peer_disk_hung(node)
    }

    /// Whether this node's disk hangs, and the linked voters form a majority on working disks.
    pub(super) fn should_withdraw(&self) -> bool {
        self.config.health.is_disk_hung() && self.peers_can_take_over()
    }

    /// Whether the other voters that are linked and have working disks form a majority.
    pub(super) fn peers_can_take_over(&self) -> bool {
        self.with_metrics(|metrics| {
            let sets = metrics.membership_config.membership().get_joint_config();
            self.config
                .health
                .peers_can_take_over(sets, |node| node != self.me())
        })
    }

    /// Called once per heartbeat interval. Transfers leadership if this node's disk hangs and the
    /// other voters can do without it. The followers commit entries, but the next checkpoint would
    /// keep this leader from applying them.
    pub(super) fn resign_if_disk_hangs(&self) {
        if !self.config.health.is_disk_hung() {
            return;
        }
        let term = self.with_metrics(|metrics| {
            let is_responsive_peer = |node| {
                let age = self.acks.age(node, metrics.current_term);
                age.is_some_and(|age| age <= self.config.lease)
            };
            let sets = metrics.membership_config.membership().get_joint_config();
            let resigns = metrics.state == ServerState::Leader
                && self.config.health.should_withdraw(sets, is_responsive_peer);
            resigns.then_some(metrics.current_term)
        });
        if let Some(term) = term.filter(|term| !self.feed.is_fenced(*term)) {
            tracing::warn!(
                shard = self.shard.0,
                term,
                "the disk is not responding; transferring shard leadership"
            );
            self.feed.fence(term);
        }
    }

    /// Called once per heartbeat interval. Transfers leadership if the followers' acknowledgements
    /// keep arriving too late. They still receive the heartbeats, so they would elect no successor,
    /// and this leader could never deliver.
    pub(super) fn resign_if_too_slow(&self, wire: &dyn Wire) {
        let ShardsConfig {
            lease, heartbeat, ..
        } = *self.config;
        // Followers that are silent for another reason, such as a rollback check, could not take over.
        let has_slow_majority = |metrics: &Metrics| {
            let voters = || metrics.membership_config.voter_ids();
            let is_slow = |node| wire.round_trip(node).is_some_and(|time| time > lease / 2);
            let slow = voters().filter(|node| *node != self.me() && is_slow(*node));
            (1 + slow.count()) * 2 > voters().count()
        };
        let stalled = self
            .feed
            .leading()
            .filter(|_| !self.is_acked_within(lease) && self.with_metrics(has_slow_majority));
        let Some(term) = stalled else {
            return self.stalled_ticks.store(0, Ordering::Relaxed);
        };
        let ticks = self.stalled_ticks.fetch_add(1, Ordering::Relaxed);
        if heartbeat * ticks >= lease * RESIGN_AFTER_LEASES {
            tracing::info!(
                shard = self.shard.0,
                term,
                "followers respond too slowly for a lease; transferring leadership"
            );
            self.feed.fence(term);
        }
    }

    /// Lets openraft renew its own lease, without which it rejects writes. That lease runs out in an
    /// idle group, because openraft does not see node heartbeats. Renewing it takes no round trip if
    /// the followers are settled. Waits up to one period for each of the two leases.
    ///
    /// The age of an acknowledgement is measured at `requested_at`, so one reply serves all writes
    /// that were waiting, however slow it is.
    pub(super) async fn renew_raft_lease(&self, requested_at: TokioInstant) {
        let lease = self.config.lease;
        let is_renewed = |metrics: &Metrics| {
            let acked = metrics.last_quorum_acked;
            acked.is_some_and(|at| at.into_inner() + lease / 2 >= requested_at)
                || Self::is_only_voter(metrics) == Some(true)
                || self.feed.leading() != Some(metrics.current_term)
        };
        if self.with_metrics(is_renewed) {
            return;
        }
        self.wait_for_leader_lease().await;
        if self.has_leader_lease(lease) && self.raft.trigger().heartbeat().await.is_ok() {
            let renewed = |metrics: &Metrics| is_renewed(metrics).then_some(());
            // After a timeout, openraft decides whether it accepts the write.
            let _ = self.wait_for_metrics(lease, renewed).await;
        }
    }

    /// Gives an expired lease as long to return as the followers would wait for this leader. After a
    /// stall the next heartbeat restores it, whereas a rejected write would force an election.
    async fn wait_for_leader_lease(&self) {
        let (lease, began) = (self.config.lease, tokio::time::Instant::now());
        while self.feed.leading().is_some()
            && !self.is_acked_within(lease)
            && began.elapsed() < lease + self.election_delay()
        {
            tokio::time::sleep(self.config.heartbeat / 4).await;
        }
    }
}
