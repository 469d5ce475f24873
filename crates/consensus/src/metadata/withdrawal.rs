//! Takes a node with a partial failure out of the metadata group's way.
//!
//! A change completes only when every lease holder has applied it, so a holder with a hung disk
//! would block all changes. It stops renewing its lease instead, and is then marked down like any
//! unresponsive node. A leader with a hung disk or a broken link transfers its leadership.

use std::task::Poll;

use openraft::async_runtime::watch::WatchReceiver;
use warren_model::NodeId;

use super::MetadataCore;
use crate::raft::in_order;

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
        (self.config.health).should_withdraw(voter_sets, |node| linked.contains(&node))
    }

    /// Starts a transfer of this node's leadership to one of `candidates`, and returns that node.
    pub(crate) fn begin_transfer(&self, candidates: &[NodeId]) -> Option<NodeId> {
        // A former leader whose disk hangs cannot persist the new term, and still appears to lead.
        if *self.leader.borrow() != Some(self.me()) || self.has_lost_quorum() {
            return None;
        }
        let metrics = self.raft.metrics().borrow_watched().clone();
        let replication = metrics.replication.as_ref()?;
        // Followers renew their leases five times per lease period.
        let is_responsive = |node: &NodeId| {
            let seen = self.lease_table.with(|table| table.last_seen(*node));
            seen.is_some_and(|at| at.elapsed() < self.config.lease / 3)
        };
        let voters = metrics.membership_config.voter_ids();
        let (matched, to) = voters
            .filter(|voter| candidates.contains(voter) && is_responsive(voter))
            .filter_map(|voter| Some((*replication.get(&voter)?, voter)))
            .max()?;
        // The successor waits briefly for the entries in flight, but not for a backlog.
        if matched < metrics.cluster_committed {
            return None;
        }
        let trigger = self.raft.trigger();
        let queued = in_order::poll_first(&mut std::pin::pin!(trigger.transfer_leader(to)));
        matches!(queued, Poll::Ready(Ok(()))).then_some(to)
    }
}
