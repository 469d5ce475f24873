//! Tests of snapshot transfers to a lagging replica: throttling, resuming, and their cost to the
//! leader.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use warren_model::NodeId;

use super::cluster::{SHARD, ShardCluster, eventually};
use crate::{BlockingPool, ShardsConfig};

const ENTRIES: usize = 20;
const ENTRY_BYTES: usize = 50_000;
/// At this rate a part holds one entry.
const RATE: u64 = 250_000;

/// A shard whose leader has purged entries that one stopped replica lacks.
struct Backlog {
    world: ShardCluster,
    leader: u64,
    term: u64,
    lagging: u64,
}

async fn backlog(adjust: fn(&mut ShardsConfig)) -> Backlog {
    let mut world = ShardCluster::new();
    world.adjust = adjust;
    for node in [1, 2, 3] {
        world.start(node, Some(&[1, 2, 3])).await;
    }
    let (leader, term) = world.leader().await;
    let lagging = leader % 3 + 1;
    world.converged(&[1, 2, 3]).await;
    world.kill(lagging).await;
    for n in 0..ENTRIES {
        world
            .propose(&format!("{n} {}", "x".repeat(ENTRY_BYTES)))
            .await;
    }
    let last = world.seen(leader).last;
    world.at(leader).release(SHARD, last.unwrap());
    eventually("the log is purged", || {
        (world.at(leader).status(SHARD).unwrap().purged == last).then_some(())
    })
    .await;
    Backlog {
        world,
        leader,
        term,
        lagging,
    }
}

fn throttled(config: &mut ShardsConfig) {
    config.snapshot_bytes_per_second = RATE;
}

#[tokio::test(start_paused = true)]
async fn snapshot_is_throttled_while_proposals_continue() {
    let Backlog {
        mut world,
        leader,
        term,
        lagging,
    } = backlog(throttled).await;
    world.start(lagging, None).await;
    let began = Instant::now();
    while world.seen(lagging).installs == 0 {
        world.propose(&format!("{:?}", began.elapsed())).await;
        sleep(Duration::from_millis(100)).await;
        assert!(
            began.elapsed() < Duration::from_secs(20),
            "no snapshot was installed"
        );
    }
    let expected = Duration::from_secs((ENTRIES * ENTRY_BYTES) as u64 / RATE);
    assert!(began.elapsed() >= expected, "took {:?}", began.elapsed());
    world.converged(&[1, 2, 3]).await;
    assert_eq!(world.leader().await, (leader, term));
}

#[tokio::test(start_paused = true)]
async fn snapshot_resumes_after_broken_link() {
    let Backlog {
        mut world,
        leader,
        term,
        lagging,
    } = backlog(throttled).await;
    world
        .net
        .set_extra_latency(NodeId(lagging), Duration::from_millis(20));
    world.start(lagging, None).await;
    // The first break loses a reply, and the second a part.
    for (records, delay_ms) in [(5, 0), (10, 100)] {
        eventually("the transfer advances", || {
            (world.seen(lagging).staged_records >= records).then_some(())
        })
        .await;
        sleep(Duration::from_millis(delay_ms)).await;
        world.isolate(lagging);
        sleep(Duration::from_secs(3)).await;
        world.net.heal();
    }
    world.converged(&[1, 2, 3]).await;
    let seen = world.seen(lagging);
    assert_eq!((seen.installs, seen.staged_records), (1, ENTRIES + 1));
    assert_eq!(world.leader().await, (leader, term));
}

#[tokio::test(start_paused = true)]
async fn snapshot_starts_over_after_receiver_restarts() {
    let Backlog {
        mut world, lagging, ..
    } = backlog(throttled).await;
    world.start(lagging, None).await;
    eventually("the transfer advances", || {
        (world.seen(lagging).staged_records >= 5).then_some(())
    })
    .await;
    world.power_off(lagging).await;
    world.start(lagging, None).await;
    assert_eq!(world.converged(&[1, 2, 3]).await.len(), ENTRIES);
}

#[tokio::test(start_paused = true)]
async fn staged_snapshot_is_kept_during_slow_transfer_and_abandoned_without_leader() {
    let Backlog {
        mut world, lagging, ..
    } = backlog(|config| config.snapshot_bytes_per_second = ENTRY_BYTES as u64 / 100).await;
    world.start(lagging, None).await;
    sleep(Duration::from_secs(120)).await;
    let seen = world.seen(lagging);
    assert!(seen.staged_records > 0 && seen.installs == 0);
    assert_eq!(seen.abandoned_snapshots, 0);
    world.isolate(lagging);
    sleep(Duration::from_secs(70)).await;
    assert_eq!(world.seen(lagging).abandoned_snapshots, 1);
}

#[tokio::test(start_paused = true)]
async fn leader_holds_no_snapshot_for_node_that_stays_down() {
    let Backlog {
        mut world,
        leader,
        lagging,
        ..
    } = backlog(throttled).await;
    sleep(Duration::from_secs(60)).await;
    let seen = world.seen(leader);
    assert!(seen.snapshots <= 1, "created {} snapshots", seen.snapshots);
    assert_eq!(seen.open_snapshots.strong_count(), 0);

    // An interrupted transfer is given up too.
    world.start(lagging, None).await;
    eventually("the transfer advances", || {
        (world.seen(lagging).staged_records >= 5).then_some(())
    })
    .await;
    world.kill(lagging).await;
    assert_eq!(world.seen(leader).open_snapshots.strong_count(), 1);
    sleep(Duration::from_secs(60)).await;
    assert_eq!(world.seen(leader).open_snapshots.strong_count(), 0);
}

#[tokio::test(start_paused = true)]
async fn snapshot_is_not_read_on_raft_thread() {
    let Backlog {
        mut world,
        leader,
        lagging,
        ..
    } = backlog(|config| config.blocking = BlockingPool::Threads).await;
    world.start(lagging, None).await;
    world.converged(&[1, 2, 3]).await;
    let readers = world.seen(leader).snapshot_readers.lock().clone();
    assert!(readers.len() > ENTRIES);
    assert!(!readers.contains(&std::thread::current().id()));
}
