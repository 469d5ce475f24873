//! The place of a queue that is about to be declared, unless its connection's node keeps it.
//!
//! A durable or lazy one gets a shard, another one a node's memory. Its name chooses among all, unless
//! its [`Locator`] chooses a node first. A queue keeps its place, also when its shard's leader changes.

use crate::node::directory::owners::Owners;
use warren_model::command::{DeclareQueue, Place};
use warren_model::{NodeId, ShardId};
use warren_placement::{choose, shard_of};
use warren_routing::{Locator, Table};

impl Owners {
    /// The place of a queue that is declared at the node `here`, whatever place it has now. None while no node is up that
    /// could take it.
    pub(crate) fn place_of_new(
        &self,
        table: &Table,
        here: NodeId,
        queue: &DeclareQueue,
    ) -> Option<Place> {
        let (vhost, name) = (&queue.vhost, &queue.name);
        let locator = table.locator(queue);
        if table.needs_disk(queue) {
            let located = locator.and_then(|wish| located_shard(wish, here, &self.by_shard, queue));
            let by_name = || (self.shards() > 0).then(|| shard_of(vhost, name, self.shards()));
            return located.or_else(by_name).map(Place::Shard);
        }
        let located = locator.and_then(|locator| {
            let takers = table.nodes().filter(|n| n.up && !table.is_draining(n.id));
            let takers: Vec<NodeId> = takers.map(|node| node.id).collect();
            located_node(locator, here, &takers, queue)
        });
        let node = located.or_else(|| self.ring.place(vhost, name))?;
        Some(Place::Node(node, self.incarnation(node)?))
    }
}

/// One of the shards, which are given by the nodes that should lead them.
fn located_shard(
    wish: Locator,
    here: NodeId,
    leaders: &[Option<NodeId>],
    queue: &DeclareQueue,
) -> Option<ShardId> {
    let mut nodes: Vec<NodeId> = leaders.iter().flatten().copied().collect();
    nodes.sort_unstable();
    nodes.dedup();
    let node = located_node(wish, here, &nodes, queue)?;
    let its = (0..).zip(leaders).filter(|(_, of)| **of == Some(node));
    let its: Vec<ShardId> = its.map(|(shard, _)| ShardId(shard)).collect();
    choose("shard", &queue.vhost, &queue.name, &its)
}

/// One of the nodes that could take a queue. If `here` is none of them, any is as good as another.
fn located_node(
    wish: Locator,
    here: NodeId,
    of: &[NodeId],
    queue: &DeclareQueue,
) -> Option<NodeId> {
    if wish == Locator::ClientLocal && of.contains(&here) {
        return Some(here);
    }
    choose("node", &queue.vhost, &queue.name, of)
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_model::SessionId;

    /// Hundreds of queues in each of four shards, of which node 1 leads three and node 2 the last.
    fn spread(wish: Locator, here: u64) -> [usize; 4] {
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
                place: Place::Shard(ShardId(0)),
            };
            let shard = located_shard(wish, NodeId(here), &leaders, queue).unwrap();
            counts[usize::from(shard.0)] += 1;
        }
        counts.map(|count| (count + 250) / 500 * 5)
    }

    #[test]
    fn a_locator_chooses_a_node_and_then_any_of_its_shards() {
        assert_eq!(spread(Locator::ClientLocal, 1), [20, 20, 20, 0]);
        assert_eq!(spread(Locator::ClientLocal, 2), [0, 0, 0, 60]);
        assert_eq!(spread(Locator::Balanced, 1), [10, 10, 10, 30]);
        assert_eq!(spread(Locator::ClientLocal, 3), [10, 10, 10, 30]);
    }
}
