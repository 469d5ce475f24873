//! Tests of whole nodes whose data is incomplete or differs from their peers'.

mod damage;
mod new_queues;
mod placement;

use crate::admin::nodes::integrity::DifferingState;
use crate::node::{Node, NodeError};
use crate::recovery::supervisor::{RecoveryEvent, RecoveryHost};
use crate::testing::{self, TestClient};
use futures::future::join_all;
use std::net::UdpSocket;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use warren_consensus::StateSample;
use warren_model::ShardId;
use warren_node_core::config::{Config, Runtimes, Settings};
use warren_node_shards::worker::ShardMessage;
use warren_queue::entry::{EntryBuilder, MessageSpan};
use warren_storage::memory::Disk;
use warren_storage::{Space, Storage, Write};
use warren_transport::{PeerAddress, RoundTripMax, TokioNetwork};

const SHARD: ShardId = ShardId(0);
/// Longer than for a single node, because one lost lease can start a backoff of many seconds.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(60);
/// Three unoptimized nodes share one thread. On a busy machine, the default timers would spend its
/// time on heartbeats, and leases would expire before their renewal.
const ROUND_TRIP_MAX_MS: u64 = 200;

struct HealthyHost;

impl RecoveryHost for HealthyHost {
    fn has_quarantined_data(&self) -> bool {
        false
    }

    fn has_space_to_restart(&self) -> bool {
        true
    }
}

async fn start_on(disk: &Disk, config: Config) -> Result<Arc<Node>, NodeError> {
    let network = Arc::new(TokioNetwork::default());
    Node::start(config, Arc::new(disk.open()), network, Runtimes::current(1)).await
}

