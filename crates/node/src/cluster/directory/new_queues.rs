//! Chooses the location of a new queue that is not pinned to its connection's node.
//!
//! A durable or lazy queue goes to the shard that its name hashes to. Any other queue goes to the
//! memory of the declaring node, so that it fails only together with its client's connection: most
//! clients redeclare their queues after a reconnect, but not after a consumer is cancelled. A
//! [`Locator`] overrides both defaults. A queue keeps its location, even when its shard's leader
//! changes.

use crate::cluster::directory::assignment::RingAssignment;
use warren_model::command::{DeclareQueue, QueueLocation};
use warren_model::{NodeId, ShardId};
use warren_placement::{choose, shard_of};
use warren_routing::{Locator, Table};

impl RingAssignment {
    /// Returns the location for a queue declared on `local_node`, ignoring the location in `queue`.
    /// Returns `None` while no eligible node is up.
    pub(crate) fn locate_new_queue(
        &self,
        table: &Table,
        local_node: NodeId,
        queue: &DeclareQueue,
    ) -> Option<QueueLocation> {
        let (vhost, name) = (&queue.vhost, &queue.name);
        let locator = table.locator(queue);
        if table.needs_disk(queue) {
            let located = locator.and_then(|strategy| {
                choose_shard(strategy, local_node, &self.preferred_leaders, queue)
            });
            let by_name = || (self.shards() > 0).then(|| shard_of(vhost, name, self.shards()));
            return located.or_else(by_name).map(QueueLocation::Shard);
        }
        let located = locator.and_then(|locator| {
            let eligible = table.nodes().filter(|n| n.up && !table.is_draining(n.id));
            let eligible: Vec<NodeId> = eligible.map(|node| node.id).collect();
            choose_node(locator, local_node, &eligible, queue)
        });
        // A drained node keeps its clients, so it also keeps their queues by default.
        let node = located.unwrap_or(local_node);
        Some(QueueLocation::Node(node, self.incarnation(node)?))
    }
}

/// Chooses a shard by first choosing a node. `leaders` holds each shard's preferred leader.
fn choose_shard(
    strategy: Locator,
    local_node: NodeId,
    leaders: &[Option<NodeId>],
    queue: &DeclareQueue,
) -> Option<ShardId> {
    let mut nodes: Vec<NodeId> = leaders.iter().flatten().copied().collect();
    nodes.sort_unstable();
    nodes.dedup();
    let node = choose_node(strategy, local_node, &nodes, queue)?;
    let candidates = (0..)
        .zip(leaders)
        .filter(|(_, leader)| **leader == Some(node));
    let candidates: Vec<ShardId> = candidates.map(|(shard, _)| ShardId(shard)).collect();
    choose("shard", &queue.vhost, &queue.name, &candidates)
}

/// Chooses one of the eligible `nodes`. A client-local queue falls back to hashing if `local_node`
/// is not among them.
fn choose_node(
    strategy: Locator,
    local_node: NodeId,
    nodes: &[NodeId],
    queue: &DeclareQueue,
) -> Option<NodeId> {
    if strategy == Locator::ClientLocal && nodes.contains(&local_node) {
        return Some(local_node);
    }
    choose("node", &queue.vhost, &queue.name, nodes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_model::SessionId;

    /// Returns the queue count of four shards, in hundreds. Node 1 leads the first three and node 2
    /// the last.
    fn spread(strategy: Locator, local_node: u64) -> [usize; 4] {
        let leaders = [1, 1, 1, 2].map(|node| Some(NodeId(node)));
        let mut counts = [0; 4];
        for number in 0..6000 {
            let queue = &DeclareQueue {
                vhost: "/".into(),
                name: format!("q{number}"),
                durable: true,
                exclusive: false,
                auto_delete: false,
                server_named: false,
                arguments: Vec::new(),
                session: SessionId::default(),
                location: QueueLocation::Shard(ShardId(0)),
            };
            let shard = choose_shard(strategy, NodeId(local_node), &leaders, queue).unwrap();
            counts[usize::from(shard.0)] += 1;
        }
        counts.map(|count| (count + 250) / 500 * 5)
    }

    #[test]
    fn locator_chooses_node_then_one_of_its_shards() {
        assert_eq!(spread(Locator::ClientLocal, 1), [20, 20, 20, 0]);
        assert_eq!(spread(Locator::ClientLocal, 2), [0, 0, 0, 60]);
        assert_eq!(spread(Locator::Balanced, 1), [10, 10, 10, 30]);
        assert_eq!(spread(Locator::ClientLocal, 3), [10, 10, 10, 30]);
    }
}
