//! Nodes whose disks are older than they were, since a copy was put back.

use std::time::Duration;

use tokio::time::Instant;
use warren_model::Command;
use warren_storage::Storage;
use warren_storage::memory::Disk;

use super::world::{DEADLINE, World, declared, eventually, has_queue, seeds};
use crate::Standing;

/// After this an edition has been told that covers all that was written before.
const TOLD: Duration = Duration::from_millis(1200);
/// After this the others have noticed that a node is gone, and may be linked with it again.
const NOTICED: Duration = Duration::from_millis(500);
/// A node that waits for nobody knows within this whether it may take part.
const SOON: Duration = Duration::from_millis(200);
/// How long a node that may know more is waited for.
const PATIENCE: Duration = Duration::from_secs(3);
const NAMES: [&str; 3] = ["a", "b", "c"];

impl World {
    fn copy(&self, name: &str) -> Disk {
        self.nodes[name].disk.copy()
    }

    /// Cuts a node's power, puts another disk in its place, and starts it.
    async fn restore(&mut self, name: &str, disk: Disk) {
        if self.nodes[name].running.is_some() {
            self.power_off(name).await;
            tokio::time::sleep(NOTICED).await;
        }
        self.nodes.get_mut(name).unwrap().disk = disk;
        self.start(name).await;
    }

    async fn takes_part(&self, name: &str) {
        eventually("it takes part", || {
            (self.at(name).standing() == Standing::TakesPart).then_some(())
        })
        .await;
    }

    async fn is_older(&self, name: &str, late: bool) {
        eventually("it knows that its data is older", || {
            (self.at(name).standing() == Standing::Older { late }).then_some(())
        })
        .await;
    }

    fn others(&self, name: &str) -> Vec<String> {
        let others = self.names().into_iter().filter(|other| other != name);
        others.collect()
    }
}

/// The node, a leader or not, notices at once, and promises nothing, whatever the others ask of it.
#[tokio::test(start_paused = true)]
async fn a_node_on_an_older_copy_takes_part_in_nothing() {
    for victim in NAMES {
        let mut world = World::cluster(&NAMES).await;
        declared(world.at("a"), "before").await;
        let copy = world.copy(victim);
        declared(world.at("a"), "after").await;
        tokio::time::sleep(TOLD).await;
        let cluster = world.at(victim).status().applied_index;
        world.restore(victim, copy).await;
        let since = Instant::now();
        let older = Standing::Older { late: false };
        eventually("it notices", || {
            (world.at(victim).standing() == older).then_some(())
        })
        .await;
        assert!(since.elapsed() < Duration::from_millis(50));
        let others = world.others(victim);
        let leader = world.leader_among(&others).await;
        declared(world.at(&leader), "later").await;
        // Without its vote there is no majority any more.
        world.power_off(&leader).await;
        tokio::time::sleep(DEADLINE).await;
        let last = others.iter().find(|name| **name != leader).unwrap();
        assert!(!world.at(last).may_route() && !world.at(victim).may_route());
        let status = world.at(victim).status();
        assert!(status.applied_index < cluster, "{status:?}");
        assert!(!has_queue(world.at(victim), "after"));
        world.start(&leader).await;
        for name in &others {
            assert!(world.at(name).wait_routable(DEADLINE).await);
            assert!(has_queue(world.at(name), "later"));
        }
    }
}

/// Copies that were made at one moment know nothing of each other that they lack.
#[tokio::test(start_paused = true)]
async fn a_cluster_is_restored_from_copies_of_one_moment() {
    let mut world = World::cluster(&NAMES).await;
    declared(world.at("a"), "before").await;
    let copies = NAMES.map(|name| world.copy(name));
    declared(world.at("a"), "after").await;
    tokio::time::sleep(TOLD).await;
    for name in NAMES {
        world.power_off(name).await;
    }
    for (name, copy) in NAMES.into_iter().zip(copies) {
        world.restore(name, copy).await;
    }
    world.all_routable().await;
    for name in NAMES {
        assert!(has_queue(world.at(name), "before") && !has_queue(world.at(name), "after"));
    }
    declared(world.at("c"), "now").await;
    world.assert_equal().await;
}

