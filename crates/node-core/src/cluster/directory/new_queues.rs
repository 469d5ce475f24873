//! Chooses the location of a new queue that is not pinned to its connection's node.
//!
//! A durable or lazy queue is proposed for the shard of its pool that its name hashes to. When the routing
//! table applies a client's declare, it may prefer a shard of that client's node. Any other queue
//! goes to the memory of the declaring node, so that it fails only together with its client's
//! connection: most clients redeclare their queues after a reconnect, but not after a consumer is
//! cancelled. A [`Locator`] overrides both defaults. A queue keeps its location, even when its
//! shard's leader changes or shards are added.

use crate::cluster::directory::assignment::RingAssignment;
use std::borrow::Cow;
use warren_model::command::{DeclareQueue, QueueLocation};
use warren_model::ring::Pool;
use warren_model::{NodeId, ShardId};
use warren_placement::{choose, shard_of};
use warren_routing::{Locator, NodeRecord, Table};

impl RingAssignment {
    /// Returns the location for a queue declared on `local_node`, ignoring the location in `queue`.
    /// Returns `None` while no eligible node is up. `is_led` tells whether a shard's leader is up.
    /// A locator places an in-memory queue only on a node that `accepts_queues`.
    pub(crate) fn locate_new_queue(
        &self,
        table: &Table,
        local_node: NodeId,
        queue: &DeclareQueue,
        is_led: impl Fn(ShardId) -> bool,
        accepts_queues: impl Fn(&NodeRecord) -> bool,
    ) -> Option<QueueLocation> {
        let (vhost, name) = (&queue.vhost, &queue.name);
        let locator = table.locator(queue);
        if warren_routing::needs_disk(queue) {
            let shards = self.shards_for(table, queue, is_led)?;
            let located = locator.and_then(|strategy| {
                let leader = |shard: &ShardId| Some((*shard, self.preferred_leader(*shard)?));
                let leaders: Vec<_> = shards.iter().filter_map(leader).collect();
                choose_shard(strategy, local_node, &leaders, queue)
            });
            let by_name = || shard_of(vhost, name, &shards);
            return located.or_else(by_name).map(QueueLocation::Shard);
        }
        let located = locator.and_then(|locator| {
            let eligible = table.nodes().filter(|n| n.up && !table.is_draining(n.id));
            let eligible =
                eligible.filter(|node| !table.is_lagging(node.id) && accepts_queues(node));
            let eligible: Vec<NodeId> = eligible.map(|node| node.id).collect();
            choose_node(locator, local_node, &eligible, queue)
        });
        // A drained node keeps its clients, so it also keeps their queues by default.
        let node = located.unwrap_or(local_node);
        Some(QueueLocation::Node(node, self.incarnation(node)?))
    }

    /// Returns the shards that may take a queue. If its pool does not exist yet, these are the
    /// general shards, and the routing table relocates the queue when it creates the pool.
    fn shards_for(
        &self,
        table: &Table,
        queue: &DeclareQueue,
        is_led: impl Fn(ShardId) -> bool,
    ) -> Option<Cow<'_, [ShardId]>> {
        let pool = table.pool_for(queue);
        let shards = self
            .pools
            .get(&pool)
            .or_else(|| self.pools.get(&Pool::General))?;
        let needs_one_node = pool == Pool::Reduced(1) || table.default_replicas() == 1;
        // One node that is down is enough to make such a shard unavailable.
        if needs_one_node && shards.iter().any(|shard| is_led(*shard)) {
            return Some(
                shards
                    .iter()
                    .copied()
                    .filter(|shard| is_led(*shard))
                    .collect(),
            );
        }
        Some(shards.into())
    }
}

/// Chooses a shard by first choosing a node. `leaders` holds each shard's preferred leader.
fn choose_shard(
    strategy: Locator,
    local_node: NodeId,
    leaders: &[(ShardId, NodeId)],
    queue: &DeclareQueue,
) -> Option<ShardId> {
    let mut nodes: Vec<NodeId> = leaders.iter().map(|(_, leader)| *leader).collect();
    nodes.sort_unstable();
    nodes.dedup();
    let node = choose_node(strategy, local_node, &nodes, queue)?;
    let candidates = leaders.iter().filter(|(_, leader)| *leader == node);
    let candidates: Vec<ShardId> = candidates.map(|(shard, _)| *shard).collect();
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
        let leaders =
            [(0, 1), (1, 1), (2, 1), (3, 2)].map(|(shard, node)| (ShardId(shard), NodeId(node)));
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
