//! Tests of two nodes that each lead a shard, so that node 1 paces the heartbeats of node 2.

use std::time::Duration;

use tokio::time::sleep;
use warren_model::{NodeId, ShardId};
use warren_storage::Storage;

use super::cluster::{SHARD, ShardCluster, eventually, ids};
use super::list_replica::ListReplica;
use crate::tests::cluster::disk;

/// The shard that node 2 leads. Node 1 leads [`SHARD`].
const OTHER: ShardId = ShardId(4);

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Starts node 2 `offset` after node 1, which is then the distance between their ticks.
async fn paced_cluster(offset: Duration) -> ShardCluster {
    let mut cluster = ShardCluster::new();
    for node in [1, 2] {
        cluster.start(node, Some(&[1, 2])).await;
        let replica = ListReplica::open(OTHER, disk().open().state());
        let opened = cluster.at(node).open(OTHER, replica, Some(ids(&[1, 2])));
        opened.await.unwrap();
        sleep(offset).await;
    }
    for (shard, wanted) in [(SHARD, 1), (OTHER, 2)] {
        let leads = |node: &u64| cluster.at(*node).is_sole_leader(shard);
        let leader = eventually("the shard has a leader", || (1..=2).find(leads)).await;
        if leader != wanted {
            let transfer = cluster.at(leader).transfer(shard, NodeId(wanted));
            transfer.await.unwrap();
        }
    }
    sleep(ms(1_000)).await;
    cluster
}

/// Returns the age of the newest heartbeat of `shard` that the other node has acknowledged.
fn ack_age(cluster: &ShardCluster, leader: u64, shard: ShardId) -> Duration {
    let group = cluster.at(leader).group(shard).unwrap();
    let age = group.with_metrics(|metrics| group.acked_ago(metrics, NodeId(3 - leader)));
    age.unwrap()
}

#[tokio::test(start_paused = true)]
async fn heartbeats_of_both_directions_are_sent_together() {
    for offset in [10, 30, 50] {
        let cluster = paced_cluster(ms(offset)).await;
        let ages = eventually("the pacer is between two ticks", || {
            let ages = (ack_age(&cluster, 1, SHARD), ack_age(&cluster, 2, OTHER));
            (ms(20)..ms(40)).contains(&ages.0).then_some(ages)
        });
        let (pacer, paced) = ages.await;
        assert!(pacer.abs_diff(paced) <= ms(2), "{pacer:?} and {paced:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn heartbeats_continue_on_time_when_the_pacer_stops_leading() {
    for offset in [10, 30, 50] {
        let cluster = paced_cluster(ms(offset)).await;
        let watch = async {
            for _ in 0..500 {
                // The longest gap, and a round trip.
                let age = ack_age(&cluster, 2, OTHER);
                assert!(age <= ms(70 + 3), "{age:?} at offset {offset}");
                sleep(ms(1)).await;
            }
        };
        let (transferred, ()) = tokio::join!(cluster.at(1).transfer(SHARD, NodeId(2)), watch);
        transferred.unwrap();
    }
}
