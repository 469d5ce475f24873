//! Tests of the link lifecycle: restarts, lost peers, refusals and dial-back requests.

use crate::common::{Ca, HandlerEvent, Node, RecordingHandler, config, pair, text, until};
use std::sync::atomic::Ordering;
use std::{net::UdpSocket, sync::Arc, time::Duration};
use tokio::time::Instant;
use warren_model::FeatureLevel;
use warren_transport::{
    Config, Incarnation, NodeId, PeerAddress, RequestError, SendFrameError, Tls, TokioNetwork,
    TrafficClass, Transport,
};

const LONG_TIMEOUT: Duration = Duration::from_secs(20);

/// A node on its own runtime, which can be killed without notifying its peers.
struct Killable {
    node: Node,
    runtime: Option<tokio::runtime::Runtime>,
}

impl Killable {
    async fn start(config: Config) -> Killable {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let node = runtime.spawn(Node::start(config)).await.unwrap();
        Killable {
            node,
            runtime: Some(runtime),
        }
    }

    /// Drops all tasks between two polls, along with the socket and the transport handle.
    fn kill(mut self) {
        self.runtime.take().unwrap().shutdown_background();
    }
}

#[tokio::test]
async fn shutdown_notifies_peer_and_fails_pending_requests() {
    // With this idle timeout, only the notification can end the link.
    let ca = Ca::new();
    let without_timeout = |name, id, peers| Config {
        idle_timeout: LONG_TIMEOUT * 100,
        ..config(ca.tls(name), name, id, peers)
    };
    let a = Node::start(without_timeout("a", 1, vec![])).await;
    let b = Node::start(without_timeout("b", 2, vec![a.peer()])).await;
    until("both are linked", || a.is_linked(&b) && b.is_linked(&a)).await;
    let (outcome, ()) = tokio::join!(
        a.transport
            .request(b.id, TrafficClass::Control, text("keep"), LONG_TIMEOUT),
        async {
            until("the request has arrived", || {
                b.log.pending_replies.lock().len() == 1
            })
            .await;
            b.transport.shutdown().await;
        }
    );
    assert_eq!(outcome, Err(RequestError::LinkLost));
    assert_eq!(b.log.downs(), 1, "shutdown returns after link_down");
    until("a sees the link go down", || a.log.downs() == 1).await;
    assert_eq!(
        a.transport.send(b.id, TrafficClass::Control, text("x")),
        Err(SendFrameError::NoLink { node: b.id })
    );
}

#[tokio::test]
async fn killed_peer_is_detected_by_idle_timeout() {
    let ca = Ca::new();
    let a = Node::start(config(ca.tls("a"), "a", 1, vec![])).await;
    let b = Killable::start(config(ca.tls("b"), "b", 2, vec![a.peer()])).await;
    until("both are linked", || {
        a.is_linked(&b.node) && b.node.is_linked(&a)
    })
    .await;
    let to = b.node.id;
    let began = Instant::now();
    b.kill();
    assert_eq!(
        a.transport
            .request(to, TrafficClass::Control, text("keep"), LONG_TIMEOUT)
            .await,
        Err(RequestError::LinkLost)
    );
    let took = began.elapsed();
    assert!(
        took > Duration::from_millis(500) && took < Duration::from_secs(6),
        "{took:?}"
    );
}

