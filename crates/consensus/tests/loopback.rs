//! Tests three metadata group members over the real transport on loopback, with simulated disks, in
//! real time.
#![allow(clippy::unwrap_used, missing_docs)]

mod common;

use std::sync::Arc;
use std::time::Duration;

use common::{Loopback, MetadataNode, declare};
use warren_model::CommandOutcome;
use warren_storage::memory::Disk;

const TIMEOUT: Duration = Duration::from_secs(30);

async fn declared_everywhere(nodes: &[MetadataNode], at: usize, name: &str) {
    let proposed = nodes[at]
        .metadata
        .propose(declare(name), TIMEOUT)
        .await
        .unwrap();
    assert!(
        matches!(
            proposed.outcome,
            CommandOutcome::Queue { created: true, .. }
        ),
        "{proposed:?}"
    );
    for node in nodes {
        // On a busy machine a node may briefly lose its lease. It then does not route, so it need
        // not have the queue yet.
        if node.metadata.may_route() {
            assert!(
                node.metadata.table().read().queue("/", name).is_some(),
                "{name} is missing at {:?}",
                node.metadata
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn declares_are_visible_everywhere_and_survive_leader_failure() {
    let mut nodes = Loopback::new()
        .start_metadata(|_| Arc::new(Disk::new().open()))
        .await;
    for n in 0..60 {
        declared_everywhere(&nodes, n % 3, &format!("q{n}")).await;
    }
    let leader = nodes[0].metadata.status().leader.unwrap();
    let at = nodes
        .iter()
        .position(|node| node.metadata.status().node == leader)
        .unwrap();
    let old = nodes.remove(at);
    // Simulate a crash: the leader does not announce its shutdown to the group.
    old.transport.shutdown().await;
    for n in 60..90 {
        declared_everywhere(&nodes, n % 2, &format!("q{n}")).await;
    }
    assert!(
        !old.metadata.may_route(),
        "the old leader was disconnected for longer than its lease"
    );
    for node in &nodes {
        assert_ne!(node.metadata.status().leader, Some(leader));
        assert_eq!(node.metadata.table().read().queue_count(), 90);
        node.metadata.shutdown().await;
        node.transport.shutdown().await;
    }
    old.metadata.shutdown().await;
}
