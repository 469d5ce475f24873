//! Publisher tests against an in-process node.

use super::internal::{InternalMessage, InternalPublisher, PublishResult};
use super::standalone::StandalonePublisher;
use super::*;
use crate::cluster::inbox::InboxMessage;
use crate::node::Node;
use crate::testing::{TEST_TIMEOUT, TestClient, start};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use warren_host::{PublishOutcome, RejectReason};
use warren_model::command::QueueLocation;
use warren_model::{QueueId, QueueRef};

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
        (gone, PublishResult::Refused),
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
    let refused = [1, 2, 3, 3 | crate::cluster::wire::DELETED_QUEUE_FLAG];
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
    (session.publisher).report_outcomes(|_, outcome| assert_eq!(Some(outcome), expected.next()));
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

/// A client that publishes to shards in turn. The test plays the shards' leaders, on a paused clock.
struct WindowClient {
    publisher: Publisher,
    hops: Vec<Hop>,
    published: usize,
    /// The number of each shard's last sent batch.
    last_sent: Vec<u64>,
    in_flight: VecDeque<(ShardId, u64)>,
}

impl WindowClient {
    fn new(node: &Node, shards: u16) -> Self {
        let mut publisher = Publisher::new(node.publish.clone(), node.cluster.local.own_session());
        let assignment = node.cluster.current_assignment();
        let hop = |n| publisher.hop(&assignment, QueueId(1), QueueLocation::Shard(ShardId(n)));
        Self {
            hops: (1..=shards).map(hop).collect(),
            publisher,
            published: 0,
            last_sent: vec![0; shards.into()],
            in_flight: VecDeque::new(),
        }
    }

    /// Runs one iteration with `count` publishes. Returns the number of batches that were sent.
    fn publish(&mut self, count: usize) -> usize {
        let (series, sequence) = (0, 0);
        for n in self.published..self.published + count {
            let (hops, tag) = (
                [self.hops[n % self.hops.len()]],
                PublishTag { series, sequence },
            );
            (self.publisher).enqueue_with(&hops, Some(tag), |block| block.push(0));
        }
        self.published += count;
        self.publisher.flush_or_hold();
        let before = self.in_flight.len();
        for (shard, last) in (1..).map(ShardId).zip(&mut self.last_sent) {
            while self.publisher.is_in_flight(shard, *last + 1) {
                *last += 1;
                self.publisher.mark_sent(shard, *last);
                self.in_flight.push_back((shard, *last));
            }
        }
        self.in_flight.len() - before
    }

    /// Completes the oldest batch, and returns the number of its messages.
    fn confirm_oldest(&mut self) -> usize {
        let (shard, number) = self.in_flight.pop_front().unwrap();
        self.publisher.handle_outcome(Some(shard), number, &[]);
        self.publisher.outcomes().count()
    }

    /// Keeps a window of 1,000 full for `count` messages. Returns the number of batches.
    fn run(&mut self, count: usize) -> usize {
        let mut batches = self.publish(1000);
        while self.published < count {
            let confirmed = self.confirm_oldest();
            batches += self.publish(confirmed);
        }
        batches
    }

    /// Returns a busy client that holds publishes.
    fn holding(node: &Node) -> Self {
        let mut client = Self::new(node, 7);
        client.run(5000);
        client.publisher.flush();
        client.publish(0);
        assert_eq!(client.publish(1), 0);
        client
    }
}

#[tokio::test]
async fn batches_of_a_confirm_window_stay_large_on_many_shards() {
    let node = start().await;
    tokio::time::pause();
    let batches = WindowClient::new(&node, 7).run(100_000);
    assert!(batches < 100_000 / 40, "{batches}");
}

#[tokio::test]
async fn publishes_are_not_held_without_lasting_load_on_several_shards() {
    let node = start().await;
    tokio::time::pause();
    let mut one_shard = WindowClient::new(&node, 1);
    one_shard.run(5000);
    assert_eq!(one_shard.publish(1), 1);
    let mut bursts = WindowClient::new(&node, 7);
    for _ in 0..5 {
        assert_eq!([900, 1].map(|count| bursts.publish(count)), [7, 1]);
        while !bursts.in_flight.is_empty() {
            bursts.confirm_oldest();
        }
    }
}

#[tokio::test]
async fn held_publishes_are_sent_at_their_deadline_or_with_a_settlement() {
    let node = start().await;
    tokio::time::pause();
    let mut client = WindowClient::holding(&node);
    let wait = client.publisher.next_deadline().unwrap() - tokio::time::Instant::now();
    assert_eq!(wait, Duration::from_millis(25));
    tokio::time::advance(wait).await;
    assert!(client.publish(0) > 0);
    assert_eq!(client.publish(1), 0);
    tokio::time::advance(batches::coalescing::STALLED_AFTER).await;
    assert_eq!([0, 1].map(|count| client.publish(count)), [1, 1]);

    let mut client = WindowClient::holding(&node);
    let settled = SettlementItem {
        queue: QueueId(1),
        consumer: 0,
        position: 0,
        settlement: warren_model::Settlement::AutoAckGet,
    };
    (client.publisher).settle(BatchTarget::Shard(ShardId(1)), settled);
    assert_eq!(client.publish(6), 7);
}

#[tokio::test]
async fn only_the_last_queue_of_a_message_delays_its_confirm() {
    let node = start().await;
    let mut publisher = Publisher::new(node.publish.clone(), node.cluster.local.own_session());
    let hops = [1, 2].map(warren_model::NodeId).map(|peer| {
        let incarnation = Some(warren_model::Incarnation(1));
        node.messenger
            .retained
            .of(peer)
            .lock()
            .set_incarnation(incarnation);
        let target = super::BatchTarget::Worker(super::WorkerAddress {
            node: peer,
            worker: 0,
        });
        super::Hop {
            queue: QueueId(peer.0),
            outgoing: Some(publisher.outgoing_index(target) as u16),
            is_delayed: false,
            is_history: false,
        }
    });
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
