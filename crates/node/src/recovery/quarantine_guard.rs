//! Decides whether a running node may quarantine its data now.
//!
//! The cluster must have a quorum without the node, and no other node may be leaving too. Two nodes
//! can find damage at the same moment, for example after a restart of the whole cluster, and each
//! would count the other towards the quorum. A node therefore announces its intent before its final
//! check, and withdraws if a peer has announced one. Of two such nodes, at least one sees the
//! other.

use crate::admin::Admin;
use crate::cluster::rpc::AdminRequest;
use rand::Rng;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::FeatureLevel;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Nodes that have both withdrawn wait for a random time up to this, so that one of them is first.
const BACKOFF_MAX: Duration = Duration::from_millis(500);

impl Admin {
    /// Returns whether the cluster can do without this node's data. If so, the caller must stop the
    /// node, because no peer quarantines its own data until then.
    pub(crate) async fn claim_quarantine(&self) -> bool {
        if !self.placement.has_quorum_without_self().await {
            return false;
        }
        if self.cluster.level() < FeatureLevel::STATE_CHECKSUMS {
            return true;
        }
        self.integrity.is_quarantining.store(true, Ordering::SeqCst);
        // Check the quorum again, because a peer may have left before it saw the intent.
        if self.is_only_claimant().await && self.placement.has_quorum_without_self().await {
            return true;
        }
        self.integrity
            .is_quarantining
            .store(false, Ordering::SeqCst);
        let backoff = (self.cluster.local.random.lock()).random_range(Duration::ZERO..BACKOFF_MAX);
        tokio::time::sleep(backoff).await;
        false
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
