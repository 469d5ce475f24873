//! Tests of links whose senders share one saturated bottleneck. They run in simulated time.

mod network;

use crate::common::{Ca, Node, config, text, until};
use network::{MemoryNetwork, Path};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use warren_transport::{Frame, TrafficClass};

const HEARTBEAT: Duration = Duration::from_millis(60);
const DURATION: Duration = Duration::from_secs(24);
const MESSAGE_BYTES: usize = 25_000;
/// The number of messages that the bottleneck carries in [`DURATION`].
const CAPACITY: usize = 240;
const TWO_MEGABITS: Path = Path {
    mtu: 9_000,
    latency: Duration::from_millis(1),
    bytes_per_second: 250_000,
    buffer_bytes: 100_000,
    keeps_batches: true,
};

#[tokio::test(start_paused = true)]
async fn two_senders_share_a_bottleneck() {
    for (mtu, buffer_bytes) in [(9_000, 100_000), (9_000, 150_000), (1_472, 100_000)] {
        assert_no_sender_starves(
            Path {
                mtu,
                buffer_bytes,
                ..TWO_MEGABITS
            },
            2,
        )
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn four_senders_share_a_bottleneck() {
    for keeps_batches in [false, true] {
        assert_no_sender_starves(
            Path {
                keeps_batches,
                ..TWO_MEGABITS
            },
            4,
        )
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn six_senders_share_a_bottleneck() {
    let path = Path {
        keeps_batches: false,
        ..TWO_MEGABITS
    };
    assert_no_sender_starves(path, 6).await;
}

#[tokio::test(start_paused = true)]
async fn four_senders_share_a_buffer_of_a_few_jumbo_packets() {
    for buffer_bytes in [20_000, 21_000, 30_000] {
        let path = Path {
            buffer_bytes,
            ..TWO_MEGABITS
        };
        assert_no_sender_starves(path, 4).await;
    }
}

#[tokio::test(start_paused = true)]
async fn links_survive_a_bottleneck_that_both_directions_share() {
    for buffer_bytes in [13_400, 14_000, 21_000, 100_000] {
        let network = MemoryNetwork::new(Path {
            buffer_bytes,
            ..TWO_MEGABITS
        });
        let (hub, others) = start(&network, 4).await;
        network.throttle(hub.transport.local_address());
        for other in &others {
            network.throttle(other.transport.local_address());
        }
        let directions = others
            .iter()
            .flat_map(|other| [(other, &hub), (&hub, other)]);
        let transfers = directions.map(|(sender, receiver)| transfer(sender, receiver));
        let delivered = futures::future::join_all(transfers).await;
        assert!(!delivered.contains(&0), "{delivered:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn beacons_alone_keep_a_link_for_a_limited_time() {
    for (mtu, lifetime_ms) in [(0, 1_500), (20, 6_000)] {
        let network = MemoryNetwork::new(TWO_MEGABITS);
        let (receiver, senders) = start(&network, 1).await;
        let downs = || [receiver.log.downs(), senders[0].log.downs()];
        network.set_path(path(1, mtu));
        sleep(Duration::from_millis(lifetime_ms - 250)).await;
        assert_eq!(downs(), [0, 0], "MTU {mtu}");
        sleep(Duration::from_millis(500)).await;
        assert_eq!(downs(), [1, 1], "MTU {mtu}");
    }
}

#[tokio::test(start_paused = true)]
async fn lost_heartbeat_on_a_longer_route_keeps_the_throughput() {
    let network = MemoryNetwork::new(path(10, 1_472));
    let (receiver, senders) = start(&network, 1).await;
    time_megabyte(&senders[0], &receiver).await;
    for beat in 0..30 {
        network.set_path(path(40, if beat == 20 { 0 } else { 1_472 }));
        send(&senders[0], &receiver, TrafficClass::Raft, text("beat"));
        sleep(HEARTBEAT).await;
    }
    let took = time_megabyte(&senders[0], &receiver).await;
    assert!(took < Duration::from_secs(1), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn link_survives_a_smaller_mtu_on_a_longer_route() {
    let sudden = [90, 130, 200, 250].map(|latency_ms| (latency_ms, 0));
    for (latency_ms, beats) in [(40, 30), (90, 30), (130, 30)].into_iter().chain(sudden) {
        let network = MemoryNetwork::new(path(10, 1_472));
        let (receiver, senders) = start(&network, 1).await;
        network.set_path(path(latency_ms, 1_472));
        for _ in 0..beats {
            send(&senders[0], &receiver, TrafficClass::Raft, text("beat"));
            sleep(HEARTBEAT).await;
        }
        network.set_path(path(latency_ms, 1_300));
        let frame = Frame::new("", vec![0; 1 << 20]);
        send(&senders[0], &receiver, TrafficClass::Publish, frame);
        sleep(DURATION).await;
        assert_eq!(receiver.log.downs(), 0, "{latency_ms} ms");
        assert_eq!(receiver.log.messages().len(), beats + 1);
    }
}

#[tokio::test(start_paused = true)]
async fn smaller_mtu_on_a_longer_route_keeps_the_throughput() {
    for (old_mtu, new_mtu) in [(1_472, 1_300), (9_000, 1_472)] {
        for (latency_ms, beats) in [(40, 30), (40, 0), (90, 30), (130, 30)] {
            let network = MemoryNetwork::new(path(10, old_mtu));
            let (receiver, senders) = start(&network, 1).await;
            time_megabyte(&senders[0], &receiver).await;
            network.set_path(path(latency_ms, old_mtu));
            for _ in 0..beats {
                send(&senders[0], &receiver, TrafficClass::Raft, text("beat"));
                sleep(HEARTBEAT).await;
            }
            network.set_path(path(latency_ms, new_mtu));
            let took = time_megabyte(&senders[0], &receiver).await;
            // Plain CUBIC takes up to 16 round trips.
            let limit = Duration::from_millis(2 * latency_ms) * 16;
            assert!(took < limit, "{took:?} at {latency_ms} ms, MTU {new_mtu}");
        }
    }
}

async fn time_megabyte(sender: &Node, receiver: &Node) -> Duration {
    let arrived = || {
        let messages = receiver.log.messages().into_iter();
        messages
            .filter(|(_, class, _)| *class == TrafficClass::Publish)
            .count()
    };
    let (before, started) = (arrived(), Instant::now());
    let frame = Frame::new("", vec![0; 1 << 20]);
    send(sender, receiver, TrafficClass::Publish, frame);
    until("it arrives", || arrived() > before).await;
    started.elapsed()
}

fn path(latency_ms: u64, mtu: usize) -> Path {
    Path {
        latency: Duration::from_millis(latency_ms),
        mtu,
        ..TWO_MEGABITS
    }
}

async fn assert_no_sender_starves(path: Path, count: usize) {
    for warm in 0..=2 {
        println!("{path:?}, {warm} of {count} senders with a large window");
        let network = MemoryNetwork::new(path);
        let (receiver, senders) = start(&network, count).await;
        for sender in &senders[..warm] {
            send(
                sender,
                &receiver,
                TrafficClass::Publish,
                Frame::new("", vec![0; 1 << 20]),
            );
        }
        sleep(Duration::from_secs(1)).await;
        network.throttle(receiver.transport.local_address());
        let transfers = senders.iter().map(|sender| transfer(sender, &receiver));
        let delivered = futures::future::join_all(transfers).await;
        assert!(
            delivered.iter().sum::<usize>() > CAPACITY * 8 / 10,
            "{delivered:?}"
        );
        assert!(
            delivered.iter().all(|share| *share > CAPACITY / count / 3),
            "{delivered:?}"
        );
    }
}

/// Starts a receiver and `count` senders, and waits for their links and MTU discovery.
async fn start(network: &MemoryNetwork, count: usize) -> (Node, Vec<Node>) {
    let ca = Ca::new();
    let start = |id: u8, peers| {
        let name = format!("node{id}");
        let mut config = config(ca.tls(&name), &name, id.into(), peers);
        config.rng_seed = Some([id; 32]);
        Node::start_on(config, Arc::new(network.clone()))
    };
    let (receiver, mut senders) = (start(1, vec![]).await, Vec::new());
    for id in (2..).take(count) {
        senders.push(start(id, vec![receiver.peer()]).await);
    }
    until("all are linked", || receiver.log.ups() == count).await;
    sleep(Duration::from_secs(2)).await;
    (receiver, senders)
}

/// Sends a backlog and exchanges heartbeats. Returns the number of messages that have arrived.
async fn transfer(sender: &Node, receiver: &Node) -> usize {
    for message in std::iter::repeat_n(Frame::new("", vec![0; MESSAGE_BYTES]), CAPACITY) {
        send(sender, receiver, TrafficClass::Delivery, message);
    }
    let started = Instant::now();
    while started.elapsed() < DURATION {
        send(sender, receiver, TrafficClass::Raft, text("heartbeat"));
        send(receiver, sender, TrafficClass::Raft, text("heartbeat"));
        sleep(HEARTBEAT).await;
        let silence = receiver.transport.silent_for(sender.id);
        assert!(
            silence.is_some_and(|silence| silence < Duration::from_secs(1)),
            "{} is silent",
            sender.name
        );
        assert_eq!(receiver.log.downs(), 0);
    }
    let messages = receiver.log.messages().into_iter();
    messages
        .filter(|(from, class, _)| (*from, *class) == (sender.id, TrafficClass::Delivery))
        .count()
}

fn send(from: &Node, to: &Node, class: TrafficClass, frame: Frame) {
    from.transport.send(to.id, class, frame).unwrap();
}
