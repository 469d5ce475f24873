//! Tests of restarts: in any order, after a power loss, and from a snapshot.

use std::time::Duration;

use warren_model::Command;
use warren_model::command::{PasswordHashing, Permission, User};

use super::cluster::{
    MetadataCluster, TIMEOUT, bind, declare_ok, eventually, has_exchange, has_queue, seeds,
    transient_exchange,
};

#[tokio::test(start_paused = true)]
async fn cluster_restarts_in_any_order() {
    let orders = [
        ["a", "b", "c"],
        ["a", "c", "b"],
        ["b", "a", "c"],
        ["b", "c", "a"],
        ["c", "a", "b"],
        ["c", "b", "a"],
    ];
    let mut world = MetadataCluster::cluster(&["a", "b", "c"]).await;
    let cluster = world.at("a").status().cluster.unwrap();
    for (round, order) in orders.iter().enumerate() {
        declare_ok(world.at("a"), &format!("q{round}")).await;
        for name in ["b", "a", "c"] {
            if round % 2 == 0 {
                world.power_off(name).await;
            } else {
                world.kill(name).await;
            }
        }
        world.start(order[0]).await;
        assert!(
            !world
                .at(order[0])
                .wait_routable(Duration::from_secs(10))
                .await,
            "a single node must wait for a quorum"
        );
        world.start(order[1]).await;
        world.all_routable().await;
        assert!(has_queue(world.at(order[0]), &format!("q{round}")));
        world.start(order[2]).await;
        world.all_routable().await;
        for (_, metadata) in world.running() {
            assert_eq!(metadata.status().cluster, Some(cluster));
            assert!((0..=round).all(|n| has_queue(metadata, &format!("q{n}"))));
        }
    }
    world.assert_equal().await;
}

#[tokio::test(start_paused = true)]
async fn node_without_quorum_has_the_users_and_permissions_that_it_had_applied() {
    let user = |hash: &[u8]| {
        Command::PutUser(User {
            name: "ann".into(),
            password_hash: hash.to_vec(),
            hashing: PasswordHashing::SaltedSha256,
            tags: Vec::new(),
        })
    };
    let permit = |vhost: &str| {
        Command::SetPermission(Permission {
            user: "ann".into(),
            vhost: vhost.into(),
            configure: ".*".into(),
            write: ".*".into(),
            read: ".*".into(),
        })
    };
    let changes = [
        vec![user(b"first")],
        vec![user(b"second")],
        vec![permit("/")],
        vec![Command::ClearPermission {
            user: "ann".into(),
            vhost: "/".into(),
        }],
        vec![Command::PutVhost { name: "v".into() }, permit("v")],
        vec![Command::DeleteVhost { name: "v".into() }],
        vec![Command::DeleteUser { name: "ann".into() }],
    ];
    let access = |world: &MetadataCluster, name| {
        let table = world.at(name).table().read();
        let permissions: Vec<Permission> = table.permissions().cloned().collect();
        (table.user("ann").cloned(), permissions)
    };
    let names = ["a", "b", "c"];
    let mut world = MetadataCluster::cluster(&names).await;
    for commands in changes {
        let before = access(&world, "a");
        world.at("a").propose_all(commands, TIMEOUT).await.unwrap();
        let expected = access(&world, "a");
        assert_ne!(expected, before);
        for name in names {
            world.power_off(name).await;
        }
        for name in names {
            world.start(name).await;
            assert_eq!(access(&world, name), expected, "on {name}");
            world.power_off(name).await;
        }
        for name in names {
            world.start(name).await;
        }
        world.all_routable().await;
    }
}

/// A non-durable exchange survives a rolling restart and a restart of two nodes at once. It does
/// not survive once every node has restarted or is marked down.
#[tokio::test(start_paused = true)]
async fn transient_exchange_is_deleted_only_by_full_restart() {
    let names = ["a", "b", "c"];
    let mut world = MetadataCluster::cluster(&names).await;
    let declare = || transient_exchange("fleeting");
    for round in 0..3 {
        world.at("a").propose(declare(), TIMEOUT).await.unwrap();
        for name in names {
            world.power_off(name).await;
            world.start(name).await;
            world.all_routable().await;
            assert!(has_exchange(world.at(name), "fleeting"));
        }
        let (away, rest) = (
            names[round],
            [names[(round + 1) % 3], names[(round + 2) % 3]],
        );
        for name in rest {
            world.power_off(name).await;
        }
        for name in rest {
            world.start(name).await;
        }
        world.all_routable().await;
        assert!(
            has_exchange(world.at(rest[0]), "fleeting"),
            "one node stayed up throughout"
        );
        world.shutdown(away).await;
        for name in rest {
            world.power_off(name).await;
        }
        for name in rest {
            world.start(name).await;
        }
        for name in rest {
            assert!(world.at(name).wait_routable(TIMEOUT).await);
            assert!(
                !has_exchange(world.at(name), "fleeting"),
                "at {name} without {away}"
            );
        }
        // An exchange declared now survives the return of the third node.
        world.at(rest[0]).propose(declare(), TIMEOUT).await.unwrap();
        world.start(away).await;
        world.all_routable().await;
        assert!(has_exchange(world.at(away), "fleeting"));
        for name in names {
            world.power_off(name).await;
        }
        for name in names {
            world.start(name).await;
        }
        world.all_routable().await;
        assert!(!has_exchange(world.at(away), "fleeting"));
    }
    world.assert_equal().await;
}