/// Two copies of one moment are a majority, and serve until the third node tells them otherwise.
#[tokio::test(start_paused = true)]
async fn copies_that_have_taken_part_stay_older_after_their_next_start() {
    let mut world = World::cluster(&NAMES).await;
    declared(world.at("a"), "before").await;
    let copies = ["a", "b"].map(|name| (name, world.copy(name)));
    declared(world.at("a"), "after").await;
    tokio::time::sleep(TOLD).await;
    let log_of_c = |world: &World| {
        let bounds = world.copy("c").open().log().bounds(0).unwrap();
        (world.at("c").status().term, bounds.last)
    };
    let newer = log_of_c(&world);
    for name in NAMES {
        world.power_off(name).await;
    }
    for (name, copy) in copies {
        world.restore(name, copy).await;
    }
    world.all_routable().await;
    for name in ["instead", "and", "more"] {
        declared(world.at("a"), name).await;
    }
    tokio::time::sleep(TOLD).await;
    world.start("c").await;
    for name in ["a", "b"] {
        world.is_older(name, true).await;
        world.at(name).take_back_editions().await.unwrap();
    }
    // Their leader's heartbeats go on until it is started again.
    tokio::time::sleep(NOTICED).await;
    for name in ["a", "b"] {
        world.power_off(name).await;
        tokio::time::sleep(NOTICED).await;
        world.start(name).await;
        world.is_older(name, false).await;
    }
    assert_eq!(log_of_c(&world), newer);
}

/// Two of three that all lost their power at once need not wait for the third: they were in touch
/// until the end.
#[tokio::test(start_paused = true)]
async fn whoever_was_in_touch_is_enough() {
    let mut world = World::cluster(&NAMES).await;
    for (round, away) in NAMES.into_iter().enumerate() {
        declared(world.at("a"), &format!("q{round}")).await;
        tokio::time::sleep(TOLD).await;
        for name in NAMES {
            world.power_off(name).await;
        }
        tokio::time::sleep(NOTICED).await;
        let since = Instant::now();
        for name in world.others(away) {
            world.start(&name).await;
        }
        for name in world.others(away) {
            world.takes_part(&name).await;
        }
        assert!(since.elapsed() < SOON, "{:?}", since.elapsed());
        world.all_routable().await;
        world.start(away).await;
        world.all_routable().await;
    }
}

/// A node that was away while the others went on cannot say whether one of them has everything; who
/// can is waited for, but not for ever.
#[tokio::test(start_paused = true)]
async fn who_may_know_more_is_waited_for_a_while() {
    let mut world = World::cluster(&NAMES).await;
    world.power_off("c").await;
    for round in 0..4 {
        declared(world.at("a"), &format!("q{round}")).await;
        tokio::time::sleep(TOLD).await;
    }
    let copy = world.copy("b");
    world.power_off("a").await;
    world.power_off("b").await;
    let since = Instant::now();
    world.start("c").await;
    world.restore("b", copy).await;
    world.all_routable().await;
    assert!(since.elapsed() >= PATIENCE, "{:?}", since.elapsed());
    world.start("a").await;
    world.all_routable().await;
    assert!(has_queue(world.at("c"), "q3"));
    world.assert_equal().await;
}

/// Of two, neither goes on without the other: it takes part again, and is sent what it has lost.
#[tokio::test(start_paused = true)]
async fn a_loss_that_is_accepted_is_made_good_by_the_other_one() {
    for victim in ["a", "b"] {
        let mut world = World::cluster(&["a", "b"]).await;
        declared(world.at("a"), "before").await;
        let copy = world.copy(victim);
        declared(world.at("a"), "after").await;
        tokio::time::sleep(TOLD).await;
        world.restore(victim, copy).await;
        eventually("it notices", || {
            (world.at(victim).standing() == Standing::Older { late: false }).then_some(())
        })
        .await;
        assert!(world.at(victim).accept_loss().await.unwrap().is_some());
        world.power_off(victim).await;
        world.start(victim).await;
        world.all_routable().await;
        assert!(has_queue(world.at(victim), "after"));
        declared(world.at(victim), "later").await;
        world.assert_equal().await;
    }
}

/// A restart in order, of one node after the other and with one of them away, costs no time to
/// speak of.
#[tokio::test(start_paused = true)]
async fn a_restart_waits_for_nobody_who_is_away() {
    let mut world = World::cluster(&NAMES).await;
    for away in [None, Some("c")] {
        if let Some(away) = away {
            world.kill(away).await;
        }
        for name in ["a", "b", "a"] {
            declared(world.at(name), &format!("{away:?} {name}")).await;
            world.shutdown(name).await;
            tokio::time::sleep(TOLD).await;
            let since = Instant::now();
            world.start(name).await;
            world.takes_part(name).await;
            assert!(since.elapsed() < SOON, "{:?}", since.elapsed());
            world.all_routable().await;
        }
    }
}

