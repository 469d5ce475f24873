//! Tests of whole nodes with damaged Raft logs.

use super::{CLUSTER_TIMEOUT, HealthyHost, eventually, start_on, three_nodes_with};
use crate::node::Node;
use crate::recovery::supervisor::RecoveryEvent;
use crate::testing::TestClient;
use bytes::Bytes;
use futures::future::{join_all, select_all};
use std::net::UdpSocket;
use std::sync::Arc;
use tokio::time::timeout;
use warren_model::{FeatureLevel, ShardId};
use warren_node_core::config::Config;
use warren_storage::memory::Disk;
use warren_storage::{Space, Storage, Write};
use warren_transport::PeerAddress;

const METADATA_LOG: u64 = 0;
const QUEUES: [&str; 3] = ["first-queue", "second-queue", "third-queue"];

/// Starts successors of the stopped nodes from `first` on. They get new ports, because a stopped node
/// keeps its socket.
pub(super) async fn start_again(nodes: &mut [Arc<Node>], disks: &[Disk], first: usize) {
    let mut peers: Vec<_> = nodes
        .iter()
        .map(|node| PeerAddress {
            name: node.name().into(),
            address: node.config().address.clone(),
        })
        .collect();
    let sockets = [(); 3].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
    for (peer, socket) in peers.iter_mut().zip(sockets).skip(first) {
        peer.address = socket.local_addr().unwrap().to_string();
    }
    for ((node, disk), peer) in nodes.iter_mut().zip(disks).zip(&peers).skip(first) {
        let config = Config {
            bind: peer.address.parse().unwrap(),
            address: peer.address.clone(),
            peers: peers.clone(),
            ..node.config().clone()
        };
        *node = start_on(disk, config).await.unwrap();
    }
}

/// Restarts the nodes from `first` on, once all of them have asked for it.
async fn restart_on_request(nodes: &mut [Arc<Node>], disks: &[Disk], first: usize) {
    for node in &nodes[first..] {
        let event = timeout(CLUSTER_TIMEOUT, node.wait_for_recovery(&HealthyHost)).await;
        assert_eq!(event, Ok(RecoveryEvent::Restart));
    }
    join_all(nodes[first..].iter().map(Node::shutdown)).await;
    start_again(nodes, disks, first).await;
}

/// Declares [`QUEUES`], and returns the stored routing table from before that.
async fn declare_queues(nodes: &[Arc<Node>]) -> Vec<(Bytes, Bytes)> {
    let has_level = async || (nodes[0].cluster.level() == FeatureLevel::NEWEST).then_some(());
    eventually("the feature level has risen", has_level).await;
    let mut client = TestClient::open(&nodes[0]).await;
    let stored = nodes[0].storage.state().scan(Space::Table).unwrap();
    let earlier = stored.flatten().collect();
    for queue in QUEUES {
        client.declare(queue).await;
    }
    earlier
}

/// Damages the declaration of `queue` on a stopped node, and gives it an earlier table, as a crash
/// would. Returns the entry's Raft index.
fn damage_unapplied(disk: &Disk, queue: &str, table: &[(Bytes, Bytes)]) -> u64 {
    let storage = disk.open();
    let puts = table
        .iter()
        .cloned()
        .map(|(key, value)| Write::Put(key, value));
    let writes = [Write::DeleteAll].into_iter().chain(puts).collect();
    storage.state().write(Space::Table, writes).unwrap();
    let entries = storage.log().read(METADATA_LOG, 0, u64::MAX, usize::MAX);
    storage.close().unwrap();
    let mut entries = entries.unwrap().into_iter();
    let is_name = |bytes: &[u8]| bytes == queue.as_bytes();
    let declaration = entries.rfind(|entry| entry.bytes.windows(queue.len()).any(is_name));
    let index = declaration.unwrap().index;
    assert!(disk.flip_entry(METADATA_LOG, index, 12, 1));
    index - 1
}

async fn assert_routes_with_all_queues(node: &Node, disk: &Disk) {
    assert!(node.metadata().wait_routable(CLUSTER_TIMEOUT).await);
    let table = node.metadata().table().read();
    assert!(QUEUES.iter().all(|name| table.queue("/", name).is_some()));
    assert_eq!(
        (disk.damaged_entries(), node.storage_corruption()),
        (vec![], None)
    );
}

#[tokio::test]
async fn nodes_with_different_damaged_metadata_entries_repair_each_other() {
    let (mut nodes, disks) = three_nodes_with(1).await;
    let earlier = declare_queues(&nodes).await;
    join_all(nodes.iter().map(Node::shutdown)).await;
    for (disk, queue) in disks.iter().zip(QUEUES) {
        damage_unapplied(disk, queue, &earlier);
    }
    start_again(&mut nodes, &disks, 0).await;
    assert!(nodes[0].not_serving_reason().contains("damaged entry"));
    restart_on_request(&mut nodes, &disks, 0).await;
    for (node, disk) in nodes.iter().zip(&disks) {
        assert_routes_with_all_queues(node, disk).await;
    }
}

#[tokio::test]
async fn damaged_metadata_entry_that_peers_have_purged_is_replaced_by_snapshot() {
    let (mut nodes, disks) = three_nodes_with(1).await;
    let earlier = declare_queues(&nodes).await;
    nodes[2].shutdown().await;
    let index = damage_unapplied(&disks[2], QUEUES[1], &earlier);
    for peer in &nodes[..2] {
        let is_purged = async || {
            peer.metadata().purge_through(index).await.unwrap();
            let bounds = peer.storage.log().bounds(METADATA_LOG).unwrap();
            (bounds.purged_through > index).then_some(())
        };
        eventually("the peer has purged the entry", is_purged).await;
    }
    start_again(&mut nodes, &disks, 2).await;
    restart_on_request(&mut nodes, &disks, 2).await;
    assert_routes_with_all_queues(&nodes[2], &disks[2]).await;
}

#[tokio::test]
async fn nodes_with_corrupt_replicas_of_different_shards_do_not_wait_for_each_other() {
    let (mut nodes, disks) = three_nodes_with(2).await;
    join_all(nodes.iter().map(Node::shutdown)).await;
    for (disk, log) in disks.iter().zip([1, 2]) {
        assert!(disk.flip_record(log, "vote", 12, 1));
    }
    start_again(&mut nodes, &disks, 0).await;
    let events = nodes
        .iter()
        .map(|node| Box::pin(node.wait_for_recovery(&HealthyHost)));
    let (event, first, _) = timeout(CLUSTER_TIMEOUT, select_all(events)).await.unwrap();
    assert!(matches!(event, RecoveryEvent::Quarantine { .. }) && first < 2);
    // The other node has refilled its replica, so both shards keep a quorum.
    let other = &nodes[1 - first];
    assert!((0..2).all(|shard| other.shard_status(ShardId(shard)).is_some()));
}
