//! The checks and the pins of the `placement` scenario.

use crate::options::node_name;
use std::sync::Arc;
use std::time::Duration;
use warren_model::ring::RingCommand;
use warren_model::{Command, CommandOutcome, ShardId};
use warren_node::Node;

/// The placement that a cluster must reach by the end of a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PlacementChecks {
    pub(crate) shards_per_node: u16,
    /// The node that the first two shards are pinned to.
    pub(crate) pinned_to: Option<usize>,
}

/// Pins the first two shards to a node, retrying until the cluster accepts that.
pub(crate) async fn pin_shards(node: Arc<Node>, to: usize) {
    for shard in [0, 1].map(ShardId) {
        while !try_pin(&node, shard, &node_name(to)).await {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}

async fn try_pin(node: &Node, shard: ShardId, name: &str) -> bool {
    let target = {
        let table = node.metadata().table().read();
        table.nodes().find(|n| n.name == name).map(|n| n.id)
    };
    let pin = Command::Ring(Box::new(RingCommand::Pin {
        shard,
        node: target,
    }));
    target.is_some()
        && node
            .metadata()
            .propose(pin, Duration::from_secs(5))
            .await
            .is_ok_and(|proposed| proposed.outcome == CommandOutcome::Done)
}
