//! Measures one-way throughput and round-trip latency of a link over loopback.
//!
//! Run `cargo run --release -p warren-transport --example throughput [message bytes]
//! [seconds]`. `STREAM_WINDOW` overrides the stream window, in bytes.
#![allow(clippy::unwrap_used, missing_docs)]

use bytes::Bytes;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::time::{Instant, sleep};
use warren_certificates::EphemeralCa;
use warren_transport::{
    AdmitError, Config, Frame, Handler, Hello, Incarnation, NodeId, PeerAddress, PeerConnectionId,
    ReplyTo, Tls, TokioNetwork, TrafficClass, Transport,
};

#[derive(Default)]
struct CountingHandler {
    messages: AtomicU64,
    links: AtomicU64,
}

impl Handler for CountingHandler {
    fn admit(&self, _: &Hello) -> Result<(), AdmitError> {
        Ok(())
    }

    fn link_up(&self, _: &Hello, _: PeerConnectionId) {
        self.links.fetch_add(1, Ordering::Relaxed);
    }

    fn link_down(&self, peer: &Hello, link: PeerConnectionId) {
        println!("{link} with {} is down", peer.name);
    }

    fn message(&self, _: NodeId, _: TrafficClass, _: Frame) {
        self.messages.fetch_add(1, Ordering::Relaxed);
    }

    fn request(&self, _: NodeId, _: TrafficClass, frame: Frame, reply: ReplyTo) {
        reply.send(frame);
    }
}

#[tokio::main]
async fn main() {
    let mut args = std::env::args().skip(1);
    let size: usize = args.next().map_or(1_024, |a| a.parse().unwrap());
    let seconds: u64 = args.next().map_or(3, |a| a.parse().unwrap());
    let (a, b, received) = link().await;
    for frames_at_once in [1, 64] {
        one_way(&a, &b, &received, size, frames_at_once, seconds).await;
    }
    println!(
        "round trips, idle link:      {}",
        round_trips(&a, &b, 20_000).await
    );
    let flood = tokio::spawn({
        let (a, b, received) = (a.clone(), b.clone(), received.clone());
        async move { one_way(&a, &b, &received, size, 1, 3).await }
    });
    sleep(Duration::from_millis(500)).await;
    println!(
        "round trips on Raft class beside a full Publish class: {}",
        round_trips(&a, &b, 500).await
    );
    flood.await.unwrap();
}

/// Starts two linked nodes with ids 1 and 2.
async fn link() -> (Transport, Transport, Arc<CountingHandler>) {
    let ca = EphemeralCa::new().unwrap();
    let config = |name: &str, id, peers| {
        let tls = ca.issue_node(&[name]).unwrap().load(Tls::from_pem).unwrap();
        let hello = Hello {
            cluster: None,
            node: NodeId(id),
            name: name.into(),
            incarnation: Incarnation(1),
            address: "127.0.0.1:1".into(),
            version: 1,
            level: warren_model::FeatureLevel::NEWEST,
        };
        let mut config = Config::new("127.0.0.1:0".parse().unwrap(), hello, tls, peers);
        if let Ok(window) = std::env::var("STREAM_WINDOW") {
            config.limits.stream_window_bytes = window.parse().unwrap();
        }
        config
    };
    let received = Arc::new(CountingHandler::default());
    let network = Arc::new(TokioNetwork::default());
    let b = Transport::start(config("b", 2, vec![]), network.clone(), received.clone())
        .await
        .unwrap();
    let to_b = PeerAddress {
        name: "b".into(),
        address: b.local_address().to_string(),
    };
    b.set_peers(vec![]);
    let a = Transport::start(config("z", 1, vec![to_b]), network, received.clone())
        .await
        .unwrap();
    while received.links.load(Ordering::Relaxed) < 2 {
        sleep(Duration::from_millis(1)).await;
    }
    (a, b, received)
}

async fn one_way(
    a: &Transport,
    b: &Transport,
    received: &CountingHandler,
    size: usize,
    frames_at_once: usize,
    seconds: u64,
) {
    let body = Bytes::from(vec![7; size]);
    let head = Bytes::from_static(b"head of a publish");
    let began = Instant::now();
    let before = received.messages.load(Ordering::Relaxed);
    let mut sent = 0;
    while began.elapsed() < Duration::from_secs(seconds) {
        if a.queued_bytes(NodeId(2), TrafficClass::Publish) > 8 << 20 {
            tokio::task::yield_now().await;
            continue;
        }
        for _ in 0..frames_at_once {
            a.send(
                NodeId(2),
                TrafficClass::Publish,
                Frame {
                    head: head.clone(),
                    bulk: body.clone(),
                },
            )
            .unwrap();
            sent += 1;
        }
        if frames_at_once == 1 && sent % 64 == 0 {
            tokio::task::consume_budget().await;
        }
    }
    while received.messages.load(Ordering::Relaxed) < before + sent {
        sleep(Duration::from_millis(1)).await;
    }
    let took = began.elapsed().as_secs_f64();
    let rate = sent as f64 / took;
    println!(
        "one way, {size} B, {frames_at_once} at once: {rate:.0} messages/s, {:.0} MB/s",
        rate * size as f64 / 1e6
    );
    let _ = b;
}

async fn round_trips(a: &Transport, b: &Transport, count: usize) -> String {
    let mut took = Vec::with_capacity(count);
    for n in 0..count {
        // Alternate the requesting node.
        let (from, to) = if n % 2 == 0 {
            (a, NodeId(2))
        } else {
            (b, NodeId(1))
        };
        let began = Instant::now();
        from.request(
            to,
            TrafficClass::Raft,
            Frame::from_head(&b"ping"[..]),
            Duration::from_secs(5),
        )
        .await
        .unwrap();
        took.push(began.elapsed());
    }
    took.sort();
    format!(
        "median {:?}, 99 % {:?}, worst {:?}",
        took[count / 2],
        took[count * 99 / 100],
        took[count - 1]
    )
}
