//! Publisher tests against an in-process node.

use crate::node::Node;
use crate::testing::{TEST_TIMEOUT, TestClient, start};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use warren_memory::Pool;
use warren_model::ShardId;
use warren_model::command::QueueLocation;
use warren_model::message::Native;
use warren_model::metadata::RecordFlags;
use warren_model::{QueueId, QueueRef};
use warren_node_core::cluster::directory::assignment::WorkerAddress;
use warren_node_core::cluster::inbox::InboxMessage;
use warren_node_core::publish::internal::{InternalMessage, InternalPublisher, PublishResult};
use warren_node_core::publish::outcomes::ItemOutcome;
use warren_node_core::publish::routing::routes::Hop;
use warren_node_core::publish::standalone::StandalonePublisher;
use warren_node_core::publish::*;
use warren_session_host::{PublishOutcome, RejectReason};

/// A node with the queues `a` and `b`, and an internal publisher.
struct Fixture {
    node: Arc<Node>,
    client: TestClient,
    internal: InternalPublisher<u32>,
    results: mpsc::UnboundedReceiver<Vec<(u32, PublishResult)>>,
}

impl Fixture {
    async fn new() -> Self {
        let node = start().await;
        let mut client = TestClient::open(&node).await;
        for queue in ["a", "b"] {
            client.declare(queue).await;
        }
        let (sender, results) = mpsc::unbounded_channel();
        let internal = InternalPublisher::start(node.publish.clone(), move |results| {
            drop(sender.send(results))
        });
        Self {
            node,
            client,
            internal,
            results,
        }
    }

    fn queue(&self, name: &str) -> QueueRef {
        let table = self.node.cluster.metadata().table().read();
        let view = table.queue("/", name).unwrap();
        QueueRef {
            id: view.id,
            location: view.place,
        }
    }

    /// Sends a 10 kB message whose body starts with `tag`.
    fn send(&self, tag: u32, to: QueueRef) {
        let mut body = tag.to_be_bytes().to_vec();
        body.resize(10_000, 0);
        let mut writer = Publisher::new(
            self.node.publish.clone(),
            self.node.cluster.local.own_session(),
        );
        enqueue(&mut writer, self.queue("a"), &body, 0);
        let record = writer.outgoing.remove(0).block.into();
        self.internal.send(InternalMessage { tag, record, to });
    }

    async fn results(&mut self, count: usize) -> Vec<(u32, PublishResult)> {
        let mut all = Vec::new();
        while all.len() < count {
            all.extend(
                timeout(TEST_TIMEOUT, self.results.recv())
                    .await
                    .unwrap()
                    .unwrap(),
            );
        }
        all
    }

