//! Tests with slow disks, which must slow a shard down without costing it its leader.

use std::time::Duration;

use tokio::time::Instant;
use warren_model::NodeId;

use super::cluster::{SHARD, ShardCluster, bytes, eventually};

async fn cluster_with_sync_delay(sync: Duration) -> ShardCluster {
    let world = ShardCluster::bootstrapped(&[1, 2, 3]).await;
    for node in world.nodes.values() {
        node.disk.set_sync_delay(sync);
    }
    world
}

/// Proposes and releases entries continuously like a busy shard, and asserts that the leader does
/// not change. Returns the number of entries that the leader applied.
async fn run_load(world: &ShardCluster, duration: Duration) -> usize {
    let (leader, term) = world.leader().await;
    let before = world.seen(leader).entries.len();
    let until = Instant::now() + duration;
    while Instant::now() < until {
        let taken = world.at(leader).propose(SHARD, term, &[bytes("more")]);
        assert!(taken, "leadership was lost");
        for node in world.running() {
            if let Some(last) = world.seen(node).last {
                world.at(node).release(SHARD, last.saturating_sub(5));
            }
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(world.leader().await, (leader, term));
    world.seen(leader).entries.len() - before
}

/// Returns a node other than `old` that leads in a term after `term`.
fn next_leader(world: &ShardCluster, old: u64, term: u64) -> Option<u64> {
    let leads = |node: &u64| world.leading(*node).is_some_and(|newer| newer > term);
    let running = world.running().into_iter();
    running.filter(|node| *node != old).find(leads)
}

#[tokio::test(start_paused = true)]
async fn slow_disks_do_not_cause_elections() {
    for sync in [80, 150, 300].map(Duration::from_millis) {
        let mut world = cluster_with_sync_delay(sync).await;
        let applied = run_load(&world, Duration::from_secs(10)).await;
        assert!(applied > 500, "{applied} applied");
        // After the leader dies, a successor is elected promptly and stays leader.
        let (leader, term) = world.leader().await;
        world.kill(leader).await;
        let killed = Instant::now();
        eventually("another node leads", || next_leader(&world, leader, term)).await;
        let took = killed.elapsed();
        println!("with syncs of {sync:?} another leads after {took:?}");
        assert!(took < Duration::from_millis(500) + sync * 12, "{took:?}");
        run_load(&world, Duration::from_secs(5)).await;
    }
}

/// A follower acknowledges heartbeats ahead of openraft, and must still refuse other candidates
/// during the lease.
#[tokio::test(start_paused = true)]
async fn old_leader_lease_ends_before_successor_leads() {
    let lease = Duration::from_millis(200);
    let world = cluster_with_sync_delay(Duration::from_millis(150)).await;
    for round in 0..10 {
        run_load(&world, Duration::from_millis(300)).await;
        let (old, term) = world.leader().await;
        // The third node has no leader; for a while only the second acknowledges the old one.
        let (second, third) = (old % 3 + 1, (old + 1) % 3 + 1);
        world.net.cut(NodeId(old), NodeId(third));
        tokio::time::sleep(Duration::from_millis(250 + round * 17)).await;
        assert!(world.at(old).has_leader_lease(SHARD, lease));
        world.net.cut(NodeId(old), NodeId(second));
        eventually("another node leads", || {
            let next = next_leader(&world, old, term);
            let has_lease = world.at(old).has_leader_lease(SHARD, lease);
            assert!(
                next.is_none() || !has_lease,
                "round {round}: two leaders at once"
            );
            next
        })
        .await;
        world.net.heal();
    }
}

#[tokio::test(start_paused = true)]
async fn release_without_new_entries_still_checkpoints() {
    let world = cluster_with_sync_delay(Duration::ZERO).await;
    let (leader, _) = world.leader().await;
    for payload in ["first", "second"] {
        world.propose(payload).await;
        let last = world.seen(leader).last;
        world.at(leader).release(SHARD, 1);
        eventually("the state is checkpointed", || {
            let status = world.at(leader).status(SHARD).unwrap();
            (status.checkpointed >= last).then_some(())
        })
        .await;
    }
}

/// The followers' disks commit an entry, so the leader applies it before it is on its own disk.
#[tokio::test(start_paused = true)]
async fn checkpoint_waits_for_covered_entries_to_sync() {
    let sync = Duration::from_millis(150);
    let world = cluster_with_sync_delay(Duration::ZERO).await;
    let (leader, term) = world.leader().await;
    world.nodes[&leader].disk.set_sync_delay(sync);
    let (proposed, before) = (Instant::now(), world.seen(leader).last);
    assert!(world.at(leader).propose(SHARD, term, &[bytes("slow")]));
    let applied = || Some(world.seen(leader).last).filter(|last| *last > before);
    let last = eventually("the entry is applied", applied).await;
    assert!(proposed.elapsed() < sync / 2);
    world.at(leader).release(SHARD, 1);
    eventually("the state is checkpointed", || {
        let status = world.at(leader).status(SHARD).unwrap();
        (status.checkpointed >= last).then_some(())
    })
    .await;
    assert!(proposed.elapsed() >= sync, "{:?}", proposed.elapsed());
}
