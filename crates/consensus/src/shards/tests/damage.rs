//! Tests of shards whose logs have damaged entries.

use std::time::Duration;

use tokio::time::sleep;
use warren_model::NodeId;

use super::cluster::{SHARD, ShardCluster, eventually, ids, texts};
use crate::RepairOutcome;
use crate::raft::log::group_of;

const ALL: [u64; 3] = [1, 2, 3];
const ENTRIES: usize = 20;

async fn fill(world: &ShardCluster) -> u64 {
    for n in 0..ENTRIES {
        world.propose(&n.to_string()).await;
    }
    let running = world.running();
    world.converged(&running).await;
    // The followers may have applied entries that are not durable yet.
    sleep(Duration::from_millis(10)).await;
    world.seen(running[0]).last.unwrap()
}

fn flip(world: &ShardCluster, node: u64, index: u64) {
    let disk = &world.nodes[&node].disk;
    assert!(disk.flip_entry(group_of(SHARD), index + 1, 12, 1));
}

async fn repair(world: &ShardCluster, node: u64) -> RepairOutcome {
    let mut peers = world.running();
    peers.retain(|peer| *peer != node);
    world
        .at(node)
        .repair_log(SHARD, &ids(&peers))
        .await
        .unwrap()
}

async fn release(world: &ShardCluster, node: u64, through: u64) {
    world.at(node).release(SHARD, through);
    let log = world.nodes[&node].log.clone().unwrap();
    eventually("the log is purged", || {
        (log.bounds(group_of(SHARD)).unwrap().purged_through == through + 1).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn closed_replicas_repair_each_other_without_leader() {
    let mut world = ShardCluster::bootstrapped(&ALL).await;
    let last = fill(&world).await;
    // Each entry is intact on one node, and each node lacks the successor of another's damage.
    let damaged = [
        (1, vec![0, 5, 6, 9, last]),
        (2, vec![1, 6, 7, 10, last]),
        (3, vec![0, 1, 5, 7, 8, last - 1]),
    ];
    for (node, indexes) in &damaged {
        world.kill(*node).await;
        for index in indexes {
            flip(&world, *node, *index);
        }
    }
    for node in ALL {
        world.start(node, None).await;
        assert!(!world.at(node).is_open(SHARD));
    }
    for node in ALL.into_iter().cycle().take(9) {
        repair(&world, node).await;
    }
    for node in ALL {
        assert_eq!(world.nodes[&node].disk.damaged_entries(), []);
        world.reopen(node).await;
    }
    world.propose("end").await;
    assert_eq!(world.converged(&ALL).await.len(), ENTRIES + 1);
}

#[tokio::test(start_paused = true)]
async fn entry_of_other_term_is_not_taken_for_damaged_one() {
    let mut world = ShardCluster::bootstrapped(&ALL).await;
    let last = fill(&world).await;
    let (old, term) = world.leader().await;
    world.isolate(old);
    for _ in 0..3 {
        assert!(world.at(old).propose(SHARD, term, &["lost".into()]));
    }
    sleep(Duration::from_millis(10)).await;
    world.kill(old).await;
    world.net.heal();
    fill(&world).await;
    flip(&world, old, last + 2);
    world.start(old, None).await;
    let outcome = repair(&world, old).await;
    assert_eq!((outcome.repaired, outcome.missing.len()), (0, 1));

    let successor = outcome.successor.unwrap();
    let discarded = world
        .at(old)
        .discard_damaged_tail(SHARD, None, &outcome.missing, successor);
    assert_eq!(discarded.await.unwrap(), Some(last + 2));
    world.reopen(old).await;
    assert!(!texts(&world.converged(&ALL).await).contains(&"lost".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn replica_that_discarded_entries_elects_no_log_without_them() {
    let mut world = ShardCluster::bootstrapped(&ALL).await;
    let (leader, _) = world.leader().await;
    let (damaged, behind) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    fill(&world).await;
    world.kill(behind).await;
    let last = fill(&world).await;
    release(&world, leader, last).await;
    world.kill(damaged).await;
    flip(&world, damaged, 5);
    world.start(damaged, None).await;
    let outcome = repair(&world, damaged).await;
    assert_eq!(outcome.successor, Some(NodeId(leader)));

    world.start(behind, None).await;
    world.net.cut(NodeId(leader), NodeId(behind));
    let discard = |successor| {
        world
            .at(damaged)
            .discard_damaged_tail(SHARD, None, &outcome.missing, NodeId(successor))
    };
    assert_eq!(discard(behind).await.unwrap(), None);
    assert_eq!(discard(leader).await.unwrap(), Some(5));
    world.kill(leader).await;
    world.reopen(damaged).await;
    sleep(Duration::from_secs(5)).await;
    assert_eq!([damaged, behind].map(|node| world.leading(node)), [None; 2]);

    world.net.heal();
    world.start(leader, None).await;
    world.leader().await;
    assert_eq!(world.converged(&ALL).await.len(), 2 * ENTRIES);
}

#[tokio::test(start_paused = true)]
async fn replica_that_purged_damaged_entry_adopts_later_ones_and_refills_its_peer() {
    let mut world = ShardCluster::bootstrapped(&[1, 2]).await;
    let last = fill(&world).await;
    let (damaged, term) = world.leader().await;
    let behind = 3 - damaged;
    release(&world, behind, last).await;
    world.kill(behind).await;
    for _ in 0..3 {
        assert!(world.at(damaged).propose(SHARD, term, &["later".into()]));
    }
    sleep(Duration::from_millis(10)).await;
    world.kill(damaged).await;
    flip(&world, damaged, 5);
    world.start(damaged, None).await;
    world.start(behind, None).await;
    sleep(Duration::from_secs(2)).await;
    let outcome = repair(&world, damaged).await;
    assert_eq!((outcome.missing.len(), outcome.successor), (1, None));

    for expected in [3, 0] {
        let adopted = world.at(behind).adopt_entries(SHARD, NodeId(damaged));
        assert_eq!(adopted.await.unwrap(), expected);
        assert_eq!(world.at(behind).is_open(SHARD), expected == 0);
        world.reopen(behind).await;
    }
    let successor = repair(&world, damaged).await.successor.unwrap();
    let discarded =
        world
            .at(damaged)
            .discard_damaged_tail(SHARD, None, &outcome.missing, successor);
    assert_eq!(discarded.await.unwrap(), Some(5));
    world.reopen(damaged).await;
    world.propose("end").await;
    assert_eq!(world.converged(&[1, 2]).await.len(), ENTRIES + 4);
}

#[tokio::test(start_paused = true)]
async fn removed_replica_does_not_stand_in_for_discarded_entries() {
    let mut world = ShardCluster::bootstrapped(&ALL).await;
    let last = fill(&world).await;
    let (damaged, term) = world.leader().await;
    let (behind, removed) = (damaged % 3 + 1, (damaged + 1) % 3 + 1);
    release(&world, removed, last).await;
    world.kill(removed).await;
    let voters = [damaged, behind];
    world.start(4, None).await;
    // A log with the second change proves that the removal is committed.
    for replicas in [ids(&voters), ids(&[damaged, behind, 4])] {
        let changed = world.at(damaged).set_replicas(SHARD, replicas);
        changed.await.unwrap();
    }
    world.kill(4).await;
    world.kill(behind).await;
    assert!(world.at(damaged).propose(SHARD, term, &["later".into()]));
    sleep(Duration::from_millis(10)).await;
    world.kill(damaged).await;
    flip(&world, damaged, 5);
    world.start(damaged, None).await;
    world.start(removed, None).await;
    sleep(Duration::from_secs(2)).await;
    let adopted = world.at(removed).adopt_entries(SHARD, NodeId(damaged));
    assert!(adopted.await.unwrap() > 0);
    world.reopen(removed).await;
    sleep(Duration::from_secs(2)).await;
    let outcome = repair(&world, damaged).await;
    assert_eq!((outcome.missing.len(), outcome.successor), (1, None));

    world.kill(removed).await;
    world.start(behind, None).await;
    assert_eq!(repair(&world, damaged).await.repaired, 1);
    world.reopen(damaged).await;
    world.propose("end").await;
    assert_eq!(world.converged(&voters).await.len(), ENTRIES + 2);
}

#[tokio::test(start_paused = true)]
async fn sole_replica_opens_with_damaged_applied_entries_and_purges_them() {
    let mut world = ShardCluster::bootstrapped(&[1]).await;
    let last = fill(&world).await;
    release(&world, 1, 2).await;
    world.kill(1).await;
    for index in [3, 6, last] {
        flip(&world, 1, index);
    }
    world.start(1, None).await;
    world.propose("end").await;
    assert_eq!(world.seen(1).entries.len(), ENTRIES + 1);
    assert!(world.at(1).read(SHARD, 4).unwrap().is_some());
    release(&world, 1, 6).await;
    release(&world, 1, last).await;
    assert_eq!(world.at(1).with_damaged_log(), []);
}

#[tokio::test(start_paused = true)]
async fn replication_pauses_at_damaged_entry_until_it_is_repaired_or_purged() {
    for is_repaired in [true, false] {
        let mut world = ShardCluster::bootstrapped(&ALL).await;
        let (leader, term) = world.leader().await;
        let lagging = leader % 3 + 1;
        world.kill(lagging).await;
        let last = fill(&world).await;
        flip(&world, leader, last - 5);
        world.start(lagging, None).await;
        eventually("the entries before the damaged one have arrived", || {
            (world.at(lagging).status(SHARD)?.last_log == Some(last - 6)).then_some(())
        })
        .await;
        world.propose("meanwhile").await;
        match is_repaired {
            true => assert_eq!(repair(&world, leader).await.repaired, 1),
            false => release(&world, leader, last).await,
        }
        assert_eq!(world.converged(&ALL).await.len(), ENTRIES + 1);
        assert_eq!(world.leader().await, (leader, term));
        assert_eq!(world.seen(lagging).installs, u64::from(!is_repaired));
    }
}

#[tokio::test(start_paused = true)]
async fn applying_waits_for_repair() {
    let mut world = ShardCluster::bootstrapped(&ALL).await;
    let last = fill(&world).await;
    let follower = world.leader().await.0 % 3 + 1;
    world.kill(follower).await;
    world.start(follower, None).await;
    flip(&world, follower, last - 5);
    world.propose("meanwhile").await;
    eventually("the damage is found", || {
        (world.at(follower).with_damaged_log() == [SHARD]).then_some(())
    })
    .await;
    assert!(world.seen(follower).last < Some(last - 5));
    assert_eq!(repair(&world, follower).await.repaired, 1);
    assert_eq!(world.converged(&ALL).await.len(), ENTRIES + 1);
}

#[tokio::test(start_paused = true)]
async fn only_a_closed_sole_voter_replays_its_log_without_lost_entries() {
    for nodes in [&[1][..], &ALL] {
        let mut world = ShardCluster::bootstrapped(nodes).await;
        let last = fill(&world).await;
        let replay = |world: &ShardCluster, is_sole_founder, is_lost| {
            let (mut lost, start) = (Vec::new(), (None, is_sole_founder));
            let apply = |index, entry: Option<&[u8]>| {
                lost.extend(entry.is_none().then_some(index));
                Ok(())
            };
            let position = world
                .at(1)
                .replay_sole_replica(SHARD, start, |_, _| is_lost, apply);
            let (end, _) = crate::offline::checkpointed_entry(&position.ok()?)?;
            Some((lost, end))
        };
        assert_eq!(replay(&world, true, true), None);
        world.kill(1).await;
        flip(&world, 1, 5);
        flip(&world, 1, last);
        world.start(1, None).await;
        assert_eq!(replay(&world, false, false), None);
        let expected = (nodes.len() == 1).then(|| (vec![5, last], last));
        assert_eq!(replay(&world, false, true), expected);
        flip(&world, 1, 0);
        assert_eq!(replay(&world, false, true), None);
        assert_eq!(replay(&world, true, true), Some((vec![0, 5, last], last)));
    }
}
