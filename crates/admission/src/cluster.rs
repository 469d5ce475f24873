//! [`ClusterResources`], one node's view of the resources of all nodes.

use crate::majorities::{BlockedShards, Majorities};
use crate::{MemoryLevel, NodeResources};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use warren_model::{NodeId, ShardId};

/// The effect of all nodes' alarms on publishers.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Blocking {
    /// The worst level of any node.
    pub memory: MemoryLevel,
    /// The worst level of the nodes whose alarms apply to all virtual hosts.
    pub memory_for_all: MemoryLevel,
    /// The shards that disk alarms block.
    pub shards: BlockedShards,
}

/// A resource of which virtual hosts hold shares.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Resource {
    /// A node's memory.
    Memory,
    /// A node's disk space.
    Disk,
}

impl Resource {
    /// Returns the name for logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Disk => "disk",
        }
    }
}

/// A virtual host whose publishers wait, because it holds a large share of a node's resource.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ShareBlock {
    /// The virtual host.
    pub vhost: Arc<str>,
    /// The resource that is short.
    pub resource: Resource,
    /// The node on which it is short.
    pub node: NodeId,
    /// The bytes that the virtual host held there when it became a large holder.
    pub bytes: u64,
}

/// The resources of a node and of its linked peers. Each method that changes them derives the effects again.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterResources {
    pub(crate) me: NodeId,
    /// Has only the nodes that differ from the default.
    pub(crate) nodes: BTreeMap<NodeId, NodeResources>,
    pub(crate) majorities: Majorities,
    /// The virtual hosts that have reached their `max-bytes`.
    pub(crate) blocked_vhosts: BTreeSet<String>,
    pub(crate) blocking: Blocking,
    pub(crate) without_stream_space: BlockedShards,
    /// Sorted.
    share_blocks: Vec<ShareBlock>,
}

impl ClusterResources {
    /// Creates the view of the node `me`, in which nothing is short.
    pub fn new(me: NodeId) -> Self {
        Self {
            me,
            nodes: BTreeMap::new(),
            majorities: Majorities::default(),
            blocked_vhosts: BTreeSet::new(),
            blocking: Blocking::default(),
            without_stream_space: BlockedShards::None,
            share_blocks: Vec::new(),
        }
    }

    /// Returns the last report of a node.
    pub fn of_node(&self, node: NodeId) -> NodeResources {
        self.nodes.get(&node).cloned().unwrap_or_default()
    }

    /// Replaces the report of a node.
    pub fn set_node(&mut self, node: NodeId, resources: NodeResources) {
        if resources == NodeResources::default() {
            self.nodes.remove(&node);
        } else {
            self.nodes.insert(node, resources);
        }
        self.derive();
    }

    /// Forgets a peer whose link was lost. It could not report the end of a shortage.
    pub fn remove_peer(&mut self, peer: NodeId) {
        debug_assert_ne!(peer, self.me);
        self.majorities.usable.remove(&peer);
        self.set_node(peer, NodeResources::default());
    }

    /// Returns the nodes that are reachable, and whose disks do not hang.
    pub fn usable(&self) -> &BTreeSet<NodeId> {
        &self.majorities.usable
    }

    /// Replaces the [usable](Self::usable) nodes.
    pub fn set_usable(&mut self, nodes: BTreeSet<NodeId>) {
        self.majorities.usable = nodes;
        self.derive();
    }

    /// Replaces the replicas of all shards.
    pub fn set_placements(&mut self, placements: BTreeMap<ShardId, Vec<NodeId>>) {
        self.majorities.placements = placements;
        self.derive();
    }

    /// Returns the virtual hosts that have reached their `max-bytes`.
    pub fn blocked_vhosts(&self) -> &BTreeSet<String> {
        &self.blocked_vhosts
    }

    /// Replaces the virtual hosts that have reached their `max-bytes`.
    pub fn set_blocked_vhosts(&mut self, vhosts: BTreeSet<String>) {
        self.blocked_vhosts = vhosts;
    }

    /// Returns the effect of the alarms, for logs and reports.
    pub fn blocking(&self) -> &Blocking {
        &self.blocking
    }

    /// Returns the large holders that are blocked, in order, for logs and reports.
    pub fn share_blocks(&self) -> &[ShareBlock] {
        &self.share_blocks
    }