#[tokio::test(start_paused = true)]
async fn restarted_majority_routes_during_the_grace_period_of_the_third_node() {
    for is_paused in [true, false] {
        let mut world = MetadataCluster::adjusted_cluster(&["a", "b", "c"], |config| {
            config.grace_period = Duration::from_secs(300);
        })
        .await;
        world
            .at("a")
            .propose(transient_exchange("x"), TIMEOUT)
            .await
            .unwrap();
        let third = world.id("c");
        let incarnation =
            |world: &MetadataCluster| world.at("a").table().read().live_incarnation(third);
        let before = incarnation(&world);
        world.isolate("c");
        for name in ["a", "b"] {
            world.power_off(name).await;
        }
        for name in ["a", "b"] {
            world.start(name).await;
        }
        for name in ["a", "b"] {
            assert!(world.at(name).wait_routable(Duration::from_secs(9)).await);
        }
        if !is_paused {
            world.power_off("c").await;
            world.start("c").await;
        }
        world.net.heal();
        world.all_routable().await;
        world.all_up().await;
        assert_eq!(incarnation(&world) == before, is_paused);
        assert!(has_exchange(world.at("c"), "x"));
    }
}

#[tokio::test(start_paused = true)]
async fn single_node_keeps_acked_changes_after_power_loss() {
    let mut world = MetadataCluster::new();
    world.create("a", 1, &seeds(&["a"]));
    for round in 0..5 {
        world.start("a").await;
        world.all_routable().await;
        for n in 0..round * 10 {
            assert!(has_queue(world.at("a"), &format!("q{n}")));
        }
        for n in round * 10..round * 10 + 10 {
            declare_ok(world.at("a"), &format!("q{n}")).await;
        }
        world.power_off("a").await;
    }
}

/// The log is purged after snapshots, so a long-absent node and a new node both need a snapshot.
#[tokio::test(start_paused = true)]
async fn node_behind_purged_log_gets_snapshot() {
    let mut world = MetadataCluster::adjusted_cluster(&["a", "b", "c"], |config| {
        config.snapshot_every = 200;
        config.log_kept = 20;
    })
    .await;
    let leader = world.leader().await;
    let away = world
        .names()
        .into_iter()
        .find(|name| *name != leader)
        .unwrap();
    declare_ok(world.at(&leader), "early").await;
    world.power_off(&away).await;
    for n in 0..1000 {
        declare_ok(world.at(&leader), &format!("q{n}")).await;
        world
            .at(&leader)
            .propose(bind(&format!("q{n}"), "k"), TIMEOUT)
            .await
            .unwrap();
    }
    eventually("the log is purged", || {
        world
            .at(&leader)
            .status()
            .purged_index
            .filter(|index| *index > 1000)
    })
    .await;
    world.start(&away).await;
    assert!(world.at(&away).wait_routable(TIMEOUT).await);
    assert_eq!(
        world.nodes[&away].hooks.replaced.lock().len(),
        1,
        "the node installed a snapshot"
    );
    assert!(has_queue(world.at(&away), "early") && has_queue(world.at(&away), "q999"));
    world.assert_equal().await;
    // The installed snapshot is durable.
    world.power_off(&away).await;
    world.start(&away).await;
    // Check before the node can have received anything from its peers.
    assert!(has_queue(world.at(&away), "q999"));
    assert!(world.nodes[&away].hooks.replaced.lock().is_empty());
    world.all_routable().await;
    // A new node joins through a snapshot and eventually becomes a voter.
    world.create("d", 4, &seeds(&["a", "b", "c"]));
    world.start("d").await;
    assert!(world.at("d").wait_routable(TIMEOUT).await);
    assert_eq!(
        world.nodes["d"].hooks.replaced.lock().len(),
        1,
        "the node installed a snapshot"
    );
    eventually("the new node votes", || {
        world
            .at(&leader)
            .status()
            .members
            .iter()
            .all(|member| member.voter && member.up)
            .then_some(())
    })
    .await;
    assert_eq!(world.at(&leader).status().members.len(), 4);
    declare_ok(world.at("d"), "of d").await;
    world.assert_equal().await;
}
