//! The state of the alarms as operators see it: in the log, in events and in the API. No write may depend
//! on these; it asks [`Alarms::decide`].

use super::Alarms;
use crate::events::Event;
use serde::{Deserialize, Serialize};
use warren_admission::{
    BlockedShards, Blocking, ClusterResources, MemoryLevel, NodeResources, ShareBlock, Writer,
};
use warren_model::NodeId;

/// The alarms of one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LowResources {
    /// The node's queues exceed the memory watermark.
    pub memory: bool,
    /// Free disk space is below the disk watermark.
    pub disk: bool,
}

/// The publishers that the cluster's disk alarms block.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum DiskAlarmScope {
    /// Every shard has a majority of replicas with room.
    NoShard,
    /// Only the publishers to some shards are blocked.
    SomeShards,
    /// All publishers are blocked. Releases before 1.1 know no other scope.
    #[default]
    AllShards,
}

impl From<&NodeResources> for LowResources {
    fn from(node: &NodeResources) -> Self {
        Self {
            memory: node.memory != MemoryLevel::Free,
            disk: node.has_disk_alarm,
        }
    }
}

impl Alarms {
    /// Returns whether any publishers are blocked by an alarm on any node.
    pub fn is_active(&self) -> bool {
        *self.resources.borrow().blocking() != Blocking::default()
    }

    /// Returns the resources that this node is low on.
    pub fn low(&self) -> LowResources {
        LowResources::from(&self.own())
    }

    /// Returns whether this node has a memory alarm that blocks only its large holders.
    pub fn spares_small_holders(&self) -> bool {
        !self.own().memory_holders.is_empty()
    }

    /// Returns the linked peers that have an alarm.
    pub fn peers_with_alarms(&self) -> Vec<NodeId> {
        let resources = self.resources();
        let nodes = resources.nodes_with_alarms();
        nodes.filter(|node| *node != self.cluster.id()).collect()
    }

    /// Returns which publishers the disk alarms of this node and its linked peers block.
    pub fn disk_alarm_scope(&self) -> DiskAlarmScope {
        match self.resources.borrow().blocking().shards {
            BlockedShards::None => DiskAlarmScope::NoShard,
            BlockedShards::Some(_) => DiskAlarmScope::SomeShards,
            BlockedShards::All => DiskAlarmScope::AllShards,
        }
    }

    /// Emits an event for each change of this node's alarms, and logs those of a peer.
    pub(super) fn report_node(&self, node: NodeId, before: &NodeResources, after: &NodeResources) {
        let (before, after) = (LowResources::from(before), LowResources::from(after));
        if node != self.cluster.id() {
            return log_peer_alarms(node, before, after);
        }
        let memory = ("memory", before.memory, after.memory);
        for (source, was_low, is_low) in [memory, ("disk", before.disk, after.disk)] {
            if was_low != is_low {
                self.cluster.events.emit(|| {
                    Event::new(if is_low { "alarm.set" } else { "alarm.cleared" })
                        .with("source", source)
                        .with("node", self.cluster.local.config.name.as_str())
                });
            }
        }
    }
}

/// Logs the publishers that are blocked after a change.
pub(super) fn log_blocking(resources: &ClusterResources) {
    let has_full_disk = || resources.decide(Writer::Declare, || []).is_err();
    match resources.decide(Writer::ANY_PUBLISH, || []) {
        Err(reason) => tracing::warn!(
            reason = reason.text(),
            "blocking publishers until all resource alarms clear"
        ),
        Ok(()) if resources.blocking().shards != BlockedShards::None => {
            tracing::warn!(
                "blocking the publishers to shards that lack a majority with disk space"
            );
        }
        Ok(()) if resources.blocking().memory != MemoryLevel::Free => {
            tracing::info!("virtual hosts that hold little memory continue to publish");
        }
        Ok(()) if has_full_disk() => {
            tracing::info!("every shard has a majority with disk space; unblocking publishers");
        }
        Ok(()) => tracing::info!("all resource alarms cleared; unblocking publishers"),
    }
}

/// Logs the large holders whose blocks have begun or ended, and returns whether any has begun. Both lists
/// are sorted.
pub(super) fn log_share_blocks(before: &[ShareBlock], after: &[ShareBlock]) -> bool {
    let mut has_begun = false;
    for block in after
        .iter()
        .filter(|new| before.binary_search(new).is_err())
    {
        has_begun = true;
        let (vhost, node, bytes) = (&*block.vhost, block.node, block.bytes);
        let resource = block.resource.name();
        tracing::warn!(
            vhost,
            %node,
            bytes,
            "blocking the publishers of a virtual host that holds a large share of a node's {resource}; `warrenctl doctor` names its largest queues"
        );
    }
    for block in before
        .iter()
        .filter(|old| after.binary_search(old).is_err())
    {
        let (vhost, node, resource) = (&*block.vhost, block.node, block.resource.name());
        tracing::info!(vhost, %node, resource, "a virtual host is no longer blocked as a large holder");
    }
    has_begun
}

fn log_peer_alarms(node: NodeId, before: LowResources, after: LowResources) {
    match (before.disk, after.disk) {
        (false, true) => {
            tracing::warn!(%node, "disk alarm raised on another node; free up disk space there, or consume or purge queued messages")
        }
        (true, false) => tracing::info!(%node, "disk alarm cleared on another node"),
        (false, false) | (true, true) => {}
    }
    match (before.memory, after.memory) {
        (false, true) => {
            tracing::warn!(%node, "memory alarm raised on another node; consume or purge its longest queues (`warrenctl queue list --sort=-messages`)")
        }
        (true, false) => tracing::info!(%node, "memory alarm cleared on another node"),
        (false, false) | (true, true) => {}
    }
}
