//! Tests of the metadata group on small disks: the size of its log, and large snapshots.

use std::time::Duration;

use warren_model::Command;
use warren_model::command::DeclareExchange;
use warren_storage::{Space, Storage};

use super::changes::blocks;
use super::cluster::{
    MetadataCluster, TIMEOUT, declare_ok, eventually, has_queue, transient_exchange,
};
use crate::{Config, Metadata};

const MIB: u64 = 1 << 20;

/// Declares an exchange with an argument of this size.
async fn declare_padded(metadata: &Metadata, name: &str, bytes: u64) {
    let Command::DeclareExchange(exchange) = transient_exchange(name) else {
        unreachable!();
    };
    let length = (bytes as u32).to_be_bytes();
    let arguments = [&b"\x01pS"[..], &length, &vec![b'p'; bytes as usize]].concat();
    let command = Command::DeclareExchange(DeclareExchange {
        arguments,
        ..exchange
    });
    metadata.propose(command, TIMEOUT).await.unwrap();
}

/// Returns a cluster whose logs have the lowest limit, and whose node `c` is stopped.
async fn without_c(adjust: fn(&mut Config)) -> MetadataCluster {
    let mut world = MetadataCluster::adjusted_cluster(&["a", "b", "c"], adjust).await;
    world
        .nodes
        .values()
        .for_each(|node| node.disk.set_capacity(Some(128 * MIB)));
    declare_ok(world.at("a"), "early").await;
    world.shutdown("c").await;
    world
}

/// Returns a cluster whose stopped node `c` needs 4 MiB of history, and has room for 3 MiB.
async fn with_oversized_snapshot() -> MetadataCluster {
    let world = without_c(|config| (config.snapshot_every, config.log_kept) = (50, 0)).await;
    for number in 0..340 {
        declare_padded(world.at("a"), &format!("x{number}"), 6 << 10).await;
        let delete = Command::DeleteExchange {
            vhost: "/".into(),
            name: format!("x{number}"),
            if_unused: false,
        };
        world.at("a").propose(delete, TIMEOUT).await.unwrap();
    }
    declare_ok(world.at("a"), "late").await;
    world.nodes["c"].disk.set_capacity(Some(3 * MIB));
    world
}

#[tokio::test(start_paused = true)]
async fn snapshot_waits_until_its_history_fits() {
    let mut world = with_oversized_snapshot().await;
    world.start("c").await;
    assert!(!world.at("c").wait_routable(2 * TIMEOUT).await);
    world.nodes["c"].disk.set_capacity(None);
    world.all_routable().await;
    assert!(blocks(world.at("c")).await == blocks(world.at("a")).await);
}

#[tokio::test(start_paused = true)]
async fn interrupted_installation_leaves_the_old_state() {
    let mut world = with_oversized_snapshot().await;
    let disk = world.nodes["c"].disk.clone();
    let stored = || {
        Vec::from_iter(
            disk.open()
                .state()
                .scan(Space::Table)
                .unwrap()
                .map(Result::unwrap),
        )
    };
    let before = stored();
    disk.hide_capacity(true);
    world.start("c").await;
    eventually("blocks are staged", || {
        (disk.used_bytes() > 2 * MIB).then_some(())
    })
    .await;
    world.kill("c").await;
    disk.set_capacity(None);
    assert!(stored().len() > before.len());

    world.start("c").await;
    assert!(has_queue(world.at("c"), "early") && !has_queue(world.at("c"), "late"));
    let retained = world.at("c").read_changes(|history| Ok(history.retained()));
    assert_eq!(retained.await.unwrap(), 1..2);
    world.kill("c").await;
    assert!(stored() == before);

    // The second start verifies the installed records.
    for _ in 0..2 {
        world.start("c").await;
        world.all_routable().await;
        assert!(blocks(world.at("c")).await == blocks(world.at("a")).await);
        world.power_off("c").await;
    }
}

#[tokio::test(start_paused = true)]
async fn log_is_limited_by_size_across_restarts() {
    let mut world = without_c(|_| {}).await;
    for _ in 0..3 {
        for _ in 0..10 {
            declare_padded(world.at("a"), "x", MIB / 2).await;
        }
        world.shutdown("b").await;
        world.start("b").await;
        world.revive().await;
    }
    for name in ["a", "b"] {
        let entries = || world.nodes[name].disk.durable_entries();
        let bytes = || entries().iter().map(|entry| entry.2 as u64).sum::<u64>();
        eventually("the log is purged", || (bytes() < 10 * MIB).then_some(())).await;
    }
    world.start("c").await;
    world.assert_equal().await;
}

#[tokio::test(start_paused = true)]
async fn node_that_misses_one_entry_above_the_limit_needs_no_snapshot() {
    let mut world = without_c(|_| {}).await;
    for bytes in [MIB, 10 * MIB, MIB] {
        declare_padded(world.at("a"), "x", bytes).await;
    }
    tokio::time::sleep(Duration::from_secs(5)).await;
    world.start("c").await;
    world.assert_equal().await;
    assert!(world.nodes["c"].hooks.replaced.lock().is_empty());
}
