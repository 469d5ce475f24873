//! Tests of groups that only exchange node heartbeats.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use warren_model::NodeId;

use super::cluster::{SHARD, ShardCluster, bytes, eventually, texts};

const IDLE: Duration = Duration::from_secs(3);

/// Returns a cluster that has been idle for a while, with its leader and term.
async fn idle_cluster() -> (ShardCluster, u64, u64) {
    let cluster = ShardCluster::bootstrapped(&[1, 2, 3]).await;
    cluster.propose("first").await;
    sleep(IDLE).await;
    let (leader, term) = cluster.leader().await;
    (cluster, leader, term)
}

#[tokio::test(start_paused = true)]
async fn idle_leader_keeps_its_lease_without_openraft() {
    let (cluster, leader, term) = idle_cluster().await;
    let group = cluster.at(leader).group(SHARD).unwrap();
    let raft_ack = || group.with_metrics(|metrics| metrics.last_quorum_acked);
    let before = raft_ack();
    sleep(IDLE).await;
    assert_eq!(raft_ack(), before);
    assert!(cluster.at(leader).is_sole_leader(SHARD));
    assert_eq!(cluster.leader().await, (leader, term));
}

#[tokio::test(start_paused = true)]
async fn idle_leader_accepts_proposals_in_its_term_and_followers_apply_them() {
    let (cluster, leader, term) = idle_cluster().await;
    for payload in ["a", "b"] {
        assert!(cluster.at(leader).propose(SHARD, term, &[bytes(payload)]));
    }
    sleep(IDLE).await;
    let entries = cluster.converged(&[1, 2, 3]).await;
    assert_eq!(texts(&entries), ["first", "a", "b"]);
    assert_eq!(cluster.leader().await, (leader, term));
}

#[tokio::test(start_paused = true)]
async fn proposals_during_a_short_lapse_of_the_lease_keep_the_term() {
    let (cluster, leader, term) = idle_cluster().await;
    let (shards, lease) = (cluster.at(leader), Duration::from_millis(200));
    cluster
        .net
        .set_extra_latency(NodeId(leader), Duration::from_millis(90));
    eventually("the lease expires", || {
        (!shards.has_leader_lease(SHARD, lease)).then_some(())
    })
    .await;
    for payload in ["a", "b"] {
        assert!(shards.propose(SHARD, term, &[bytes(payload)]));
    }
    cluster
        .net
        .set_extra_latency(NodeId(leader), Duration::ZERO);
    sleep(IDLE).await;
    assert_eq!(cluster.leader().await, (leader, term));
    let entries = cluster.converged(&[1, 2, 3]).await;
    assert_eq!(texts(&entries), ["first", "a", "b"]);
}

#[tokio::test(start_paused = true)]
async fn follower_that_misses_heartbeats_cannot_depose_an_idle_leader() {
    let (cluster, leader, term) = idle_cluster().await;
    cluster.net.cut(NodeId(leader), NodeId(leader % 3 + 1));
    sleep(IDLE).await;
    assert_eq!(cluster.leading(leader), Some(term));
}

#[tokio::test(start_paused = true)]
async fn isolated_idle_leader_loses_its_lease_before_a_successor_is_elected() {
    let (cluster, leader, _) = idle_cluster().await;
    let others: Vec<u64> = (1..=3).filter(|node| *node != leader).collect();
    let began = Instant::now();
    cluster.isolate(leader);
    cluster.leader_among(&others).await;
    assert!(!cluster.at(leader).is_sole_leader(SHARD));
    assert!(began.elapsed() < Duration::from_millis(450));
}

#[tokio::test(start_paused = true)]
async fn idle_leader_behind_a_slow_link_transfers_leadership() {
    let (cluster, leader, term) = idle_cluster().await;
    // Followers still get a heartbeat in every interval, so none of them starts an election.
    cluster
        .net
        .set_extra_latency(NodeId(leader), Duration::from_millis(120));
    sleep(IDLE * 2).await;
    let (successor, newer) = cluster.leader().await;
    assert!(successor != leader && newer > term);
    assert!(cluster.at(successor).is_sole_leader(SHARD));
}

#[tokio::test(start_paused = true)]
async fn waiting_proposals_share_one_renewal_on_a_slow_link() {
    for latency in [60, 75, 95].map(Duration::from_millis) {
        let (cluster, leader, term) = idle_cluster().await;
        cluster.net.set_extra_latency(NodeId(leader), latency);
        let proposed: Vec<_> = (0..300).map(|n| n.to_string()).collect();
        for payload in &proposed {
            assert!(cluster.at(leader).propose(SHARD, term, &[bytes(payload)]));
            sleep(Duration::from_millis(10)).await;
        }
        sleep(Duration::from_secs(1)).await;
        assert_eq!(texts(&cluster.seen(leader).entries)[1..], proposed);
    }
}
