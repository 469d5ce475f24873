//! Tests of the announcements of shard leaders.

use crate::testing::{TEST_TIMEOUT, TestClient, start};
use std::time::Instant;
use warren_amqp091_client::request;
use warren_model::ShardId;
use warren_model::command::QueueLocation;
use warren_node_core::cluster::directory::leaders::{self, announce};

#[tokio::test]
async fn leader_is_recorded_before_peers_are_read() {
    let (node, led) = (start().await, (ShardId(0), 99));
    let is_recorded = || node.cluster.leaders().led_by(node.cluster.id()) == [led];
    std::thread::scope(|scope| {
        let _coming_up = node.cluster.linked_peers.write();
        scope.spawn(|| announce(&node.messenger, led.0, led.1));
        let until = Instant::now() + TEST_TIMEOUT;
        while !is_recorded() {
            assert!(
                Instant::now() < until,
                "the peer list was read before the leader was recorded"
            );
            std::thread::yield_now();
        }
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_announcements_repeat_no_delivery() {
    const COUNT: u32 = 1000;
    let node = start().await;
    let mut consumer = TestClient::open(&node).await;
    consumer.declare("q").await;
    consumer.publish("q", COUNT).await;
    let place = node
        .metadata()
        .table()
        .read()
        .queue("/", "q")
        .unwrap()
        .place;
    let QueueLocation::Shard(shard) = place else {
        panic!("{place:?}")
    };
    consumer.send(1, request::consume("q", "", true)).await;
    let mut numbers = Vec::new();
    for _ in 0..COUNT / 10 {
        numbers.extend(consumer.delivered(10).await);
        let leader = node.cluster.leaders().get(shard).unwrap();
        for _ in 0..2 {
            leaders::handle_announcement(&node.messenger, shard, leader);
        }
    }
    assert_eq!(numbers, Vec::from_iter(0..COUNT));
}
