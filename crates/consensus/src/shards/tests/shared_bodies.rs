//! Appends that refer to shared bodies, which arrive early, late or never.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use warren_transport::TrafficClass;

use super::cluster::{SHARD, ShardCluster, eventually, ids};
use crate::raft::shared_bodies::tests::{new_cache, publish};

const NODES: [u64; 3] = [1, 2, 3];
const BODY_BYTES: usize = 100_000;

/// Proposes an entry whose body the leader believes all nodes to have, and a small entry after it.
/// The followers receive the body after `delay`, if at all. Returns the copies that appends carried,
/// and the misses that the leader counted.
async fn copies_and_misses(delay: Option<Duration>) -> (usize, u64) {
    let mut world = ShardCluster::new();
    world.adjust = |config| config.bodies = Arc::new(new_cache());
    for node in NODES {
        world.start(node, Some(&NODES)).await;
    }
    world.propose("first").await;
    world.converged(&NODES).await;
    let (leader, term) = world.leader().await;
    let body = vec![7; BODY_BYTES];
    let cache_at = |node| publish(world.at(node).bodies(), (SHARD, 1), &body, &ids(&NODES));
    let before = world.net.bytes(TrafficClass::Shard);
    let payloads = [cache_at(leader), Bytes::from_static(b"last")];
    for payload in &payloads {
        assert!(
            world
                .at(leader)
                .propose(SHARD, term, std::slice::from_ref(payload))
        );
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    if let Some(delay) = delay {
        tokio::time::sleep(delay).await;
        for node in NODES {
            cache_at(node);
        }
    }
    for node in NODES {
        eventually("both entries are applied in order", || {
            let applied = world.seen(node).entries.into_iter().map(|entry| entry.2);
            applied
                .collect::<Vec<_>>()
                .ends_with(&payloads)
                .then_some(())
        })
        .await;
    }
    assert_eq!(world.leader().await, (leader, term));
    let copies = (world.net.bytes(TrafficClass::Shard) - before) / BODY_BYTES;
    assert_eq!(
        world.at(leader).bodies().omitted_bytes(),
        2 * BODY_BYTES as u64
    );
    (copies, world.at(leader).bodies().misses())
}

#[tokio::test(start_paused = true)]
async fn append_waits_for_a_late_body() {
    let delay = Some(Duration::from_millis(100));
    assert_eq!(copies_and_misses(delay).await, (0, 0));
}

#[tokio::test(start_paused = true)]
async fn leader_resends_whole_entries_if_a_body_never_arrives() {
    assert_eq!(copies_and_misses(None).await, (2, 2));
}
