//! Clients of a node in this process that do not read, or go on writing.

use super::*;
use crate::lanes::LaneMessage;
use crate::node::directory::leaders::{KnownLeader, Reattaching};
use crate::testing::{Amqp, method_name, start};
use crate::wire::{Ask, Question, ToOwner};
use tokio::time::timeout;
use warren_model::{QueueRef, SessionId};
use warren_protocol::{ConnectionClose, QueuePurge};

/// Well below what a new leader waits for nodes that are linked.
const SOON: Duration = Duration::from_secs(3);

/// Waits until a client that does not read is sent no more.
async fn stuck(node: &Arc<Node>) {
    let (mut last, mut looks) = ((0, 0), 0);
    while looks < 3 {
        let described = node.registry().describe(0, 9, Detail::default(), SOON);
        let described = described.await;
        let live = described[0].live.as_ref().expect("an answer");
        let queues = node.operators().own_queue_counts().await;
        let held = queues.values().map(|(counts, _)| counts.unacked).sum();
        let now = (live.pending, held);
        looks = if now == last && live.pending > WRITE_HIGH as u64 {
            looks + 1
        } else {
            0
        };
        last = now;
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_hears_what_a_client_holds_that_does_not_read() {
    const COUNT: u32 = 600;
    let node = start().await;
    let mut client = Amqp::open(&node).await;
    client.declare("q").await;
    client.publish("q", COUNT).await;
    client.consume("q").await;
    for _ in 0..3 {
        stuck(&node).await;
        // As when the leader was cut off for a moment.
        let me = node.id();
        let (shard, term) = node.leaders().of(me)[0];
        node.to_all_lanes(|| LaneMessage::PeerGone(me, None));
        let asks = Arc::new(Reattaching {
            node: Arc::downgrade(&node),
            shard,
            leader: KnownLeader { term, node: me },
        });
        let told = Arc::downgrade(&asks);
        node.tell_sessions_of_leader(&asks);
        drop(asks);
        let all_told = async {
            while told.strong_count() > 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(SOON, all_told).await.expect("the session answers");
    }
    let expected: Vec<u32> = (0..COUNT).collect();
    assert_eq!(client.delivered(COUNT as usize).await, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_may_publish_before_it_reads() {
    let node = start().await;
    let mut client = Amqp::open(&node).await;
    client.declare("q").await;
    client.declare("other").await;
    client.publish("q", 300).await;
    client.consume("q").await;
    stuck(&node).await;
    // More than may be under way without an outcome.
    client.publish("other", 300).await;
    assert_eq!(client.delivered(300).await.len(), 300);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_take_effect_after_the_publishes_before_them() {
    let node = start().await;
    let mut client = Amqp::open(&node).await;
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
    assert!(!Amqp::open(&node).await.get("q").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_goes_on_writing_reads_why_it_was_closed() {
    let node = start().await;
    let mut client = Amqp::open(&node).await;
    // No frame ends like this.
    client.write(&[1, 0, 1, 0, 0, 0, 1, 0, 0]).await;
    client.publish("q", 50).await;
    client.wait_for("connection.close").await;
    assert_eq!(client.frame(method_name).await, None);
    let until = Instant::now() + SOON;
    while node.session_count() > 0 {
        assert!(
            Instant::now() < until,
            "a session waits for its client to leave"
        );
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    client.publish("q", 50).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_publish_that_waited_behind_a_get_needs_no_further_frame() {
    let node = start().await;
    let (mut client, mut other) = (Amqp::open(&node).await, Amqp::open(&node).await);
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
async fn the_message_of_a_second_answer_to_a_get_goes_back() {
    let node = start().await;
    let mut client = Amqp::open(&node).await;
    client.declare("q").await;
    client.publish("q", 2).await;
    assert!(client.get("q").await);
    let (id, place) = {
        let table = node.metadata().table().read();
        let queue = table.queue("/", "q").unwrap();
        (queue.id, queue.place)
    };
    // The first session's first getter asks once more.
    let question = Question {
        session: SessionId {
            node: node.id(),
            incarnation: node.incarnation(),
            number: 1,
        },
        id: 1,
        queue: id,
        ask: Ask::Get {
            consumer: 1,
            no_ack: false,
        },
    };
    let owner = node.owner_of(QueueRef { id, place }).unwrap();
    assert!(node.send_to_lane(owner, ToOwner::Ask(question)).is_ok());
    let is_back = async { while !client.get("q").await {} };
    timeout(SOON, is_back).await.expect("the second message");
}
