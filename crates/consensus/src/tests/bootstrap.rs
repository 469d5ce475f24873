//! Tests of bootstrap and joining. A cluster is bootstrapped once, and only with all configured
//! nodes.

use std::time::Duration;

use warren_model::{Command, NodeId};
use warren_transport::Hello;

use super::cluster::{MetadataCluster, TIMEOUT, declare_ok, eventually, has_queue, seeds};
use super::net::hello;

#[tokio::test(start_paused = true)]
async fn bootstrap_waits_for_all_configured_nodes() {
    let mut world = MetadataCluster::new();
    let all = seeds(&["a", "b", "c"]);
    for (at, name) in ["a", "b", "c"].into_iter().enumerate() {
        world.create(name, at as u64 + 1, &all);
    }
    world.start("b").await;
    world.start("a").await;
    assert!(!world.at("a").wait_routable(Duration::from_secs(10)).await);
    assert_eq!(world.at("a").status().cluster, None);
    world.start("c").await;
    world.all_routable().await;
    let clusters: Vec<_> = world
        .running()
        .map(|(_, metadata)| metadata.status().cluster.unwrap())
        .collect();
    assert!(clusters.iter().all(|cluster| *cluster == clusters[0]));
    for (_, metadata) in world.running() {
        let status = eventually("all are up", || {
            Some(metadata.status()).filter(|status| status.members.iter().all(|member| member.up))
        })
        .await;
        assert_eq!(status.members.len(), 3);
        assert!(status.members.iter().all(|member| member.voter));
    }
}

#[tokio::test(start_paused = true)]
async fn differing_node_lists_prevent_bootstrap() {
    let mut world = MetadataCluster::new();
    world.create("a", 1, &seeds(&["a", "b", "c"]));
    world.create("b", 2, &seeds(&["b", "c"]));
    world.create("c", 3, &seeds(&["a", "b", "c"]));
    for name in ["a", "b", "c"] {
        world.start(name).await;
    }
    tokio::time::sleep(Duration::from_secs(20)).await;
    for (name, metadata) in world.running() {
        assert_eq!(metadata.status().cluster, None, "{name}");
        assert_eq!(metadata.status().leader, None, "{name}");
    }
}

/// The node whose name sorts first bootstraps. After losing its data it must not bootstrap again,
/// even if it starts first.
#[tokio::test(start_paused = true)]
async fn wiped_node_rejoins_with_new_id_without_bootstrapping() {
    let mut world = MetadataCluster::cluster(&["a", "b", "c"]).await;
    let cluster = world.at("a").status().cluster.unwrap();
    declare_ok(world.at("a"), "q").await;
    for name in ["a", "b", "c"] {
        world.kill(name).await;
    }
    world.create("a", 11, &seeds(&["a", "b", "c"]));
    world.start("a").await;
    assert!(!world.at("a").wait_routable(Duration::from_secs(5)).await);
    world.start("b").await;
    assert!(
        !world.at("a").wait_routable(Duration::from_secs(5)).await,
        "one of the three original members is not a majority"
    );
    assert_eq!(world.at("a").status().cluster, None);
    world.start("c").await;
    world.all_routable().await;
    assert_eq!(world.at("a").status().cluster, Some(cluster));
    assert!(has_queue(world.at("a"), "q"));
    let members = eventually("the old id is removed", || {
        let members = world.at("b").status().members;
        (members.len() == 3 && members.iter().all(|member| member.voter && member.up))
            .then_some(members)
    })
    .await;
    assert!(
        members
            .iter()
            .any(|member| member.node.0 == 11 && member.name == "a")
    );
    // The new node votes: it forms a majority with one other node.
    world.kill("c").await;
    declare_ok(world.at("a"), "after").await;
}

#[tokio::test(start_paused = true)]
async fn removed_node_rejoins_after_leader_change() {
    let mut world = MetadataCluster::cluster(&["a", "b", "c", "d", "e"]).await;
    let leader = world.leader().await;
    let away = if leader == "e" { "d" } else { "e" };
    world.kill(away).await;
    let node = world.id(away);
    let member = |world: &MetadataCluster| {
        let mut members = world.at(&leader).status().members.into_iter();
        members.find(|member| member.node == node)
    };
    eventually("the node is marked down", || {
        member(&world).filter(|record| !record.up)
    })
    .await;
    let forgotten = Command::NodeForgotten { node };
    world.at(&leader).propose(forgotten, TIMEOUT).await.unwrap();
    eventually("the node is removed", || {
        member(&world).is_none().then_some(())
    })
    .await;
    declare_ok(world.at(&leader), "q").await;
    world.kill(&leader).await;
    world.start(away).await;
    assert!(world.at(away).wait_routable(TIMEOUT).await);
    assert!(has_queue(world.at(away), "q"));
}

