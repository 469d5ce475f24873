//! Tests of recovering a shard from one replica, while superseded replicas return.

use std::time::Duration;

use warren_model::ring::RecoveryEpoch;

use super::cluster::{SHARD, ShardCluster, ids, texts};
use crate::Replica;

const EPOCH: RecoveryEpoch = RecoveryEpoch(1);

/// Begins or joins the epoch on a node's detached replica, and restarts the node.
async fn change_epoch(world: &mut ShardCluster, node: u64, is_survivor: bool) {
    let (shards, replica) = world.nodes[&node].running.clone().unwrap();
    shards.detach(SHARD).await;
    let changed = if is_survivor {
        let position = replica.position().unwrap();
        shards.begin_epoch(SHARD, EPOCH, position.as_deref()).await
    } else {
        let delete_state = async { replica.delete_state().await };
        shards.join_epoch(SHARD, EPOCH, delete_state).await
    };
    changed.unwrap();
    world.power_off(node).await;
    world.start(node, None).await;
}

fn messages(world: &ShardCluster, node: u64) -> Vec<String> {
    texts(&world.seen(node).entries)
}

/// Returns a cluster in which only node 1 runs. It lacks the last entry of nodes 2 and 3.
async fn with_stale_survivor() -> ShardCluster {
    let mut world = ShardCluster::bootstrapped(&[1, 2, 3]).await;
    world.propose("checkpointed").await;
    world.converged(&[1, 2, 3]).await;
    world.at(1).release(SHARD, 0);
    world.propose("shared").await;
    world.converged(&[1, 2, 3]).await;
    world.kill(1).await;
    world.propose("missed").await;
    world.kill(2).await;
    world.kill(3).await;
    world.start(1, None).await;
    world
}

#[tokio::test(start_paused = true)]
async fn returning_majority_with_newer_entries_cannot_disturb_the_survivor() {
    let mut world = with_stale_survivor().await;
    change_epoch(&mut world, 1, true).await;
    world.propose("recovered").await;
    let term = world.leading(1).unwrap();
    assert_eq!(RecoveryEpoch::of_term(term), EPOCH);

    world.start(2, None).await;
    world.start(3, None).await;
    assert!(
        world
            .at(1)
            .set_replicas(SHARD, ids(&[1, 2, 3]))
            .await
            .is_err()
    );
    let (_, superseded_term) = world.leader_among(&[2, 3]).await;
    assert_eq!(RecoveryEpoch::of_term(superseded_term), RecoveryEpoch(0));
    assert_eq!(world.leading(1), Some(term));

    for node in [2, 3] {
        change_epoch(&mut world, node, false).await;
    }
    world
        .at(1)
        .set_replicas(SHARD, ids(&[1, 2, 3]))
        .await
        .unwrap();
    world.kill(1).await;
    world.propose("replicated").await;
    let all = texts(&world.converged(&[2, 3]).await);
    assert_eq!(all, ["checkpointed", "shared", "recovered", "replicated"]);
}

#[tokio::test(start_paused = true)]
async fn power_loss_during_either_step_leaves_it_repeatable() {
    for (micros, is_survivor) in (0..12).flat_map(|step| [(step * 500, true), (step * 500, false)])
    {
        let mut world = with_stale_survivor().await;
        let node = if is_survivor { 1 } else { 2 };
        if !is_survivor {
            change_epoch(&mut world, 1, true).await;
            world.start(2, None).await;
        }
        let disk = world.nodes[&node].disk.clone();
        let interrupted = change_epoch(&mut world, node, is_survivor);
        let _ = tokio::time::timeout(Duration::from_micros(micros), interrupted).await;
        disk.power_off();
        if world.nodes[&node].running.is_some() {
            world.kill(node).await;
        }
        world.start(node, None).await;
        let shards = world.at(node);
        let reached = match is_survivor {
            true => shards.stored_log_end(SHARD).unwrap().unwrap().epoch(),
            false => shards.stored_epoch(SHARD).unwrap(),
        };
        if reached < EPOCH {
            change_epoch(&mut world, node, is_survivor).await;
        }
        world.leader_among(&[1]).await;
        if !is_survivor {
            world.at(1).set_replicas(SHARD, ids(&[1, 2])).await.unwrap();
        }
        world.propose("recovered").await;
        world.converged(&world.running()).await;
        let expected = ["checkpointed", "shared", "recovered"];
        assert_eq!(messages(&world, node), expected, "after {micros} µs");
    }
}
