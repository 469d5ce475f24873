//! Connection tests against an in-process node, mostly with clients that stop reading or keep
//! writing.

use super::*;
use crate::cluster::directory::leaders::{AnnouncedLeader, ReattachGuard};
use crate::cluster::wire::{QueueRequest, QueueRequestKind, ToQueueLeader};
use crate::connection::driver::output::WRITE_HIGH;
use crate::node::Node;
use crate::testing::{TestClient, start};
use crate::worker::WorkerMessage;
use tokio::time::timeout;
use warren_model::{QueueRef, SessionId};
use warren_protocol::{ConnectionClose, QueuePurge};

/// Well below the time that a new leader waits for linked nodes.
const SHORT_TIMEOUT: Duration = Duration::from_secs(3);

/// Waits until output to a client that is not reading has stalled.
async fn wait_until_stalled(node: &Arc<Node>) {
    let (mut last, mut stable_polls) = ((0, 0), 0);
    while stable_polls < 3 {
        let described = node
            .registry
            .describe(0, 9, ConnectionDetail::default(), SHORT_TIMEOUT);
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
    client
        .send(1, warren_protocol::BasicGet { queue, no_ack })
        .await;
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
    let (id, place) = {
        let table = node.cluster.metadata().table().read();
        let queue = table.queue("/", "q").unwrap();
        (queue.id, queue.place)
    };
    // Repeat the request of the first session's first getter.
    let request = QueueRequest {
        session: SessionId {
            node: node.cluster.id(),
            incarnation: node.cluster.incarnation(),
            number: 1,
        },
        id: 1,
        queue: id,
        kind: QueueRequestKind::Get {
            consumer: 1,
            no_ack: false,
        },
    };
    let worker = node
        .cluster
        .worker_for_queue(QueueRef {
            id,
            location: place,
        })
        .unwrap();
    assert!(
        node.messenger
            .send_to_worker(worker, ToQueueLeader::Request(request))
            .is_ok()
    );
    let is_back = async { while !client.get("q").await {} };
    timeout(SHORT_TIMEOUT, is_back)
        .await
        .expect("the second message should be requeued");
}
