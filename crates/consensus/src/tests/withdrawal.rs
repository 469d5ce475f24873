//! Tests of the metadata group with hung disks.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::cluster::{MetadataCluster, declare_ok, eventually, has_queue};
use crate::{DiskState, TransferReason};

const HANG: Duration = Duration::from_secs(15);

/// Makes the syncs that begin from now on take [`HANG`], or ends that, and reports it as the nodes
/// would.
fn set_hung(world: &MetadataCluster, name: &str, is_hung: bool) {
    let (delay, state) = match is_hung {
        true => (HANG, DiskState::Hung),
        false => (Duration::ZERO, DiskState::Working),
    };
    world.nodes[name].disk.set_sync_delay(delay);
    world.nodes[name].health.set_hung(is_hung, false);
    for peer in world.nodes.values().filter(|n| n.id != world.id(name)) {
        peer.health.set_peer_disk(world.id(name), Some(state));
    }
}

#[tokio::test(start_paused = true)]
async fn hung_disk_of_leader_or_follower_blocks_no_declares() {
    for is_leader in [true, false] {
        let mut world = MetadataCluster::cluster(&["a", "b", "c"]).await;
        let leader = world.leader().await;
        let mut others = world.names();
        let position = others.iter().position(|n| (*n == leader) == is_leader);
        others.iter().for_each(|name| set_hung(&world, name, false));
        let hung = others.remove(position.unwrap());
        sleep(Duration::from_secs(1)).await;
        let began = Instant::now();
        set_hung(&world, &hung, true);
        assert!(world.at(&hung).should_withdraw());
        let to = world.at(&hung).begin_transfer(TransferReason::HungDisk);
        assert_eq!(to.is_some(), is_leader);
        for queue in ["first", "second", "third"] {
            declare_ok(world.at(&others[1]), queue).await;
        }
        assert!(began.elapsed() < Duration::from_secs(3));
        eventually("the node is marked down", || {
            let table = world.at(&others[1]).table().read();
            (!table.node(world.id(&hung)).unwrap().up).then_some(())
        })
        .await;
        assert!(began.elapsed() < HANG / 2 && !world.at(&hung).may_route());

        set_hung(&world, &hung, false);
        world.revive().await;
        assert!(has_queue(world.at(&hung), "third"));
    }
}

#[tokio::test(start_paused = true)]
async fn withdrawn_node_that_still_applies_entries_is_marked_down() {
    let world = MetadataCluster::cluster(&["a", "b", "c"]).await;
    let (leader, names) = (world.leader().await, world.names());
    names.iter().for_each(|name| set_hung(&world, name, false));
    let hung = names.iter().find(|name| **name != leader).unwrap();
    set_hung(&world, hung, true);
    // Only the state store hangs.
    world.nodes[hung].disk.set_sync_delay(Duration::ZERO);
    world.nodes[hung].health.set_hung(false, true);
    for second in 0..HANG.as_secs() {
        declare_ok(world.at(&leader), &format!("q{second}")).await;
        sleep(Duration::from_secs(1)).await;
    }
    assert!(world.at(hung).is_marked_down());
}

#[tokio::test(start_paused = true)]
async fn nodes_keep_their_leases_while_all_disks_hang() {
    let world = MetadataCluster::cluster(&["a", "b", "c"]).await;
    sleep(Duration::from_secs(1)).await;
    let term = world.at("a").status().term;
    for name in world.names() {
        set_hung(&world, &name, true);
    }
    sleep(HANG / 2).await;
    for (_, metadata) in world.running() {
        assert!(metadata.may_route() && !metadata.should_withdraw());
        assert_eq!(metadata.status().term, term);
    }
}
