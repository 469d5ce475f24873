//! A client and a node around one connection. It checks the framing of all output.

use crate::host::FakeHost;
use warren_model::message::{Message, Native};
use warren_model::mqtt::Store;
use warren_mqtt_session::{Config, Connection};
use warren_session_host::{
    ConsumerDelivery, ConsumerSession as _, DeliveryHistory, DuplexSession as _, HostReply,
    HostRequest, Pressure, ProtocolSession as _, PublishOutcome, QueueSession as _, Stage,
    StoredPage,
};

pub const CONNACK: u8 = 2;
pub const PUBLISH: u8 = 3;
pub const PUBACK: u8 = 4;
pub const PUBREC: u8 = 5;
pub const PUBREL: u8 = 6;
pub const PUBCOMP: u8 = 7;
pub const SUBSCRIBE: u8 = 8;
pub const SUBACK: u8 = 9;
pub const UNSUBSCRIBE: u8 = 10;
pub const UNSUBACK: u8 = 11;
pub const DISCONNECT: u8 = 14;

const MESSAGE: Message<'static> = Message {
    exchange: b"",
    routing_key: b"a",
    properties: &[0x10, 0, 2],
    body: b"m",
    persistent: true,
    native: Native::NONE,
};

pub struct Peer {
    pub connection: Connection,
    pub host: FakeHost,
    pub pressure: Pressure,
    /// The first byte and the body of each of the server's packets.
    pub packets: Vec<(u8, Vec<u8>)>,
    /// The bytes that the connection has not consumed.
    input: Vec<u8>,
    last_position: u64,
}

/// Encodes a packet whose body consists of `parts`.
pub fn packet(kind: u8, flags: u8, parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    let (mut bytes, mut len) = (vec![kind << 4 | flags], body.len());
    while len >= 128 {
        bytes.push(len as u8 | 128);
        len >>= 7;
    }
    bytes.push(len as u8);
    [bytes, body].concat()
}

/// Encodes a CONNECT. Its session is either resumed, or ends with the connection.
pub fn connect(is_v5: bool, is_persistent: bool) -> Vec<u8> {
    let properties: &[u8] = match (is_v5, is_persistent) {
        (true, true) => b"\x05\x11\0\0\0\x3c",
        (true, false) => b"\0",
        (false, _) => b"",
    };
    let (version, flags) = (4 + u8::from(is_v5), 0xc0 | u8::from(!is_persistent) << 1);
    let (head, payload) = ([version, flags, 0, 0], b"\0\x01c\0\x05guest\0\x06secret");
    packet(1, 0, &[b"\0\x04MQTT", &head, properties, payload])
}

impl Peer {
    pub fn new() -> Self {
        let mut config = Config::default();
        // The fake host routes to two queues there.
        "fan".clone_into(&mut config.settings.exchange);
        Self {
            connection: Connection::new(config),
            host: FakeHost::default(),
            pressure: Pressure::default(),
            packets: Vec::new(),
            input: Vec::new(),
            last_position: 0,
        }
    }

    pub fn connected(is_v5: bool, is_persistent: bool) -> Self {
        let mut peer = Self::new();
        peer.write(&connect(is_v5, is_persistent)).settle();
        let (first_byte, body) = peer.packets.remove(0);
        assert_eq!((first_byte >> 4, body[1]), (CONNACK, 0));
        peer
    }

    pub fn stage(&self) -> Stage {
        self.connection.view().stage
    }

    pub fn write(&mut self, bytes: &[u8]) -> &mut Self {
        self.input.extend_from_slice(bytes);
        self.iterate()
    }

    /// Runs iterations as the node does, until none is due.
    pub fn iterate(&mut self) -> &mut Self {
        for round in 0.. {
            assert!(round < 1000, "the connection spins");
            self.connection.set_earlier_will(false);
            self.connection.set_pressure(self.pressure);
            if self.connection.has_backlog() {
                self.connection.resume(&mut self.host);
            }
            self.input
                .drain(..self.connection.input(&self.input, &mut self.host));
            self.connection.flush_confirms();
            self.read_output();
            if !self.connection.can_resume() {
                break;
            }
        }
        self
    }

