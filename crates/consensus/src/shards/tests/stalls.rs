//! Tests with a stalled shard thread, which must only delay writes, and with hung disks.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use warren_model::NodeId;

use super::cluster::{SHARD, ShardCluster, bytes, eventually, texts};
use crate::raft::Payload;
use crate::{DiskState, NodeHealth};

const HANG: Duration = Duration::from_secs(15);

fn health(world: &ShardCluster, node: u64) -> Arc<NodeHealth> {
    Arc::clone(&world.at(node).group(SHARD).unwrap().config.health)
}

/// Makes the syncs that begin from now on take [`HANG`], or ends that, and reports it as the nodes
/// would.
fn set_hung(world: &ShardCluster, node: u64, is_hung: bool) {
    let (delay, state) = match is_hung {
        true => (HANG, DiskState::Hung),
        false => (Duration::ZERO, DiskState::Working),
    };
    world.nodes[&node].disk.set_sync_delay(delay);
    health(world, node).set_hung(is_hung, false);
    for peer in world.running().into_iter().filter(|peer| *peer != node) {
        health(world, peer).set_peer_disk(NodeId(node), Some(state));
    }
}

/// Starts a shard whose nodes have reported working disks to each other.
async fn reporting_cluster(nodes: &[u64]) -> ShardCluster {
    let world = ShardCluster::bootstrapped(nodes).await;
    nodes.iter().for_each(|node| set_hung(&world, *node, false));
    world.propose("before").await;
    world
}

fn responding(world: &ShardCluster, leader: u64) -> Vec<u64> {
    let replicas = world.at(leader).status(SHARD).unwrap().replicas.into_iter();
    let responding = replicas.filter(|replica| replica.acked_ago.is_some());
    responding.map(|replica| replica.node.0).collect()
}

/// A stall between renewing openraft's lease and writing has the same effect as not renewing it.
#[tokio::test(start_paused = true)]
async fn proposals_rejected_after_a_stall_are_applied_once_in_order() {
    let world = ShardCluster::bootstrapped(&[1, 2, 3]).await;
    let (leader, term) = world.leader().await;
    let group = world.at(leader).group(SHARD).unwrap();
    let mut proposed: Vec<String> = Vec::new();
    // The rounds differ in how many writes precede the renewal, and in how many overtake them.
    for stalled in 1..12 {
        sleep(Duration::from_millis(300)).await;
        for number in 0..12 {
            if number == stalled {
                group.send_raft_heartbeat();
            }
            proposed.push(format!("{stalled} {number}"));
            let payload = Payload::new(bytes(proposed.last().unwrap()));
            let payload = group.feed.unstored.push(term, payload);
            assert!(group.submit(term, payload).await);
            if number >= stalled {
                tokio::task::yield_now().await;
            }
        }
        proposed.push(format!("{stalled} last"));
        let last = bytes(proposed.last().unwrap());
        assert!(world.at(leader).propose(SHARD, term, &[last]));
    }
    sleep(Duration::from_secs(1)).await;
    assert_eq!(world.leader().await, (leader, term));
    assert_eq!(texts(&world.converged(&[1, 2, 3]).await), proposed);
}

#[tokio::test(start_paused = true)]
async fn reported_stall_of_the_leader_only_delays_writes() {
    let world = reporting_cluster(&[1, 2, 3]).await;
    let (leader, term) = world.leader().await;
    sleep(Duration::from_secs(1)).await;
    world.net.set_stalled(&[leader]);
    world.isolate(leader);
    sleep(Duration::from_millis(400)).await;
    assert!(world.at(leader).propose(SHARD, term, &[bytes("during")]));
    sleep(Duration::from_millis(400)).await;
    world.net.heal();
    sleep(Duration::from_millis(200)).await;
    world.net.set_stalled(&[]);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(world.leader().await, (leader, term));
    let entries = world.converged(&[1, 2, 3]).await;
    assert_eq!(texts(&entries), ["before", "during"]);
}

#[tokio::test(start_paused = true)]
async fn leader_is_replaced_once_its_reported_stall_expires() {
    let world = reporting_cluster(&[1, 2, 3]).await;
    let (old, term) = world.leader().await;
    let others: Vec<u64> = (1..=3).filter(|node| *node != old).collect();
    world.net.set_stalled(&[old]);
    world.isolate(old);
    sleep(Duration::from_secs(1)).await;
    assert!(others.iter().all(|node| world.leading(*node).is_none()));
    world.net.set_stalled(&[]);
    let expired = Instant::now();
    assert!(world.leader_among(&others).await.1 > term);
    assert!(expired.elapsed() < Duration::from_secs(1));
}

/// Delays the traffic of the leader for 350 ms while it has a write, and returns whether it kept its term.
async fn keeps_term_through_stall(world: &ShardCluster) -> bool {
    let (leader, term) = world.leader().await;
    let stall = Duration::from_millis(350);
    world.net.set_extra_latency(NodeId(leader), stall);
    sleep(stall - Duration::from_millis(100)).await;
    assert!(world.at(leader).propose(SHARD, term, &[bytes("during")]));
    world.net.set_extra_latency(NodeId(leader), Duration::ZERO);
    sleep(Duration::from_secs(2)).await;
    world.leader().await == (leader, term)
}

