//! Tests of proposals: from any node, they are applied on every node, in order and once.

use std::time::Duration;

use warren_model::{Command, CommandOutcome, NodeId};

use super::cluster::{
    MetadataCluster, TIMEOUT, bind, declare, declare_ok, eventually, has_queue, seeds,
};
use crate::ProposeError;

#[tokio::test(start_paused = true)]
async fn single_node_bootstraps_and_applies_changes_in_order() {
    let mut world = MetadataCluster::adjusted(|config| {
        config.first_commands = vec![Command::PutVhost {
            name: "first".into(),
        }]
    });
    world.create("a", 1, &seeds(&["a"]));
    world.start("a").await;
    world.all_routable().await;
    let a = world.at("a");
    eventually("the first commands are applied", || {
        a.table().read().vhost_exists("first").then_some(())
    })
    .await;
    declare_ok(a, "q").await;
    assert!(has_queue(a, "q"));
    eventually("the node is up", || {
        a.status()
            .members
            .iter()
            .all(|member| member.up)
            .then_some(())
    })
    .await;
    let applied = world.nodes["a"].hooks.applied.lock().clone();
    assert!(
        applied.is_sorted() && applied.last() == Some(&a.table().version()),
        "{applied:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn acked_change_is_visible_on_every_node() {
    let world = MetadataCluster::cluster(&["a", "b", "c"]).await;
    let names = world.names();
    for round in 0..500 {
        let proposer = world.at(&names[round % 3]);
        let queue = format!("q{round}");
        let proposed = declare_ok(proposer, &queue).await;
        for (name, metadata) in world.running() {
            assert!(
                metadata.may_route(),
                "{name} may not route in round {round}"
            );
            assert!(
                has_queue(metadata, &queue),
                "{name} lacks {queue} after the acknowledgement"
            );
            assert!(metadata.table().version() >= proposed.index);
        }
        if round % 2 == 0 {
            let unbound = proposer.propose(bind(&queue, "k"), TIMEOUT).await.unwrap();
            assert_eq!(unbound.outcome, CommandOutcome::Done);
            for (name, metadata) in world.running() {
                let bindings = metadata
                    .table()
                    .read()
                    .bindings_of_source("/", "amq.direct")
                    .count();
                assert_eq!(bindings, round / 2 + 1, "at {name}");
            }
        }
    }
    world.assert_equal().await;
}

#[tokio::test(start_paused = true)]
async fn proposals_apply_in_call_order() {
    let world = MetadataCluster::cluster(&["a", "b", "c"]).await;
    for name in world.names() {
        let metadata = world.at(&name);
        let mut futures = Vec::new();
        for n in 0..1000 {
            futures.push(metadata.propose(declare(&format!("{name}{n}")), TIMEOUT));
        }
        // Poll in reverse to show that only the call order matters.
        let mut ids = Vec::new();
        for future in futures.into_iter().rev() {
            match future.await.unwrap().outcome {
                CommandOutcome::Queue {
                    id, created: true, ..
                } => ids.push(id),
                outcome @ (CommandOutcome::Done
                | CommandOutcome::Queue { .. }
                | CommandOutcome::Refused(_)
                | CommandOutcome::Retry) => panic!("{outcome:?}"),
            }
        }
        ids.reverse();
        assert!(ids.is_sorted(), "at {name}");
    }
    world.assert_equal().await;
}

#[tokio::test(start_paused = true)]
async fn burst_is_batched_into_few_entries() {
    let world = MetadataCluster::cluster(&["a", "b", "c"]).await;
    let metadata = world.at("b");
    let before = metadata.table().version();
    let futures: Vec<_> = (0..2000)
        .map(|n| metadata.propose(declare(&format!("q{n}")), TIMEOUT))
        .collect();
    for future in futures {
        future.await.unwrap();
    }
    let entries = metadata.table().version() - before;
    assert!(entries < 40, "{entries} entries for 2000 proposals");
}

/// The followers propose while links break and the leader dies. Many proposals are resent, but each
/// is applied once.
#[tokio::test(start_paused = true)]
async fn retried_proposal_is_applied_once() {
    let mut world = MetadataCluster::cluster(&["a", "b", "c"]).await;
    let leader = world.leader().await;
    let follower = world
        .names()
        .into_iter()
        .find(|name| *name != leader)
        .unwrap();
    let mut tasks = Vec::new();
    for (name, metadata) in world.running().filter(|(name, _)| **name != leader) {
        let (name, metadata) = (name.clone(), metadata.clone());
        tasks.push(tokio::spawn(async move {
            for n in 0..300 {
                let queue = format!("{name}{n}");
                let proposed = metadata.propose(declare(&queue), TIMEOUT).await.unwrap();
                assert!(
                    matches!(
                        proposed.outcome,
                        CommandOutcome::Queue { created: true, .. }
                    ),
                    "{queue}: {proposed:?}"
                );
            }
        }));
    }
    for round in 0..5 {
        tokio::time::sleep(Duration::from_millis(40)).await;
        if round == 2 {
            world.kill(&leader).await;
        } else {
            // Break the links while requests and replies are in flight.
            world.net.cut(NodeId(1), NodeId(2));
            world.net.cut(NodeId(1), NodeId(3));
            tokio::time::sleep(Duration::from_millis(450)).await;
            world.net.heal();
        }
    }
    for task in tasks {
        task.await.unwrap();
    }
    assert_eq!(world.at(&follower).table().read().queue_count(), 600);
    world.assert_equal().await;
}

#[tokio::test(start_paused = true)]
async fn proposal_times_out_without_quorum() {
    let mut world = MetadataCluster::cluster(&["a", "b", "c"]).await;
    let leader = world.leader().await;
    let (first, last) = {
        let mut others = world.names().into_iter().filter(|name| *name != leader);
        (others.next().unwrap(), others.next().unwrap())
    };
    world.kill(&leader).await;
    world.kill(&first).await;
    let began = tokio::time::Instant::now();
    let error = world
        .at(&last)
        .propose(declare("q"), Duration::from_secs(3))
        .await
        .unwrap_err();
    assert!(
        matches!(
            error,
            ProposeError::NoQuorum { .. } | ProposeError::TimedOut { .. }
        ),
        "{error}"
    );
    assert!(began.elapsed() < Duration::from_millis(3100));
    assert!(!has_queue(world.at(&last), "q"));
}

/// Isolates the leader or a follower, and proposes on it twice: immediately, and after it has
/// noticed the partition. Then heals the network and checks that the refused change was not
/// applied.
async fn check_isolated_node_errors(leads: bool) {
    let mut world = MetadataCluster::cluster(&["a", "b", "c"]).await;
    let leader = world.leader().await;
    let left = if leads {
        leader.clone()
    } else {
        let mut names = world.names().into_iter();
        names.find(|name| *name != leader).unwrap()
    };
    let others: Vec<String> = world
        .names()
        .into_iter()
        .filter(|name| *name != left)
        .collect();
    for other in &others {
        world.isolate(other);
    }
    let propose = |queue: &str| {
        world
            .at(&left)
            .propose(declare(queue), Duration::from_secs(3))
    };
    let early = propose("early").await.unwrap_err();
    // The outcome is unknown: a follower may have sent the proposal to the old leader, and a leader
    // has appended it.
    assert!(
        matches!(early, ProposeError::TimedOut { .. }),
        "leads: {leads}, {early}"
    );
    assert!(!early.changed_nothing());
    let late = propose("late").await.unwrap_err();
    assert!(
        matches!(late, ProposeError::NoQuorum { .. }),
        "leads: {leads}, {late}"
    );
    assert!(late.changed_nothing());
    world.net.heal();
    world.revive().await;
    declare_ok(world.at(&left), "later").await;
    world.assert_equal().await;
    for name in world.names() {
        assert!(!has_queue(world.at(&name), "late"), "leads: {leads}");
    }
}

#[tokio::test(start_paused = true)]
async fn isolated_leader_never_applies_refused_proposal() {
    check_isolated_node_errors(true).await;
}

#[tokio::test(start_paused = true)]
async fn isolated_follower_never_applies_refused_proposal() {
    check_isolated_node_errors(false).await;
}

#[tokio::test(start_paused = true)]
async fn follower_does_not_propose_to_unresponsive_leader() {
    // Make leases expire long before an election starts.
    let world = MetadataCluster::adjusted_cluster(&["a", "b", "c"], |config| {
        config.election_timeout = (Duration::from_secs(5), Duration::from_secs(8));
    })
    .await;
    let leader = world.leader().await;
    let names = world.names();
    let left = names.iter().find(|name| **name != leader).unwrap();
    // Keep the links up, as they stay for a while after a node dies.
    for other in names.iter().filter(|name| *name != left) {
        world
            .net
            .slow_down(world.id(other), Duration::from_secs(3600));
    }
    while world.at(left).may_route() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(
        world.at(left).leader(),
        Some(world.id(&leader)),
        "no election has begun yet"
    );
    let late = world
        .at(left)
        .propose(declare("late"), Duration::from_secs(3));
    let late = late.await.unwrap_err();
    assert!(late.changed_nothing(), "{late}");
}

/// Every access to the state store takes ten seconds, as during a RocksDB write stall.
#[tokio::test(start_paused = true)]
async fn stalled_state_store_delays_no_proposal() {
    const STALL: Duration = Duration::from_secs(10);
    let stalled =
        |config: &mut crate::Config| config.blocking = crate::BlockingPool::Simulated(STALL);
    let world = MetadataCluster::adjusted_cluster(&["a", "b", "c"], stalled).await;
    let (leader, began) = (world.leader().await, tokio::time::Instant::now());
    // Enough changes for several writes.
    for n in 0..500 {
        declare_ok(world.at("a"), &format!("q{n}")).await;
    }
    assert!(began.elapsed() < STALL, "took {:?}", began.elapsed());
    assert_eq!(world.leader().await, leader);
}
