//! An AMQP client that publishes to a stream of its own and reads along, through one node. At the
//! end of the round, it replays the whole stream.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use warren_amqp091::{BasicConsume, Properties, TableBuilder, Value};
use warren_amqp091_client::{Delivery, Event, request};

use super::{PUBLISH_INTERVAL, RETRY_INTERVAL};
use crate::body::Stamp;
use crate::checker::{FindingClass, Findings, StreamLedger};
use crate::connection::{AmqpConnection, ConnectionError};
use crate::shared::{Phase, RoundState};

const OFFSET: &str = "x-stream-offset";
const BODY_LEN: usize = 1000;
/// Maximum unconfirmed publishes, and the prefetch count.
const WINDOW: u16 = 256;

/// A client that stays with one node and reconnects after failures.
pub struct StreamClient<'a> {
    shared: &'a RoundState,
    name: String,
    address: SocketAddr,
    ledger: StreamLedger,
    next_seq: u64,
    /// The offset that the reader is due.
    next_offset: u64,
}

impl<'a> StreamClient<'a> {
    /// Creates the client of a node.
    pub fn new(shared: &'a RoundState, node: usize, address: SocketAddr) -> Self {
        Self {
            shared,
            name: format!("crash.stream.{}.{}", shared.round, node + 1),
            address,
            ledger: StreamLedger::default(),
            next_seq: 0,
            next_offset: 0,
        }
    }

    /// Works during the load phase, replays the stream after the drain, and returns the violations.
    pub fn run(mut self, hang_limit: Duration) -> Findings {
        self.work_until(|client| client.shared.phase() == Phase::Close);
        self.next_offset = 0;
        let is_replayed = |client: &Self| {
            client.next_offset == client.ledger.unread_offset() && client.ledger.is_complete()
        };
        let deadline = Instant::now() + hang_limit;
        self.work_until(|client| is_replayed(client) || Instant::now() > deadline);
        if self.next_offset < self.ledger.unread_offset() {
            let text = format!("the replay stopped at offset {}", self.next_offset);
            self.report(FindingClass::Lost, &text);
        }
        self.ledger.finish(self.shared.now())
    }

    fn work_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        while !is_done(self) {
            if let Err(error) = self.session(&is_done) {
                if let ConnectionError::Protocol(text) = error {
                    self.report(FindingClass::Broken, &text);
                }
                std::thread::sleep(RETRY_INTERVAL);
            }
        }
    }

    fn session(&mut self, is_done: impl Fn(&Self) -> bool) -> Result<(), ConnectionError> {
        let mut wire = self.connect()?;
        // The sequence numbers of the unconfirmed publishes, by tag.
        let (mut unconfirmed, mut last_tag) = (BTreeMap::new(), 0);
        let mut due = Instant::now();
        while !is_done(self) {
            let has_room = unconfirmed.len() < WINDOW.into();
            if self.shared.phase() == Phase::Load && has_room && due <= Instant::now() {
                (due, last_tag) = (Instant::now() + PUBLISH_INTERVAL, last_tag + 1);
                unconfirmed.insert(last_tag, self.next_seq);
                wire.publish(&self.name, &self.stamp(self.next_seq).body(BODY_LEN));
                self.next_seq += 1;
            }
            wire.pump(PUBLISH_INTERVAL);
            while let Some(event) = wire.event()? {
                match event {
                    Event::Confirm {
                        tag,
                        multiple,
                        refused,
                    } => {
                        let tags = if multiple { 0..=tag } else { tag..=tag };
                        let resolved = unconfirmed.extract_if(tags, |_, _| true);
                        resolved.for_each(|(_, seq)| self.ledger.resolved(seq, refused));
                    }
                    Event::Delivered(delivery) => {
                        self.handle_delivery(&delivery);
                        wire.send(request::ack(delivery.tag, false));
                    }
                    Event::Cancelled(_) => return Err(ConnectionError::Lost("cancelled".into())),
                    Event::Returned(_) => self.report(FindingClass::Returned, "a publish returned"),
                    Event::GetOk(_)
                    | Event::Oversized { .. }
                    | Event::Reply(_)
                    | Event::Blocked(_) => {}
                }
            }
        }
        wire.close()
    }

    fn connect(&self) -> Result<AmqpConnection, ConnectionError> {
        let mut wire = AmqpConnection::open(self.address, &self.name)?;
        wire.declare(&self.name, "stream", false)?;
        wire.call(request::confirm())?;
        wire.call(request::prefetch(WINDOW))?;
        let mut arguments = TableBuilder::new();
        arguments.put_value(
            OFFSET.as_bytes(),
            &Value::I64(self.next_offset.cast_signed()),
        );
        wire.call(BasicConsume {
            arguments: arguments.as_table(),
            ..request::consume(&self.name, "reader", false)
        })?;
        Ok(wire)
    }

    fn handle_delivery(&mut self, delivery: &Delivery) {
        let properties = Properties::parse(&delivery.message.properties).unwrap_or_default();
        let offset = properties.headers.and_then(|headers| headers.get(OFFSET));
        let stamp = Stamp::parse(&delivery.message.body).ok();
        let own =
            stamp.filter(|stamp| *stamp == self.stamp(stamp.seq) && stamp.seq < self.next_seq);
        if let (Some(Value::I64(offset)), Some(stamp)) = (offset, own) {
            let at = self.shared.now();
            self.ledger
                .delivered(at, self.next_offset, offset.cast_unsigned(), stamp.seq);
            self.next_offset += 1;
        } else {
            let text = "a delivery has no offset, or a body that was not published";
            self.report(FindingClass::Phantom, text);
        }
    }

    fn stamp(&self, seq: u64) -> Stamp {
        Stamp {
            run: self.shared.run,
            round: self.shared.round,
            publisher: self.address.port(),
            queue: u16::MAX,
            seq,
        }
    }

    fn report(&mut self, class: FindingClass, text: &str) {
        let describe = || format!("{}: {text}", self.name);
        self.ledger
            .findings
            .add(class, false, self.shared.now(), describe);
    }
}