    async fn wait_for_session_count(&self, count: usize) {
        let reached = async {
            while self.node.messenger.session_count() != count {
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(TEST_TIMEOUT, reached).await.unwrap();
    }
}

fn enqueue(publisher: &mut Publisher, queue: QueueRef, body: &[u8], sequence: u64) {
    let message = OutgoingMessage {
        exchange: b"",
        routing_key: b"k",
        properties: &[0, 0],
        body,
        native: Native::NONE,
    };
    let hop = publisher.hop(
        &publisher.handles.cluster.current_assignment(),
        queue.id,
        queue.location,
    );
    publisher.enqueue(
        &message,
        RecordFlags::default(),
        &[hop],
        Some(PublishTag {
            series: 0,
            sequence,
        }),
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn internal_publisher_keeps_order_beyond_its_window() {
    let mut fixture = Fixture::new().await;
    for tag in 0..300 {
        fixture.send(tag, fixture.queue("a"));
    }
    let taken: Vec<_> = (0..300).map(|tag| (tag, PublishResult::Accepted)).collect();
    assert_eq!(fixture.results(300).await, taken);
    assert!(!fixture.client.get("b").await);
    fixture.client.consume("a").await;
    assert_eq!(fixture.client.delivered(300).await, Vec::from_iter(0..300));
    fixture.wait_for_session_count(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_internal_message_gets_its_own_result() {
    let mut fixture = Fixture::new().await;
    let a = fixture.queue("a");
    let gone = QueueRef {
        id: QueueId(1),
        ..a
    };
    let cases = [
        (a, PublishResult::Accepted),
        (gone, PublishResult::QueueDeleted),
        (a, PublishResult::Accepted),
    ];
    let mut expected = Vec::new();
    for (tag, (to, result)) in (0..).zip(cases) {
        fixture.send(tag, to);
        expected.push((tag, result));
    }
    let mut results = fixture.results(expected.len()).await;
    results.sort_by_key(|(tag, _)| *tag);
    assert_eq!(results, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn internal_publisher_refuses_pending_and_reopens_after_close() {
    let mut fixture = Fixture::new().await;
    let place = QueueLocation::Shard(ShardId(9));
    let leaderless = QueueRef {
        location: place,
        ..fixture.queue("a")
    };
    fixture.send(1, leaderless);
    fixture.wait_for_session_count(2).await;
    fixture
        .node
        .messenger
        .broadcast_to_sessions(|| InboxMessage::Close("cut off".into()));
    assert_eq!(fixture.results(1).await, [(1, PublishResult::Refused)]);
    fixture.send(2, fixture.queue("a"));
    assert_eq!(fixture.results(1).await, [(2, PublishResult::Accepted)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn internal_publisher_of_stopping_node_reports_stored_message_as_accepted() {
    let mut fixture = Fixture::new().await;
    fixture.node.cluster.local.begin_shutdown();
    fixture.send(1, fixture.queue("a"));
    assert_eq!(fixture.results(1).await, [(1, PublishResult::Accepted)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusal_names_its_queue_unless_that_was_deleted() {
    let fixture = Fixture::new().await;
    let mut session = StandalonePublisher::open(&fixture.node.publish);
    // The shard has no leader, so the test supplies the outcome.
    let shard = ShardId(9);
    let location = QueueLocation::Shard(shard);
    for id in [
        fixture.queue("a").id,
        QueueId(1),
        fixture.queue("b").id,
        fixture.queue("a").id,
    ] {
        enqueue(&mut session.publisher, QueueRef { id, location }, b"m", 0);
    }
    session.publisher.flush();
    // The leader knows of a deletion that this node has yet to apply.
    let refused = [
        1,
        2,
        3,
        3 | warren_node_core::cluster::wire::DELETED_QUEUE_FLAG,
    ];
    session.publisher.handle_outcome(Some(shard), 1, &refused);
    let rejected = PublishOutcome::Rejected {
        reason: RejectReason::Unavailable,
        queue: "b",
    };
    let mut expected = [
        PublishOutcome::Accepted,
        PublishOutcome::QueueDeleted,
        rejected,
        PublishOutcome::QueueDeleted,
    ]
    .into_iter();
    session
        .publisher
        .report_outcomes(|_, outcome| assert_eq!(Some(outcome), expected.next()));
    assert_eq!(expected.next(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resent_batch_is_applied_once() {
    let mut fixture = Fixture::new().await;
    let mut session = StandalonePublisher::open(&fixture.node.publish);
    let (shard, term) = fixture
        .node
        .cluster
        .leaders()
        .led_by(fixture.node.cluster.id())[0];
    enqueue(&mut session.publisher, fixture.queue("a"), b"m", 7);
    assert!(session.publisher.leader_announced(shard, term));
    assert!(!session.publisher.leader_announced(shard, term + 1));
    while session.publisher.is_in_flight(shard, 1) {
        timeout(TEST_TIMEOUT, session.drive())
            .await
            .unwrap()
            .unwrap();
    }
    let outcomes = session.publisher.outcomes().map(|(t, ok)| (t.sequence, ok));
    assert_eq!(outcomes.collect::<Vec<_>>(), [(7, true)]);
    let before = std::mem::take(&mut session.publisher.contacted_workers);
    session.publisher.leader_announced(shard, term);
    let after = &session.publisher.contacted_workers;
    assert_eq!(
        *after, before,
        "each new leader must learn of the session's end"
    );
    drop(session);
    assert!(fixture.client.get("a").await);
    assert!(!fixture.client.get("a").await);
}

#[tokio::test]
async fn fanout_fills_the_window_by_its_items() {
    let fixture = Fixture::new().await;
    let (node, queue) = (&fixture.node, fixture.queue("a"));
    let mut publisher = Publisher::new(node.publish.clone(), node.cluster.local.own_session());
    let hops = [publisher.hop(&node.cluster.current_assignment(), queue.id, queue.location); 1000];
    let mut messages = 0;
    while publisher.has_room() {
        publisher.enqueue_with(&hops, None, |block| block.push(0));
        messages += 1;
        assert!(messages < 200);
    }
    assert!(messages > 100 && !publisher.has_room_for_items());
}

/// Returns the hop to a queue on a peer that has no link.
fn hop_to_unlinked(publisher: &mut Publisher, peer: u64, queue: QueueId) -> Hop {
    let node = warren_model::NodeId(peer);
    let retained = publisher.handles.messenger.retained.of(node);
    let incarnation = Some(warren_model::Incarnation(1));
    retained.lock().set_incarnation(incarnation);
    let target = warren_node_core::publish::BatchTarget::Worker(WorkerAddress { node, worker: 0 });
    Hop {
        queue,
        outgoing: Some(publisher.outgoing_index(target) as u16),
        is_delayed: false,
        is_history: false,
    }
}

#[tokio::test]
async fn qos_0_queue_confirms_no_message_that_has_another_queue() {
    let (mut fixture, name) = (Fixture::new().await, "mqtt-subscription-cqos0");
    let mut declare = warren_amqp091_client::request::declare_queue(name, false);
    declare.exclusive = true;
    fixture.client.send(1, declare).await;
    fixture.client.wait_for("queue.declare-ok").await;
    let node = &fixture.node;
    let mut publisher = Publisher::new(node.publish.clone(), node.cluster.local.own_session());
    let hops = ["a", name].map(|name| hop_to_unlinked(&mut publisher, 1, fixture.queue(name).id));
    for (sequence, hops) in (1..).zip([&hops[1..], &hops[..]]) {
        let series = 0;
        let tag = Some(PublishTag { series, sequence });
        publisher.enqueue_with(hops, tag, |block| block.push(0));
    }
    publisher.flush();
    let waived = publisher.outcomes.drain(..).map(|(_, outcome)| outcome);
    assert!(waived.eq([ItemOutcome::Accepted, ItemOutcome::Neutral]));
    publisher.let_batch_wait(1);
    publisher.batch_stranded(1);
    assert!(publisher.outcomes().map(|(_, ok)| ok).eq([false]));
}

#[tokio::test]
async fn only_the_last_queue_of_a_message_delays_its_confirm() {
    let node = start().await;
    let mut publisher = Publisher::new(node.publish.clone(), node.cluster.local.own_session());
    let hops = [1, 2].map(|peer| hop_to_unlinked(&mut publisher, peer, QueueId(peer)));
    let tag = Some(PublishTag {
        series: 0,
        sequence: 1,
    });
    for _ in 0..2 {
        publisher.enqueue_with(&hops, tag, |block| block.push(0));
    }
    publisher.flush();
    assert_eq!(publisher.unfinished_items(), 0);
    let waived = publisher.outcomes.drain(..).map(|(_, outcome)| outcome);
    assert!(waived.eq([ItemOutcome::Neutral; 2]));
    publisher.batch_stranded(1);
    publisher.batch_stranded(2);
    assert!(publisher.outcomes().map(|(_, ok)| ok).eq([false, false]));
}

#[tokio::test]
async fn window_is_wide_only_for_large_messages_and_within_a_node_budget() {
    let fixture = Fixture::new().await;
    let (node, queue) = (&fixture.node, fixture.queue("a"));
    let window_mib = |body: &[u8]| {
        let mut session = StandalonePublisher::open(&node.publish);
        while session.publisher.has_room() {
            enqueue(&mut session.publisher, queue, body, 0);
        }
        session.publisher.in_flight_bytes >> 20
    };
    let large = vec![0; 64 << 10];
    assert_eq!((window_mib(&large), window_mib(&[0; 100])), (4, 1));
    let mut others = node.alarms.memory.charge(Pool::Publishes);
    others.set(64 << 20);
    assert_eq!(window_mib(&large), 1);
}
