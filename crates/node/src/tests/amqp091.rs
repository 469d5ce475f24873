//! Connection tests against an in-process node, mostly with clients that stop reading or keep
//! writing.

use crate::node::Node;
use crate::testing::{TEST_TIMEOUT, TestClient, start};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use warren_amqp091::{BasicGet, ConnectionClose, Method, QueuePurge};
use warren_amqp091_client::Event;
use warren_model::{Command, Incarnation, NodeId, QueueRef, SessionId};
use warren_node_clients::driver::output::WRITE_HIGH;
use warren_node_core::cluster::directory::leaders::{AnnouncedLeader, ReattachGuard};
use warren_node_core::cluster::inbox::InboxMessage;
use warren_node_core::cluster::messaging::CUT_OFF_REASON;
use warren_node_core::cluster::rpc::ConnectionDetail;
use warren_node_core::cluster::wire::{QueueRequest, QueueRequestKind, ToQueueLeader};
use warren_node_shards::worker::WorkerMessage;

/// Well below the time that a new leader waits for linked nodes.
const SHORT_TIMEOUT: Duration = Duration::from_secs(3);

/// Waits until output to a client that is not reading has stalled.
async fn wait_until_stalled(node: &Arc<Node>) {
    let (mut last, mut stable_polls) = ((0, 0), 0);
    while stable_polls < 3 {
        let all = node.registry.scan(|_| true);
        let described = node
            .registry
            .describe(&all, ConnectionDetail::default(), SHORT_TIMEOUT);
        let described = described.await;
        let live = described[0]
            .live
            .as_ref()
            .expect("the connection should report its status");
        let queues = node.admin.local_queue_counts().await;
        let unacked = queues.values().map(|(counts, _)| counts.unacked).sum();
        let now = (live.pending, unacked);
        stable_polls = if now == last && live.pending > WRITE_HIGH as u64 {
            stable_polls + 1
        } else {
            0
        };
        last = now;
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Waits until the queue has these numbers of ready and unacked messages.
async fn wait_for_counts(node: &Node, ready: u64, unacked: u64) {
    let until = Instant::now() + TEST_TIMEOUT;
    loop {
        let queues = node.admin.local_queue_counts().await;
        let counts = queues
            .values()
            .map(|(counts, _)| (counts.ready, counts.unacked));
        let counts = Vec::from_iter(counts);
        if counts == [(ready, unacked)] {
            return;
        }
        assert!(
            Instant::now() < until,
            "{counts:?} instead of {ready} ready and {unacked} unacked"
        );
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Sends the leader of `q` the first get of the first session of `origin`.
fn send_first_get_of(node: &Node, origin: NodeId, incarnation: Incarnation) {
    let (id, location) = {
        let table = node.cluster.metadata().table().read();
        let queue = table.queue("/", "q").unwrap();
        (queue.id, queue.place)
    };
    let request = ToQueueLeader::Request(QueueRequest {
        session: SessionId {
            node: origin,
            incarnation,
            number: 1,
        },
        id: 1,
        queue: id,
        kind: QueueRequestKind::Get {
            consumer: 1,
            no_ack: false,
        },
    });
    let worker = node.cluster.worker_for_queue(QueueRef { id, location });
    let sent = node.messenger.send_to_worker(worker.unwrap(), request);
    assert_eq!(sent, Ok(()));
}

/// Sends a `basic.get` for `q` whose message stays unacked.
async fn send_get(client: &mut TestClient) {
    let (queue, no_ack) = ("q".into(), false);
    client.send(1, BasicGet { queue, no_ack }).await;
}

/// Reads a `basic.get-ok`, and returns the number of its message.
async fn read_get_ok(client: &mut TestClient) -> u32 {
    let event = client.next_event().await;
    let Some(Ok(Event::GetOk(delivery))) = &event else {
        panic!("{event:?} instead of basic.get-ok");
    };
    u32::from_be_bytes(*delivery.message.body.first_chunk().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumer_reattaches_while_client_is_not_reading() {
    const COUNT: u32 = 600;
    let node = start().await;
    let mut client = TestClient::open(&node).await;
    client.declare("q").await;
    client.publish("q", COUNT).await;
    client.consume("q").await;
    for _ in 0..3 {
        wait_until_stalled(&node).await;
        // Simulate a brief loss of the link to the leader.
        let me = node.cluster.id();
        let (shard, term) = node.cluster.leaders().led_by(me)[0];
        node.workers.broadcast(|| WorkerMessage::PeerGone(me, None));
        let guard = Arc::new(ReattachGuard {
            cluster: Arc::downgrade(&node.cluster),
            shard,
            leader: AnnouncedLeader { term, node: me },
        });
        let weak_guard = Arc::downgrade(&guard);
        node.messenger.notify_sessions_of_leader(&guard);
        drop(guard);
        let all_reattached = async {
            while weak_guard.strong_count() > 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(SHORT_TIMEOUT, all_reattached)
            .await
            .expect("the session should reattach");
    }
    let expected: Vec<u32> = (0..COUNT).collect();
    assert_eq!(client.delivered(COUNT as usize).await, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_can_publish_while_not_reading() {
    let node = start().await;
    let mut client = TestClient::open(&node).await;
    client.declare("q").await;
    client.declare("other").await;
    client.publish("q", 300).await;
    client.consume("q").await;
    wait_until_stalled(&node).await;
    // More than the publisher's in-flight window.
    client.publish("other", 300).await;
    assert_eq!(client.delivered(300).await.len(), 300);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_take_effect_after_earlier_publishes() {
    let node = start().await;
    let mut client = TestClient::open(&node).await;
    client.declare("q").await;
    for _ in 0..20 {
        client.publish("q", 1).await;
        assert!(client.get("q").await);
    }
    client.publish("q", 10).await;
    let purge = QueuePurge {
        queue: "q".into(),
        no_wait: true,
    };
    client.send(1, purge).await;
    let close = ConnectionClose {
        reply_code: 200,
        reply_text: "bye".into(),
        class_id: 0,
        method_id: 0,
    };
    client.send(0, close).await;
    client.wait_for("connection.close-ok").await;
    assert!(!TestClient::open(&node).await.get("q").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_that_keeps_writing_receives_close_reason() {
    let node = start().await;
    let mut client = TestClient::open(&node).await;
    // A frame with an invalid end byte.
    client.write(&[1, 0, 1, 0, 0, 0, 1, 0, 0]).await;
    client.publish("q", 50).await;
    client.wait_for("connection.close").await;
    assert_eq!(client.next_event().await, None);
    let until = Instant::now() + SHORT_TIMEOUT;
    while node.messenger.session_count() > 0 {
        assert!(
            Instant::now() < until,
            "the session should end without waiting for the client"
        );
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    client.publish("q", 50).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn publish_queued_behind_get_is_sent_without_further_input() {
    let node = start().await;
    let (mut client, mut other) = (TestClient::open(&node).await, TestClient::open(&node).await);
    client.declare("q").await;
    other.declare("other").await;
    other.consume("other").await;
    client.publish("q", 1).await;
    let (queue, no_ack) = ("q".into(), true);
    client.send(1, BasicGet { queue, no_ack }).await;
    client.publish("other", 1).await;
    assert_eq!(other.delivered(1).await, [0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn duplicate_get_response_is_requeued() {
    let node = start().await;
    let mut client = TestClient::open(&node).await;
    client.declare("q").await;
    client.publish("q", 2).await;
    assert!(client.get("q").await);
    // Repeat the request of the first session's first getter.
    send_first_get_of(&node, node.cluster.id(), node.cluster.incarnation());
    let is_back = async { while !client.get("q").await {} };
    timeout(SHORT_TIMEOUT, is_back)
        .await
        .expect("the second message should be requeued");
}

/// The leader requeues all messages of a getter that sends a get before it has reattached. An ack
/// that is resent afterwards would remove a message that has just been delivered again.
#[tokio::test]
async fn get_after_link_loss_waits_until_its_getter_has_reattached() {
    let node = start().await;
    let mut client = TestClient::open(&node).await;
    client.declare("q").await;
    client.publish("q", 2).await;
    send_get(&mut client).await;
    assert_eq!(read_get_ok(&mut client).await, 0);

    let me = node.cluster.id();
    node.workers.broadcast(|| WorkerMessage::PeerGone(me, None));
    node.messenger
        .broadcast_to_sessions(|| InboxMessage::NodeLost(me));
    // The session reports its status only after it has handled the loss of the link.
    let all = node.registry.scan(|_| true);
    let described = node
        .registry
        .describe(&all, ConnectionDetail::default(), TEST_TIMEOUT);
    assert!(described.await[0].live.is_some());
    // Frames are read in order, so the reply on channel 2 shows that the get is pending.
    send_get(&mut client).await;
    client.send(2, Method::ChannelOpen).await;
    let reply = client.next_event().await.unwrap().unwrap();
    assert_eq!(reply.name(), "channel.open-ok");

    let (shard, term) = node.cluster.leaders().led_by(me)[0];
    node.messenger
        .notify_sessions_of_leader(&Arc::new(ReattachGuard {
            cluster: Arc::downgrade(&node.cluster),
            shard,
            leader: AnnouncedLeader { term, node: me },
        }));
    assert_eq!(read_get_ok(&mut client).await, 1);
    wait_for_counts(&node, 0, 2).await;
}

#[tokio::test]
async fn remote_session_that_ends_after_the_leaders_reset_loses_its_messages() {
    let node = start().await;
    let mut client = TestClient::open(&node).await;
    client.declare("q").await;
    client.publish("q", 2).await;
    send_get(&mut client).await;
    assert_eq!(read_get_ok(&mut client).await, 0);
    let (peer, incarnation) = (NodeId(node.cluster.id().0 ^ 1), Incarnation(1));
    send_first_get_of(&node, peer, incarnation);
    wait_for_counts(&node, 0, 2).await;

    // The reset ends only the local session.
    node.workers
        .broadcast(|| WorkerMessage::Reset(node.cluster.incarnation()));
    wait_for_counts(&node, 1, 1).await;
    node.workers
        .broadcast(|| WorkerMessage::PeerGone(peer, Some(incarnation)));
    wait_for_counts(&node, 2, 0).await;
}

#[tokio::test]
async fn session_that_opens_during_a_reset_is_closed() {
    let node = start().await;
    let ended = node.cluster.incarnation();
    // The reset waits for this session, which ignores its close.
    let (inbox, mut lingering) = mpsc::unbounded_channel();
    node.messenger.register_session(inbox);
    let down = Command::NodeDown {
        node: node.cluster.id(),
        incarnation: ended,
    };
    drop(node.cluster.metadata().propose(down, TEST_TIMEOUT));
    let is_closed =
        async { while !matches!(lingering.recv().await, Some(InboxMessage::Close(_))) {} };
    timeout(TEST_TIMEOUT, is_closed)
        .await
        .expect("the reset should begin");

    let (inbox, mut messages) = mpsc::unbounded_channel();
    assert_eq!(node.messenger.register_session(inbox).incarnation, ended);
    let first = messages.try_recv();
    assert!(
        matches!(&first, Ok(InboxMessage::Close(reason)) if reason == CUT_OFF_REASON),
        "{first:?}"
    );
}