#[tokio::test(start_paused = true)]
async fn removed_replacement_rejoins_although_its_table_lists_its_predecessor() {
    let names = ["a", "b", "c"];
    let mut world = MetadataCluster::cluster(&names).await;
    let leader = world.leader().await;
    let name = if leader == "c" { "b" } else { "c" };
    world.kill(name).await;
    world.create(name, 11, &seeds(&names));
    world.start(name).await;
    let replacement_at = |world: &MetadataCluster, at: &str| {
        let mut members = world.at(at).status().members.into_iter();
        members.find(|member| member.node == NodeId(11))
    };
    // The replacement fails once it has the table, but before it is marked up.
    let has_joined = async {
        while world.at(name).status().cluster.is_none() || replacement_at(&world, name).is_none() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, has_joined).await.unwrap();
    assert!(!replacement_at(&world, name).unwrap().up);
    world.kill(name).await;
    eventually("the replacement is removed", || {
        replacement_at(&world, &leader).is_none().then_some(())
    })
    .await;
    world.start(name).await;
    assert!(world.at(name).wait_routable(TIMEOUT).await);
}

#[tokio::test(start_paused = true)]
async fn forgotten_node_with_failed_disk_does_not_rejoin() {
    let world = MetadataCluster::cluster(&["a", "b", "c"]).await;
    let leader = world.leader().await;
    let failed = if leader == "c" { "b" } else { "c" };
    let (leader, node) = (world.at(&leader), world.id(failed));
    let member = || leader.status().members.into_iter().find(|m| m.node == node);
    world.nodes[failed].disk.fail_syncs(1);
    declare_ok(leader, "q").await;
    eventually("the node is marked down", || {
        member().filter(|record| !record.up)
    })
    .await;
    let forgotten = Command::NodeForgotten { node };
    leader.propose(forgotten, TIMEOUT).await.unwrap();
    eventually("the node is removed", || member().is_none().then_some(())).await;
    for _ in 0..100 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert!(member().is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn join_is_refused_while_node_with_same_name_is_up() {
    let mut world = MetadataCluster::cluster(&["a", "b", "c"]).await;
    let mut impostor = MetadataCluster::new();
    impostor.net = world.net.clone();
    impostor.create("b", 12, &seeds(&["a", "b", "c"]));
    impostor.start("b").await;
    assert!(
        !impostor
            .at("b")
            .wait_routable(Duration::from_secs(10))
            .await
    );
    assert_eq!(world.at("a").status().members.len(), 3);
    // The name becomes free once the original node is marked down.
    world.kill("b").await;
    assert!(impostor.at("b").wait_routable(TIMEOUT).await);
    eventually("the new node replaces the old one", || {
        let members = world.at("a").status().members;
        (members.len() == 3
            && members
                .iter()
                .any(|member| member.node.0 == 12 && member.voter))
        .then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn peer_from_other_cluster_is_refused() {
    let mut world = MetadataCluster::new();
    world.create("a", 1, &seeds(&["a"]));
    world.create("b", 2, &seeds(&["b"]));
    world.start("a").await;
    world.start("b").await;
    world.all_routable().await;
    let stranger = Hello {
        cluster: world.at("b").status().cluster,
        node: world.id("b"),
        name: "b".into(),
        incarnation: warren_model::Incarnation(1),
        address: "b:1".into(),
        version: 1,
        level: warren_model::FeatureLevel::NEWEST,
    };
    let refusal = world.at("a").admit(&stranger).unwrap_err().to_string();
    assert!(refusal.contains("belongs to cluster"), "{refusal}");
    let same_cluster = Hello {
        cluster: world.at("a").status().cluster,
        ..stranger.clone()
    };
    assert_eq!(world.at("a").admit(&same_cluster), Ok(()));
    assert_eq!(
        world.at("a").admit(&Hello {
            cluster: None,
            ..stranger
        }),
        Ok(())
    );
}

#[tokio::test(start_paused = true)]
async fn at_most_five_nodes_vote() {
    let mut world = MetadataCluster::cluster(&["a", "b", "c"]).await;
    for (at, name) in ["d", "e", "f", "g"].into_iter().enumerate() {
        world.create(name, at as u64 + 4, &seeds(&["a", "b", "c"]));
        world.start(name).await;
    }
    world.all_routable().await;
    let members = eventually("five nodes vote", || {
        let members = world.at("a").status().members;
        let voters = members.iter().filter(|member| member.voter).count();
        (members.len() == 7 && voters == 5 && members.iter().all(|member| member.up))
            .then_some(members)
    })
    .await;
    assert_eq!(members.len(), 7);
    declare_ok(world.at("g"), "q").await;
    for (name, metadata) in world.running() {
        assert!(metadata.may_route() && has_queue(metadata, "q"), "{name}");
    }
    world.assert_equal().await;
}

/// A replacement that has received only the start of the log holds the same entries as its
/// predecessor did, so the predecessor's disk stands in for that state.
#[tokio::test(start_paused = true)]
async fn replacement_with_start_of_log_joins_although_its_table_lists_predecessor_as_up() {
    let names = ["a", "b", "c"];
    let mut world = MetadataCluster::cluster(&names).await;
    let leader = world.leader().await;
    let name = if leader == "c" { "b" } else { "c" };
    let predecessor = world.id(name);
    let sees_predecessor_up = |world: &MetadataCluster, at: &str| {
        let table = world.at(at).table().read();
        table.node(predecessor).is_some_and(|record| record.up)
    };
    world.kill(name).await;
    eventually("the predecessor is marked down", || {
        (!sees_predecessor_up(&world, &leader)).then_some(())
    })
    .await;
    declare_ok(world.at(&leader), "q").await;

    let start_of_log = world.nodes[name].disk.clone();
    // A new node cannot know its peers' generations, and would count as a witness if it did.
    let storage = start_of_log.open();
    let no_generations = vec![crate::raft::entry::VERSION, 0, 0, 0, 0, 0, 0, 0, 0];
    let (done, written) = tokio::sync::oneshot::channel();
    let done = Box::new(move |result| drop(done.send(result)));
    warren_storage::Storage::log(&storage).put_record(0, "editions", no_generations.into(), done);
    written.await.unwrap().unwrap();
    world.create(name, 13, &seeds(&names));
    world.nodes.get_mut(name).unwrap().disk = start_of_log;
    world.start(name).await;
    assert!(sees_predecessor_up(&world, name));
    let members = world.at(&leader).status().members;
    assert!(members.iter().all(|member| member.node != NodeId(13)));

    assert!(world.at(name).wait_routable(TIMEOUT).await);
    assert!(has_queue(world.at(name), "q"));
}

/// The first `NodeUp` also syncs the table, so the power fails before that entry is applied.
#[tokio::test(start_paused = true)]
async fn node_that_loses_power_just_after_bootstrap_refuses_other_clusters() {
    /// Longer than a sync of the table, and a quarter of the round trip that a `NodeUp` needs.
    const LATENCY: Duration = Duration::from_millis(5);
    let (mut world, names) = (MetadataCluster::new(), ["a", "b", "c"]);
    for (name, id) in names.into_iter().zip(1..) {
        world.create(name, id, &seeds(&names));
        world.net.set_extra_latency(NodeId(id), LATENCY);
        world.start(name).await;
    }
    let (first, cluster) = eventually("a node has the cluster id", || {
        let mut running = world.running();
        running.find_map(|(name, metadata)| Some((name.clone(), metadata.status().cluster?)))
    })
    .await;
    tokio::time::sleep(LATENCY).await;
    assert_eq!(world.at(&first).table().read().nodes().count(), 0);
    world.power_off(&first).await;
    world.isolate(&first);

    world.start(&first).await;
    let peer_of = |cluster| Hello {
        cluster: Some(cluster),
        ..hello(NodeId(9), "d")
    };
    assert_eq!(world.at(&first).admit(&peer_of(cluster)), Ok(()));
    assert!(world.at(&first).admit(&peer_of(cluster ^ 1)).is_err());
}
