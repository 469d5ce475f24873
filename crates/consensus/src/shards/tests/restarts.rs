//! Tests of checkpoints, purges, restarts, and snapshots for replicas that lack purged entries.

use super::cluster::{SHARD, ShardCluster, bytes, eventually, texts};

#[tokio::test(start_paused = true)]
async fn restart_resumes_from_checkpoint() {
    let mut world = ShardCluster::bootstrapped(&[1, 2, 3]).await;
    for n in 0..50 {
        world.propose(&format!("m{n}")).await;
    }
    let entries = world.converged(&[1, 2, 3]).await;
    let through = entries[29].0;
    for node in [1, 2, 3] {
        world.at(node).release(SHARD, through);
        let status = eventually("the log is purged", || {
            let status = world.at(node).status(SHARD).unwrap();
            (status.purged == Some(through)).then_some(status)
        })
        .await;
        assert_eq!(status.checkpointed, Some(entries[49].0));
        assert_eq!(world.seen(node).checkpoints, 1);
        assert_eq!(world.at(node).read(SHARD, through).unwrap(), None);
        assert_eq!(
            world.at(node).read(SHARD, through + 1).unwrap(),
            Some(bytes("m30"))
        );
    }
    for n in 50..60 {
        world.propose(&format!("m{n}")).await;
    }
    world.converged(&[1, 2, 3]).await;
    for node in [1, 2, 3] {
        world.power_off(node).await;
    }
    for node in [1, 2, 3] {
        world.start(node, Some(&[1, 2, 3])).await;
        assert_eq!(world.seen(node).began_at, Some(entries[49].0));
        assert_eq!(world.seen(node).entries.len(), 50);
    }
    world.propose("m60").await;
    let entries = world.converged(&[1, 2, 3]).await;
    let expected: Vec<String> = (0..=60).map(|n| format!("m{n}")).collect();
    assert_eq!(texts(&entries), expected);
    assert!((1..=3).all(|node| world.seen(node).installs == 0));
}

#[tokio::test(start_paused = true)]
async fn every_purge_follows_new_checkpoint_even_without_new_entries() {
    let world = ShardCluster::bootstrapped(&[1]).await;
    for n in 0..10 {
        world.propose(&format!("m{n}")).await;
    }
    for (through, checkpoints) in [(3, 1), (6, 2)] {
        world.at(1).release(SHARD, through);
        eventually("the log is purged", || {
            let status = world.at(1).status(SHARD).unwrap();
            (status.purged == Some(through)).then_some(())
        })
        .await;
        assert_eq!(world.seen(1).checkpoints, checkpoints);
    }
}

#[tokio::test(start_paused = true)]
async fn single_replica_keeps_applied_entries_after_power_loss() {
    let mut world = ShardCluster::bootstrapped(&[1]).await;
    for round in 0..5 {
        for n in 0..10 {
            world.propose(&format!("{round} {n}")).await;
        }
        if round == 2 {
            world.at(1).release(SHARD, 10);
        }
        world.power_off(1).await;
        world.start(1, Some(&[1])).await;
        world.leader().await;
        assert_eq!(world.seen(1).entries.len(), (round + 1) * 10);
    }
}

