//! Tests of replica moves by a leader whose routing table is stale or wrong.

use super::damage::start_again;
use super::{CLUSTER_TIMEOUT, SHARD, difference, eventually, three_nodes, three_nodes_with};
use crate::node::Node;
use crate::testing::TestClient;
use futures::future::join_all;
use std::sync::Arc;
use warren_model::ring::RingCommand;
use warren_model::{Command, CommandOutcome};
use warren_node_shards::placement::placer::Placer;
use warren_storage::memory::Disk;
use warren_storage::{Space, Storage, Write};

async fn propose(node: &Node, command: Command) {
    let proposed = node.metadata().propose(command, CLUSTER_TIMEOUT).await;
    assert_eq!(proposed.unwrap().outcome, CommandOutcome::Done);
}

/// Waits until one of `nodes` has the shard's only replica, and returns its position.
async fn sole_replica(nodes: &[Arc<Node>]) -> usize {
    let is_alone = |node: &Arc<Node>| {
        node.shard_status(SHARD)
            .is_some_and(|status| !status.changing && status.voters == [node.id()])
    };
    eventually("one node has the shard", async || {
        nodes.iter().position(is_alone)
    })
    .await
}

/// Removes a queue from a stored routing table, and marks the table's checksum as unknown.
fn lose_queue(disk: &Disk, name: &[u8]) {
    let storage = disk.open();
    let state = storage.state();
    let keys = state
        .scan(Space::Table)
        .unwrap()
        .map(|record| record.unwrap().0);
    let lost = keys.filter(|key| key.windows(name.len()).any(|part| part == name));
    let mut writes = Vec::from_iter(lost.map(Write::Delete));
    writes.push(Write::Put("d".into(), vec![1].into()));
    state.write(Space::Table, writes).unwrap();
    state.sync().unwrap();
}

#[tokio::test]
async fn leader_without_lease_does_not_undo_a_move() {
    let nodes = three_nodes().await;
    join_all(nodes.iter().map(|node| node.metadata().shutdown())).await;
    let move_unknown_to_tables = async || {
        let leader = nodes
            .iter()
            .find(|node| node.placement.shards.is_sole_leader(SHARD))?;
        let moved = leader
            .placement
            .shards
            .set_replicas(SHARD, vec![leader.id()]);
        moved.await.ok().map(|()| leader.clone())
    };
    let leader = eventually("the shard has moved", move_unknown_to_tables).await;
    assert!(!Placer::starts_change(leader.placement.clone()).await);
    assert_eq!(leader.shard_status(SHARD).unwrap().voters, [leader.id()]);
}

#[tokio::test]
async fn drain_moves_sole_replica_off_node_with_outvoted_table() {
    let (mut nodes, mut disks) = three_nodes_with(1).await;
    let mut client = TestClient::open(&nodes[0]).await;
    client.declare("lost-queue").await;
    let one_replica = RingCommand::SetReplicas(1);
    propose(&nodes[0], Command::Ring(Box::new(one_replica))).await;
    let holder = sole_replica(&nodes).await;
    nodes.swap(holder, 2);
    disks.swap(holder, 2);
    nodes[2].shutdown().await;
    lose_queue(&disks[2], b"lost-queue");
    start_again(&mut nodes, &disks, 2).await;
    assert!(difference(&nodes[2]).await.is_outvoted);

    let (node, draining) = (nodes[2].id(), true);
    propose(&nodes[0], Command::DrainNode { node, draining }).await;
    sole_replica(&nodes[..2]).await;
}
