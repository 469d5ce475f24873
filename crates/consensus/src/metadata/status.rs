//! The status of the metadata group, for operators and tests.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;
use warren_model::{FeatureLevel, NodeId};

use crate::metadata::MetadataCore;

/// The metadata group's status, as seen by one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// This node's id.
    pub node: NodeId,
    /// This node's name.
    pub name: String,
    /// The cluster id, once this node has bootstrapped or joined a cluster.
    pub cluster: Option<u128>,
    /// The leader, if one is known.
    pub leader: Option<NodeId>,
    /// The Raft term.
    pub term: u64,
    /// The last index that this node has applied.
    pub applied_index: u64,
    /// The last index that this node knows to be committed.
    pub committed_index: Option<u64>,
    /// The last index purged from this node's log, if any.
    pub purged_index: Option<u64>,
    /// The cluster's feature level, which all nodes support.
    pub level: FeatureLevel,
    /// Whether this node may route.
    pub has_lease: bool,
    /// The members, ordered by id.
    pub members: Vec<MemberStatus>,
}

/// A member's status, as seen by one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// The member's id.
    pub node: NodeId,
    /// The member's name.
    pub name: String,
    /// Whether the member is a voter.
    pub voter: bool,
    /// Whether the table lists the member as up.
    pub up: bool,
    /// Whether this node has a link to the member. Always true for the node itself.
    pub linked: bool,
    /// The highest feature level that the member supports, if it is connected.
    pub max_level: Option<FeatureLevel>,
    /// Time since the member last contacted the leader. Only the leader reports it.
    pub last_seen: Option<Duration>,
}

impl MetadataCore {
    pub(crate) fn status(&self) -> Status {
        let metrics = self.raft.metrics();
        let latest = metrics.borrow_watched().clone();
        let mut levels: BTreeMap<NodeId, FeatureLevel> = {
            let links = self.links.lock();
            links
                .iter()
                .map(|(node, peer)| (*node, peer.level))
                .collect()
        };
        levels.insert(self.me(), self.config.max_level);
        let seen: Vec<Option<Instant>> = self.lease_table.with(|lease_table| {
            latest
                .membership_config
                .nodes()
                .map(|(node, _)| lease_table.last_seen(*node))
                .collect()
        });
        let table = self.machine.table().read();
        let members = latest
            .membership_config
            .nodes()
            .zip(seen)
            .map(|((node, member), seen)| MemberStatus {
                node: *node,
                name: table
                    .node(*node)
                    .map_or(&member.name, |record| &record.name)
                    .clone(),
                voter: latest
                    .membership_config
                    .voter_ids()
                    .any(|voter| voter == *node),
                up: table.node(*node).is_some_and(|record| record.up),
                linked: levels.contains_key(node),
                max_level: levels.get(node).copied(),
                last_seen: seen.map(|at| {
                    if *node == self.me() {
                        Duration::ZERO
                    } else {
                        at.elapsed()
                    }
                }),
            });
        Status {
            node: self.me(),
            name: self.config.name.clone(),
            cluster: table.cluster().map(|(cluster, _)| cluster),
            leader: *self.leader.borrow(),
            term: latest.current_term,
            applied_index: table.index(),
            committed_index: latest.cluster_committed.map(|id| id.index),
            purged_index: latest.purged.map(|id| id.index),
            level: table.level(),
            has_lease: self.lease.is_valid(),
            members: members.collect(),
        }
    }
}