async fn eventually<T>(description: &str, mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let until = Instant::now() + CLUSTER_TIMEOUT;
    loop {
        if let Some(value) = check().await {
            return value;
        }
        assert!(Instant::now() < until, "timed out: {description}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Starts three nodes with one shard, and waits until any of them may be stopped.
async fn three_nodes() -> Vec<Arc<Node>> {
    three_nodes_with(1).await.0
}

/// Like [`three_nodes`], and also returns their disks.
async fn three_nodes_with(shards: u16) -> (Vec<Arc<Node>>, [Disk; 3]) {
    let base = testing::config();
    let sockets = ["a", "b", "c"].map(|name| (name, UdpSocket::bind("127.0.0.1:0").unwrap()));
    let peers = sockets.map(|(name, socket)| PeerAddress {
        name: name.into(),
        address: socket.local_addr().unwrap().to_string(),
    });
    let (mut nodes, disks) = (Vec::new(), [(); 3].map(|()| Disk::new()));
    for (peer, disk) in peers.iter().zip(&disks) {
        let config = Config {
            name: peer.name.clone(),
            bind: peer.address.parse().unwrap(),
            address: peer.address.clone(),
            peers: peers.to_vec(),
            tls: base.tls.clone(),
            shards,
            settings: Settings {
                round_trip_max: RoundTripMax::from_millis(ROUND_TRIP_MAX_MS).unwrap(),
                ..Settings::default()
            },
            ..testing::config()
        };
        nodes.push(start_on(disk, config).await.unwrap());
    }
    for node in &nodes {
        let is_redundant = async || {
            let has_replica = node.shard_status(SHARD).is_some() && node.metadata().may_route();
            (has_replica && node.placement().has_quorum_without_self().await).then_some(())
        };
        eventually("the cluster is redundant", is_redundant).await;
    }
    (nodes, disks)
}

/// Publishes three messages, and returns the followers once all replicas have applied them.
async fn fill_queue(nodes: &[Arc<Node>]) -> Vec<&Arc<Node>> {
    let mut client = TestClient::open(&nodes[0]).await;
    client.declare("q").await;
    client.publish("q", 4).await;
    assert!(client.get("q").await);
    let are_equal = async || {
        let samples = join_all(nodes.iter().map(|node| node.workers.checksums(SHARD))).await;
        let newest = |samples: &Vec<StateSample>| samples.first().copied();
        let is_equal = |other| newest(other) == newest(&samples[0]);
        samples.iter().all(is_equal).then_some(())
    };
    eventually("all replicas are equal", are_equal).await;
    let follows = |node: &&Arc<Node>| node.shard_status(SHARD).unwrap().leading.is_none();
    nodes.iter().filter(follows).collect()
}

/// Removes a message from one replica alone, as a bug in applying its last entry would.
fn lose_message(node: &Node, position: u64) {
    let queue = node.metadata().table().read().queue("/", "q").unwrap().id;
    let mut entry = EntryBuilder::default();
    entry.removed(&MessageSpan {
        queue,
        position,
        count: 1,
    });
    node.workers
        .send_to_shard(SHARD, ShardMessage::Diverge(entry.take()));
}

async fn publish_one_more(node: &Arc<Node>) {
    let mut client = TestClient::open(node).await;
    client.publish("q", 1).await;
    client.declare("q").await;
}

async fn difference(node: &Node) -> DifferingState {
    let found = async || node.admin().integrity().differences.pop();
    eventually("a difference is reported", found).await
}

#[tokio::test]
async fn outvoted_replica_is_quarantined_and_others_are_not() {
    let nodes = three_nodes().await;
    let wrong = fill_queue(&nodes).await[0];
    lose_message(wrong, 3);
    publish_one_more(wrong).await;
    let event = timeout(CLUSTER_TIMEOUT, wrong.wait_for_recovery(&HealthyHost)).await;
    let Ok(RecoveryEvent::Quarantine { reason }) = event else {
        panic!("{event:?}");
    };
    assert!(reason.contains("replica of shard 0 differs"), "{reason}");
    let found = difference(wrong).await;
    assert!(found.shard == Some(0) && found.is_outvoted, "{found:?}");
    for node in nodes.iter().filter(|node| node.id() != wrong.id()) {
        assert_eq!(node.storage_corruption(), None);
    }
}

#[tokio::test]
async fn replicas_without_majority_are_reported_and_kept() {
    let nodes = three_nodes().await;
    for (follower, position) in fill_queue(&nodes).await.into_iter().zip(3..) {
        lose_message(follower, position);
    }
    publish_one_more(&nodes[0]).await;
    for node in &nodes {
        let differs_from_both = async || {
            let found = node.admin().integrity().differences.pop();
            found.filter(|found| found.peers.len() == 2)
        };
        let found = eventually("the difference is reported", differs_from_both).await;
        assert!(!found.is_outvoted && node.storage_corruption().is_none());
    }
}

#[tokio::test]
async fn only_one_node_at_a_time_may_quarantine() {
    let nodes = three_nodes().await;
    let one_has_claim = async || {
        let claims = join_all(nodes.iter().map(|node| node.admin.claim_quarantine())).await;
        assert!(claims.iter().filter(|claim| **claim).count() <= 1);
        if claims.contains(&true) {
            return Some(());
        }
        nodes[0].admin.claim_quarantine().await.then_some(())
    };
    eventually("one node may quarantine", one_has_claim).await;
    let claims = join_all(nodes.iter().map(|node| node.admin.claim_quarantine())).await;
    assert!(claims.iter().filter(|claim| **claim).count() <= 1);
}

#[tokio::test]
async fn lost_incarnation_is_not_reused_and_lost_identity_is_corruption() {
    let (disk, config) = (Disk::new(), || testing::config());
    let delete = |key: &'static str| {
        let storage = disk.open();
        storage
            .state()
            .write(Space::Node, vec![Write::Delete(key.into())])
            .unwrap();
        storage.close().unwrap();
    };
    let first = start_on(&disk, config()).await.unwrap();
    assert!(first.metadata().wait_routable(CLUSTER_TIMEOUT).await);
    first.shutdown().await;

    delete("incarnation");
    let second = start_on(&disk, config()).await.unwrap();
    assert!(second.cluster.incarnation() > first.cluster.incarnation());
    second.shutdown().await;

    delete("identity");
    let error = start_on(&disk, config()).await.err().unwrap();
    assert!(error.corruption(&disk.open()).is_some(), "{error}");
}