impl World {
    /// Puts a copy back that the node knows for one.
    async fn restore_known(&mut self, name: &str, disk: Disk) {
        self.nodes.get_mut(name).unwrap().may_be_copy = true;
        self.restore(name, disk).await;
    }

    /// A cluster whose leader, first follower and second follower are returned. The second one is
    /// off, and so has nothing of what follows.
    async fn without_a_follower() -> (Self, [String; 3]) {
        let mut world = World::cluster(&NAMES).await;
        let leader = world.leader().await;
        let [first, second] = world.others(&leader).try_into().unwrap();
        tokio::time::sleep(TOLD).await;
        world.shutdown(&second).await;
        (world, [leader, first, second])
    }
}

/// To the two that are there it is as if the power had gone when the copy was made.
#[tokio::test(start_paused = true)]
async fn a_known_copy_waits_for_its_only_witness_however_long() {
    let (mut world, [victim, witness, other]) = World::without_a_follower().await;
    let copy = world.copy(&victim);
    declared(world.at(&victim), "after").await;
    tokio::time::sleep(TOLD).await;
    world.power_off(&witness).await;
    world.restore_known(&victim, copy).await;
    world.start(&other).await;
    assert!(!world.at(&other).wait_routable(PATIENCE * 20).await);
    assert_eq!(world.at(&victim).awaited(), [witness.as_str()]);
    world.start(&witness).await;
    world.is_older(&victim, false).await;
    assert!(world.at(&other).wait_routable(DEADLINE).await);
    assert!(has_queue(world.at(&other), "after"));
}

/// No edition shows what this copy lacks. The node that has it is linked with the copy alone, and
/// would be outvoted by that and the third.
#[tokio::test(start_paused = true)]
async fn a_known_copy_of_the_last_moment_helps_nobody_to_lead_who_lacks_what_it_had() {
    for victim_leads in [true, false] {
        let (mut world, [leader, follower, other]) = World::without_a_follower().await;
        let (victim, witness) = match victim_leads {
            true => (leader, follower),
            false => (follower, leader),
        };
        tokio::time::sleep(TOLD).await;
        // An edition is counted for this one, and the next only half a second later.
        declared(world.at(&victim), "before").await;
        tokio::time::sleep(SOON / 2).await;
        let copy = world.copy(&victim);
        declared(world.at(&victim), "after").await;
        world.power_off(&victim).await;
        world.power_off(&witness).await;
        tokio::time::sleep(NOTICED).await;
        world.net.cut(world.id(&witness), world.id(&other));
        world.restore_known(&victim, copy).await;
        // It answers, and is gone before it can stand for election.
        world.start(&witness).await;
        world.start(&other).await;
        world.takes_part(&victim).await;
        world.power_off(&witness).await;
        assert!(!world.at(&other).wait_routable(DEADLINE).await);
        let is_whole = tokio::time::timeout(SOON, world.at(&victim).data_is_whole()).await;
        assert!(is_whole.is_err());

        world.net.heal();
        world.start(&witness).await;
        world.all_routable().await;
        assert!(NAMES.iter().all(|name| has_queue(world.at(name), "after")));
        let is_whole = tokio::time::timeout(DEADLINE, world.at(&victim).data_is_whole()).await;
        assert!(is_whole.is_ok());
    }
}

/// The way out where the awaited node is lost for good.
#[tokio::test(start_paused = true)]
async fn known_copies_go_on_when_an_empty_node_has_the_name_of_the_third() {
    let mut world = World::cluster(&NAMES).await;
    declared(world.at("a"), "before").await;
    let copies = ["a", "b"].map(|name| (name, world.copy(name)));
    for name in NAMES {
        world.power_off(name).await;
    }
    for (name, copy) in copies {
        world.restore_known(name, copy).await;
    }
    assert!(!world.at("a").wait_routable(PATIENCE * 20).await);

    world.create("c", 9, &seeds(&NAMES));
    world.start("c").await;
    world.all_routable().await;
    assert!(has_queue(world.at("c"), "before"));
}

/// Its own data still names the node.
#[tokio::test(start_paused = true)]
async fn a_node_that_was_forgotten_meanwhile_is_not_awaited() {
    let mut world = World::cluster(&["a", "b", "c", "d", "e"]).await;
    world.shutdown("a").await;
    world.shutdown("e").await;
    let (copy, node) = (world.copy("a"), world.id("e"));
    let forget = world
        .at("b")
        .propose(Command::NodeForgotten { node }, DEADLINE);
    forget.await.unwrap();
    eventually("it is no member", || {
        (world.at("b").status().members.len() == 4).then_some(())
    })
    .await;
    world.restore_known("a", copy).await;
    world.takes_part("a").await;
}
