//! Limits the messages that the broker itself publishes during a disk alarm.
//!
//! Dead letters, moved messages and small histories continue during the alarm, because consumers may
//! need them in order to clear it. They can multiply data, so they stop once a node's disk is
//! *exhausted*: the space below its watermark is down to the minimum that it needs to keep running. The node
//! tells its linked peers, because any of them may lead a shard that it replicates.

use super::Alarms;
use crate::cluster::broadcast::StateBroadcaster;
use crate::cluster::wire::NodeMessage;
use parking_lot::RwLock;
use std::collections::BTreeSet;
use warren_model::{FeatureLevel, NodeId};
use warren_storage::{BudgetStatus, DiskSpace, Purpose};

/// The broker's own messages leave half of the watermark, up to this many bytes.
const KEPT_BYTES_MAX: u64 = 16 << 20;

#[derive(Debug, Default)]
pub(super) struct Exhaustion {
    /// The nodes whose disks are exhausted, which may include this one.
    nodes: RwLock<BTreeSet<NodeId>>,
    broadcaster: StateBroadcaster<bool>,
}

/// Returns the bytes that the broker's own messages may add before the disk is exhausted.
pub(crate) fn bytes_until_exhausted(status: &BudgetStatus) -> u64 {
    let kept = match status.volume.released_reserve.bytes {
        0 => (status.limits().watermark / 2).min(KEPT_BYTES_MAX),
        reserve => reserve / 2,
    };
    let available = status.available(Purpose::Reclaim);
    let below_watermark = (available.files > 0).then(|| available.bytes.saturating_sub(kept));
    (below_watermark.max(status.publisher_headroom())).unwrap_or(0)
}

impl Alarms {
    /// Returns whether the disk of this node or of a linked peer is exhausted.
    pub(crate) fn is_disk_exhausted(&self) -> bool {
        self.is_active() && !self.exhaustion.nodes.read().is_empty()
    }

    /// Updates this node's state. Returns the bytes that are left, unless the disk is exhausted.
    pub(super) fn check_exhaustion(&self, status: Option<&BudgetStatus>) -> Option<u64> {
        let own = self.cluster.id();
        let was_exhausted = self.exhaustion.nodes.read().contains(&own);
        let is_exhausted = status.is_some_and(|status| {
            // The state ends only with some room to spare, so that it does not flap.
            let spare = status.limits().floor * u64::from(was_exhausted);
            status.publisher_headroom().is_none() && bytes_until_exhausted(status) <= spare
        });
        if is_exhausted
            && let Some(status) = status.filter(|status| status.volume.released_reserve.bytes == 0)
        {
            // Dead letters may be the only way to drain a backlog. A refused reservation makes the
            // engine release the reserve.
            let more = DiskSpace::bytes(status.available(Purpose::Reclaim).bytes + 1);
            drop(self.storage.budget().try_reserve(more, Purpose::Reclaim));
        }
        if is_exhausted != was_exhausted {
            self.set_exhausted(own, is_exhausted);
            if is_exhausted {
                tracing::warn!(
                    "dead letters for durable queues wait for disk space; free up disk space, or consume or purge queued messages"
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
                (self.cluster).send_to_linked(&NodeMessage::DiskExhausted { is_exhausted })
            },
        );
        status.filter(|_| !is_exhausted).map(bytes_until_exhausted)
    }

    /// Records whether a node's disk is exhausted. That of a node whose link is lost is not.
    pub(crate) fn set_exhausted(&self, node: NodeId, is_exhausted: bool) {
        let mut nodes = self.exhaustion.nodes.write();
        if is_exhausted {
            nodes.insert(node);
        } else {
            nodes.remove(&node);
        }
    }

    pub(super) fn send_exhaustion_to(&self, peer: NodeId) {
        self.exhaustion.broadcaster.resend(|&is_exhausted| {
            (self.cluster).send_to_node(peer, NodeMessage::DiskExhausted { is_exhausted });
        });
    }
}
