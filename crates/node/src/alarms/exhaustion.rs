//! Limits the messages that the broker itself publishes during a disk alarm.
//!
//! Dead letters, moved messages and small histories continue during the alarm, because consumers may
//! need them in order to clear it. They can multiply data, so they stop once a node's disk is
//! *exhausted*: the space below its watermark is down to the minimum that it needs to keep running. The node
//! tells its linked peers, because any of them may lead a shard that it replicates. Clients' [additions](super::additions)
//! to the routing table then nearly stop too.

use super::Alarms;
use crate::cluster::broadcast::StateBroadcaster;
use crate::cluster::wire::NodeMessage;
use parking_lot::RwLock;
use std::collections::BTreeSet;
use warren_model::{FeatureLevel, NodeId, ShardId};
use warren_storage::BudgetStatus;

#[derive(Debug, Default)]
pub(super) struct Exhaustion {
    /// The nodes whose disks are exhausted, which may include this one.
    nodes: RwLock<BTreeSet<NodeId>>,
    broadcaster: StateBroadcaster<bool>,
}

impl Alarms {
    /// Returns whether disk alarms block any shard, and the disk of this node or of a linked peer is
    /// exhausted. One such disk suffices, because the quorum may need it while another replica is behind.
    fn is_disk_exhausted(&self) -> bool {
        self.is_active() && self.low_on_any_node().disk && !self.exhaustion.nodes.read().is_empty()
    }

    /// Like [`Self::is_disk_exhausted`], but only for the disks of a shard's replicas.
    pub(crate) fn is_disk_exhausted_in(&self, shard: ShardId) -> bool {
        if !self.is_disk_exhausted() {
            return false;
        }
        let exhausted = self.exhausted_nodes();
        self.raised
            .state
            .lock()
            .majorities
            .may_store_on(shard, &exhausted)
    }

    /// Returns this node and its linked peers, as far as their disks are exhausted.
    pub(super) fn exhausted_nodes(&self) -> BTreeSet<NodeId> {
        self.exhaustion.nodes.read().clone()
    }

    /// Updates this node's state. Returns the bytes that are left, unless the disk is exhausted.
    pub(super) fn update_exhaustion(&self, status: Option<&BudgetStatus>) -> Option<u64> {
        let own = self.cluster.id();
        let was_exhausted = self.exhaustion.nodes.read().contains(&own);
        let budget = self.storage.budget();
        let is_exhausted =
            status.is_some_and(|status| budget.check_exhaustion(status, was_exhausted));
        if is_exhausted != was_exhausted {
            self.set_exhausted(own, is_exhausted);
            if is_exhausted {
                tracing::warn!(
                    "dead letters for durable queues wait for disk space unless a majority of replicas has room; free up disk space, or consume or purge queued messages"
                );
            } else {
                tracing::info!("dead letters have enough disk space again");
            }
        }
        self.exhaustion.broadcaster.update(
            || {
                is_exhausted
                    && !self.is_withdrawn()
                    && self.cluster.level() >= FeatureLevel::ROOM_REPORTS
            },
            |&is_exhausted| {
                self.cluster
                    .send_to_linked(&NodeMessage::DiskExhausted { is_exhausted })
            },
        );
        status
            .filter(|_| !is_exhausted)
            .map(BudgetStatus::bytes_until_exhausted)
    }

    /// Records whether a node's disk is exhausted. That of a node whose link is lost is not.
    pub(crate) fn set_exhausted(&self, node: NodeId, is_exhausted: bool) {
        let mut nodes = self.exhaustion.nodes.write();
        if is_exhausted {
            nodes.insert(node);
        } else if nodes.remove(&node) && nodes.is_empty() {
            self.allowances.lock().reset();
        }
    }

    pub(super) fn send_exhaustion_to(&self, peer: NodeId) {
        self.exhaustion.broadcaster.resend(|&is_exhausted| {
            self.cluster
                .send_to_node(peer, NodeMessage::DiskExhausted { is_exhausted });
        });
    }
}
