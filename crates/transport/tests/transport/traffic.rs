//! Tests of traffic on an established link: ordering, requests, large payloads, priorities and
//! limits.

use crate::common::{Ca, Node, config, pair, text, until};
use bytes::Bytes;
use std::{sync::atomic::Ordering, time::Duration};
use tokio::time::{Instant, timeout};
use warren_transport::{Frame, NodeId, RequestError, SendFrameError, TrafficClass, TrafficVolume};

const LONG_TIMEOUT: Duration = Duration::from_secs(20);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frames_stay_ordered_per_class_in_both_directions() {
    let (a, b) = pair().await;
    for n in 0..2_000u32 {
        for class in TrafficClass::ALL {
            // Use sizes on both sides of each encoder threshold.
            let bulk = vec![n as u8; [0, 100, 5_000, 16_384, 40_000][n as usize % 5]];
            for (from, to) in [(&a, &b), (&b, &a)] {
                from.transport
                    .send(
                        to.id,
                        class,
                        Frame::new(n.to_le_bytes().to_vec(), bulk.clone()),
                    )
                    .unwrap();
            }
        }
    }
    for (from, to) in [(&a, &b), (&b, &a)] {
        until("all frames have arrived", || {
            to.log.messages().len() == 2_000 * TrafficClass::ALL.len()
        })
        .await;
        for class in TrafficClass::ALL {
            let got: Vec<Frame> = to
                .log
                .messages()
                .into_iter()
                .filter(|(n, l, _)| *n == from.id && *l == class)
                .map(|(_, _, f)| f)
                .collect();
            for (n, frame) in got.iter().enumerate() {
                assert_eq!(frame.head[..], (n as u32).to_le_bytes(), "on {class:?}");
                assert!(
                    frame.bulk.iter().all(|byte| *byte == n as u8),
                    "on {class:?}"
                );
            }
        }
        assert_eq!(
            TrafficClass::ALL.map(|class| from.transport.queued_bytes(to.id, class)),
            [0; TrafficClass::ALL.len()]
        );
    }
}

#[tokio::test]
async fn traffic_is_counted_per_class_at_both_ends() {
    let (a, b) = pair().await;
    for _ in 0..3 {
        let frame = Frame::new("head", vec![0; 20_000]);
        a.transport
            .send(b.id, TrafficClass::Publish, frame)
            .unwrap();
    }
    let echo = a
        .transport
        .request(b.id, TrafficClass::Control, text("echo"), LONG_TIMEOUT);
    assert_eq!(echo.await, Ok(text("echo")));
    let volume = |frames, frame: Frame| TrafficVolume {
        frames,
        bytes: frames * frame.wire_len() as u64,
    };
    let of_class = |class| match class {
        TrafficClass::Publish => volume(3, Frame::new("head", vec![0; 20_000])),
        TrafficClass::Control => volume(1, text("echo")),
        TrafficClass::Raft
        | TrafficClass::Delivery
        | TrafficClass::ShardHeartbeat
        | TrafficClass::Shard => TrafficVolume::default(),
    };
    let classes = |node: &Node| node.transport.links()[0].classes;
    until("all frames are counted", || {
        let sent = classes(&a).iter().all(|l| l.sent == of_class(l.class));
        sent && classes(&b).iter().all(|l| l.received == of_class(l.class))
    })
    .await;
    // Only the reply goes the other way.
    until("the reply is counted", || {
        let back = |class| if class == TrafficClass::Control { 1 } else { 0 };
        let sent = classes(&b).iter().all(|l| l.sent.frames == back(l.class));
        sent && classes(&a)
            .iter()
            .all(|l| l.received.frames == back(l.class))
    })
    .await;
}

#[tokio::test]
async fn concurrent_requests_get_matching_replies() {
    let (a, b) = pair().await;
    let requests = (0..100u32).map(|n| {
        let (from, to) = if n % 2 == 0 { (&a, &b) } else { (&b, &a) };
        let class = TrafficClass::ALL[n as usize % TrafficClass::ALL.len()];
        let frame = Frame::new("echo", n.to_le_bytes().to_vec());
        async move {
            (
                n,
                from.transport
                    .request(to.id, class, frame, LONG_TIMEOUT)
                    .await,
            )
        }
    });
    for (n, reply) in futures::future::join_all(requests).await {
        assert_eq!(reply.unwrap().bulk[..], n.to_le_bytes());
    }
}

