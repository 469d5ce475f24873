//! Tests that a new in-memory queue avoids the incarnations that the routing table still shows as up,
//! but that are about to be marked down.

use super::{eventually, three_nodes};
use crate::node::Node;
use crate::testing::{self, TestClient};
use std::collections::BTreeSet;
use std::sync::Arc;
use warren_amqp091::OwnedTable;
use warren_model::command::{DeclareQueue, QueueLocation};
use warren_model::{Incarnation, NodeId, ShardId};

/// Returns the location that `node` would give to a new in-memory queue.
fn locate(node: &Node, name: String, locator: Option<&str>) -> Option<QueueLocation> {
    let argument = locator.map(|locator| ("x-queue-leader-locator", locator));
    let queue = DeclareQueue {
        vhost: "/".into(),
        name,
        durable: false,
        exclusive: false,
        auto_delete: true,
        server_named: false,
        arguments: OwnedTable::from_iter(argument).to_bytes(),
        session: node.cluster.local.own_session(),
        location: QueueLocation::Shard(ShardId(0)),
    };
    node.locate_new_queue(&node.metadata().table().read(), &queue)
}

/// Returns the nodes over which `node` would spread balanced queues.
fn balanced_hosts(node: &Node) -> BTreeSet<NodeId> {
    let host = |number| match locate(node, format!("q{number}"), Some("balanced"))? {
        QueueLocation::Node(host, _) => Some(host),
        QueueLocation::Shard(_) => None,
    };
    (0..100).filter_map(host).collect()
}

async fn three_hosts() -> Vec<Arc<Node>> {
    let nodes = three_nodes().await;
    let all_are_chosen = async || (balanced_hosts(&nodes[0]).len() == 3).then_some(());
    eventually("all nodes get queues", all_are_chosen).await;
    nodes
}

/// Waits until the first node avoids the third, which must happen before the table tells it to.
async fn assert_third_is_avoided_while_up(nodes: &[Arc<Node>]) {
    let third = nodes[2].id();
    let is_avoided = async || (!balanced_hosts(&nodes[0]).contains(&third)).then_some(());
    eventually("the third node gets no queues", is_avoided).await;
    let table = nodes[0].metadata().table().read();
    assert!(table.node(third).unwrap().up && !table.is_lagging(third));
}

#[tokio::test]
async fn balanced_queues_avoid_stopping_node() {
    let nodes = three_hosts().await;
    // A client that ignores the close delays the shutdown.
    let _client = TestClient::open(&nodes[2]).await;
    let stopping = nodes[2].clone();
    tokio::spawn(async move { stopping.shutdown().await });
    assert_third_is_avoided_while_up(&nodes).await;
    assert!(nodes[0].cluster.linked_peers().contains(&nodes[2].id()));
    assert!(!balanced_hosts(&nodes[2]).contains(&nodes[2].id()));
}

#[tokio::test]
async fn balanced_queues_avoid_unlinked_node() {
    let nodes = three_hosts().await;
    nodes[2].cluster.transport().unwrap().shutdown().await;
    assert_third_is_avoided_while_up(&nodes).await;
}

#[tokio::test]
async fn new_queues_avoid_previous_incarnation_of_declaring_node() {
    let node = testing::start().await;
    let locations = || [None, Some("balanced")].map(|locator| locate(&node, "q".into(), locator));
    let previous = node.cluster.incarnation();
    assert_eq!(
        locations(),
        [Some(QueueLocation::Node(node.id(), previous)); 2]
    );
    // As after a restart, until the node is marked up again.
    let local = &node.cluster.local;
    local.set_incarnation(Incarnation(previous.0 + 1));
    assert_eq!(locations(), [None; 2]);
}
