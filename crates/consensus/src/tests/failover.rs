//! Tests of leader changes after a crash and after a graceful shutdown.

use std::time::Duration;

use tokio::time::Instant;

use super::cluster::{MetadataCluster, TIMEOUT, declare_ok, eventually, has_queue};

#[tokio::test(start_paused = true)]
async fn successor_is_elected_when_leader_dies() {
    let mut world = MetadataCluster::cluster(&["a", "b", "c"]).await;
    let leader = world.leader().await;
    declare_ok(world.at(&leader), "before").await;
    let old = world.id(&leader);
    world.kill(&leader).await;
    let other = world
        .names()
        .into_iter()
        .find(|name| *name != leader)
        .unwrap();
    let began = Instant::now();
    declare_ok(world.at(&other), "after").await;
    assert!(
        began.elapsed() < Duration::from_secs(5),
        "{:?}",
        began.elapsed()
    );
    assert_ne!(world.leader().await, leader);
    eventually("the old leader is marked down", || {
        (!world.at(&other).table().read().node(old).unwrap().up).then_some(())
    })
    .await;
    world.start(&leader).await;
    assert!(world.at(&leader).wait_routable(TIMEOUT).await);
    assert!(has_queue(world.at(&leader), "before") && has_queue(world.at(&leader), "after"));
    eventually("the old leader is up again", || {
        let record = world.at(&other).table().read().node(old).cloned().unwrap();
        (record.up && record.incarnation.0 == 2).then_some(())
    })
    .await;
    world.assert_equal().await;
}

#[tokio::test(start_paused = true)]
async fn graceful_leader_shutdown_causes_no_delay() {
    let mut world = MetadataCluster::cluster(&["a", "b", "c"]).await;
    for _ in 0..2 {
        let leader = world.leader().await;
        let old = world.id(&leader);
        let other = world
            .names()
            .into_iter()
            .find(|name| *name != leader)
            .unwrap();
        let began = Instant::now();
        world.shutdown(&leader).await;
        let stopping = began.elapsed();
        assert!(
            stopping < Duration::from_secs(1),
            "stopping took {stopping:?}"
        );
        assert!(
            !world.at(&other).table().read().node(old).unwrap().up,
            "the old leader is marked down immediately"
        );
        let began = Instant::now();
        declare_ok(world.at(&other), &format!("after {leader}")).await;
        assert!(
            began.elapsed() < Duration::from_millis(200),
            "a declare took {:?}",
            began.elapsed()
        );
        world.start(&leader).await;
        world.all_routable().await;
        eventually("the old leader is up again", || {
            world
                .at(&other)
                .table()
                .read()
                .node(old)
                .unwrap()
                .up
                .then_some(())
        })
        .await;
    }
    world.assert_equal().await;
}
