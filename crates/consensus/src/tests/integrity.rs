//! Tests of routing tables that differ: the verification at startup, and the comparison of digests.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use warren_model::{FeatureLevel, Incarnation};
use warren_routing::Table;
use warren_storage::memory::Disk;
use warren_storage::{Space, Storage, StorageError, Write};

use super::cluster::{
    MetadataCluster, RecordingHooks, TIMEOUT, bind, declare_ok, eventually, seeds,
};
use crate::metadata::machine::checksum;
use crate::{Config, DataGenerations, Metadata, OpenError};

const THREE: [&str; 3] = ["a", "b", "c"];
/// Long enough for many comparisons.
const WHILE: Duration = Duration::from_secs(10);

/// Returns a cluster with a queue that has the binding keys `one` and `two`.
async fn with_bindings(names: &[&str], adjust: fn(&mut Config)) -> MetadataCluster {
    let world = MetadataCluster::adjusted_cluster(names, adjust).await;
    declare_ok(world.at("a"), "q").await;
    for key in ["one", "two"] {
        let bound = world.at("a").propose(bind("q", key), TIMEOUT);
        bound.await.unwrap();
    }
    world
}

fn records(disk: &Disk) -> Vec<(Bytes, Bytes)> {
    let records = disk.open().state().scan(Space::Table).unwrap();
    records.map(Result::unwrap).collect()
}

fn write(disk: &Disk, writes: Vec<Write>) {
    let storage = disk.open();
    storage.state().write(Space::Table, writes).unwrap();
    storage.state().sync().unwrap();
}

fn has_part(key: &[u8], part: &str) -> bool {
    key.windows(part.len())
        .any(|found| found == part.as_bytes())
}

/// Removes a binding from a stopped node's table and keeps the stored checksum valid, as a bug in
/// applying an entry would.
fn lose_binding(world: &MetadataCluster, name: &str, binding_key: &str) {
    let disk = &world.nodes[name].disk;
    let has_key = |key: &Bytes| has_part(key, binding_key);
    let keys = records(disk).into_iter().map(|(key, _)| key);
    let deletes: Vec<_> = keys.filter(has_key).map(Write::Delete).collect();
    assert_eq!(deletes.len(), 1, "{deletes:?}");
    let storage = disk.open();
    checksum::write(&*storage.state(), deletes).unwrap();
    storage.state().sync().unwrap();
}

async fn is_refused_as_corrupt(world: &MetadataCluster, name: &str, disk: &Disk) -> bool {
    let mut config = Config::new(world.id(name), Incarnation(99), name, "a:1", 1);
    config.blocking = crate::BlockingPool::Simulated(Duration::ZERO);
    let generations = DataGenerations::new(Arc::new(disk.open()));
    match Metadata::open(config, generations, Arc::new(RecordingHooks::default())).await {
        Ok(_) => false,
        Err(OpenError::Storage(StorageError::Corrupt { .. })) => true,
        Err(error) => panic!("{error}"),
    }
}

fn is_outvoted(metadata: &Metadata) -> Option<bool> {
    Some(metadata.table_difference()?.is_outvoted)
}

/// Asserts that a node does not route at any moment for a while.
async fn assert_never_routes(metadata: &Metadata) {
    assert!(!metadata.wait_routable(WHILE).await, "{metadata:?} routes");
}

