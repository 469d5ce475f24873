//! Tests of proposals, leader failure and leadership transfer.

use std::time::Duration;

use tokio::task::coop::unconstrained;
use tokio::time::Instant;
use warren_model::NodeId;
use warren_transport::TrafficClass;

use super::cluster::{SHARD, ShardCluster, bytes, eventually, texts};
use crate::raft::in_order::use_up_budget;
use crate::raft::leadership::lease_clock::testing::suspend;
use crate::{ChangeError, Leadership};

#[tokio::test(start_paused = true)]
async fn suspension_ends_the_leader_lease_until_the_next_heartbeat() {
    let world = ShardCluster::bootstrapped(&[1, 2, 3]).await;
    let (leader, _) = world.leader().await;
    let lease = || world.at(leader).is_sole_leader(SHARD).then_some(());
    eventually("the leader has a lease", lease).await;
    suspend(Duration::from_secs(1));
    assert_eq!(lease(), None);
    eventually("the lease returns", lease).await;
}

#[tokio::test(start_paused = true)]
async fn proposals_are_applied_on_all_replicas_in_order() {
    let world = ShardCluster::bootstrapped(&[1, 2, 3]).await;
    let (leader, term) = world.leader().await;
    let expected: Vec<String> = (0..300).map(|n| format!("m{n}")).collect();
    for payload in &expected {
        assert!(world.at(leader).propose(SHARD, term, &[bytes(payload)]));
    }
    eventually("all entries are applied", || {
        let all = |node: &u64| world.seen(*node).entries.len() == expected.len();
        [1, 2, 3].iter().all(all).then_some(())
    })
    .await;
    let entries = world.converged(&[1, 2, 3]).await;
    assert_eq!(texts(&entries), expected);
    assert!(entries.iter().all(|(_, of, _)| *of == term));
    for node in [1, 2, 3] {
        let led = world.leading(node);
        assert_eq!(led, (node == leader).then_some(term), "node {node}");
        assert!(!world.at(node).propose(SHARD, term + 1, &[bytes("x")]));
        assert_eq!(
            world.at(node).propose(SHARD, term, &[bytes("y")]),
            node == leader
        );
    }
    let (index, _, payload) = &entries[7];
    assert_eq!(
        world.at(leader).read(SHARD, *index).unwrap().as_ref(),
        Some(payload)
    );
    assert_eq!(world.at(leader).read(SHARD, 100_000).unwrap(), None);
    let status = world.at(leader).status(SHARD).unwrap();
    assert_eq!(status.leading, Some(term));
    assert_eq!(status.voters, [NodeId(1), NodeId(2), NodeId(3)]);
    assert_eq!(status.failure, None);
    assert!(
        world.net.bytes(TrafficClass::ShardHeartbeat) > 0
            && world.net.bytes(TrafficClass::Shard) > 0
    );
}

#[tokio::test(start_paused = true)]
async fn large_entries_replicate_intact() {
    let world = ShardCluster::bootstrapped(&[1, 2, 3]).await;
    let (leader, term) = world.leader().await;
    let sizes = [3 << 20, 10, 256 << 10, 256 << 10, 1, 70_000, 5 << 20, 100];
    for (at, size) in sizes.into_iter().enumerate() {
        let payload = vec![at as u8 + 1; size];
        assert!(world.at(leader).propose(SHARD, term, &[payload.into()]));
    }
    eventually("all entries are applied", || {
        let all = |node: &u64| world.seen(*node).entries.len() == sizes.len();
        [1, 2, 3].iter().all(all).then_some(())
    })
    .await;
    for (at, (_, _, payload)) in world.converged(&[1, 2, 3]).await.iter().enumerate() {
        assert_eq!(payload.len(), sizes[at]);
        assert!(payload.iter().all(|byte| *byte == at as u8 + 1));
    }
}

