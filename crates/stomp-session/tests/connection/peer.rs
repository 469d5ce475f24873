//! A client and a node around one connection. It checks the framing of all output.

use crate::host::FakeHost;
use warren_model::message::{Message, Native};
use warren_model::stomp::StompSettings;
use warren_session_host::{
    ConsumerDelivery, ConsumerSession as _, DeliveryHistory, DuplexSession as _, HostReply,
    HostRequest, Pressure, ProtocolSession as _, PublishOutcome, QueueSession as _, Stage,
};
use warren_stomp_session::{Config, Connection, output_frame_len};

pub const CONNECT: &str = "CONNECT\naccept-version:1.2\nlogin:guest\npasscode:secret\n\n\0";

pub struct Peer {
    pub connection: Connection,
    pub host: FakeHost,
    pub pressure: Pressure,
    /// The bytes that the connection has not consumed.
    pub input: Vec<u8>,
    /// The server's frames.
    pub frames: Vec<String>,
    last_position: u64,
}

/// Returns the value of a frame's header.
pub fn header<'a>(frame: &'a str, name: &str) -> Option<&'a str> {
    frame
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

impl Peer {
    pub fn new() -> Self {
        Self {
            connection: Connection::new(Config {
                settings: StompSettings::default(),
                compatible_version: "4.2.0".to_owned(),
                message_max: 16 << 20,
                certificate_user: None,
            }),
            host: FakeHost::default(),
            pressure: Pressure::default(),
            input: Vec::new(),
            frames: Vec::new(),
            last_position: 0,
        }
    }

    pub fn connected() -> Self {
        let mut peer = Self::new();
        peer.write(CONNECT);
        assert!(peer.frames.remove(0).starts_with("CONNECTED\n"));
        peer
    }

    pub fn stage(&self) -> Stage {
        self.connection.view().stage
    }

    pub fn write(&mut self, bytes: impl AsRef<[u8]>) -> &mut Self {
        self.input.extend_from_slice(bytes.as_ref());
        self.iterate()
    }

    /// Runs iterations as the node does, until none is due.
    pub fn iterate(&mut self) -> &mut Self {
        for round in 0.. {
            assert!(round < 3, "the connection spins");
            self.connection.set_pressure(self.pressure);
            if self.connection.has_backlog() {
                self.connection.resume(&mut self.host);
            }
            self.input
                .drain(..self.connection.input(&self.input, &mut self.host));
            self.connection.flush_confirms();
            if !self.connection.can_resume() {
                break;
            }
        }
        let out = self.connection.out();
        while !out.is_empty() {
            let len = output_frame_len(out).expect("only whole frames");
            let is_after_error = self
                .frames
                .last()
                .is_some_and(|last| last.starts_with("ERROR\n"));
            assert!(!is_after_error, "ERROR is the last frame");
            self.frames
                .push(String::from_utf8_lossy(out.drain(..len).as_slice()).into_owned());
        }
        self
    }

    pub fn set_alarm(&mut self, is_alarm: bool) -> &mut Self {
        (self.pressure.is_alarm, self.host.is_busy) = (is_alarm, is_alarm);
        self.iterate()
    }

    /// Replies to the pending request, if there is one.
    pub fn reply(&mut self) -> bool {
        assert!(self.host.requests.len() <= 1, "one request at a time");
        let Some((channel, id, request)) = self.host.requests.pop_front() else {
            return false;
        };
        let reply = match request {
            HostRequest::Delete { .. } => HostReply::MessageCount(0),
            _ => self.host.execute(&request),
        };
        self.connection.reply(channel, id, reply, &mut self.host);
        self.iterate();
        true
    }

    /// Reports the outcome at `index` of those that are due, if there is one.
    pub fn confirm(&mut self, index: usize, outcome: PublishOutcome<'_>) -> bool {
        let Some((channel, sequence)) = self.host.outcomes.remove(index) else {
            return false;
        };
        self.connection.confirm(channel, sequence, outcome);
        self.iterate();
        true
    }

    /// Completes all of the host's work.
    pub fn settle(&mut self) -> &mut Self {
        while self.reply() || self.confirm(0, PublishOutcome::Accepted) {}
        self
    }

    /// Delivers a message to an active consumer. Returns its `ack` header, if it has one.
    pub fn deliver(&mut self, index: usize) -> Option<String> {
        let consumer = self.connection.consumers().nth(index)?.number;
        self.last_position += 1;
        let delivery = ConsumerDelivery {
            consumer,
            position: self.last_position,
            redelivered: false,
            message: Message {
                exchange: b"",
                routing_key: b"q",
                properties: &[0, 0],
                body: b"\0\n",
                persistent: false,
                native: Native::default(),
            },
            credit_batch: 0,
            history: DeliveryHistory::default(),
            order: None,
        };
        self.connection
            .deliver(&delivery, &mut self.host)
            .then_some(())?;
        let held = &mut self.host.consumers.get_mut(&consumer).unwrap().held;
        held.insert(delivery.position);
        let mut frames = self.iterate().frames.iter();
        header(frames.rfind(|frame| frame.starts_with("MESSAGE\n"))?, "ack").map(str::to_owned)
    }

    /// Returns the ids of the receipts so far, in order.
    pub fn receipts(&self) -> Vec<&str> {
        let receipts = self
            .frames
            .iter()
            .filter(|frame| frame.starts_with("RECEIPT\n"));
        receipts
            .map(|frame| header(frame, "receipt-id").unwrap())
            .collect()
    }
}
