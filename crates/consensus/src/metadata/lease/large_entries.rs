//! Keeps the time that nodes spend on large entries out of all deadlines.
//!
//! A node that routes while it applies a large entry notifies its peers whenever it renews its lease. The
//! leader then does not count it as lagging, and keeps withholding the results of that entry and of later
//! ones. Every node therefore extends the deadlines of its proposals.

use tokio::time::Instant;
use warren_model::NodeId;

use crate::metadata::MetadataCore;
use crate::raft::messages::Notification;

impl MetadataCore {
    /// Notifies the peers if this node is applying a large entry. Without a lease, it delays no result.
    pub(super) fn report_large_entry(&self) {
        if !self.machine.table().is_applying_large_entry() {
            return;
        }
        self.pause_deadlines();
        if self.lease.is_valid() {
            let peers = Vec::from_iter(self.links.lock().keys().copied());
            for peer in peers {
                self.send_notification(peer, &Notification::ApplyingLargeEntry);
            }
        }
    }

    pub(crate) fn handle_large_entry_notice(&self, from: NodeId) {
        self.pause_deadlines();
        self.lease_table
            .with(|leases| leases.excuse_lag(from, Instant::now()));
    }

    /// Pauses the deadlines of this node's proposals until two more notices are due.
    fn pause_deadlines(&self) {
        self.proposer
            .pause_deadlines(self.config.lease / 2, self.machine.table().version());
    }
}
