//! Tests of the retained messages that wait for their session's backlog.

use crate::peer::{PUBLISH, Peer, SUBSCRIBE, packet};
use warren_model::message::{Message, Native};
use warren_model::metadata::OrderStamp;
use warren_mqtt_session::Conditions;
use warren_session_host::{
    ConsumerDelivery, ConsumerSession as _, DeliveryHistory, HostReply, HostRequest, PageOrder,
    QueueSession as _, StoredPage,
};

const RETAINED: bool = true;
const LIVE: bool = false;

/// A client with a subscription to `a` in its QoS 1 queue, and to `b` and `c` in its QoS 0 queue.
struct Subscriber {
    peer: Peer,
    /// The topic and the position of each value in the store.
    values: Vec<(&'static [u8], u64)>,
    /// The length that the session's queues report.
    queue_length: u64,
    /// The channel, the id and the position of the unanswered [`HostRequest::AwaitRouted`].
    awaited: Option<(u16, u64, u64)>,
}

fn message(topic: &[u8]) -> Message<'_> {
    Message {
        exchange: b"",
        routing_key: topic,
        properties: &[0, 0],
        body: b"m",
        persistent: false,
        native: Native::NONE,
    }
}

impl Subscriber {
    fn new() -> Self {
        let mut subscriber = Self {
            peer: Peer::connected(false, false),
            values: Vec::new(),
            queue_length: 0,
            awaited: None,
        };
        subscriber.subscribe(b'a', 1);
        subscriber.subscribe(b'b', 0);
        subscriber.subscribe(b'c', 0);
        subscriber
    }

    fn subscribe(&mut self, filter: u8, qos: u8) {
        self.peer
            .write(&packet(SUBSCRIBE, 2, &[&[0, 1, 0, 1, filter, qos]]));
        self.serve();
    }

    /// Answers all requests except those for the routing of a value.
    fn serve(&mut self) {
        while let Some((channel, id, request)) = self.peer.host.requests.pop_front() {
            let reply = match request {
                HostRequest::AwaitRouted(position) => {
                    self.awaited = Some((channel, id, position));
                    continue;
                }
                HostRequest::ReadStore { .. } => HostReply::Stored(self.page()),
                HostRequest::Count(_) => HostReply::Counts {
                    messages: self.queue_length,
                    consumers: 1,
                },
                _ => self.peer.host.execute(&request),
            };
            self.reply(channel, id, reply);
        }
    }

    fn page(&self) -> StoredPage {
        let record = |(topic, _): &(&[u8], u64)| message(topic).to_record();
        let positions = Vec::from_iter(self.values.iter().map(|(_, position)| *position));
        let end = positions.last().map_or(1, |last| last + 2);
        StoredPage {
            records: self.values.iter().map(record).collect(),
            next: None,
            order: Some(PageOrder { positions, end }),
        }
    }

    fn reply(&mut self, channel: u16, id: u64, reply: HostReply) {
        let peer = &mut self.peer;
        peer.connection.reply(channel, id, reply, &mut peer.host);
        peer.iterate();
    }

    /// Reports that the store has routed the value at `position`, and all values before `end`.
    fn confirm_routing(&mut self, position: u64, end: u64) {
        let (channel, id, awaited) = self.awaited.take().expect("a value is awaited");
        assert_eq!(awaited, position);
        self.reply(channel, id, HostReply::Routed(end));
        self.serve();
    }

    /// Delivers a message. `number` is its position in the store, if it has one.
    fn deliver(&mut self, topic: &[u8], number: Option<u64>) {
        let (peer, position) = (&mut self.peer, number.unwrap_or(1));
        let index = usize::from(topic != b"a");
        let consumer = peer.connection.consumers().nth(index).unwrap().number;
        let held = &mut peer.host.consumers.get_mut(&consumer).unwrap().held;
        held.insert(position);
        let delivery = ConsumerDelivery {
            consumer,
            position,
            redelivered: false,
            message: message(topic),
            credit_batch: 0,
            history: DeliveryHistory::default(),
            order: number.map(|number| OrderStamp {
                number,
                published_ms: 0,
                is_retry: false,
            }),
        };
        assert!(peer.connection.deliver(&delivery, &mut peer.host));
        peer.iterate();
        self.serve();
    }

    /// Returns the topic and the RETAIN flag of each message since the last call.
    fn received(&mut self) -> Vec<(char, bool)> {
        let packets = self.peer.packets.drain(..);
        packets
            .filter(|(first_byte, _)| first_byte >> 4 == PUBLISH)
            .map(|(first_byte, body)| (body[2].into(), first_byte & 1 == 1))
            .collect()
    }
}

#[test]
fn value_waits_for_its_publish_although_a_later_one_has_reached_the_other_queue() {
    let mut subscriber = Subscriber::new();
    subscriber.values = vec![(b"a", 5), (b"b", 7)];
    subscriber.subscribe(b'#', 0);
    subscriber.confirm_routing(7, 5);
    assert_eq!(subscriber.received(), []);
    subscriber.deliver(b"a", Some(6));
    subscriber.confirm_routing(5, 9);
    let expected = [('a', LIVE), ('a', RETAINED), ('b', RETAINED)];
    assert_eq!(subscriber.received(), expected);
}

#[test]
fn value_that_waits_for_another_clients_queue_holds_only_the_deliveries_of_its_topic() {
    let mut subscriber = Subscriber::new();
    subscriber.values = vec![(b"b", 5)];
    subscriber.subscribe(b'b', 0);
    subscriber.deliver(b"c", None);
    subscriber.deliver(b"b", None);
    assert_eq!(subscriber.received(), [('c', LIVE)]);
    subscriber.confirm_routing(5, 7);
    assert_eq!(subscriber.received(), [('b', RETAINED), ('b', LIVE)]);
}

#[test]
fn value_is_sent_if_the_backlog_expires_after_it_was_counted() {
    let mut subscriber = Subscriber::new();
    subscriber.values = vec![(b"a", 5)];
    subscriber.queue_length = 3;
    subscriber.subscribe(b'a', 1);
    subscriber.confirm_routing(5, 7);
    assert_eq!(subscriber.received(), []);
    subscriber.queue_length = 0;
    let connection = &mut subscriber.peer.connection;
    connection.set_conditions(Conditions {
        unix_ms: connection.wakeup_delay_ms().expect("a wake-up is due"),
        is_stopping: false,
    });
    subscriber.peer.iterate();
    subscriber.serve();
    assert_eq!(subscriber.received(), [('a', RETAINED)]);
    assert_eq!(subscriber.peer.connection.wakeup_delay_ms(), None);
}
