//! Disks that take long: a shard is slow then, and goes on being led.

use std::time::Duration;

use tokio::time::Instant;
use warren_model::NodeId;

use super::world::{SHARD, World, bytes, eventually};

async fn founded(sync: Duration) -> World {
    let world = World::founded(&[1, 2, 3]).await;
    for node in world.nodes.values() {
        node.disk.set_sync_delay(sync);
    }
    world
}

/// Proposes all the time, and releases what is applied, as a busy shard does; it keeps its leader.
/// Returns how many entries were applied there.
async fn work(world: &World, lasts: Duration) -> usize {
    let (leader, term) = world.leader().await;
    let before = world.seen(leader).entries.len();
    let until = Instant::now() + lasts;
    while Instant::now() < until {
        let taken = world.at(leader).propose(SHARD, term, bytes("more"));
        assert!(taken, "it leads no more");
        for node in world.running() {
            if let Some(last) = world.seen(node).last {
                world.at(node).release(SHARD, last.saturating_sub(5));
            }
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(world.leader().await, (leader, term));
    world.seen(leader).entries.len() - before
}

/// A node other than `old` that was told to lead later than in `term`.
fn next_leader(world: &World, old: u64, term: u64) -> Option<u64> {
    let leads = |node: &u64| world.leading(*node).is_some_and(|newer| newer > term);
    let running = world.running().into_iter();
    running.filter(|node| *node != old).find(leads)
}

#[tokio::test(start_paused = true)]
async fn slow_disks_leave_a_shard_its_leader() {
    for sync in [80, 150, 300].map(Duration::from_millis) {
        let mut world = founded(sync).await;
        let applied = work(&world, Duration::from_secs(10)).await;
        assert!(applied > 500, "{applied} applied");
        // After its death somebody else leads soon, and stays.
        let (leader, term) = world.leader().await;
        world.kill(leader).await;
        let killed = Instant::now();
        eventually("another leads", || next_leader(&world, leader, term)).await;
        let took = killed.elapsed();
        println!("with syncs of {sync:?} another leads after {took:?}");
        assert!(took < Duration::from_millis(500) + sync * 12, "{took:?}");
        work(&world, Duration::from_secs(5)).await;
    }
}

/// A replica answers its leader before openraft does: it must vote for nobody else all the same.
#[tokio::test(start_paused = true)]
async fn nobody_backs_a_leader_once_another_leads() {
    let lease = Duration::from_millis(200);
    let world = founded(Duration::from_millis(150)).await;
    for round in 0..10 {
        work(&world, Duration::from_millis(300)).await;
        let (old, term) = world.leader().await;
        // The third waits for a leader only; the second alone backs this one for a while.
        let (second, third) = (old % 3 + 1, (old + 1) % 3 + 1);
        world.net.cut(NodeId(old), NodeId(third));
        tokio::time::sleep(Duration::from_millis(250 + round * 17)).await;
        assert!(world.at(old).backed_within(SHARD, lease));
        world.net.cut(NodeId(old), NodeId(second));
        eventually("another leads", || {
            let next = next_leader(&world, old, term);
            let backed = world.at(old).backed_within(SHARD, lease);
            assert!(next.is_none() || !backed, "round {round}: two lead");
            next
        })
        .await;
        world.net.heal();
    }
}

#[tokio::test(start_paused = true)]
async fn a_release_that_frees_no_entry_still_takes_a_checkpoint() {
    let world = founded(Duration::ZERO).await;
    let (leader, _) = world.leader().await;
    for payload in ["first", "second"] {
        world.propose(payload).await;
        let last = world.seen(leader).last;
        world.at(leader).release(SHARD, 1);
        eventually("the state is stored", || {
            let status = world.at(leader).status(SHARD).unwrap();
            (status.checkpointed >= last).then_some(())
        })
        .await;
    }
}

/// The others' disks commit an entry, and the leader applies it before its own disk has it.
#[tokio::test(start_paused = true)]
async fn a_checkpoint_waits_for_the_entries_that_it_covers() {
    let sync = Duration::from_millis(150);
    let world = founded(Duration::ZERO).await;
    let (leader, term) = world.leader().await;
    world.nodes[&leader].disk.set_sync_delay(sync);
    let (proposed, before) = (Instant::now(), world.seen(leader).last);
    assert!(world.at(leader).propose(SHARD, term, bytes("slow")));
    let applied = || Some(world.seen(leader).last).filter(|last| *last > before);
    let last = eventually("it is applied", applied).await;
    assert!(proposed.elapsed() < sync / 2);
    world.at(leader).release(SHARD, 1);
    eventually("the state is stored", || {
        let status = world.at(leader).status(SHARD).unwrap();
        (status.checkpointed >= last).then_some(())
    })
    .await;
    assert!(proposed.elapsed() >= sync, "{:?}", proposed.elapsed());
}
