//! Transfers the leadership of the metadata group.

use std::task::Poll;

use openraft::async_runtime::watch::WatchReceiver;
use warren_model::NodeId;

use super::MetadataCore;
use crate::health::successor::{Candidate, Contact, TransferReason, choose_successor};
use crate::raft::in_order;

impl MetadataCore {
    /// Starts a transfer of this node's leadership, and returns the successor.
    pub(crate) fn begin_transfer(&self, reason: TransferReason) -> Option<NodeId> {
        // A former leader whose disk hangs cannot persist the new term, and still appears to lead.
        if *self.leader.borrow() != Some(self.me()) || self.has_lost_quorum() {
            return None;
        }
        let to = self.successor(reason, |_| true)?;
        let trigger = self.raft.trigger();
        let queued = in_order::poll_first(&mut std::pin::pin!(trigger.transfer_leader(to)));
        matches!(queued, Poll::Ready(Ok(()))).then_some(to)
    }

    /// Transfers leadership to a voter that `is_allowed` accepts, and waits for a new leader. Does
    /// nothing if none can take over.
    pub(crate) async fn hand_over(&self, is_allowed: impl Fn(NodeId) -> bool) {
        let Some(to) = self.successor(TransferReason::Leaving, is_allowed) else {
            return;
        };
        if self.raft.trigger().transfer_leader(to).await.is_err() {
            return;
        }
        let mut leaders = self.leader.subscribe();
        let me = self.me();
        let another = leaders.wait_for(|leader| leader.is_some_and(|leader| leader != me));
        if tokio::time::timeout(self.config.election_timeout.1 * 2, another)
            .await
            .is_err()
        {
            tracing::warn!(node = %self.config.name, %to, "timed out waiting for the metadata leadership transfer");
        }
    }

    fn successor(
        &self,
        reason: TransferReason,
        is_allowed: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let (replication, health) = (metrics.replication.as_ref()?, &self.config.health);
        let describe = |node| {
            let matched = replication.get(&node).copied().flatten();
            Candidate {
                node,
                contact: self.contact_with(node),
                // The successor waits briefly for the entries in flight, but not for a backlog.
                has_caught_up: matched.is_some() && matched >= metrics.cluster_committed,
                fitness: health.fitness(node),
                has_working_disk: health.may_take_over(node),
                is_preferred: false,
                matched: matched.map(|id| id.index),
            }
        };
        let voters = metrics.membership_config.voter_ids();
        let others = voters.filter(|node| *node != self.me() && is_allowed(*node));
        choose_successor(reason, others.map(describe))
    }

    fn contact_with(&self, node: NodeId) -> Contact {
        let seen = self.lease_table.with(|leases| leases.last_seen(node));
        let is_linked = self.links.lock().contains_key(&node);
        // Followers renew their leases five times per lease period.
        match seen.filter(|_| is_linked).map(|at| at.elapsed()) {
            Some(age) if age < self.config.lease / 3 => Contact::Prompt,
            Some(age) if age < self.config.lease => Contact::Late,
            Some(_) | None => Contact::Silent,
        }
    }
}
