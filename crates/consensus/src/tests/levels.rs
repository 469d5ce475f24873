//! Tests of feature levels during rolling upgrades, and at a start on old data.

use std::time::Duration;

use bytes::Bytes;
use warren_model::{Command, FeatureLevel, Incarnation};
use warren_storage::{Space, Storage, Write};

use super::cluster::{MetadataCluster, declare_ok, eventually, seeds};
use crate::ProposeError;
use crate::metadata::machine::checksum;

const SHORT: Duration = Duration::from_secs(2);

fn level_at(world: &MetadataCluster, name: &str) -> FeatureLevel {
    world.at(name).table().read().level()
}

/// Returns a cluster whose nodes all run the previous release.
async fn cluster_on_old_release(names: &[&str]) -> MetadataCluster {
    let mut world = MetadataCluster::new();
    for (at, name) in names.iter().enumerate() {
        world.create(name, at as u64 + 1, &seeds(names));
        world.nodes.get_mut(*name).unwrap().max_level = FeatureLevel::OLDEST_SERVED;
        world.start(name).await;
    }
    world.all_routable().await;
    world.all_up().await;
    world
}

/// Kills a node, and makes its stored table that of a release without checksums.
async fn kill_and_age(world: &mut MetadataCluster, name: &str) {
    const LEVEL_KEY: Bytes = Bytes::from_static(b"t\x14");
    // The scan writes all that the node has applied.
    world.at(name).scan_table(Vec::new()).await.unwrap();
    world.kill(name).await;
    let node = world.nodes.get_mut(name).unwrap();
    node.max_level = FeatureLevel::NEWEST;
    let storage = node.disk.open();
    let state = storage.state();
    let stored = state.get(Space::Table, &LEVEL_KEY).unwrap().unwrap();
    let writes = vec![
        Write::Put(LEVEL_KEY, vec![stored[0], 8].into()),
        Write::Delete(Bytes::from_static(checksum::KEY)),
    ];
    state.write(Space::Table, writes).unwrap();
    state.sync().unwrap();
}

async fn upgrade(world: &mut MetadataCluster, name: &str) {
    world.shutdown(name).await;
    world.nodes.get_mut(name).unwrap().max_level = FeatureLevel::NEWEST;
    world.start(name).await;
    world.all_routable().await;
    world.all_up().await;
}

#[tokio::test(start_paused = true)]
async fn new_cluster_starts_at_common_feature_level() {
    let world = MetadataCluster::cluster(&["a", "b", "c"]).await;
    for name in ["a", "b", "c"] {
        assert_eq!(level_at(&world, name), FeatureLevel::NEWEST);
    }
}

#[tokio::test(start_paused = true)]
async fn feature_level_rises_after_last_upgrade() {
    let names = ["a", "b", "c"];
    let mut world = cluster_on_old_release(&names).await;
    for name in ["a", "b"] {
        upgrade(&mut world, name).await;
        // Give the leader many chances to raise the level.
        tokio::time::sleep(SHORT).await;
        for name in names {
            assert_eq!(level_at(&world, name), FeatureLevel::OLDEST_SERVED);
            assert!(world.at(name).may_route(), "{name} has stopped");
        }
    }
    let command = || Command::RecordExposures(Vec::new());
    let refused = world.at("a").propose(command(), SHORT).await;
    assert!(
        matches!(refused, Err(ProposeError::Level { .. })),
        "{refused:?}"
    );
    upgrade(&mut world, "c").await;
    for name in names {
        eventually("the feature level is raised", || {
            (level_at(&world, name) == FeatureLevel::NEWEST).then_some(())
        })
        .await;
    }
    world.at("a").propose(command(), SHORT).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn absent_node_blocks_feature_level_raise() {
    let mut world = cluster_on_old_release(&["a", "b", "c"]).await;
    world.kill("c").await;
    upgrade(&mut world, "a").await;
    upgrade(&mut world, "b").await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(level_at(&world, "a"), FeatureLevel::OLDEST_SERVED);
    assert_eq!(level_at(&world, "b"), FeatureLevel::OLDEST_SERVED);
    world.start("c").await;
    world.all_routable().await;
    assert_eq!(level_at(&world, "c"), FeatureLevel::OLDEST_SERVED);
}

#[tokio::test(start_paused = true)]
async fn node_below_cluster_feature_level_is_refused() {
    let world = MetadataCluster::cluster(&["a"]).await;
    let older = warren_transport::Hello {
        cluster: None,
        node: warren_model::NodeId(9),
        name: "old".into(),
        incarnation: warren_model::Incarnation(1),
        address: "old:1".into(),
        version: 1,
        level: FeatureLevel::OLDEST_SERVED,
    };
    let refused = world.at("a").admit(&older).unwrap_err().to_string();
    assert!(
        refused.contains("'old'") && refused.contains(&format!("level {}", FeatureLevel::NEWEST)),
        "{refused}"
    );
    let newer = warren_transport::Hello {
        level: FeatureLevel(FeatureLevel::NEWEST.0 + 1),
        ..older
    };
    assert_eq!(world.at("a").admit(&newer), Ok(()));
}

#[tokio::test(start_paused = true)]
async fn old_data_is_served_without_waiting_for_an_absent_node() {
    let mut world = cluster_on_old_release(&["a", "b", "c"]).await;
    tokio::time::sleep(SHORT).await;
    for name in ["c", "b", "a"] {
        kill_and_age(&mut world, name).await;
    }
    world.start("a").await;
    assert_eq!(level_at(&world, "a"), FeatureLevel(8));
    world.start("b").await;
    world.all_routable().await;
    declare_ok(world.at("a"), "q").await;
    for name in ["a", "b"] {
        assert_eq!(level_at(&world, name), FeatureLevel::OLDEST_SERVED);
    }
    world.start("c").await;
    world.all_routable().await;
    eventually("the feature level is raised", || {
        (level_at(&world, "c") == FeatureLevel::NEWEST).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn node_with_an_old_table_is_not_marked_up() {
    let mut world = MetadataCluster::cluster(&["a", "b", "c"]).await;
    let leader = world.leader().await;
    let old = if leader == "a" { "b" } else { "a" };
    // The leader's table has the newest level already, so no entry raises this one.
    kill_and_age(&mut world, old).await;
    world.start(old).await;
    tokio::time::sleep(5 * SHORT).await;
    assert!(world.at(old).leader().is_some() && !world.at(old).may_route());
    assert!(world.at(old).barrier(SHORT).await.is_err());
    let table = world.at(&leader).table().read();
    let record = table.node(world.id(old)).unwrap();
    assert_eq!(record.incarnation, Incarnation(1));
}
