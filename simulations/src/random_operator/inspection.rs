//! What the operator learns about the cluster before and after an operation. It reads the nodes'
//! state directly, so that a false status cannot mislead it.

use super::Operator;
use crate::invariants::Growth;
use crate::options::node_name;
use std::sync::Arc;
use std::time::Duration;
use warren_model::{NodeId, ShardId};
use warren_node::Node;

/// How long a cluster must look ready. The planner takes a moment to react to a change.
const READY_FOR: Duration = Duration::from_millis(600);
/// The fewest voters with which a group survives the loss of one disk.
const REDUNDANT_VOTERS_MIN: usize = 3;

impl Operator {
    /// Waits until all members are up and every replica is in place, like `cluster await-ready`.
    pub(super) async fn await_ready(&self) {
        let began = self.oracle.now();
        let (mut unready_at, mut reason) = (began, String::new());
        while self.oracle.now() < unready_at + READY_FOR {
            if let Err(found) = self.check_ready() {
                (unready_at, reason) = (self.oracle.now(), found);
            }
            self.keep_waiting(format_args!("a ready cluster: {reason}"), began)
                .await;
        }
    }

    fn check_ready(&self) -> Result<(), String> {
        let members = self.cluster.members();
        if let Some(node) = members.iter().find(|node| !self.oracle.routes(**node)) {
            return Err(format!("{} does not route", node_name(*node)));
        }
        for (_, node) in self.oracle.running() {
            let known = node.metadata().status().members;
            if known.len() != members.len() || known.iter().any(|member| !member.up) {
                return Err(format!("{} has the members {known:?}", node.name()));
            }
            Growth::check(&node, 0).map_err(|error| format!("on {}, {error}", node.name()))?;
        }
        Ok(())
    }

    /// Returns whether every group, as it is and as it is planned, can lose any one disk. Replicas
    /// may be moving.
    pub(super) fn survives_disk_loss(&self) -> bool {
        let running = self.oracle.running();
        let ids: Vec<NodeId> = running.iter().map(|(_, node)| node.id()).collect();
        let is_redundant = |voters: &[NodeId]| {
            voters.len() >= REDUNDANT_VOTERS_MIN && voters.iter().all(|id| ids.contains(id))
        };
        let is_safe = |(number, node): &(usize, Arc<Node>)| {
            let members = node.metadata().status().members;
            let voters = members.iter().filter(|member| member.voter);
            let voters: Vec<NodeId> = voters.map(|member| member.node).collect();
            let table = node.metadata().table().read();
            let is_shard_safe = |shard: ShardId| {
                let sets = node.shard_status(shard).map(|status| status.voter_sets);
                let placed = table.placement(shard);
                placed.is_some_and(|placed| is_redundant(&placed.replicas))
                    && sets.iter().flatten().all(|set| is_redundant(set))
            };
            let undrained = table.nodes().filter(|node| !table.is_draining(node.id));
            self.oracle.routes(*number)
                && is_redundant(&voters)
                && undrained.count().min(table.default_replicas().into()) >= REDUNDANT_VOTERS_MIN
                && table.active_shards().all(is_shard_safe)
        };
        running.len() == self.cluster.members().len() && running.iter().all(is_safe)
    }

    /// Returns the running node with the newest routing table.
    pub(super) fn best_informed(&self) -> Option<Arc<Node>> {
        let nodes = self.oracle.running().into_iter().map(|(_, node)| node);
        nodes.max_by_key(|node| node.metadata().table().version())
    }

    pub(super) fn active_shards(&self) -> Vec<ShardId> {
        let shards_of = |node: Arc<Node>| node.metadata().table().read().active_shards().collect();
        self.best_informed().map(shards_of).unwrap_or_default()
    }

    /// Returns the running nodes on which a shard is placed.
    pub(super) fn replicas_of(&self, shard: ShardId) -> Vec<usize> {
        let placed_on = |node: Arc<Node>| {
            let table = node.metadata().table().read();
            Some(table.placement(shard)?.replicas.clone())
        };
        let placed = self.best_informed().and_then(placed_on).unwrap_or_default();
        let running = self.oracle.running().into_iter();
        let replicas = running.filter(|(_, node)| placed.contains(&node.id()));
        replicas.map(|(number, _)| number).collect()
    }

    pub(super) fn drained_members(&self) -> Vec<usize> {
        let Some(node) = self.best_informed() else {
            return Vec::new();
        };
        let table = node.metadata().table().read();
        let mut members = self.cluster.members();
        members.retain(|member| {
            let name = node_name(*member);
            table
                .nodes()
                .any(|known| known.name == name && table.is_draining(known.id))
        });
        members
    }

    /// Returns whether a running node still lists `node` as a member.
    pub(super) fn is_listed(&self, node: usize) -> bool {
        let name = node_name(node);
        self.best_informed().is_none_or(|observer| {
            let members = observer.metadata().status().members;
            let table = observer.metadata().table().read();
            members.iter().any(|member| member.name == name)
                || table.nodes().any(|known| known.name == name)
        })
    }
}