#[tokio::test]
async fn restarted_peer_reconnects_before_idle_timeout() {
    let ca = Ca::new();
    let (certificate, key) = ca.issue("a");
    let tls =
        || Tls::from_pem(certificate.as_bytes(), key.as_bytes(), ca.pem().as_bytes()).unwrap();
    let a = Killable::start(config(tls(), "a", 1, vec![])).await;
    let address = a.node.transport.local_address();
    let mut config_b = config(ca.tls("b"), "b", 2, vec![a.node.peer()]);
    config_b.idle_timeout = LONG_TIMEOUT;
    let b = Node::start(config_b).await;
    until("both are linked", || {
        b.is_linked(&a.node) && a.node.is_linked(&b)
    })
    .await;
    let began = Instant::now();
    a.kill();
    let mut again = config(tls(), "a", 1, vec![]);
    again.bind = address;
    again.hello.incarnation = Incarnation(2);
    let deadline = Instant::now() + LONG_TIMEOUT / 2;
    let (log, transport) = loop {
        let log = Arc::new(RecordingHandler::default());
        match Transport::start(
            again.clone(),
            Arc::new(TokioNetwork::default()),
            log.clone(),
        )
        .await
        {
            Ok(transport) => break (log, transport),
            // The killed node's runtime thread may not have closed the socket yet.
            Err(error) => assert!(Instant::now() < deadline, "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    };
    until("the link is back", || log.ups() == 1 && b.log.ups() == 2).await;
    assert!(
        began.elapsed() < LONG_TIMEOUT / 2,
        "it took {:?}",
        began.elapsed()
    );
    let events = b.log.events.lock().clone();
    assert!(
        matches!(&events[..], [HandlerEvent::Up(_, first), HandlerEvent::Down(_, down), HandlerEvent::Up(_, second)] if first == down && first != second),
        "{events:?}"
    );
    assert_eq!(b.transport.links()[0].hello.incarnation, Incarnation(2));
    assert_eq!(
        b.transport
            .request(NodeId(1), TrafficClass::Raft, text("echo"), LONG_TIMEOUT)
            .await,
        Ok(text("echo"))
    );
    transport.shutdown().await;
}

#[tokio::test]
async fn restarted_dialler_replaces_old_link() {
    let ca = Ca::new();
    let mut config_a = config(ca.tls("a"), "a", 1, vec![]);
    config_a.idle_timeout = LONG_TIMEOUT;
    let a = Node::start(config_a).await;
    let mut first = config(ca.tls("b"), "b", 2, vec![a.peer()]);
    first.idle_timeout = LONG_TIMEOUT;
    let b = Killable::start(first).await;
    until("both are linked", || {
        a.is_linked(&b.node) && b.node.is_linked(&a)
    })
    .await;
    b.kill();
    let mut second = config(ca.tls("b"), "b", 2, vec![a.peer()]);
    second.hello.incarnation = Incarnation(2);
    let b = Node::start(second).await;
    until("the new one is linked", || {
        a.log.ups() == 2 && b.log.ups() == 1
    })
    .await;
    let events = a.log.events.lock().clone();
    assert!(
        matches!(&events[..], [HandlerEvent::Up(_, first), HandlerEvent::Down(_, down), HandlerEvent::Up(_, second)] if first == down && first != second),
        "{events:?}"
    );
    // While that process responds, no other with its id is accepted.
    for incarnation in 1..=3 {
        let mut copy = config(ca.tls("b"), "b", 2, vec![a.peer()]);
        copy.hello.incarnation = Incarnation(incarnation);
        let copy = Node::start(copy).await;
        until("it is refused", || !copy.log.refusals().is_empty()).await;
        let refusals = copy.log.refusals();
        assert!(refusals[0].contains("a duplicate"), "{refusals:?}");
        copy.transport.shutdown().await;
    }
    let reported = a.transport.refused_peers();
    assert!(matches!(&reported[..], [copy] if copy.name == "b" && !copy.is_wanted));
    assert!(a.is_linked(&b) && a.log.downs() == 1);
}

#[tokio::test]
async fn peer_below_the_oldest_served_level_is_refused_with_the_remedy() {
    let (ca, oldest) = (Ca::new(), FeatureLevel::OLDEST_SERVED);
    let start = |name, id, level, peers| {
        let mut config = config(ca.tls(name), name, id, peers);
        config.hello.level = level;
        Node::start(config)
    };
    let a = start("a", 1, FeatureLevel::NEWEST, vec![]).await;
    let old = start("b", 2, FeatureLevel(oldest.0 - 1), vec![a.peer()]).await;
    until("it is refused", || !old.log.refusals().is_empty()).await;
    let refusal = &old.log.refusals()[0];
    assert!(
        refusal.contains("stop all nodes and upgrade them together"),
        "{refusal}"
    );
    assert_eq!(a.log.ups(), 0);

    let supported = start("c", 3, oldest, vec![a.peer()]).await;
    until("it is linked", || a.is_linked(&supported)).await;
}

#[tokio::test]
async fn closed_link_is_reopened() {
    let (a, b) = pair().await;
    for (n, closer) in [&a, &b].into_iter().enumerate() {
        let other = if n == 0 { b.id } else { a.id };
        closer.transport.close_link(other, "for a test");
        until("it was down and is up", || {
            a.log.downs() == n + 1
                && b.log.downs() == n + 1
                && a.log.ups() == n + 2
                && b.log.ups() == n + 2
        })
        .await;
    }
    b.transport.set_peers(vec![]);
    b.transport.close_link(a.id, "for a test");
    until("it is down", || a.log.downs() == 3 && b.log.downs() == 3).await;
    tokio::time::sleep(Duration::from_millis(400)).await;
    assert!(!b.is_linked(&a), "a is no longer a configured peer");
    b.transport.set_peers(vec![a.peer(), b.peer()]);
    b.transport.set_peers(vec![a.peer(), b.peer()]);
    until("it is up", || b.is_linked(&a)).await;
    assert_eq!(b.transport.links().len(), 1);
}

/// Simulates moving all nodes: the stored addresses are stale, and the configured ones are correct.
#[tokio::test]
async fn peer_is_dialled_at_each_address() {
    let ca = Ca::new();
    let a = Node::start(config(ca.tls("a"), "a", 1, vec![])).await;
    let free = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let before = PeerAddress {
        name: "a".into(),
        address: free.local_addr().unwrap().to_string(),
    };
    let b = Node::start(config(ca.tls("b"), "b", 2, vec![before, a.peer()])).await;
    until("they are linked", || a.is_linked(&b)).await;
}

#[tokio::test]
async fn foreign_ca_is_refused_on_both_sides() {
    let (ours, theirs) = (Ca::new(), Ca::new());
    let a = Node::start(config(ours.tls("a"), "a", 1, vec![])).await;
    let b = Node::start(config(theirs.tls("b"), "b", 2, vec![a.peer()])).await;
    until("b's dial fails", || !b.log.refusals().is_empty()).await;
    assert!(
        b.log.refusals()[0].contains("certificate"),
        "{:?}",
        b.log.refusals()
    );
    // This node trusts a's CA, but its own certificate is signed by the foreign CA.
    let (certificate, key) = theirs.issue("c");
    let both = format!("{}{}", theirs.pem(), ours.pem());
    let tls = Tls::from_pem(certificate.as_bytes(), key.as_bytes(), both.as_bytes()).unwrap();
    let c = Node::start(config(tls, "c", 3, vec![a.peer()])).await;
    until("c is refused", || !c.log.refusals().is_empty()).await;
    assert!(
        c.log.refusals()[0].contains("refused this node's certificate"),
        "{:?}",
        c.log.refusals()
    );
    assert_eq!((a.log.ups(), b.log.ups(), c.log.ups()), (0, 0, 0));
    assert_eq!(
        b.log.refusals().len(),
        1,
        "a refusal is reported once, not on every retry"
    );
}

#[tokio::test]
async fn duplicate_node_name_is_refused() {
    let ca = Ca::new();
    let a = Node::start(config(ca.tls("a"), "a", 1, vec![])).await;
    let b = Node::start(config(ca.tls("b"), "b", 2, vec![a.peer()])).await;
    until("both are linked", || a.is_linked(&b)).await;
    let second_b = Node::start(config(ca.tls("b"), "b", 3, vec![a.peer()])).await;
    until("the second b is refused", || {
        !second_b.log.refusals().is_empty()
    })
    .await;
    assert!(
        second_b.log.refusals()[0].contains("two nodes are named \"b\""),
        "{:?}",
        second_b.log.refusals()
    );
    // A node dials a peer that is configured under the wrong name and turns out to have the
    // dialler's name.
    let second_a = Node::start(config(ca.tls("a"), "a", 4, vec![])).await;
    let misled = PeerAddress {
        name: "A".into(),
        address: second_a.transport.local_address().to_string(),
    };
    a.transport.set_peers(vec![misled]);
    until("a is refused", || !a.log.refusals().is_empty()).await;
    assert!(
        a.log.refusals()[0].contains("two nodes are named \"a\""),
        "{:?}",
        a.log.refusals()
    );
    assert_eq!(
        (second_b.log.ups(), second_a.log.ups(), a.log.ups()),
        (0, 0, 1)
    );
    assert!(a.is_linked(&b));
}

#[tokio::test]
async fn copied_data_dir_other_cluster_or_other_version_is_refused() {
    let ca = Ca::new();
    let mut config_a = config(ca.tls("a"), "a", 1, vec![]);
    config_a.hello.cluster = Some(7);
    let a = Node::start(config_a).await;
    let refused = async |change: &dyn Fn(&mut Config), fragments: &[&str]| {
        let mut c = config(ca.tls("b"), "b", 2, vec![a.peer()]);
        change(&mut c);
        let b = Node::start(c).await;
        until("b is refused", || !b.log.refusals().is_empty()).await;
        for fragment in fragments {
            assert!(
                b.log.refusals()[0].contains(fragment),
                "{:?} lacks {fragment:?}",
                b.log.refusals()
            );
        }
        assert_eq!((a.log.ups(), b.log.ups()), (0, 0));
        b.transport.shutdown().await;
    };
    refused(&|c| c.hello.node = NodeId(1), &["same identity", "copy"]).await;
    refused(
        &|c| c.hello.cluster = Some(8),
        &[
            "\"a\" belongs to cluster 00000000000000000000000000000007",
            "00000008",
        ],
    )
    .await;
    refused(&|c| c.hello.version = 2, &["version 2", "other 1"]).await;
    refused(
        &|c| c.peers[0].name = "aa".into(),
        &["is named \"a\"", "\"aa\" was expected"],
    )
    .await;
    let joined = Node::start(config(ca.tls("b"), "b", 2, vec![])).await;
    joined.transport.set_cluster(7);
    joined.transport.set_peers(vec![a.peer()]);
    until("a node of the same cluster is linked", || {
        a.is_linked(&joined)
    })
    .await;
    assert_eq!(a.transport.links()[0].hello.cluster, Some(7));
}

#[tokio::test]
async fn handler_refusal_on_either_side_is_reported_to_dialler() {
    let ca = Ca::new();
    let a = Node::start(config(ca.tls("a"), "a", 1, vec![])).await;
    a.log
        .denied
        .lock()
        .push(("b".into(), "b was removed from the cluster".into()));
    let b = Node::start(config(ca.tls("b"), "b", 2, vec![a.peer()])).await;
    until("the acceptor refuses", || !b.log.refusals().is_empty()).await;
    assert_eq!(b.log.refusals(), ["b was removed from the cluster"]);
    a.log.denied.lock().clear();
    until("the link comes up as soon as it is allowed", || {
        a.is_linked(&b) && b.is_linked(&a)
    })
    .await;
    b.log
        .denied
        .lock()
        .push(("a".into(), "a is too old".into()));
    b.transport.close_link(a.id, "for a test");
    until("the dialler refuses", || b.log.refusals().len() == 2).await;
    assert_eq!(b.log.refusals()[1], "a is too old");
    until("it is down", || !a.is_linked(&b)).await;
}

#[tokio::test]
async fn dial_back_links_node_unknown_to_dialler() {
    let ca = Ca::new();
    let b = Node::start(config(ca.tls("b"), "b", 2, vec![])).await;
    let address = UdpSocket::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap();
    let mut config_a = config(ca.tls("a"), "a", 1, vec![b.peer()]);
    config_a.bind = address;
    config_a.hello.address = address.to_string();
    let a = Node::start(config_a).await;
    until("both are linked", || a.is_linked(&b) && b.is_linked(&a)).await;
    assert!(b.transport.links()[0].dialled && !a.transport.links()[0].dialled);
    b.transport.set_peers(vec![]);
    a.transport.close_link(b.id, "for a test");
    until("the link is back", || a.log.ups() == 2 && b.log.ups() == 2).await;
}

#[tokio::test]
async fn random_datagrams_do_not_affect_link() {
    let (a, b) = pair().await;
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let mut rng = warren_test_support::Rng::new(1);
    for n in 0..3_000usize {
        let datagram: Vec<u8> = (0..n % 1_400).map(|_| rng.byte()).collect();
        socket
            .send_to(&datagram, a.transport.local_address())
            .unwrap();
    }
    assert_eq!(
        b.transport
            .request(a.id, TrafficClass::Raft, text("echo"), LONG_TIMEOUT)
            .await,
        Ok(text("echo"))
    );
    assert_eq!((a.log.downs(), b.log.downs()), (0, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
// The handler waits for the guard in `block_in_place`, so other tasks keep running.
#[allow(clippy::await_holding_lock)]
async fn link_that_waits_for_blocked_handler_does_not_delay_other_peers() {
    let ca = Ca::new();
    let start = async |name: &str, id, peers| {
        let mut config = config(ca.tls(name), name, id, peers);
        // The handshake timeout derives from this, and must not end the wait.
        config.idle_timeout = LONG_TIMEOUT * 3;
        Node::start(config).await
    };
    let a = start("a", 1, vec![]).await;
    let b = start("b", 2, vec![a.peer()]).await;
    until("b is linked", || a.is_linked(&b) && b.is_linked(&a)).await;
    let closed_gate = a.log.gate.lock();
    b.transport
        .send(a.id, TrafficClass::Publish, text("x"))
        .unwrap();
    let has_blocked = || a.log.has_blocked.load(Ordering::Relaxed);
    until("the handler blocks", has_blocked).await;
    b.transport.close_link(a.id, "test");
    until("b has dialled again", || b.log.ups() == 2).await;

    let c = start("c", 3, vec![a.peer()]).await;
    until("c is linked", || a.is_linked(&c)).await;
    assert_eq!((a.log.ups(), a.log.downs()), (2, 0));
    drop(closed_gate);
    until("b is linked again", || a.log.ups() == 3).await;
    assert_eq!(a.log.downs(), 1);
}
