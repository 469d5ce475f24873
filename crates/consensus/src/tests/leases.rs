//! Tests of routing leases. Under any network fault, no node routes with a table that lacks an
//! acknowledged change.

use std::time::Duration;

use warren_model::NodeId;

use super::cluster::{MetadataCluster, TIMEOUT, declare, declare_ok, eventually, has_queue};
use crate::raft::leadership::lease_clock::testing::suspend;

/// Of five nodes, the leader keeps one follower, which must get no new lease from it either.
#[tokio::test(start_paused = true)]
async fn suspension_ends_leases_and_the_right_to_grant_them() {
    let world = MetadataCluster::cluster(&["a", "b", "c", "d", "e"]).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    let leader = world.leader().await;
    let followers = world.names().into_iter().filter(|name| *name != leader);
    followers.skip(1).for_each(|name| world.isolate(&name));
    assert!(world.at(&leader).may_route());
    suspend(Duration::from_secs(4));
    for _ in 0..100 {
        for (name, metadata) in world.running() {
            assert!(!metadata.may_route(), "{name} routes; {leader} leads");
            assert!(metadata.lease_expired_for() > Duration::from_secs(2));
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    world.net.heal();
    assert!(world.at(&leader).wait_routable(TIMEOUT).await);
}

#[tokio::test(start_paused = true)]
async fn partitioned_leader_stops_routing_before_successor_acks() {
    let mut world = MetadataCluster::cluster(&["a", "b", "c"]).await;
    for round in 0..5 {
        let old = world.leader().await;
        let other = world.names().into_iter().find(|name| *name != old).unwrap();
        world.isolate(&old);
        let queue = format!("q{round}");
        let proposal = tokio::spawn(world.at(&other).propose(declare(&queue), TIMEOUT));
        let mut routed_until = None;
        while !proposal.is_finished() {
            if world.at(&old).may_route() {
                assert!(!has_queue(world.at(&old), &queue));
                routed_until = Some(tokio::time::Instant::now());
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(
            !world.at(&old).may_route(),
            "round {round}: the old leader routes without {queue}"
        );
        assert!(
            routed_until.is_some(),
            "the old leader routed for a while after the partition"
        );
        proposal.await.unwrap().unwrap();
        assert!(world.at(&other).wait_routable(TIMEOUT).await);
        assert_ne!(world.at(&other).status().leader, Some(world.id(&old)));
        world.net.heal();
        world.revive().await;
        world.assert_equal().await;
    }
}

/// At every instant, each node that may route has applied every change acknowledged on any node.
/// The nodes are partitioned in turn.
#[tokio::test(start_paused = true)]
async fn routing_nodes_have_all_acked_changes() {
    let mut world = MetadataCluster::cluster(&["a", "b", "c"]).await;
    let acked = std::sync::Arc::new(std::sync::atomic::AtomicU64::new(0));
    let mut tasks = Vec::new();
    for (name, metadata) in world.running() {
        let (name, metadata, acked) = (name.clone(), metadata.clone(), acked.clone());
        tasks.push(tokio::spawn(async move {
            let mut count = 0u32;
            for n in 0..400 {
                if let Ok(proposed) = metadata
                    .propose(declare(&format!("{name}{n}")), Duration::from_secs(1))
                    .await
                {
                    acked.fetch_max(proposed.index, std::sync::atomic::Ordering::SeqCst);
                    count += 1;
                }
            }
            count
        }));
    }
    let mut stopped = 0u32;
    let mut round = 0u64;
    while tasks.iter().any(|task| !task.is_finished()) {
        round += 1;
        if round.is_multiple_of(3000) {
            world.net.heal();
            world.revive().await;
        } else if round.is_multiple_of(1500) {
            let node = NodeId(round / 1500 % 3 + 1);
            for other in [1, 2, 3]
                .map(NodeId)
                .into_iter()
                .filter(|other| *other != node)
            {
                world.net.cut(node, other);
            }
        }
        // Read the index first, since a change acknowledged later need not be applied yet.
        let known = acked.load(std::sync::atomic::Ordering::SeqCst);
        for (name, metadata) in world.running() {
            if metadata.may_route() {
                assert!(
                    metadata.table().version() >= known,
                    "{name} routes at {} after {known} was acknowledged",
                    metadata.table().version()
                );
            } else {
                stopped += 1;
            }
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert!(
        stopped > 0,
        "no node ever lost its lease, so nothing was tested"
    );
    let mut count = 0;
    for task in tasks {
        count += task.await.unwrap();
    }
    assert!(
        count > 300,
        "only {count} proposals were acknowledged, so nothing was tested"
    );
    world.net.heal();
    world.revive().await;
    world.assert_equal().await;
}

#[tokio::test(start_paused = true)]
async fn lagging_node_delays_acks_only_until_lease_expires() {
    let world = MetadataCluster::cluster(&["a", "b", "c"]).await;
    let leader = world.leader().await;
    let lagging = world
        .names()
        .into_iter()
        .find(|name| *name != leader)
        .unwrap();
    world
        .net
        .slow_down(world.id(&lagging), Duration::from_millis(50));
    for n in 0..20 {
        let queue = format!("q{n}");
        declare_ok(world.at(&leader), &queue).await;
        assert!(has_queue(world.at(&lagging), &queue));
    }
    // A partitioned node is awaited only once, until its lease expires.
    world.isolate(&lagging);
    let began = tokio::time::Instant::now();
    declare_ok(world.at(&leader), "first").await;
    let waited = began.elapsed();
    assert!(!world.at(&lagging).may_route());
    assert!(waited < Duration::from_secs(2), "{waited:?}");
    let began = tokio::time::Instant::now();
    declare_ok(world.at(&leader), "second").await;
    assert!(
        began.elapsed() < Duration::from_millis(100),
        "{:?}",
        began.elapsed()
    );
    // The node resumes routing only after it has caught up.
    world.net.heal();
    assert!(world.at(&lagging).wait_routable(TIMEOUT).await);
    assert!(has_queue(world.at(&lagging), "second"));
}

#[tokio::test(start_paused = true)]
async fn unresponsive_node_is_marked_down_and_recovers() {
    let world = MetadataCluster::cluster(&["a", "b", "c"]).await;
    let leader = world.leader().await;
    let unresponsive = world
        .names()
        .into_iter()
        .find(|name| *name != leader)
        .unwrap();
    let (id, metadata) = (world.id(&unresponsive), world.at(&unresponsive).clone());
    world.isolate(&unresponsive);
    eventually("the node is marked down", || {
        (!world
            .at(&leader)
            .table()
            .read()
            .node(id)
            .unwrap()
            .is_alive())
        .then_some(())
    })
    .await;
    world.net.heal();
    eventually("the node sees that it is marked down", || {
        metadata.is_marked_down().then_some(())
    })
    .await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(
        metadata.is_marked_down() && !metadata.may_route(),
        "the node stays down until its incarnation is renewed"
    );
    metadata.renew_incarnation(warren_model::Incarnation(2));
    eventually("the node is up", || {
        let known = world.at(&leader).table().read().node(id).cloned().unwrap();
        (known.up && known.incarnation.0 == 2).then_some(())
    })
    .await;
    eventually("the node sees that it is up", || {
        (!metadata.is_marked_down()).then_some(())
    })
    .await;
    assert!(metadata.wait_routable(TIMEOUT).await);
}

/// To a partitioned leader all peers look unresponsive, but it must not mark them down.
#[tokio::test(start_paused = true)]
async fn partitioned_leader_marks_no_node_down() {
    let mut world = MetadataCluster::cluster(&["a", "b", "c"]).await;
    let old = world.leader().await;
    world.isolate(&old);
    tokio::time::sleep(Duration::from_secs(8)).await;
    let other = world
        .leader_among(
            &world
                .names()
                .into_iter()
                .filter(|name| *name != old)
                .collect::<Vec<_>>(),
        )
        .await;
    world.net.heal();
    world.revive().await;
    tokio::time::sleep(Duration::from_secs(15)).await;
    let incarnations: Vec<_> = world
        .at(&other)
        .table()
        .read()
        .nodes()
        .filter(|known| known.name != old)
        .map(|known| (known.incarnation.0, known.up))
        .collect();
    assert_eq!(incarnations, vec![(1, true), (1, true)]);
}

#[tokio::test(start_paused = true)]
async fn barrier_waits_for_acked_changes() {
    let world = MetadataCluster::cluster(&["a", "b", "c"]).await;
    let leader = world.leader().await;
    let cut = world
        .names()
        .into_iter()
        .find(|name| *name != leader)
        .unwrap();
    world.isolate(&cut);
    declare_ok(world.at(&leader), "q").await;
    assert!(
        world
            .at(&cut)
            .barrier(Duration::from_secs(1))
            .await
            .is_err(),
        "a barrier fails on a partitioned node"
    );
    world.net.heal();
    let index = world.at(&cut).barrier(TIMEOUT).await.unwrap();
    assert!(has_queue(world.at(&cut), "q"));
    assert!(world.at(&cut).table().version() >= index);
}
