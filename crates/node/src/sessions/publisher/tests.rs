//! Publishers against a node in this process.

use super::courier::{Courier, Fate, Parcel};
use super::standalone::Standalone;
use super::*;
use crate::sessions::connection::Inbox;
use crate::testing::{Amqp, DEADLINE, start};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use warren_model::{QueueId, QueueRef};

/// A node with the queues `a` and `b`, and a courier.
struct World {
    node: Arc<Node>,
    client: Amqp,
    courier: Courier<u32>,
    fates: mpsc::UnboundedReceiver<Vec<(u32, Fate)>>,
}

impl World {
    async fn new() -> Self {
        let node = start().await;
        let mut client = Amqp::open(&node).await;
        for queue in ["a", "b"] {
            client.declare(queue).await;
        }
        let (sender, fates) = mpsc::unbounded_channel();
        let courier = Courier::start(node.clone(), move |fates| drop(sender.send(fates)));
        Self {
            node,
            client,
            courier,
            fates,
        }
    }

    fn queue(&self, name: &str) -> QueueRef {
        let table = self.node.metadata().table().read();
        let view = table.queue("/", name).unwrap();
        QueueRef {
            id: view.id,
            place: view.place,
        }
    }

    /// Sends 10 kB that begin with the tag.
    fn send(&self, tag: u32, to: QueueRef) {
        let mut body = tag.to_be_bytes().to_vec();
        body.resize(10_000, 0);
        let mut writer = Publisher::new(self.node.clone(), self.node.own_session());
        enqueue(&mut writer, self.queue("a"), &body, 0);
        let record = writer.outgoing.remove(0).block.into();
        self.courier.send(Parcel { tag, record, to });
    }

    async fn fates(&mut self, count: usize) -> Vec<(u32, Fate)> {
        let mut all = Vec::new();
        while all.len() < count {
            all.extend(timeout(DEADLINE, self.fates.recv()).await.unwrap().unwrap());
        }
        all
    }

    async fn sessions_come_to(&self, count: usize) {
        let reached = async {
            while self.node.session_count() != count {
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(DEADLINE, reached).await.unwrap();
    }
}

fn enqueue(publisher: &mut Publisher, queue: QueueRef, body: &[u8], sequence: u64) {
    let draft = Draft {
        exchange: b"",
        routing_key: b"k",
        properties: &[0, 0],
        body,
    };
    let hop = publisher.hop(&publisher.node.current_owners(), queue.id, queue.place);
    publisher.enqueue(
        &draft,
        Flags::default(),
        &[hop],
        Some(Tag {
            series: 0,
            sequence,
        }),
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_courier_keeps_the_order_of_more_than_its_window() {
    let mut world = World::new().await;
    for tag in 0..300 {
        world.send(tag, world.queue("a"));
    }
    let taken: Vec<_> = (0..300).map(|tag| (tag, Fate::Taken)).collect();
    assert_eq!(world.fates(300).await, taken);
    assert!(!world.client.get("b").await);
    world.client.consume("a").await;
    assert_eq!(world.client.delivered(300).await, Vec::from_iter(0..300));
    world.sessions_come_to(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_parcel_has_its_own_fate() {
    let mut world = World::new().await;
    let a = world.queue("a");
    let gone = QueueRef {
        id: QueueId(1),
        ..a
    };
    let cases = [(a, Fate::Taken), (gone, Fate::Refused), (a, Fate::Taken)];
    let mut expected = Vec::new();
    for (tag, (to, fate)) in (0..).zip(cases) {
        world.send(tag, to);
        expected.push((tag, fate));
    }
    let mut fates = world.fates(expected.len()).await;
    fates.sort_by_key(|(tag, _)| *tag);
    assert_eq!(fates, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_courier_whose_session_was_closed_refuses_the_rest_and_begins_anew() {
    let mut world = World::new().await;
    let place = warren_model::command::Place::Shard(ShardId(9));
    let leaderless = QueueRef {
        place,
        ..world.queue("a")
    };
    world.send(1, leaderless);
    world.sessions_come_to(2).await;
    world.node.broadcast(|| Inbox::Close("cut off".into()));
    assert_eq!(world.fates(1).await, [(1, Fate::Refused)]);
    world.send(2, world.queue("a"));
    assert_eq!(world.fates(1).await, [(2, Fate::Taken)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_that_is_sent_again_counts_once() {
    let mut world = World::new().await;
    let mut session = Standalone::open(&world.node);
    let (shard, term) = world.node.leaders().of(world.node.id())[0];
    enqueue(&mut session.publisher, world.queue("a"), b"m", 7);
    assert!(session.publisher.leader_announced(shard, term));
    assert!(!session.publisher.leader_announced(shard, term + 1));
    while session.publisher.is_in_flight(shard, 1) {
        timeout(DEADLINE, session.turn()).await.unwrap().unwrap();
    }
    let outcomes = session.publisher.outcomes().map(|(t, ok)| (t.sequence, ok));
    assert_eq!(outcomes.collect::<Vec<_>>(), [(7, true)]);
    let known_to = std::mem::take(&mut session.publisher.known_to);
    session.publisher.leader_announced(shard, term);
    let told = &session.publisher.known_to;
    assert_eq!(*told, known_to, "each next leader hears of the end");
    drop(session);
    assert!(world.client.get("a").await);
    assert!(!world.client.get("a").await);
}
