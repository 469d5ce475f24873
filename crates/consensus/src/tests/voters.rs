//! Tests of the voter selection: drained nodes can stop, and a zone can fail.

use warren_model::ring::{NodeProfile, RingCommand};
use warren_model::{Command, CommandOutcome};

use super::cluster::{MetadataCluster, TIMEOUT, declare_ok, eventually, seeds};

async fn run(world: &MetadataCluster, at: &str, command: Command) {
    let proposed = world.at(at).propose(command, TIMEOUT).await.unwrap();
    assert_eq!(proposed.outcome, CommandOutcome::Done);
}

async fn set_draining(world: &MetadataCluster, name: &str, draining: bool) {
    let node = world.id(name);
    run(world, name, Command::DrainNode { node, draining }).await;
}

async fn set_zone(world: &MetadataCluster, name: &str, zone: &str) {
    let profile = NodeProfile {
        zone: Some(zone.into()),
        weight: 1,
    };
    let node = world.id(name);
    let describe = RingCommand::DescribeNode { node, profile };
    run(world, name, Command::Ring(Box::new(describe))).await;
}

/// Waits until node `at` has committed a membership whose voters' names satisfy `is_expected`.
async fn wait_for_voters(
    world: &MetadataCluster,
    at: &str,
    is_expected: impl Fn(&[String]) -> bool,
) {
    eventually("the voters are as expected", || {
        let voters = world.at(at).settled_voters()?;
        let mut names = world.names();
        names.retain(|name| voters.contains(&world.id(name)));
        is_expected(&names).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn cluster_shrinks_to_any_one_node_that_survives_crashes() {
    for names in [&["a", "b"][..], &["a", "b", "c"]] {
        for last in names.iter().copied() {
            let mut world = MetadataCluster::cluster(names).await;
            let leaving = || names.iter().copied().filter(|name| *name != last);
            for name in leaving() {
                set_draining(&world, name, true).await;
            }
            wait_for_voters(&world, last, |voters| voters == [last]).await;
            for name in leaving() {
                world.kill(name).await;
            }
            declare_ok(world.at(last), "stopped").await;
            eventually("the others are marked down", || {
                let members = world.at(last).status().members;
                (members.iter().filter(|member| member.up).count() == 1).then_some(())
            })
            .await;
            world.power_off(last).await;
            world.start(last).await;
            world.all_routable().await;
            for name in leaving() {
                let node = world.id(name);
                run(&world, last, Command::NodeForgotten { node }).await;
            }
            eventually("the others are removed", || {
                (world.at(last).status().members.len() == 1).then_some(())
            })
            .await;
            declare_ok(world.at(last), "forgotten").await;
            world.power_off(last).await;
            world.start(last).await;
            world.all_routable().await;
        }
    }
}

/// The data may be a snapshot from before the peer was revived.
#[tokio::test(start_paused = true)]
async fn sole_voter_waits_for_drained_peer_that_was_running() {
    let mut world = MetadataCluster::cluster(&["a", "b"]).await;
    set_draining(&world, "b", true).await;
    wait_for_voters(&world, "a", |voters| voters == ["a"]).await;
    for name in ["a", "b"] {
        world.power_off(name).await;
    }
    world.start("a").await;
    assert!(!world.at("a").wait_routable(TIMEOUT * 3).await);
    let proposed = world.at("a").propose(Command::Barrier, TIMEOUT);
    let proposed = tokio::time::timeout(TIMEOUT * 2, proposed).await;
    assert!(matches!(
        proposed,
        Ok(Err(crate::ProposeError::NoQuorum { .. }))
    ));
    world.start("b").await;
    world.all_routable().await;
}

#[tokio::test(start_paused = true)]
async fn revived_node_votes_again() {
    let world = MetadataCluster::cluster(&["a", "b"]).await;
    set_draining(&world, "a", true).await;
    wait_for_voters(&world, "b", |voters| voters == ["b"]).await;
    declare_ok(world.at("a"), "through a learner").await;
    set_draining(&world, "a", false).await;
    wait_for_voters(&world, "b", |voters| voters == ["a", "b"]).await;
    world.assert_equal().await;
}

#[tokio::test(start_paused = true)]
async fn voters_follow_zones_and_survive_loss_of_any_zone() {
    let zones = [
        ("x", &["a", "b", "c"][..]),
        ("y", &["d", "e"]),
        ("z", &["f", "g"]),
    ];
    for (_, lost) in zones {
        let mut world = MetadataCluster::cluster(&["a", "b", "c"]).await;
        for (name, id) in ["d", "e", "f", "g"].into_iter().zip(4..) {
            world.create(name, id, &seeds(&["a", "b", "c"]));
            world.start(name).await;
            world.all_routable().await;
        }
        for (zone, names) in zones {
            for name in names {
                set_zone(&world, name, zone).await;
            }
        }
        wait_for_voters(&world, "a", |voters| {
            let voting = |names: &[&str]| {
                voters
                    .iter()
                    .filter(|v| names.contains(&v.as_str()))
                    .count()
            };
            voters.len() == 5 && zones.iter().all(|(_, names)| voting(names) <= 2)
        })
        .await;
        for name in lost {
            world.kill(name).await;
        }
        let survivor = world.leader().await;
        declare_ok(world.at(&survivor), "q").await;
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_had_a_peer_has_not_always_been_alone() {
    let mut world = MetadataCluster::cluster(&["a"]).await;
    assert!(world.at("a").has_always_been_alone());
    world.create("b", 2, &seeds(&["a", "b"]));
    world.start("b").await;
    wait_for_voters(&world, "a", |voters| voters == ["a", "b"]).await;
    set_draining(&world, "b", true).await;
    wait_for_voters(&world, "a", |voters| voters == ["a"]).await;
    world.kill("b").await;
    let node = world.id("b");
    run(&world, "a", Command::NodeForgotten { node }).await;
    eventually("b is removed", || {
        (world.at("a").status().members.len() == 1).then_some(())
    })
    .await;
    assert!(!world.at("a").has_always_been_alone());
}
