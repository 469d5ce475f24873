//! The handling of a node whose data is older than it was, since somebody has put a copy of it
//! back. `warren_consensus::Editions` finds that out, and the node takes part in nothing.
//!
//! Its data is set aside, and it is given everything anew, once all groups go on without it: until
//! then the copy may be the best one that is left. Of two nodes, none ever goes on without the
//! other. But the other one has everything that was ever confirmed, so there the node takes part
//! with what it has.

use crate::node::inquiry::{AdminRequest, NodeResponses};
use crate::node::{Node, store_incarnation};
use crate::shards::PlacementView;
use crate::shards::quorum_critical::QuorumReport;
use futures::future::join_all;
use std::sync::Weak;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use warren_consensus::RollbackStatus;
use warren_model::Incarnation;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// For so long the others must have needed this node: an election takes less.
const NEEDED_FOR: Duration = Duration::from_secs(5);

/// The action required of the program that runs a node with older data.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum RecoveryAction {
    /// The others have everything: set the data aside, and start without any.
    Quarantine,
    /// Start again with the same data.
    Restart,
}

/// Waits until a node's data turns out to be older than it was, and then until something can be
/// done about it.
pub(crate) async fn watch_for_rollback(
    node: Weak<Node>,
    mut statuses: watch::Receiver<RollbackStatus>,
) {
    // The node may end before that.
    let older = statuses.wait_for(|status| matches!(status, RollbackStatus::RolledBack { .. }));
    let Ok(RollbackStatus::RolledBack { late }) = older.await.map(|status| *status) else {
        return;
    };
    let Some(node) = node.upgrade() else { return };
    let set_action = |action| {
        node.placer_inbox.recovery_action.get_or_init(|| action);
    };
    if late {
        tracing::error!("the others know of later data of this node than it has: it starts again");
        if let Err(error) = node.metadata().revert_generations().await {
            tracing::error!(%error, "that cannot be written down");
        }
        return set_action(RecoveryAction::Restart);
    }
    tracing::error!(
        "this node's data is older than it was, as if a copy of it had been put back: it takes part in nothing, and is given everything anew once the others have all of it"
    );
    let mut needed_since = None;
    while !node.is_stopping() {
        match node.placement().query_dependence().await {
            Dependence::None => return set_action(RecoveryAction::Quarantine),
            Dependence::Permanent => {
                let since = *needed_since.get_or_insert_with(Instant::now);
                if since.elapsed() >= NEEDED_FOR && node.placement().accept_loss().await {
                    return set_action(RecoveryAction::Restart);
                }
            }
            Dependence::Temporary => needed_since = None,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Whether other nodes need what this one has.
enum Dependence {
    /// No group does.
    None,
    /// They may not once more of them are there, or have caught up.
    Temporary,
    /// They will for ever: there are two of them at most, with this one.
    Permanent,
}

impl PlacementView<'_> {
    async fn query_dependence(self) -> Dependence {
        let until = Instant::now() + RESPONSE_TIMEOUT;
        let request = &AdminRequest::Without {
            node: self.node.id().0,
        };
        // Every linked node is asked: this node's table is as old as the rest.
        let pending = self.node.linked_peers().into_iter().map(|node| async move {
            let report: Option<QuorumReport> = self.node.admin_request(node, request, until).await;
            Some((node, report?))
        });
        let reports = NodeResponses {
            responses: join_all(pending).await.into_iter().flatten().collect(),
            unresponsive: Vec::new(),
        };
        self.dependence_from(&reports)
    }

    fn dependence_from(self, reports: &NodeResponses<QuorumReport>) -> Dependence {
        let all_reports = || reports.responses.iter().map(|(_, report)| report);
        if all_reports().any(|report| report.routes) && self.critical_shards(reports).is_empty() {
            Dependence::None
        } else if all_reports().next().is_some()
            && all_reports().all(|report| matches!(report.voters, 1 | 2))
        {
            Dependence::Permanent
        } else {
            Dependence::Temporary
        }
    }

    /// Has this node take part with what it has from its next start on. False if that cannot be
    /// written down.
    async fn accept_loss(self) -> bool {
        tracing::error!(
            "the others cannot do without this node, and have all that was confirmed: it takes part again with the older data"
        );
        let accepted = async {
            let lost = self.node.metadata().accept_loss().await?;
            // Later than any that there was.
            let last = self.node.incarnation().max(lost.unwrap_or(Incarnation(0)));
            store_incarnation(self.node.storage(), last)
        };
        let accepted = accepted.await;
        if let Err(error) = &accepted {
            tracing::error!(%error, "that cannot be written down");
        }
        accepted.is_ok()
    }
}
