//! Keeps a deletion that commits late from undoing a later declare or bind.
//!
//! A node answers an unchanged redeclare from its own table. If a deletion of that object is still on its
//! way into the log, because disks stall, it would take effect after the declare-ok. The node that proposed
//! a slow or failed change therefore notifies all nodes. Each then sends its redeclares through the log,
//! where they follow the change, until one of its proposals has been acknowledged.
//!
//! Cost: nothing is sent for a change that commits within [`SLOW_CHANGE`].

use super::Cluster;
use super::wire::NodeMessage;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use warren_consensus::{ProposeError, Proposed};
use warren_model::Command;

/// A client may give up on a change long before its proposal times out.
const SLOW_CHANGE: Duration = Duration::from_millis(100);

/// A proposal that has no result yet. Dropping it unfinished notifies the nodes.
pub struct PendingChange {
    cluster: Arc<Cluster>,
    /// Whether the command may remove something, and may still be applied.
    may_remove: bool,
    earlier_changes: u64,
}

impl PendingChange {
    /// Call this before proposing the command.
    pub(crate) fn new(cluster: &Arc<Cluster>, command: &Command) -> Self {
        let only_adds = matches!(
            command,
            Command::DeclareQueue(_)
                | Command::DeclareExchange(_)
                | Command::Bind(_)
                | Command::Barrier
        );
        Self {
            earlier_changes: cluster.metadata().table().pending_changes(),
            cluster: cluster.clone(),
            may_remove: !only_adds,
        }
    }

    /// Waits for the result of the proposal.
    pub(crate) async fn complete(
        mut self,
        proposed: impl Future<Output = Result<Proposed, ProposeError>>,
    ) -> Result<Proposed, ProposeError> {
        let mut proposed = pin!(proposed);
        let mut result = None;
        if self.may_remove {
            result = tokio::time::timeout(SLOW_CHANGE, &mut proposed).await.ok();
        }
        let result = if let Some(result) = result {
            result
        } else {
            self.notify_nodes();
            proposed.await
        };
        if result.is_ok() {
            let table = self.cluster.metadata().table();
            table.pass_pending_changes(self.earlier_changes);
        }
        // A failure needs another notice, because a redeclare may have overtaken a retry of the change.
        self.may_remove &= result.as_ref().is_err_and(|error| !error.changed_nothing());
        result
    }

    fn notify_nodes(&self) {
        if self.may_remove {
            self.cluster.metadata().table().note_pending_change();
            self.cluster.send_to_linked(&NodeMessage::PendingChange);
        }
    }
}

impl Drop for PendingChange {
    fn drop(&mut self) {
        self.notify_nodes();
    }
}