#[tokio::test(start_paused = true)]
async fn elections_end_after_unreported_stalls_and_are_fast_again_after_calm() {
    let mut world = reporting_cluster(&[1, 2, 3]).await;
    sleep(Duration::from_secs(1)).await;
    let mut kept = Vec::new();
    for _ in 0..8 {
        kept.push(keeps_term_through_stall(&world).await);
    }
    assert!(!kept[0] && kept[2..] == [true; 6], "{kept:?}");

    for (calm_s, failover_ms) in [(0, 600..1300), (360, 100..300)] {
        sleep(Duration::from_secs(calm_s)).await;
        let (leader, _) = world.leader().await;
        world.kill(leader).await;
        let killed = Instant::now();
        world.propose("after").await;
        let took = killed.elapsed();
        assert!(failover_ms.contains(&took.as_millis()), "{took:?}");
        world.start(leader, None).await;
    }
}

#[tokio::test(start_paused = true)]
async fn leader_notices_the_stall_that_has_ended_its_term() {
    let world = reporting_cluster(&[1, 2, 3]).await;
    let (leader, term) = world.leader().await;
    // The followers have seen another shard's leader stall, and elect nobody.
    for follower in (1..=3).filter(|node| *node != leader) {
        let config = &world.at(follower).group(SHARD).unwrap().config;
        config.record_silence(Duration::from_millis(450));
    }
    world.isolate(leader);
    for pause_ms in [120, 330] {
        assert!(world.at(leader).propose(SHARD, term, &[bytes("during")]));
        sleep(Duration::from_millis(pause_ms)).await;
    }
    assert_eq!(world.leading(leader), None);
    world.net.heal();
    sleep(Duration::from_secs(1)).await;
    assert!(health(&world, leader).election_delay.current() > Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn first_follower_in_the_election_order_succeeds_a_dead_leader() {
    for is_reversed in [false, true] {
        let mut world = reporting_cluster(&[1, 2, 3]).await;
        let (old, _) = world.leader().await;
        let mut order = [old, old % 3 + 1, (old + 1) % 3 + 1];
        if is_reversed {
            order.swap(1, 2);
        }
        for node in order {
            let replicas = order.map(NodeId);
            world.at(node).set_election_order(SHARD, &replicas);
        }
        sleep(Duration::from_secs(1)).await;
        world.kill(old).await;
        assert_eq!(world.leader().await.0, order[1]);
    }
}

#[tokio::test(start_paused = true)]
async fn leader_with_hung_disk_hands_over_and_catches_up_afterwards() {
    let world = reporting_cluster(&[1, 2, 3]).await;
    let (old, term) = world.leader().await;
    let others: Vec<u64> = (1..=3).filter(|node| *node != old).collect();
    let began = Instant::now();
    set_hung(&world, old, true);
    let (new, next_term) = world.leader_among(&others).await;
    assert!(began.elapsed() < Duration::from_secs(1) && next_term > term);
    assert!(world.at(new).propose(SHARD, next_term, &[bytes("during")]));
    sleep(HANG / 2).await;
    assert_eq!(texts(&world.converged(&others).await), ["before", "during"]);
    assert_eq!(responding(&world, new), others);

    set_hung(&world, old, false);
    assert_eq!(world.converged(&[1, 2, 3]).await.len(), 2);
    sleep(Duration::from_secs(2)).await;
    assert_eq!(world.leader().await, (new, next_term));
    assert_eq!(responding(&world, new), [1, 2, 3]);
}

#[tokio::test(start_paused = true)]
async fn idle_follower_with_hung_disk_is_reported_as_not_responding() {
    let world = reporting_cluster(&[1, 2, 3]).await;
    let (leader, _) = world.leader().await;
    let follower = leader % 3 + 1;
    set_hung(&world, follower, true);
    sleep(Duration::from_secs(1)).await;
    let others: Vec<u64> = (1..=3).filter(|node| *node != follower).collect();
    assert_eq!(responding(&world, leader), others);
}

#[tokio::test(start_paused = true)]
async fn follower_with_hung_state_store_takes_entries_only_when_needed() {
    let world = reporting_cluster(&[1, 2, 3]).await;
    world.converged(&[1, 2, 3]).await;
    let (leader, _) = world.leader().await;
    let (hung, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    health(&world, hung).set_hung(false, true);
    world.propose("during").await;
    sleep(Duration::from_secs(2)).await;
    assert_eq!(world.seen(hung).entries.len(), 1);
    assert!(world.at(hung).have_all_withdrawn());

    health(&world, hung).set_peer_disk(NodeId(other), None);
    assert!(!world.at(hung).have_all_withdrawn());
    let entries = world.converged(&[1, 2, 3]).await;
    assert_eq!(texts(&entries), ["before", "during"]);

    health(&world, hung).set_hung(true, false);
    assert!(world.at(hung).have_all_withdrawn());
}

#[tokio::test(start_paused = true)]
async fn leader_stays_without_a_majority_on_working_disks() {
    for (nodes, hung_followers) in [(1, 0), (2, 0), (3, 1), (3, 2), (5, 2)] {
        let nodes: Vec<u64> = (1..=nodes).collect();
        let world = reporting_cluster(&nodes).await;
        let (leader, term) = world.leader().await;
        let followers = nodes.iter().copied().filter(|node| *node != leader);
        let hung: Vec<u64> = followers.take(hung_followers).chain([leader]).collect();
        hung.iter().for_each(|node| set_hung(&world, *node, true));
        assert!(world.at(leader).propose(SHARD, term, &[bytes("during")]));
        sleep(HANG / 2).await;
        assert!(world.at(leader).is_sole_leader(SHARD));
        hung.iter().for_each(|node| set_hung(&world, *node, false));
        let is_applied = || (world.seen(leader).entries.len() == 2).then_some(());
        eventually("the entry is applied", is_applied).await;
        assert_eq!(world.leader().await, (leader, term));
    }
}
