//! Tests of adding, replacing and removing replicas.

use std::time::Duration;

use warren_model::NodeId;
use warren_storage::StorageError;

use super::cluster::{SHARD, ShardCluster, eventually, ids, texts};
use crate::ChangeError;

async fn wait_for_voters(world: &ShardCluster, node: u64, expected: &[u64]) {
    eventually("the voters are as expected", || {
        let status = world.at(node).status(SHARD)?;
        (status.voters == ids(expected) && status.learners.is_empty() && !status.changing)
            .then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn replica_set_grows_and_is_fully_replaced() {
    let mut world = ShardCluster::bootstrapped(&[1]).await;
    for n in 0..20 {
        world.propose(&format!("m{n}")).await;
    }
    // Purge the log so that new replicas need a snapshot.
    world.at(1).release(SHARD, 10);
    for node in 2..=6 {
        world.start(node, None).await;
    }
    world
        .at(1)
        .set_replicas(SHARD, ids(&[1, 2, 3]))
        .await
        .unwrap();
    for node in 1..=3 {
        wait_for_voters(&world, node, &[1, 2, 3]).await;
    }
    world.propose("by three").await;
    world.converged(&[1, 2, 3]).await;
    // Node 1 is now one of three replicas and can be removed.
    let began = tokio::time::Instant::now();
    world
        .at(1)
        .set_replicas(SHARD, ids(&[4, 5, 6]))
        .await
        .unwrap();
    let (leader, term) = eventually("a new replica leads", || {
        let leading = (4..=6).filter_map(|node| Some((node, world.leading(node)?)));
        leading.max_by_key(|(_, term)| *term)
    })
    .await;
    println!("replaced in {:?}", began.elapsed());
    for node in 1..=3 {
        world.at(node).close(SHARD).await;
        assert!(!world.at(node).is_open(SHARD));
        assert_eq!(world.at(node).status(SHARD), None);
        assert_eq!(world.at(node).read(SHARD, 15), Err(StorageError::Closed));
    }
    assert!(world.at(leader).propose(SHARD, term, &["by others".into()]));
    eventually("the entry is applied", || {
        let entries = world.seen(leader).entries;
        (entries.last().unwrap().2 == "by others").then_some(())
    })
    .await;
    let entries = world.converged(&[4, 5, 6]).await;
    assert_eq!(entries.len(), 22);
    for node in 4..=6 {
        wait_for_voters(&world, node, &[4, 5, 6]).await;
    }
    // A former replica is added again, with an empty log.
    world.reopen(1).await;
    assert_eq!(world.at(1).read(SHARD, 15).unwrap(), None);
    let (leader, _) = world.leader_among(&[4, 5, 6]).await;
    world
        .at(leader)
        .set_replicas(SHARD, ids(&[1, leader]))
        .await
        .unwrap();
    let mut both = vec![1, leader];
    both.sort();
    for node in &both {
        wait_for_voters(&world, *node, &both).await;
    }
    let entries = world.converged(&both).await;
    assert_eq!(texts(&entries).last().unwrap(), "by others");
    // Its restarted log is still readable after a power loss.
    world.power_off(1).await;
    world.start(1, None).await;
    let (leader, term) = world.leader_among(&both).await;
    assert!(world.at(leader).propose(SHARD, term, &["by both".into()]));
    eventually("both replicas applied the entry", || {
        let has = |node: &u64| world.seen(*node).entries.last().unwrap().2 == "by both";
        both.iter().all(has).then_some(())
    })
    .await;
    world.converged(&both).await;
}

/// Returns three replicas, of which node 1 is powered off and node 3 leads.
async fn cluster_with_node_1_off() -> ShardCluster {
    let mut world = ShardCluster::bootstrapped(&[1, 2, 3]).await;
    world.propose("to all").await;
    world.power_off(1).await;
    let (leader, _) = world.leader_among(&[2, 3]).await;
    if leader == 2 {
        world.at(2).transfer(SHARD, NodeId(3)).await.unwrap();
    }
    world.leader_among(&[3]).await;
    world
}

/// Replaces node 2 with node 4, and commits an entry that node 1 lacks.
async fn replace_node_2(world: &mut ShardCluster) {
    world.start(4, None).await;
    world
        .at(3)
        .set_replicas(SHARD, ids(&[1, 3, 4]))
        .await
        .unwrap();
    world.propose("to the new ones").await;
    world.converged(&[3, 4]).await;
}

/// Asserts that nodes 1 and 2, a majority of the old replica set, elect no leader while the others
/// are off, and that no entry is lost when the others return.
async fn assert_old_majority_cannot_lead(mut world: ShardCluster) {
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!((world.leading(1), world.leading(2)), (None, None));
    for node in [3, 4] {
        world.start(node, None).await;
    }
    world.leader_among(&[1, 3, 4]).await;
    let entries = world.converged(&[1, 3, 4]).await;
    assert_eq!(texts(&entries).last().unwrap(), "to the new ones");
}

/// A removed replica has an empty log and would vote for any candidate. Together with a replica
/// that missed the change, it would form a majority of the old replica set.
#[tokio::test(start_paused = true)]
async fn removed_replica_does_not_elect_stale_candidate() {
    let mut world = cluster_with_node_1_off().await;
    replace_node_2(&mut world).await;
    world.at(2).close(SHARD).await;
    world.reopen(2).await;
    for node in [3, 4] {
        world.power_off(node).await;
    }
    world.start(1, None).await;
    assert_old_majority_cannot_lead(world).await;
}

#[tokio::test(start_paused = true)]
async fn invalid_replica_changes_are_refused() {
    let mut world = ShardCluster::bootstrapped(&[1, 2, 3]).await;
    let (leader, _) = world.leader().await;
    let other = leader % 3 + 1;
    assert_eq!(
        world.at(other).set_replicas(SHARD, ids(&[1])).await,
        Err(ChangeError::NotLeading {
            shard: SHARD,
            leader: Some(NodeId(leader))
        })
    );
    assert_eq!(
        world.at(leader).set_replicas(SHARD, Vec::new()).await,
        Err(ChangeError::NoReplicas { shard: SHARD })
    );
    let nowhere = warren_model::ShardId(9);
    assert_eq!(
        world.at(leader).set_replicas(nowhere, ids(&[1])).await,
        Err(ChangeError::NotOpen { shard: nowhere })
    );
    // Setting the current replica set has no effect.
    world
        .at(leader)
        .set_replicas(SHARD, ids(&[3, 2, 1, 2]))
        .await
        .unwrap();
    // Adding an unresponsive replica times out, and the next change removes it.
    let shards = world.at(leader).clone();
    let change = tokio::spawn(async move { shards.set_replicas(SHARD, ids(&[1, 2, 3, 9])).await });
    let error = change.await.unwrap().unwrap_err();
    assert!(matches!(error, ChangeError::TimedOut { .. }), "{error}");
    world.propose("goes on").await;
    let (leader, _) = world.leader().await;
    world
        .at(leader)
        .set_replicas(SHARD, ids(&[1, 2, 3]))
        .await
        .unwrap();
    for node in 1..=3 {
        wait_for_voters(&world, node, &[1, 2, 3]).await;
    }
    // A dead replica can be replaced.
    let dead = leader % 3 + 1;
    world.power_off(dead).await;
    world.start(4, None).await;
    let mut three: Vec<u64> = (1..=4).filter(|node| *node != dead).collect();
    three.sort();
    world
        .at(leader)
        .set_replicas(SHARD, ids(&three))
        .await
        .unwrap();
    for node in &three {
        wait_for_voters(&world, *node, &three).await;
    }
    world.propose("after").await;
    assert_eq!(texts(&world.converged(&three).await), ["goes on", "after"]);
}

/// A replica whose removal was interrupted by a power loss must not participate. Together with a
/// replica that missed the change, it would form a majority of the old replica set and lead without
/// the newer entries.
#[tokio::test(start_paused = true)]
async fn interrupted_removal_leaves_no_replica() {
    let mut interrupted = 0;
    for round in 0..12 {
        let mut world = cluster_with_node_1_off().await;
        let through = world.converged(&[2, 3]).await[0].0;
        world.at(2).release(SHARD, through);
        eventually("the state is checkpointed", || {
            let status = world.at(2).status(SHARD).unwrap();
            status.checkpointed.map(|_| ())
        })
        .await;
        replace_node_2(&mut world).await;
        let until = Duration::from_millis(round);
        let closed = tokio::time::timeout(until, world.at(2).close(SHARD)).await;
        interrupted += u32::from(closed.is_err());
        for node in [2, 3, 4] {
            world.power_off(node).await;
        }
        for node in [1, 2] {
            world.start(node, None).await;
        }
        assert_old_majority_cannot_lead(world).await;
    }
    assert!((3..12).contains(&interrupted), "{interrupted}");
}

/// The start of the log names node 1 as the only voter. A replica that has received only that part
/// needs no other vote, so only its own check keeps it from overwriting its peers.
#[tokio::test(start_paused = true)]
async fn refilled_replica_does_not_lead_on_old_membership() {
    for restarts in [false, true] {
        let mut world = ShardCluster::bootstrapped(&[1]).await;
        for n in 0..40 {
            world
                .propose(&format!("{n}{}", " ".repeat(256 << 10)))
                .await;
        }
        for node in [2, 3] {
            world.start(node, None).await;
        }
        world.at(1).set_replicas(SHARD, ids(&[2, 3])).await.unwrap();
        let (leader, _) = world.leader_among(&[2, 3]).await;
        world.at(1).close(SHARD).await;
        world.reopen(1).await;
        world.nodes[&1]
            .disk
            .set_sync_delay(Duration::from_millis(20));
        let shards = world.at(leader).clone();
        drop(tokio::spawn(async move {
            shards.set_replicas(SHARD, ids(&[1, 2, 3])).await
        }));
        wait_for_voters(&world, 1, &[1]).await;
        world.isolate(1);
        if restarts {
            world.kill(1).await;
            world.start(1, None).await;
            world.isolate(1);
        }
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(world.at(1).status(SHARD).unwrap().voters, ids(&[1]));
        assert_eq!(world.leading(1), None);
        world.net.heal();
        world.propose("after").await;
        assert_eq!(world.converged(&[1, 2, 3]).await.len(), 41);
    }
}

#[tokio::test(start_paused = true)]
async fn change_that_waits_for_absent_replica_ends_when_cancelled_or_superseded() {
    for is_superseded in [false, true] {
        let world = ShardCluster::bootstrapped(&[1, 2, 3]).await;
        let (leader, _) = world.leader().await;
        let shards = world.at(leader).clone();
        let change =
            tokio::spawn(async move { shards.set_replicas(SHARD, ids(&[1, 2, 3, 9])).await });
        eventually("the absent replica is a learner", || {
            let status = world.at(leader).status(SHARD)?;
            (status.learners == ids(&[9]) && !status.changing).then_some(())
        })
        .await;
        assert!(!change.is_finished());

        if is_superseded {
            let next = world.at(leader).set_replicas(SHARD, ids(&[1, 2, 3]));
            next.await.unwrap();
        } else {
            world.at(leader).cancel_change(SHARD);
        }
        let cancelled = ChangeError::Cancelled { shard: SHARD };
        assert_eq!(change.await.unwrap(), Err(cancelled));
    }
}

#[tokio::test(start_paused = true)]
async fn change_does_not_wait_for_voter_that_is_down() {
    let mut world = ShardCluster::bootstrapped(&[1, 2, 3]).await;
    let (leader, _) = world.leader().await;
    let down = leader % 3 + 1;
    world.power_off(down).await;
    world.propose("missed").await;
    let status = world.at(leader).status(SHARD).unwrap();
    let mut replicas = status.replicas.iter();
    let voter = replicas.find(|replica| replica.node == NodeId(down));
    assert!(voter.unwrap().matched < status.last_log, "{status:?}");

    world.start(4, None).await;
    let change = world.at(leader).set_replicas(SHARD, ids(&[1, 2, 3, 4]));
    change.await.unwrap();
    wait_for_voters(&world, leader, &[1, 2, 3, 4]).await;
}
