//! Recovery of a node whose data was rolled back by restoring a backup.
//! `DataGenerations` detects the rollback and keeps the node from participating in Raft.
//!
//! Once every Raft group has a quorum without the node, it quarantines its data and resyncs from
//! its peers. Until then its data may be the best remaining copy.
//!
//! A two-node cluster never has a quorum without one of its nodes. There, however, the peer has
//! everything that was ever confirmed, so the node rejoins with its older data, unless it has
//! already served with that data.
//!
//! [`supervisor`] combines the resulting action with the other storage faults, which include a
//! replica that [differs from its peers](shard_comparison). [`log_repair`] handles the damage that
//! is confined to log entries, which needs no quarantine.
//! [`stored_cluster`], [`force`] and [`fence`] recover a cluster that has lost its majority.

pub(crate) mod fence;
mod force;
pub(crate) mod force_guard;
pub(crate) mod identity;
pub(crate) mod log_repair;
pub(crate) mod peer_access;
pub(crate) mod quarantine_guard;
pub(crate) mod shard_comparison;
mod stored_backup;
pub(crate) mod stored_cluster;
pub(crate) mod stored_shard;
pub(crate) mod supervisor;
mod survivor_ranking;
#[cfg(test)]
mod tests;

use futures::future::join_all;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use warren_consensus::RollbackStatus;
use warren_model::Incarnation;
use warren_node_core::cluster::rpc::AdminRequest;
use warren_node_core::local::store_incarnation;
use warren_node_shards::placement::PlacementView;
use warren_node_shards::placement::quorum_critical::{QuorumReport, peers_have_quorums};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the peers must continuously need this node before it rejoins with older data. An
/// election takes less.
const NEEDED_FOR: Duration = Duration::from_secs(5);

/// The action that the program running a node must take after a data rollback.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum RecoveryAction {
    /// The peers do not need the local data: quarantine it for this reason, and restart empty.
    Quarantine(&'static str),
    /// Restart with the same data.
    Restart,
}

/// Waits until a data rollback is detected, then until a recovery action is safe, and publishes
/// that action.
pub(crate) async fn watch_for_rollback(
    placement: Weak<PlacementView>,
    decided: Arc<OnceLock<RecoveryAction>>,
    mut statuses: watch::Receiver<RollbackStatus>,
) {
    // The node may stop without any rollback being detected.
    let older = statuses.wait_for(|status| matches!(status, RollbackStatus::RolledBack { .. }));
    let Ok(RollbackStatus::RolledBack { late }) = older.await.map(|status| *status) else {
        return;
    };
    let Some(placement) = placement.upgrade() else {
        return;
    };
    let set_action = |action| {
        decided.get_or_init(|| action);
    };
    if late {
        tracing::error!(
            "data rollback detected after startup: peers know a newer data generation of this node; restarting"
        );
        if let Err(error) = placement.cluster.metadata().revert_generations().await {
            tracing::error!(%error, "failed to persist the data generation");
        }
        return set_action(RecoveryAction::Restart);
    }
    tracing::error!(
        "data rollback detected (restored backup?); not voting; will resync once peers are up to date"
    );
    let quarantine = RecoveryAction::Quarantine("data rollback detected (restored backup?)");
    if warren_model::mutant!(QuarantineUnguarded) {
        return set_action(quarantine);
    }
    let (mut needed_since, mut logged_remedy) = (None, false);
    while !placement.cluster.local.is_stopping() {
        match query_dependence(&placement).await {
            Dependence::None if placement.intact_copies().await.cover_node() => {
                return set_action(quarantine);
            }
            Dependence::Permanent if !placement.cluster.metadata().has_diverged() => {
                let since = *needed_since.get_or_insert_with(Instant::now);
                if since.elapsed() >= NEEDED_FOR && accept_loss(&placement).await {
                    return set_action(RecoveryAction::Restart);
                }
            }
            Dependence::Permanent | Dependence::SoleVoter => {
                if !std::mem::replace(&mut logged_remedy, true) {
                    tracing::error!(
                        "the peers have no quorum without this node, and its rolled-back data would overwrite theirs; stop all nodes and run `warren force-new-cluster` with the data of each as a survivor"
                    );
                }
            }
            Dependence::None | Dependence::Temporary => needed_since = None,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Whether the other nodes depend on this node's data.
enum Dependence {
    /// No Raft group needs it.
    None,
    /// They need it until more nodes are up or have caught up.
    Temporary,
    /// They will always need it, because there are at most two voters including this node.
    Permanent,
    /// They can never proceed, because this node is the only voter.
    SoleVoter,
}

async fn query_dependence(placement: &PlacementView) -> Dependence {
    let until = Instant::now() + RESPONSE_TIMEOUT;
    let request = &AdminRequest::QuorumWithout {
        node: placement.cluster.id().0,
    };
    // Query every linked node, because the local routing table was rolled back too.
    let pending = placement
        .cluster
        .linked_peers()
        .into_iter()
        .map(|node| async move {
            let report: Option<QuorumReport> =
                placement.cluster.admin_request(node, request, until).await;
            Some((node, report?))
        });
    let reports = Vec::from_iter(join_all(pending).await.into_iter().flatten());
    let all_reports = || reports.iter().map(|(_, report)| report);
    let peer_routes = all_reports().any(|report| report.may_route);
    // A sole voter that does not route is this node. It would be elected with its older log, and
    // overwrite committed entries on the learners.
    let has_voting_peer =
        |report: &QuorumReport| report.voters == 2 || report.voters == 1 && peer_routes;
    if peers_have_quorums(&reports) {
        Dependence::None
    } else if all_reports().next().is_some() && all_reports().all(has_voting_peer) {
        Dependence::Permanent
    } else if all_reports().any(|report| report.voters == 1) && !peer_routes {
        Dependence::SoleVoter
    } else {
        Dependence::Temporary
    }
}

/// Lets this node participate with its older data from its next start. Returns false if the
/// decision cannot be persisted.
async fn accept_loss(placement: &PlacementView) -> bool {
    tracing::error!(
        "rejoining with rolled-back data: the peers have no quorum without this node, and hold all confirmed data"
    );
    let accepted = async {
        let lost = placement.cluster.metadata().accept_loss().await?;
        // The next start must use an incarnation later than any used before.
        let last = placement
            .cluster
            .incarnation()
            .max(lost.unwrap_or(Incarnation(0)));
        store_incarnation(&*placement.storage, last)
    };
    let accepted = accepted.await;
    if let Err(error) = &accepted {
        tracing::error!(%error, "failed to persist the decision to rejoin with rolled-back data");
    }
    accepted.is_ok()
}
