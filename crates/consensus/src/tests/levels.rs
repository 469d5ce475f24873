//! Tests of feature levels during rolling upgrades.

use std::time::Duration;

use tokio::time::Instant;
use warren_model::{Command, Definition, FeatureLevel};

use super::cluster::{MetadataCluster, eventually, seeds};
use crate::{ProposeError, RollbackStatus};

const SHORT: Duration = Duration::from_secs(2);

fn import() -> Command {
    Command::Import {
        definitions: vec![Definition::Vhost {
            name: "imported".into(),
        }],
    }
}

fn level_at(world: &MetadataCluster, name: &str) -> FeatureLevel {
    world.at(name).table().read().level()
}

/// Returns a cluster whose nodes all run an older release.
async fn cluster_on_old_release(names: &[&str]) -> MetadataCluster {
    let mut world = MetadataCluster::new();
    for (at, name) in names.iter().enumerate() {
        world.create(name, at as u64 + 1, &seeds(names));
        world.nodes.get_mut(*name).unwrap().max_level = FeatureLevel::FIRST;
        world.start(name).await;
    }
    world.all_routable().await;
    world.all_up().await;
    world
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
    let proposed = world.at("b").propose(import(), SHORT).await.unwrap();
    assert_eq!(proposed.outcome, warren_model::CommandOutcome::Done);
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
            assert_eq!(level_at(&world, name), FeatureLevel::FIRST);
            assert!(world.at(name).may_route(), "{name} has stopped");
        }
        let refused = world.at("a").propose(import(), SHORT).await.unwrap_err();
        assert!(
            matches!(
                refused,
                ProposeError::Level {
                    needed: FeatureLevel::IMPORTS,
                    level: FeatureLevel::FIRST
                }
            ),
            "{refused}"
        );
    }
    upgrade(&mut world, "c").await;
    for name in names {
        eventually("the feature level is raised", || {
            (level_at(&world, name) == FeatureLevel::NEWEST).then_some(())
        })
        .await;
    }
    world.at("c").propose(import(), SHORT).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn absent_node_blocks_feature_level_raise() {
    let mut world = cluster_on_old_release(&["a", "b", "c"]).await;
    world.kill("c").await;
    upgrade(&mut world, "a").await;
    upgrade(&mut world, "b").await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(level_at(&world, "a"), FeatureLevel::FIRST);
    assert_eq!(level_at(&world, "b"), FeatureLevel::FIRST);
    world.start("c").await;
    world.all_routable().await;
    assert_eq!(level_at(&world, "c"), FeatureLevel::FIRST);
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
        level: FeatureLevel::FIRST,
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

/// A peer on the previous release cannot report data generations, so it is not awaited.
#[tokio::test(start_paused = true)]
async fn upgraded_node_participates_immediately() {
    for away in [None, Some("c")] {
        let mut world = cluster_on_old_release(&["a", "b", "c"]).await;
        if let Some(away) = away {
            world.kill(away).await;
        }
        for name in ["a", "b"] {
            world.shutdown(name).await;
            world.nodes.get_mut(name).unwrap().max_level = FeatureLevel::NEWEST;
            // The peers accept a new link only after noticing that the old one is gone.
            tokio::time::sleep(Duration::from_millis(500)).await;
            let since = Instant::now();
            world.start(name).await;
            eventually("the node participates", || {
                (world.at(name).rollback_status() == RollbackStatus::Participating).then_some(())
            })
            .await;
            let waited = since.elapsed();
            assert!(waited < Duration::from_millis(200), "{waited:?}");
            world.all_routable().await;
        }
    }
}