    fn read_output(&mut self) {
        let out = std::mem::take(self.connection.out());
        let mut rest = &out[..];
        while let Some((&first_byte, tail)) = rest.split_first() {
            let last = self.packets.last().map(|(first_byte, _)| first_byte >> 4);
            assert_ne!(last, Some(DISCONNECT), "DISCONNECT is the last packet");
            let (digits, tail) = tail.split_at(1 + tail.iter().position(|b| *b < 128).unwrap());
            let len = digits
                .iter()
                .rfold(0, |len, b| len << 7 | usize::from(b & 127));
            let body;
            (body, rest) = tail.split_at_checked(len).expect("only whole packets");
            self.packets.push((first_byte, body.to_vec()));
        }
    }

    pub fn set_alarm(&mut self, is_alarm: bool) -> &mut Self {
        (self.pressure.is_alarm, self.host.is_busy) = (is_alarm, is_alarm);
        self.iterate()
    }

    /// Serves the oldest request, if there is one. Every filter has two pages of retained messages.
    pub fn reply(&mut self) -> bool {
        let Some((channel, id, request)) = self.host.requests.pop_front() else {
            return false;
        };
        let reply = match request {
            HostRequest::SetWillFate(_) => return true,
            HostRequest::Delete { .. } => HostReply::MessageCount(0),
            HostRequest::ReadStore {
                store: Store::Retained,
                after,
                ..
            } => HostReply::Stored(StoredPage {
                records: vec![MESSAGE.to_record(); 2],
                next: after.is_none().then(|| b"a".to_vec()),
                order: None,
            }),
            HostRequest::ReadStore { .. } => HostReply::Stored(StoredPage::default()),
            _ => self.host.execute(&request),
        };
        self.connection.reply(channel, id, reply, &mut self.host);
        self.iterate();
        true
    }

    /// Accepts the publish or the write at `index` of those that are due, if there is one.
    pub fn confirm(&mut self, index: usize) -> bool {
        let Some((channel, sequence)) = self.host.outcomes.remove(index) else {
            return false;
        };
        self.connection
            .confirm(channel, sequence, PublishOutcome::Accepted);
        self.iterate();
        true
    }

    /// Completes all of the host's work.
    pub fn settle(&mut self) -> &mut Self {
        while self.reply() || self.confirm(0) {}
        self
    }

    /// Delivers a message to the active consumer at `index`, if there is one.
    pub fn deliver(&mut self, index: usize) {
        let Some(consumer) = self.connection.consumers().nth(index).map(|c| c.number) else {
            return;
        };
        self.last_position += 1;
        let held = &mut self.host.consumers.get_mut(&consumer).unwrap().held;
        held.insert(self.last_position);
        let delivery = ConsumerDelivery {
            consumer,
            position: self.last_position,
            redelivered: false,
            message: MESSAGE,
            credit_batch: 0,
            history: DeliveryHistory::default(),
            order: None,
        };
        assert!(self.connection.deliver(&delivery, &mut self.host));
        self.iterate();
    }

    /// Returns the identifiers of the server's responses of these kinds, in order.
    pub fn ids_of(&self, kinds: &[u8]) -> Vec<u16> {
        let packets = self.packets.iter();
        packets
            .filter(|(first_byte, _)| kinds.contains(&(first_byte >> 4)))
            .map(|(_, body)| u16::from_be_bytes([body[0], body[1]]))
            .collect()
    }

    /// Checks that the connection has ended, and has kept nothing.
    pub fn assert_released(&self) {
        assert_eq!(self.stage(), Stage::Closed);
        assert!(self.host.consumers.is_empty());
        let connection = &self.connection;
        assert_eq!(connection.shared_bytes() + connection.unfinished_bytes(), 0);
        assert_eq!(connection.waiting_delivery_bytes(), 0);
    }
}
