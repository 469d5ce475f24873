//! Tests of the routing history across restarts and snapshots.

use bytes::Bytes;

use super::cluster::{MetadataCluster, TIMEOUT, bind, declare_ok};
use crate::{Config, Metadata};

pub(super) async fn blocks(metadata: &Metadata) -> Vec<(u64, Bytes)> {
    metadata.barrier(TIMEOUT).await.unwrap();
    metadata
        .read_changes(|history| history.blocks())
        .await
        .unwrap()
}

#[tokio::test(start_paused = true)]
async fn history_is_equal_after_snapshot_and_power_loss() {
    let adjust = |config: &mut Config| (config.snapshot_every, config.log_kept) = (50, 0);
    let mut world = MetadataCluster::adjusted_cluster(&["a", "b", "c"], adjust).await;
    declare_ok(world.at("a"), "q").await;
    world.shutdown("c").await;
    for number in 0..220 {
        let bound = world
            .at("a")
            .propose(bind("q", &format!("{number:0200}")), TIMEOUT);
        bound.await.unwrap();
    }
    let expected = blocks(world.at("a")).await;
    assert!(expected.len() > 2);
    world.power_off("b").await;
    world.start("b").await;
    world.start("c").await;
    world.all_routable().await;
    for name in ["b", "c"] {
        assert_eq!(blocks(world.at(name)).await, expected, "{name}");
    }
}