#[tokio::test]
async fn dropped_request_fails_at_once_and_pending_request_times_out() {
    let (a, b) = pair().await;
    let began = Instant::now();
    assert_eq!(
        a.transport
            .request(b.id, TrafficClass::Control, text("drop"), LONG_TIMEOUT)
            .await,
        Err(RequestError::Refused)
    );
    assert!(began.elapsed() < LONG_TIMEOUT / 2);
    let began = Instant::now();
    let request_timeout = Duration::from_millis(150);
    assert_eq!(
        a.transport
            .request(b.id, TrafficClass::Control, text("keep"), request_timeout)
            .await,
        Err(RequestError::TimedOut)
    );
    assert!(began.elapsed() >= request_timeout && began.elapsed() < LONG_TIMEOUT / 2);
    // A late reply is ignored.
    let late = b.log.pending_replies.lock().pop().unwrap();
    late.send(text("late"));
    assert_eq!(
        a.transport
            .request(b.id, TrafficClass::Control, text("echo"), LONG_TIMEOUT)
            .await,
        Ok(text("echo"))
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bulk_of_64_mib_arrives_intact() {
    let (a, b) = pair().await;
    let bulk: Bytes = (0..64u32 << 20)
        .map(|i| (i.wrapping_mul(2_654_435_761) >> 24) as u8)
        .collect::<Vec<u8>>()
        .into();
    let reply = timeout(
        LONG_TIMEOUT,
        a.transport.request(
            b.id,
            TrafficClass::Publish,
            Frame::new("echo", bulk.clone()),
            LONG_TIMEOUT,
        ),
    )
    .await
    .unwrap()
    .unwrap();
    assert!(reply.bulk == bulk);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn saturated_publish_class_does_not_delay_raft_class() {
    let (a, b) = pair().await;
    b.log.discard_messages.store(true, Ordering::Relaxed);
    let (transport, to) = (a.transport.clone(), b.id);
    let flood = tokio::spawn(async move {
        let body = Bytes::from(vec![1u8; 4_096]);
        loop {
            while transport.queued_bytes(to, TrafficClass::Publish) < 32 << 20 {
                transport
                    .send(to, TrafficClass::Publish, Frame::new("flood", body.clone()))
                    .unwrap();
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    });
    let round_trip = async |class: TrafficClass| {
        let began = Instant::now();
        a.transport
            .request(b.id, class, text("echo"), LONG_TIMEOUT)
            .await
            .unwrap();
        began.elapsed()
    };
    until("the class is full", || {
        a.transport.queued_bytes(b.id, TrafficClass::Publish) > 24 << 20
    })
    .await;
    let (mut raft, mut publish) = (Vec::new(), Vec::new());
    for _ in 0..5 {
        // A request behind the full publish queue gives a baseline for this machine's speed.
        publish.push(round_trip(TrafficClass::Publish).await);
        for _ in 0..20 {
            raft.push(round_trip(TrafficClass::Raft).await);
        }
    }
    flood.abort();
    assert_eq!((a.log.downs(), b.log.downs()), (0, 0));
    raft.sort();
    publish.sort();
    println!(
        "round trips: Raft class median {:?}, worst {:?}; full Publish class {publish:?}",
        raft[50], raft[99]
    );
    assert!(
        raft[50] * 4 < publish[2],
        "median of {:?} on the Raft class, {:?} on the full one",
        raft[50],
        publish[2]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
// The guard blocks the publish stream. The handler waits for it in `block_in_place`, so other tasks
// keep running.
#[allow(clippy::await_holding_lock)]
async fn blocked_publish_class_does_not_block_other_classes() {
    let (a, b) = pair().await;
    b.log.discard_messages.store(true, Ordering::Relaxed);
    let closed_gate = b.log.gate.lock();
    let sent = 16 << 20;
    for _ in 0..sent / 65_536 {
        a.transport
            .send(
                b.id,
                TrafficClass::Publish,
                Frame::new("x", vec![0; 65_536]),
            )
            .unwrap();
    }
    // The window is 2 MiB, and the queued byte count drops in writes of 256 KiB.
    until("the window is full", || {
        a.transport.queued_bytes(b.id, TrafficClass::Publish) < sent - (3 << 19)
    })
    .await;
    for class in TrafficClass::ALL
        .into_iter()
        .filter(|class| *class != TrafficClass::Publish)
    {
        for _ in 0..3 {
            let bulk = Frame::new("echo", vec![0; 1 << 20]);
            assert_eq!(
                a.transport
                    .request(b.id, class, bulk.clone(), LONG_TIMEOUT)
                    .await,
                Ok(bulk),
                "on {class:?}"
            );
        }
    }
    assert!(
        a.transport.queued_bytes(b.id, TrafficClass::Publish) > sent / 2,
        "the publish stream must have stayed blocked"
    );
    drop(closed_gate);
    until("the publish queue drains", || {
        a.transport.queued_bytes(b.id, TrafficClass::Publish) == 0
    })
    .await;
}

#[tokio::test]
async fn node_has_no_link_to_itself() {
    let ca = Ca::new();
    let node = Node::start(config(ca.tls("n"), "n", 7, vec![])).await;
    assert_eq!(
        node.transport.send(node.id, TrafficClass::Raft, text("x")),
        Err(SendFrameError::NoLink { node: node.id })
    );
}

#[tokio::test]
async fn oversized_frame_is_refused_by_sender() {
    let ca = Ca::new();
    let small = |name: &str, id, peers| {
        let mut c = config(ca.tls(name), name, id, peers);
        c.limits.frame_bytes_max = 2_000;
        c
    };
    let a = Node::start(small("a", 1, vec![])).await;
    let b = Node::start(small("b", 2, vec![a.peer()])).await;
    until("both are linked", || a.is_linked(&b) && b.is_linked(&a)).await;
    let too_large = Frame::new("echo", vec![0; 1_980]);
    let limit = 2_000;
    assert_eq!(
        a.transport
            .send(b.id, TrafficClass::Publish, too_large.clone()),
        Err(SendFrameError::TooLarge {
            node: b.id,
            bytes: 2_001,
            limit
        })
    );
    assert_eq!(
        a.transport
            .request(
                b.id,
                TrafficClass::Publish,
                Frame::new("echo", vec![0; 1_979]),
                LONG_TIMEOUT
            )
            .await
            .unwrap()
            .bulk
            .len(),
        1_979
    );
    assert_eq!(
        a.transport
            .request(b.id, TrafficClass::Publish, too_large, LONG_TIMEOUT)
            .await,
        Err(RequestError::Unreachable)
    );
    assert_eq!(
        a.transport.send(NodeId(99), TrafficClass::Raft, text("x")),
        Err(SendFrameError::NoLink { node: NodeId(99) })
    );
}

#[tokio::test]
async fn frame_over_receiver_limit_closes_link() {
    let ca = Ca::new();
    let mut strict = config(ca.tls("a"), "a", 1, vec![]);
    strict.limits.frame_bytes_max = 2_000;
    let a = Node::start(strict).await;
    let b = Node::start(config(ca.tls("b"), "b", 2, vec![a.peer()])).await;
    until("both are linked", || a.is_linked(&b) && b.is_linked(&a)).await;
    assert_eq!(
        b.transport
            .request(
                a.id,
                TrafficClass::Control,
                Frame::new("echo", vec![0; 3_000]),
                LONG_TIMEOUT
            )
            .await,
        Err(RequestError::LinkLost)
    );
    until("the link is back", || a.log.ups() == 2 && b.log.ups() == 2).await;
    assert!(a.log.messages().is_empty());
}

#[tokio::test]
async fn send_queue_overflow_closes_link() {
    let ca = Ca::new();
    let a = Node::start(config(ca.tls("a"), "a", 1, vec![])).await;
    let mut tight = config(ca.tls("b"), "b", 2, vec![a.peer()]);
    tight.limits.queued_bytes_max = 1 << 20;
    let b = Node::start(tight).await;
    until("both are linked", || a.is_linked(&b) && b.is_linked(&a)).await;
    // The loop never yields, so the writer cannot drain the queue.
    let error = loop {
        if let Err(error) = b.transport.send(
            a.id,
            TrafficClass::Delivery,
            Frame::new("x", vec![0; 100_000]),
        ) {
            break error;
        }
    };
    assert!(
        matches!(error, SendFrameError::Stalled { node, queued } if node == a.id && queued > 900_000 && queued <= 1 << 20),
        "{error:?}"
    );
    until("both sides see the link go down", || {
        a.log.downs() == 1 && b.log.downs() == 1
    })
    .await;
}