    /// Returns the shards whose streams may not grow, for logs.
    pub fn without_stream_space(&self) -> &BlockedShards {
        &self.without_stream_space
    }

    /// Returns whether [`Self::decide`] lets every writer of messages proceed.
    pub fn admits_all_messages(&self) -> bool {
        self.blocking == Blocking::default()
            && self.blocked_vhosts.is_empty()
            && self.share_blocks.is_empty()
            && self.without_stream_space == BlockedShards::None
    }

    /// Returns the nodes that have an alarm.
    pub fn nodes_with_alarms(&self) -> impl Iterator<Item = NodeId> {
        let alarmed = self.nodes.iter().filter(|(_, node)| node.has_alarm());
        alarmed.map(|(id, _)| *id)
    }

    /// Returns whether the disk of any node is exhausted.
    pub fn has_exhausted_disk(&self) -> bool {
        self.nodes.values().any(|node| node.is_exhausted)
    }

    /// Returns the shards that still need this node's disk, if it has an alarm and some shards do not.
    pub fn shards_needing_own_disk(&self) -> Option<BTreeSet<ShardId>> {
        self.nodes.get(&self.me).filter(|own| own.has_disk_alarm)?;
        match &self.blocking.shards {
            BlockedShards::None => Some(BTreeSet::new()),
            BlockedShards::Some(shards) => Some(shards.clone()),
            BlockedShards::All => None,
        }
    }

    /// Returns the shards that the nodes which have reached one of the disk's other thresholds block.
    pub(crate) fn shards_blocked_by(
        &self,
        has_reached: fn(&NodeResources) -> bool,
    ) -> BlockedShards {
        match self.nodes.values().any(has_reached) {
            true => self.majorities.blocked_by(&self.nodes, has_reached),
            false => BlockedShards::None,
        }
    }

    pub(crate) fn share_blocks_of(&self, vhost: &str) -> impl Iterator<Item = &ShareBlock> {
        let first = (self.share_blocks).partition_point(|block| *block.vhost < *vhost);
        let rest = self.share_blocks[first..].iter();
        rest.take_while(move |block| *block.vhost == *vhost)
    }

    fn find_share_blocks(&self) -> Vec<ShareBlock> {
        // Like an alarm, the reserve of a disk blocks no publisher while the shards can do without that disk.
        let needs_reserves = self.nodes.values().any(|node| node.is_within_reserve)
            && self.shards_blocked_by(|node| node.is_within_reserve || node.room.is_full)
                != BlockedShards::None;
        let mut blocks = Vec::new();
        for (id, node) in &self.nodes {
            let lacks_memory = node.memory != MemoryLevel::Free;
            // A full disk falls behind the others, so its holdings are outdated.
            let lacks_disk = needs_reserves && !node.room.is_full;
            let shortages = [
                lacks_memory.then_some((Resource::Memory, &node.memory_holders)),
                lacks_disk.then_some((Resource::Disk, &node.disk_holders)),
            ];
            for (resource, holders) in shortages.into_iter().flatten() {
                blocks.extend(holders.iter().map(|(vhost, bytes)| ShareBlock {
                    vhost: vhost.clone(),
                    resource,
                    node: *id,
                    bytes: *bytes,
                }));
            }
        }
        blocks.sort_unstable();
        blocks
    }

    fn derive(&mut self) {
        // A node that only holds its alarm stores entries again.
        let knows_placements = !self.majorities.placements.is_empty();
        let is_full =
            |node: &NodeResources| node.has_disk_alarm && (node.room.is_full || !knows_placements);
        let worst = |counts: fn(&&NodeResources) -> bool| {
            let levels = self.nodes.values().filter(counts).map(|node| node.memory);
            levels.max().unwrap_or_default()
        };
        self.blocking = Blocking {
            memory: worst(|_| true),
            memory_for_all: worst(|node| {
                node.memory_holders.is_empty() || warren_model::mutant!(SharesIgnored)
            }),
            shards: self.majorities.blocked_by(&self.nodes, is_full),
        };
        self.without_stream_space = self.shards_blocked_by(|node| node.is_short_for_streams);
        self.share_blocks = self.find_share_blocks();
    }
}
