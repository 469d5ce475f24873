//! Takes a node with a partial failure out of the metadata group's way.
//!
//! A change completes only when every lease holder has applied it, so a holder with a hung disk
//! would block all changes. It stops renewing its lease instead, and is then marked down like any
//! unresponsive node. A leader with a hung disk or a broken link transfers its leadership.

use openraft::async_runtime::watch::WatchReceiver;
use warren_model::NodeId;

use super::MetadataCore;

impl MetadataCore {
    /// Whether this node's disk hangs, and the group has a majority on working disks without it.
    pub(crate) fn should_withdraw(&self) -> bool {
        if !self.config.health.is_disk_hung() {
            return false;
        }
        let linked: Vec<NodeId> = self.links.lock().keys().copied().collect();
        let metrics = self.raft.metrics();
        let latest = metrics.borrow_watched();
        let voter_sets = latest.membership_config.membership().get_joint_config();
        self.config
            .health
            .should_withdraw(voter_sets, |node| linked.contains(&node))
    }
}