#[tokio::test(start_paused = true)]
async fn loss_of_any_stored_record_is_corruption() {
    let mut world = with_bindings(&["a"], |_| {}).await;
    world.shutdown("a").await;
    let intact = &world.nodes["a"].disk;
    assert!(!is_refused_as_corrupt(&world, "a", &intact.copy()).await);
    for (key, _) in records(intact) {
        let disk = intact.copy();
        write(&disk, vec![Write::Delete(key.clone())]);
        assert!(is_refused_as_corrupt(&world, "a", &disk).await, "{key:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn table_older_than_purged_log_is_corruption() {
    let adjust = |config: &mut Config| (config.snapshot_every, config.log_kept) = (50, 0);
    let mut world = with_bindings(&["a"], adjust).await;
    world.shutdown("a").await;
    let old = records(&world.nodes["a"].disk);
    let rolled_back = |world: &MetadataCluster| {
        let disk = world.nodes["a"].disk.copy();
        let puts = old
            .iter()
            .cloned()
            .map(|(key, value)| Write::Put(key, value));
        write(&disk, [Write::DeleteAll].into_iter().chain(puts).collect());
        disk
    };
    world.start("a").await;
    declare_ok(world.at("a"), "later").await;
    world.shutdown("a").await;
    let is_refused = is_refused_as_corrupt(&world, "a", &rolled_back(&world)).await;
    assert!(!is_refused, "the log still has all later entries");

    world.start("a").await;
    let mut declared = 0;
    while world.at("a").status().purged_index.is_none() {
        declared += 1;
        declare_ok(world.at("a"), &format!("q{declared}")).await;
    }
    world.shutdown("a").await;
    assert!(is_refused_as_corrupt(&world, "a", &rolled_back(&world)).await);
}

#[tokio::test(start_paused = true)]
async fn outvoted_node_never_routes_and_reports_corruption() {
    let five = ["a", "b", "c", "d", "e"];
    let seven = ["a", "b", "c", "d", "e", "f", "g"];
    for names in [&THREE[..], &five, &seven] {
        let mut world = with_bindings(names, |_| {}).await;
        let wrong = names[names.len() - 1];
        world.shutdown(wrong).await;
        lose_binding(&world, wrong, "one");
        world.start(wrong).await;
        assert_never_routes(world.at(wrong)).await;
        for (name, metadata) in world.running() {
            let is_wrong = name == wrong;
            assert_eq!(is_outvoted(metadata), is_wrong.then_some(true), "{name}");
            assert_eq!(metadata.has_corruption(), is_wrong, "{name}");
            assert_eq!(metadata.is_table_confirmed(), !is_wrong, "{name}");
            assert_eq!(metadata.may_route(), !is_wrong, "{name}");
        }
        declare_ok(world.at("a"), "later").await;
    }
}

#[tokio::test(start_paused = true)]
async fn outvoted_leader_stops_routing_and_hands_over() {
    let world = with_bindings(&THREE, |_| {}).await;
    let leader = world.leader().await;
    let wrong = world.at(&leader);
    wrong.table().write(|table| {
        let records = table.records().filter(|(key, _)| !has_part(key, "one"));
        let incomplete = Table::restore(records, table.index()).unwrap();
        *table = incomplete;
    });
    declare_ok(wrong, "later").await;
    eventually("the leader is outvoted", || is_outvoted(wrong)).await;
    assert_never_routes(wrong).await;
    assert!(wrong.has_corruption());
    assert_ne!(world.leader().await, leader);
    for (name, metadata) in world.running().filter(|(name, _)| **name != leader) {
        assert!(metadata.may_route() && !metadata.has_corruption(), "{name}");
        assert_eq!(metadata.table_difference(), None);
    }
}

#[tokio::test(start_paused = true)]
async fn without_majority_only_leaders_table_routes_and_nothing_is_corrupt() {
    for (names, lost) in [(&THREE[..2], &["one"][..]), (&THREE, &["one", "two"])] {
        let mut world = with_bindings(names, |_| {}).await;
        for name in names {
            world.kill(name).await;
        }
        for (name, key) in names.iter().zip(lost) {
            lose_binding(&world, name, key);
        }
        for name in names {
            world.start(name).await;
        }
        tokio::time::sleep(WHILE).await;
        let leader = world.leader().await;
        for (name, metadata) in world.running() {
            assert_eq!(is_outvoted(metadata), Some(false), "{name}");
            assert!(!metadata.has_corruption(), "{name}");
            assert!(!metadata.is_table_confirmed(), "{name}");
            assert_eq!(metadata.may_route(), *name == leader, "{name}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn disputed_table_routes_only_if_it_has_matched_the_leaders() {
    let mut world = with_bindings(&THREE, |_| {}).await;
    let leader = world.leader().await;
    let followers = Vec::from_iter(THREE.into_iter().filter(|name| *name != leader));
    let (wrong, intact) = (followers[0], followers[1]);
    world.shutdown(wrong).await;
    declare_ok(world.at(&leader), "compared").await;
    tokio::time::sleep(WHILE).await;
    lose_binding(&world, wrong, "one");
    world.net.drop_digest_requests(world.id(&leader));
    world.start(wrong).await;
    assert_never_routes(world.at(wrong)).await;
    for name in followers {
        assert_eq!(is_outvoted(world.at(name)), Some(false), "{name}");
    }
    assert!(world.at(intact).may_route());
}

#[tokio::test(start_paused = true)]
async fn returning_node_decides_dispute() {
    let mut world = with_bindings(&THREE, |_| {}).await;
    world.shutdown("c").await;
    world.kill("b").await;
    lose_binding(&world, "b", "one");
    world.start("b").await;
    tokio::time::sleep(WHILE).await;
    assert_eq!(is_outvoted(world.at("a")), Some(false));
    assert_eq!(is_outvoted(world.at("b")), Some(false));
    world.start("c").await;
    tokio::time::sleep(WHILE).await;
    assert_eq!(is_outvoted(world.at("b")), Some(true));
    assert_eq!(is_outvoted(world.at("a")), None);
    assert!(world.at("a").may_route() && world.at("c").may_route());
}

#[tokio::test(start_paused = true)]
async fn node_that_installs_snapshot_does_not_decide_dispute() {
    let adjust = |config: &mut Config| (config.snapshot_every, config.log_kept) = (50, 0);
    let mut world = with_bindings(&THREE, adjust).await;
    world.shutdown("c").await;
    let applied = world.at("a").table().version();
    let has_entries =
        |(_, metadata): (_, &Metadata)| metadata.status().purged_index < Some(applied + 10);
    while world.running().any(has_entries) {
        let queue = format!("q{}", world.at("a").table().version());
        declare_ok(world.at("a"), &queue).await;
    }
    world.kill("b").await;
    lose_binding(&world, "b", "one");
    world.start("b").await;
    tokio::time::sleep(WHILE).await;
    world.start("c").await;
    tokio::time::sleep(WHILE).await;
    assert!(!world.nodes["c"].hooks.replaced.lock().is_empty());
    for name in ["a", "b"] {
        let metadata = world.at(name);
        assert_eq!(is_outvoted(metadata), Some(false), "{name}");
        assert!(!metadata.has_corruption(), "{name}");
        assert!(!metadata.is_table_confirmed(), "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn upgrade_snapshot_and_power_loss_raise_no_alarm() {
    let older = FeatureLevel::OLDEST_SERVED;
    let mut world = MetadataCluster::adjusted(|config| {
        (config.snapshot_every, config.log_kept) = (50, 0);
    });
    for (id, name) in (1..).zip(THREE) {
        world.create(name, id, &seeds(&THREE));
        world.nodes.get_mut(name).unwrap().max_level = older;
        world.start(name).await;
    }
    world.all_routable().await;
    for (round, name) in THREE.iter().cycle().take(4).enumerate() {
        let applied = world.at(name).table().version();
        world.power_off(name).await;
        let other = THREE[(round + 1) % THREE.len()];
        let has_entries =
            |(_, metadata): (_, &Metadata)| metadata.status().purged_index < Some(applied + 10);
        while world.running().any(has_entries) {
            let queue = format!("q{}", world.at(other).table().version());
            declare_ok(world.at(other), &queue).await;
        }
        world.nodes.get_mut(*name).unwrap().max_level = FeatureLevel::NEWEST;
        world.start(name).await;
        world.all_routable().await;
        assert!(!world.nodes[*name].hooks.replaced.lock().is_empty());
        tokio::time::sleep(Duration::from_secs(1)).await;
        for (name, metadata) in world.running() {
            assert!(metadata.table_difference().is_none(), "{name}");
        }
    }
    assert_eq!(world.at("a").table().level(), FeatureLevel::NEWEST);
    // The stored checksum of the last snapshot is valid too.
    world.power_off("a").await;
    assert!(!is_refused_as_corrupt(&world, "a", &world.nodes["a"].disk).await);
}