#[tokio::test(start_paused = true)]
async fn successor_is_elected_soon_after_leader_dies() {
    let mut world = ShardCluster::bootstrapped(&[1, 2, 3]).await;
    let mut slowest = Duration::ZERO;
    for round in 0..12 {
        let (leader, term) = world.leader().await;
        world.propose(&format!("before {round}")).await;
        let in_flight: Vec<String> = (0..8).map(|n| format!("flying {round} {n}")).collect();
        for payload in &in_flight {
            assert!(world.at(leader).propose(SHARD, term, &[bytes(payload)]));
        }
        tokio::time::sleep(Duration::from_micros(round * 300)).await;
        world.kill(leader).await;
        let killed = Instant::now();
        world.propose(&format!("after {round}")).await;
        slowest = slowest.max(killed.elapsed());
        let others = world.running();
        let texts = texts(&world.converged(&others).await);
        let taken = in_flight.iter().filter(|payload| texts.contains(payload));
        let taken: Vec<_> = taken.collect();
        assert_eq!(
            taken,
            in_flight.iter().take(taken.len()).collect::<Vec<_>>(),
            "the applied entries are a prefix of the proposed ones"
        );
        world.start(leader, None).await;
        world.converged(&[1, 2, 3]).await;
        // A restarted replica does not vote for one lease period.
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    println!("from the kill to the next entry: at most {slowest:?}");
    assert!(slowest < Duration::from_millis(300), "{slowest:?}");
}

#[tokio::test(start_paused = true)]
async fn partitioned_leader_steps_down_and_loses_its_proposals() {
    let world = ShardCluster::bootstrapped(&[1, 2, 3]).await;
    let (old, term) = world.leader().await;
    let lease = Duration::from_millis(200);
    world.propose("before").await;
    assert!(world.at(old).has_leader_lease(SHARD, lease));
    let others: Vec<u64> = [1, 2, 3].into_iter().filter(|node| *node != old).collect();
    for other in &others {
        assert!(!world.at(*other).has_leader_lease(SHARD, lease));
    }
    world.isolate(old);
    assert!(world.at(old).propose(SHARD, term, &[bytes("lost")]));
    let mut had_lease = true;
    let elected = eventually("another node leads", || {
        let still = world.at(old).has_leader_lease(SHARD, lease);
        assert!(had_lease || !still, "an expired lease stays expired");
        had_lease = still;
        let led = |node: &&u64| world.leading(**node).is_some();
        others.iter().find(led).copied()
    })
    .await;
    assert!(!world.at(old).has_leader_lease(SHARD, lease));
    let newer = world.leading(elected).unwrap();
    assert!(newer > term);
    assert!(world.at(elected).propose(SHARD, newer, &[bytes("kept")]));
    world.net.heal();
    eventually("the old leader is notified that it follows", || {
        let last = world.seen(old).leadership.last().copied();
        let follows = Leadership::Following {
            term: newer,
            leader: Some(NodeId(elected)),
        };
        (last == Some(follows)).then_some(())
    })
    .await;
    world.propose("after").await;
    let entries = world.converged(&[1, 2, 3]).await;
    assert_eq!(texts(&entries), ["before", "kept", "after"]);
}

/// When no quorum has responded for a lease period, openraft rejects entries but remains leader.
/// The replica must be notified, and entries after the rejected one must not be stored even if the
/// quorum returns.
#[tokio::test(start_paused = true)]
async fn rejected_entry_fences_term() {
    let world = ShardCluster::bootstrapped(&[1, 2, 3]).await;
    for round in 0..5 {
        let (old, term) = world.leader().await;
        assert!(
            world
                .at(old)
                .propose(SHARD, term, &[bytes(&format!("{round} 0"))])
        );
        eventually("the entry is applied", || {
            let (_, replica) = world.nodes[&old].running.as_ref().unwrap();
            (replica.seen.lock().entries.len() == round + 1).then_some(())
        })
        .await;
        // The followers respond too late for a lease, but elect no successor.
        world
            .net
            .set_extra_latency(NodeId(old), Duration::from_millis(120));
        let lease = Duration::from_millis(200);
        eventually("the leader lease expires", || {
            (!world.at(old).has_leader_lease(SHARD, lease)).then_some(())
        })
        .await;
        assert_eq!(
            world.leading(old),
            Some(term),
            "no successor is elected yet"
        );
        for n in 1..=50 {
            assert!(
                world
                    .at(old)
                    .propose(SHARD, term, &[bytes(&format!("{round} {n}"))])
            );
        }
        let proposed = Instant::now();
        eventually("the old leader steps down", || {
            world.leading(old).is_none().then_some(())
        })
        .await;
        assert!(proposed.elapsed() < lease * 2);
        world.net.set_extra_latency(NodeId(old), Duration::ZERO);
        assert!(!world.at(old).propose(SHARD, term, &[bytes("refused")]));
        let (_, newer) = world.leader().await;
        assert!(newer > term);
        let entries = world.converged(&[1, 2, 3]).await;
        assert_eq!(entries.len(), round + 1, "{:?}", texts(&entries));
    }
}

/// With five voters, two can hold an entry that is neither committed nor lost. Its proposer has it
/// overwritten by a second leader, and then receives it again from a third.
#[tokio::test(start_paused = true)]
async fn overwritten_entry_returns_intact_to_its_proposer() {
    let all = [1, 2, 3, 4, 5];
    let world = ShardCluster::bootstrapped(&all).await;
    world.propose("before").await;
    world.converged(&all).await;
    let (first, term) = world.leader().await;
    let others: Vec<u64> = all.into_iter().filter(|node| *node != first).collect();
    let [second, rest @ ..] = &others[..] else {
        panic!("expected five nodes");
    };
    let [a, b, c] = rest[..] else {
        panic!("expected five nodes");
    };
    let at = world.seen(first).last.unwrap() + 1;
    let stored = |node: u64, payload: &str| {
        let found = world.at(node).read(SHARD, at).unwrap();
        (found == Some(bytes(payload))).then_some(())
    };

    // The entry reaches one follower. The other three elect a leader whose entries reach none of
    // them.
    for (from, to) in [(a, b), (a, c), (b, c)] {
        world.net.drop_entries(NodeId(from), NodeId(to));
    }
    world
        .net
        .link_only(&[(first, *second), (a, b), (a, c), (b, c)]);
    assert!(world.at(first).propose(SHARD, term, &[bytes("kept")]));
    eventually("one follower has the entry", || stored(*second, "kept")).await;
    let third = eventually("the other three have a leader", || {
        let leads = |node: &&u64| {
            let status = world.at(**node).status(SHARD).unwrap();
            status.term > term && status.leader == Some(NodeId(**node))
        };
        rest.iter().find(leads).copied()
    })
    .await;

    world.net.link_only(&[(first, third)]);
    eventually("the second leader overwrites the entry", || {
        stored(first, "")
    })
    .await;

    world.net.stop_dropping_entries();
    let rest: Vec<u64> = rest.iter().copied().filter(|node| *node != third).collect();
    let majority = [(*second, rest[0]), (*second, rest[1]), (rest[0], rest[1])];
    world.net.link_only(&majority);
    eventually("the follower with the entry leads", || {
        world.leading(*second)
    })
    .await;

    world.net.heal();
    let entries = world.converged(&all).await;
    assert_eq!(texts(&entries), ["before", "kept"]);
}

/// A replica that acknowledges a leader and immediately restarts must not help elect another during
/// that leader's lease.
#[tokio::test(start_paused = true)]
async fn restarted_replica_honours_leader_lease() {
    let mut world = ShardCluster::bootstrapped(&[1, 2, 3]).await;
    let lease = Duration::from_millis(200);
    let mut elections = 0;
    for round in 0..10 {
        let (leader, term) = world.leader().await;
        let (second, third) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        // The third node has no leader; only the second acknowledges the current one.
        world.net.cut(NodeId(leader), NodeId(third));
        tokio::time::sleep(Duration::from_millis(300 + round * 7)).await;
        world.kill(second).await;
        world.net.cut(NodeId(leader), NodeId(second));
        world.start(second, None).await;
        let until = Instant::now() + lease * 4;
        while Instant::now() < until {
            let other = [second, third]
                .into_iter()
                .any(|node| world.leading(node).is_some_and(|newer| newer > term));
            assert!(
                !(other && world.at(leader).has_leader_lease(SHARD, lease)),
                "round {round}: two leaders at once"
            );
            elections += usize::from(other);
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        world.net.heal();
        world.leader().await;
    }
    assert!(
        elections > 0,
        "no successor was ever elected, so nothing was tested"
    );
}

#[tokio::test(start_paused = true)]
async fn leadership_transfers_under_load() {
    let world = ShardCluster::bootstrapped(&[1, 2, 3]).await;
    let mut number = 0;
    for round in 0..9 {
        let (leader, term) = world.leader().await;
        let to = leader % 3 + 1;
        let shards = world.at(leader).clone();
        let transfer = tokio::spawn(async move { shards.transfer(SHARD, NodeId(to)).await });
        let began = Instant::now();
        let newer = eventually("the successor leads", || {
            if world
                .at(leader)
                .propose(SHARD, term, &[bytes(&format!("m{number}"))])
            {
                number += 1;
            }
            world.leading(to)
        })
        .await;
        let took = began.elapsed();
        assert!(took < Duration::from_millis(100), "round {round}: {took:?}");
        assert!(newer > term);
        transfer.await.unwrap().unwrap();
        let entries = world.converged(&[1, 2, 3]).await;
        let of_term = entries.iter().filter(|(_, of, _)| *of == term).count();
        assert!(of_term > 0, "round {round} proposed nothing");
        let gone = (0..number).filter(|n| {
            let payload = format!("m{n}");
            !entries.iter().any(|(_, _, p)| *p == payload)
        });
        // The last proposals may have missed the term, so only a suffix may be lost.
        let gone: Vec<_> = gone.collect();
        assert!(
            gone.is_empty() || entries.last().unwrap().2 == format!("m{}", gone[0] - 1),
            "{gone:?}"
        );
        number = 0;
        for node in [1, 2, 3] {
            world.nodes[&node]
                .running
                .as_ref()
                .unwrap()
                .1
                .seen
                .lock()
                .entries
                .clear();
        }
    }
    let (leader, _) = world.leader().await;
    assert_eq!(
        world.at(leader).transfer(SHARD, NodeId(9)).await,
        Err(ChangeError::NotAReplica {
            shard: SHARD,
            to: NodeId(9)
        })
    );
    let other = leader % 3 + 1;
    assert_eq!(
        world.at(other).transfer(SHARD, NodeId(other)).await,
        Err(ChangeError::NotLeading {
            shard: SHARD,
            leader: Some(NodeId(leader))
        })
    );
}

/// A high-latency replica always lags by the entries in flight to it.
#[tokio::test(start_paused = true)]
async fn busy_shard_transfers_to_high_latency_replica() {
    let world = ShardCluster::bootstrapped(&[1, 2, 3]).await;
    let (leader, term) = world.leader().await;
    let far = leader % 3 + 1;
    world
        .net
        .set_extra_latency(NodeId(far), Duration::from_millis(30));
    let (began, mut transfer) = (Instant::now(), None);
    eventually("the high-latency replica leads", || {
        let shards = world.at(leader);
        for _ in 0..4 {
            let _ = shards.propose(SHARD, term, &[bytes("x")]);
        }
        if began.elapsed() > Duration::from_secs(1) && transfer.is_none() {
            let status = shards.status(SHARD).unwrap();
            let known = status.replicas.iter().find(|r| r.node == NodeId(far));
            let lacks = status.last_log.unwrap() - known.unwrap().matched.unwrap();
            assert!(lacks > 64, "the replica lags by only {lacks} entries");
            let shards = shards.clone();
            transfer = Some(tokio::spawn(async move {
                shards.transfer(SHARD, NodeId(far)).await
            }));
        }
        world.leading(far)
    })
    .await;
    transfer.unwrap().await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn disk_failure_stops_only_that_replica() {
    let world = ShardCluster::bootstrapped(&[1, 2, 3]).await;
    let (leader, _) = world.leader().await;
    world.propose("before").await;
    world.nodes[&leader].disk.fail_syncs(1);
    let term = world.leading(leader).unwrap();
    assert!(
        world
            .at(leader)
            .propose(SHARD, term, &[bytes("lost or not")])
    );
    let failure = eventually("the status reports the failure", || {
        world.at(leader).status(SHARD).unwrap().failure
    })
    .await;
    assert!(!failure.is_empty());
    eventually("the failed replica steps down", || {
        world.leading(leader).is_none().then_some(())
    })
    .await;
    assert!(!world.at(leader).propose(SHARD, term, &[bytes("refused")]));
    let others: Vec<u64> = [1, 2, 3]
        .into_iter()
        .filter(|node| *node != leader)
        .collect();
    let (next, term) = world.leader_among(&others).await;
    assert!(world.at(next).propose(SHARD, term, &[bytes("after")]));
    eventually("the entry is applied", || {
        let entries = world.seen(next).entries;
        entries.iter().any(|(_, _, p)| p == "after").then_some(())
    })
    .await;
    world.converged(&others).await;
}

/// openraft on its own would count missing committed entries as applied.
#[tokio::test(start_paused = true)]
async fn missing_committed_entry_stops_replica_with_its_index() {
    let all = [1, 2, 3, 4, 5];
    let world = ShardCluster::bootstrapped(&all).await;
    world.propose("before").await;
    world.converged(&all).await;
    let (leader, term) = world.leader().await;
    let one = leader % 5 + 1;
    let at = world.seen(leader).last.unwrap() + 1;
    // Only two of five nodes have the entry, so it is not committed yet.
    world.net.link_only(&[(leader, one)]);
    assert!(world.at(leader).propose(SHARD, term, &[bytes("missing")]));
    eventually("the entry is stored", || {
        world.at(one).read(SHARD, at).unwrap()
    })
    .await;
    let (done, removed) = tokio::sync::oneshot::channel();
    // Store indexes start at 1.
    let log = world.nodes[&one].log.as_ref().unwrap();
    log.truncate_after(
        u64::from(SHARD.0) + 1,
        at,
        Box::new(move |result| drop(done.send(result))),
    );
    removed.await.unwrap().unwrap();
    world.net.heal();
    let failure = eventually("the replica stops", || {
        world.at(one).status(SHARD).unwrap().failure
    })
    .await;
    let named = format!("log entry {} of group", at + 1);
    assert!(failure.contains(&named), "{failure}");
    let others: Vec<u64> = all.into_iter().filter(|node| *node != one).collect();
    let entries = world.converged(&others).await;
    assert_eq!(texts(&entries), ["before", "missing"]);
}

/// Once a task has exhausted its cooperative budget, every tokio channel returns `Pending` to it.
#[tokio::test(start_paused = true)]
async fn proposals_keep_order_with_exhausted_task_budget() {
    let world = ShardCluster::bootstrapped(&[1]).await;
    let (leader, term) = world.leader().await;
    use_up_budget().await;
    assert!(world.at(leader).propose(SHARD, term, &[bytes("first")]));
    // Simulate the task's next poll, before any other task has run.
    let next = async { world.at(leader).propose(SHARD, term, &[bytes("second")]) };
    assert!(unconstrained(next).await);
    eventually("both are applied", || {
        (world.seen(leader).entries.len() == 2).then_some(())
    })
    .await;
    assert_eq!(texts(&world.seen(leader).entries), ["first", "second"]);
}

#[tokio::test(start_paused = true)]
async fn heartbeat_is_sent_with_exhausted_task_budget() {
    let world = ShardCluster::bootstrapped(&[1, 2, 3]).await;
    let (leader, _) = world.leader().await;
    let sent = || world.net.bytes(TrafficClass::ShardHeartbeat);
    // Wait until just after a periodic heartbeat.
    let before = sent();
    eventually("a heartbeat is sent", || (sent() > before).then_some(())).await;
    tokio::time::sleep(Duration::from_millis(10)).await;
    let before = sent();
    use_up_budget().await;
    let group = world.at(leader).group(SHARD).unwrap();
    group.acks.unsettle(warren_model::NodeId(leader % 3 + 1));
    group.send_raft_heartbeat();
    tokio::time::sleep(Duration::from_millis(10)).await;
    assert!(sent() > before);
}

#[tokio::test(start_paused = true)]
async fn followers_learn_commit_without_extra_request() {
    let world = ShardCluster::bootstrapped(&[1, 2, 3]).await;
    world.propose("first").await;
    world.converged(&[1, 2, 3]).await;
    let (leader, term) = world.leader().await;
    for node in world.nodes.values() {
        node.disk.set_sync_delay(Duration::from_millis(50));
    }
    assert!(world.at(leader).propose(SHARD, term, &[bytes("second")]));
    // By then the entry is sent but not committed.
    tokio::time::sleep(Duration::from_millis(20)).await;
    let sent = world.net.bytes(TrafficClass::Shard);
    let has_both = |node| texts(&world.seen(node).entries) == ["first", "second"];
    eventually("all replicas applied the entry", || {
        (1..=3).all(has_both).then_some(())
    })
    .await;
    assert_eq!(world.net.bytes(TrafficClass::Shard), sent);
}
