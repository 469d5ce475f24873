//! Tests of thread links, stall notices, and the round-trip setting that peers must share.

use crate::common::{Ca, Node, config, text, until};
use std::sync::atomic::Ordering;
use std::time::Duration;
use warren_model::ShardId;
use warren_transport::{Config, RoundTripMax, ShardThreads};

const LONG_TIMEOUT: Duration = Duration::from_secs(20);

async fn pair_with(adjust: impl Fn(Config, &str) -> Config) -> (Node, Node) {
    let ca = Ca::new();
    let a = Node::start(adjust(config(ca.tls("a"), "a", 1, vec![]), "a")).await;
    let b = Node::start(adjust(config(ca.tls("b"), "b", 2, vec![a.peer()]), "b")).await;
    (a, b)
}

fn with_threads(config: Config, count: usize) -> Config {
    let threads = Some(ShardThreads::on_current_runtime(count));
    Config { threads, ..config }
}

async fn request_for_six_shards(from: &Node, to: &Node) {
    for shard in (0..6).map(ShardId) {
        let request = from
            .transport
            .request_for_shard(to.id, shard, text("echo"), LONG_TIMEOUT);
        request.await.unwrap();
    }
}

fn thread_links(node: &Node) -> usize {
    let links = node.transport.links();
    links.iter().map(|link| link.thread_links).sum()
}

#[tokio::test]
async fn each_pair_of_threads_gets_one_link() {
    let (a, b) =
        pair_with(|config, name| with_threads(config, if name == "a" { 2 } else { 3 })).await;
    until("both are linked", || a.is_linked(&b) && b.is_linked(&a)).await;
    request_for_six_shards(&a, &b).await;
    until("the threads are linked", || {
        thread_links(&a) == 6 && thread_links(&b) == 6
    })
    .await;
    request_for_six_shards(&a, &b).await;
    assert_eq!((thread_links(&a), a.log.ups(), b.log.ups()), (6, 1, 1));
}

#[tokio::test]
async fn requests_to_a_peer_without_threads_use_the_main_link() {
    let only_a = |config, name: &str| {
        if name == "a" {
            with_threads(config, 2)
        } else {
            config
        }
    };
    let (a, b) = pair_with(only_a).await;
    until("both are linked", || a.is_linked(&b) && b.is_linked(&a)).await;
    request_for_six_shards(&a, &b).await;
    request_for_six_shards(&b, &a).await;
    assert_eq!((thread_links(&a), thread_links(&b)), (0, 0));
}

#[tokio::test]
async fn peers_with_different_round_trip_settings_do_not_link() {
    let setting =
        |name: &str| RoundTripMax::from_millis(if name == "a" { 50 } else { 200 }).unwrap();
    let (a, b) = pair_with(|config, name| config.with_round_trip_max(setting(name))).await;
    until("the dial is refused", || !b.log.refusals().is_empty()).await;
    assert!(b.log.refusals()[0].contains("cluster.round_trip_max_ms"));
    assert!(!a.is_linked(&b));
}

#[tokio::test]
async fn only_a_busy_node_keeps_sending_notices() {
    let (a, b) = pair_with(|config, _| Config {
        standby: Some(tokio::runtime::Handle::current()),
        ..config
    })
    .await;
    until("both are linked", || a.is_linked(&b) && b.is_linked(&a)).await;
    a.log.is_busy.store(true, Ordering::Relaxed);
    for node in [&a, &b] {
        node.transport.record_tick(tokio::time::Instant::now());
    }
    until("the notices repeat", || {
        b.log.busy_peers.lock().starts_with(&[a.id; 3])
    })
    .await;
    assert!(a.log.busy_peers.lock().is_empty());
}

#[tokio::test]
async fn overdue_tick_is_reported_to_the_peer_until_ticks_resume() {
    let standby = || Some(tokio::runtime::Handle::current());
    let with_standby = |config, _: &str| Config {
        standby: standby(),
        ..config
    };
    let (a, b) = pair_with(with_standby).await;
    until("both are linked", || a.is_linked(&b) && b.is_linked(&a)).await;
    a.transport.record_tick(tokio::time::Instant::now());
    until("the stall is reported", || b.transport.is_stalled(a.id)).await;
    assert!(!a.transport.is_stalled(b.id), "b has never ticked");
    until("the notice expires", || {
        a.transport.record_tick(tokio::time::Instant::now());
        !b.transport.is_stalled(a.id) && !a.transport.is_stalled(a.id)
    })
    .await;
    assert_eq!((a.log.ups(), b.log.ups()), (1, 1));
}
