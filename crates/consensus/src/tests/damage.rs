//! Tests of a node that bootstrapped alone, and restarts with damaged entries after a peer has
//! joined. Its configuration names no peer. Unless its data does, it fails to open instead of
//! waiting for a repair.

use bytes::Bytes;
use warren_storage::memory::Disk;
use warren_storage::{Space, Storage, Write};

use super::cluster::{MetadataCluster, declare_ok, eventually, seeds};
use crate::raft::log::METADATA;

const FOUNDER: &str = "founder";
const PEER: &str = "joined-peer";

/// Lets the peer join and become a voter, and then cuts the power of both nodes.
async fn join_and_power_off(world: &mut MetadataCluster) {
    world.create(PEER, 2, &seeds(&[FOUNDER, PEER]));
    world.start(PEER).await;
    eventually("both nodes vote", || {
        (world.at(FOUNDER).settled_voters()?.len() == 2).then_some(())
    })
    .await;
    // Keep the last entry intact, because damage there can pass for a torn write.
    declare_ok(world.at(FOUNDER), "last").await;
    for name in [FOUNDER, PEER] {
        world.power_off(name).await;
    }
}

/// Damages every entry that contains `text`, and returns their number.
fn damage_entries_with(disk: &Disk, text: &str) -> usize {
    let storage = disk.open();
    let entries = storage.log().read(METADATA, 0, u64::MAX, usize::MAX);
    storage.close().unwrap();
    let mut entries = entries.unwrap();
    entries.retain(|entry| {
        entry
            .bytes
            .windows(text.len())
            .any(|part| part == text.as_bytes())
    });
    for entry in &entries {
        assert!(disk.flip_entry(METADATA, entry.index, 12, 1));
    }
    entries.len()
}

fn synced_table(disk: &Disk) -> Vec<(Bytes, Bytes)> {
    let copy = disk.copy();
    let records = copy.open().state().scan(Space::Table).unwrap();
    records.map(Result::unwrap).collect()
}

fn replace_table(disk: &Disk, records: Vec<(Bytes, Bytes)>) {
    let puts = records
        .into_iter()
        .map(|(key, value)| Write::Put(key, value));
    let writes = [Write::DeleteAll].into_iter().chain(puts).collect();
    let storage = disk.open();
    storage.state().write(Space::Table, writes).unwrap();
    storage.state().sync().unwrap();
}

fn table_lists_peer(world: &MetadataCluster) -> bool {
    let table = world.at(FOUNDER).table().read();
    table.node(world.id(PEER)).is_some()
}

#[tokio::test(start_paused = true)]
async fn node_waits_for_repair_if_only_entries_after_the_damage_name_its_peer() {
    let mut world = MetadataCluster::cluster(&[FOUNDER]).await;
    let disk = world.nodes[FOUNDER].disk.clone();
    let before_join = synced_table(&disk);
    declare_ok(world.at(FOUNDER), "before-join").await;
    join_and_power_off(&mut world).await;
    replace_table(&disk, before_join);
    assert_eq!(damage_entries_with(&disk, "before-join"), 1);

    world.start(FOUNDER).await;
    assert!(!table_lists_peer(&world));
    assert!(world.at(FOUNDER).is_suspended());
}

#[tokio::test(start_paused = true)]
async fn node_waits_for_repair_if_all_entries_that_name_its_peer_are_damaged() {
    let mut world = MetadataCluster::cluster(&[FOUNDER]).await;
    join_and_power_off(&mut world).await;
    assert!(damage_entries_with(&world.nodes[FOUNDER].disk, PEER) > 0);

    world.start(FOUNDER).await;
    assert!(table_lists_peer(&world));
    assert!(world.at(FOUNDER).is_suspended());
}