#[tokio::test(start_paused = true)]
async fn replica_behind_purged_log_gets_snapshot() {
    let mut world = ShardCluster::bootstrapped(&[1, 2, 3]).await;
    let (leader, _) = world.leader().await;
    let away = leader % 3 + 1;
    world.propose("early").await;
    world.converged(&[1, 2, 3]).await;
    world.power_off(away).await;
    // Make the snapshot larger than one part.
    for n in 0..20 {
        world.propose(&format!("{n} {}", "x".repeat(50_000))).await;
    }
    world.converged(&world.running()).await;
    let (leader, _) = world.leader().await;
    let last = world.seen(leader).last.unwrap();
    for node in world.running() {
        world.at(node).release(SHARD, last);
    }
    for node in world.running() {
        eventually("the log is purged", || {
            let status = world.at(node).status(SHARD).unwrap();
            (status.purged == Some(last)).then_some(())
        })
        .await;
    }
    world.start(away, None).await;
    world.propose("late").await;
    let entries = world.converged(&[1, 2, 3]).await;
    assert_eq!(entries.len(), 22);
    assert_eq!(world.seen(away).installs, 1);
    eventually("the leader sees that the replica caught up", || {
        let replicas = world.at(leader).status(SHARD).unwrap().replicas;
        let away = replicas.iter().find(|replica| replica.node.0 == away)?;
        (away.matched == world.seen(leader).last).then_some(())
    })
    .await;
    // The installed snapshot is durable, and the log continues after it.
    world.power_off(away).await;
    world.start(away, None).await;
    world.propose("later").await;
    assert_eq!(world.converged(&[1, 2, 3]).await.len(), 23);
    assert_eq!(world.seen(away).installs, 0);
}

#[tokio::test(start_paused = true)]
async fn open_fails_when_state_is_behind_purged_log() {
    let mut world = ShardCluster::bootstrapped(&[1]).await;
    for n in 0..10 {
        world.propose(&format!("m{n}")).await;
    }
    world.at(1).release(SHARD, 5);
    eventually("the log is purged", || {
        let status = world.at(1).status(SHARD).unwrap();
        (status.purged == Some(5)).then_some(())
    })
    .await;
    world.kill(1).await;
    let storage = std::sync::Arc::new(world.nodes[&1].disk.open());
    let config = crate::ShardsConfig::new(warren_model::NodeId(1), 1);
    let shards = crate::Shards::new(config, crate::DataGenerations::unchecked(storage));
    // A replica with no state.
    let other = warren_storage::memory::Disk::new();
    let empty = warren_storage::Storage::state(&other.open());
    let replica = super::list_replica::ListReplica::open(SHARD, empty);
    let error = shards.open(SHARD, replica, None).await.unwrap_err();
    assert!(
        error.to_string().contains("log is purged through"),
        "{error}"
    );
}

#[tokio::test(start_paused = true)]
async fn halted_replica_keeps_data_and_is_inactive_until_restart() {
    let mut world = ShardCluster::bootstrapped(&[1, 2, 3]).await;
    let payloads: Vec<String> = (0..10).map(|n| format!("m{n}")).collect();
    for payload in &payloads {
        world.propose(payload).await;
    }
    world.converged(&[1, 2, 3]).await;
    let (leader, term) = world.leader().await;
    let (halted, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    world.at(halted).halt(SHARD).await;
    world.reopen(halted).await;
    assert!(world.at(halted).status(SHARD).unwrap().failure.is_some());
    world.kill(other).await;
    let before = world.seen(leader).last;
    assert!(world.at(leader).propose(SHARD, term, &[bytes("unheard")]));
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    assert_eq!(world.seen(leader).last, before, "there is no majority");
    assert_eq!(world.leading(halted), None);
    world.kill(halted).await;
    world.start(halted, None).await;
    world.propose("heard").await;
    let entries = texts(&world.converged(&[leader, halted]).await);
    assert_eq!(entries[..10], payloads);
    assert_eq!(
        world.seen(halted).installs,
        0,
        "the log was kept, so no snapshot was needed"
    );
}

#[tokio::test(start_paused = true)]
async fn fenced_leader_is_elected_again_if_its_only_follower_has_lost_entries() {
    let mut world = ShardCluster::bootstrapped(&[1, 2]).await;
    world.propose("old").await;
    let (leader, term) = world.leader().await;
    let follower = 3 - leader;
    let backup = world.nodes[&follower].disk.copy();
    world.propose("new").await;
    world.kill(follower).await;
    world.at(leader).group(SHARD).unwrap().feed.fence(term);
    world.nodes.get_mut(&follower).unwrap().disk = backup;
    world.start(follower, None).await;
    world.propose("after").await;
    assert_eq!(
        texts(&world.converged(&[1, 2]).await),
        ["old", "new", "after"]
    );
}
