//! Decides whether a running node may quarantine its data now.
//!
//! The cluster must have a quorum and intact data without the node, and no other node may be leaving too. Two nodes
//! can find damage at the same moment, for example after a restart of the whole cluster, and each
//! would count the other towards the quorum. A node therefore announces its intent before its final
//! check, and withdraws if a peer has announced one. Of two such nodes, at least one sees the
//! other.
//!
//! Two nodes whose replicas of different shards are corrupt would wait for each other, because each
//! is needed for the quorum of the other's shard. They refill just those replicas instead.

use super::Dependence;
use crate::admin::Admin;
use rand::RngExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::ShardId;
use warren_node_core::cluster::rpc::AdminRequest;
use warren_node_shards::placement::refills::Refill;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Nodes that have both withdrawn wait for a random time up to this, so that one of them is first.
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// How often a node checks for corrupt replicas.
const DEADLOCK_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Refills this node's corrupt replicas whenever a peer has one too. Runs until the node stops.
pub(crate) async fn resolve_deadlocks(admin: Arc<Admin>) {
    while !admin.cluster.local.is_stopping() {
        let schedule = &admin.cluster.local.schedule;
        schedule.sleep_aligned(DEADLOCK_POLL_INTERVAL).await;
        let corrupt = admin.placement.corrupt_replicas();
        if corrupt.is_empty() {
            continue;
        }
        let copies = admin.placement.intact_copies().await;
        let is_covered = |shard: &ShardId| copies.covering_leader(*shard, false).is_some();
        if copies.has_corrupt_peer_replica() {
            for shard in corrupt.into_iter().filter(is_covered) {
                admin.placement.inbox.request_refill(shard, Refill::Replica);
            }
        }
    }
}

impl Admin {
    /// Returns whether the cluster can do without this node's data. If so, the caller must stop the
    /// node, because no peer quarantines its own data until then.
    pub(crate) async fn claim_quarantine(&self) -> bool {
        if !self.can_peers_take_over().await {
            return false;
        }
        self.integrity.is_quarantining.store(true, Ordering::SeqCst);
        // Check the quorum again, because a peer may have left before it saw the intent.
        if self.is_only_claimant().await && self.can_peers_take_over().await {
            return true;
        }
        self.integrity
            .is_quarantining
            .store(false, Ordering::SeqCst);
        let backoff = self
            .cluster
            .local
            .random
            .lock()
            .random_range(Duration::ZERO..BACKOFF_MAX);
        tokio::time::sleep(backoff).await;
        false
    }

    async fn can_peers_take_over(&self) -> bool {
        let placement = &self.placement;
        let has_quorum = match self.cluster.metadata().is_suspended() {
            // The local routing table may be stale.
            true => matches!(super::query_dependence(placement).await, Dependence::None),
            false => placement.has_quorum_without_self().await,
        };
        has_quorum && placement.intact_copies().await.cover_node()
    }

    async fn is_only_claimant(&self) -> bool {
        let (cluster, until) = (&*self.cluster, Instant::now() + RESPONSE_TIMEOUT);
        let request =
            |node| cluster.admin_request::<bool>(node, &AdminRequest::IsQuarantining, until);
        let claims = cluster.request_all(request).await;
        let mut claimants = claims.responses.iter().filter(|(_, claims)| *claims);
        claims.unresponsive.is_empty() && claimants.all(|(node, _)| *node == cluster.id())
    }
}
