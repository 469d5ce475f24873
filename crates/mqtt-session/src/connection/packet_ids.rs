//! The packet identifiers of unfinished QoS 2 exchanges. A persistent session keeps them in
//! [`Store::PacketIds`], so that it can continue them on any node.
//!
//! The keys begin with the id of the session's QoS 1 queue, so a new session inherits none. The store's
//! leader removes them once that queue is deleted.
//!
//! | Key | Value | Written before | Deleted |
//! |---|---|---|---|
//! | `QUEUE/i/ID` | `s` and a publish id | the message is routed | |
//! | `QUEUE/i/ID` | `r` | PUBREC | before PUBCOMP |
//! | `QUEUE/o/ID` | `p` and the message's position, if it has one | PUBREL | once the message has left its queue |
//! | `QUEUE/r/HASH` | `u` and the progress of a filter's [retained](super::retained) messages | SUBACK | once all are acknowledged |
//!
//! A message that is sent again between the first two writes gets the same publish id. The queues of
//! sessions deduplicate by it.
//!
//! Invariant: a persistent session gets no failing PUBREC for a message that some queue may have. That
//! PUBREC would free the identifier, and if it were lost, the resend would count as a new message
//! (MQTT-4.3.3-9). The connection ends instead, and the first value stays.

use super::steps::{Next, Step};
use super::{Connection, channel};
use crate::codec::kind;
use crate::failure::{Failure, reason};
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;
use warren_model::QueueId;
use warren_model::message::{Message, Native};
use warren_model::mqtt::Store;
use warren_session_host::{
    Host, HostRequest, Publish, PublishAttempt, PublishOutcome, PublishStatus, StoredPage,
};

/// The server's Receive Maximum.
pub(super) const RECEIVE_MAX: u16 = 4096;
/// The encoding of a value's empty list of properties.
const NO_PROPERTIES: &[u8] = &[0, 0];

const INBOUND: char = 'i';
const OUTBOUND: char = 'o';
const RETAINED: char = 'r';
const UNFINISHED: u8 = b'u';
const STARTED: u8 = b's';
const ROUTED: u8 = b'r';
const RELEASED: u8 = b'p';

#[derive(Debug, Default)]
pub(super) struct PacketIds {
    /// The QoS 1 queue of a persistent session.
    queue: Option<QueueId>,
    /// The client's publishes that it has not released.
    received: BTreeMap<u16, Received>,
    /// The writes that the host has not taken yet.
    unsent: VecDeque<Write>,
    /// Whether `unsent` has grown since it was last tried.
    has_news: bool,
    /// The writes whose outcomes a packet waits for.
    awaited: usize,
    has_failed: bool,
}

#[derive(Debug)]
struct Received {
    publish_id: Option<String>,
    /// Whether an earlier connection may not have routed the message.
    is_unfinished: bool,
    /// Whether an earlier connection may have routed it to some of its queues.
    is_restored: bool,
}

#[derive(Debug)]
struct Write {
    key: String,
    /// Empty for a deletion.
    value: Vec<u8>,
    channel: u16,
    sequence: u64,
}

/// The handling that a QoS 2 publish needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Arrival {
    /// It only needs its PUBREC again.
    Repeat,
    /// It is routed once its publish id is stored.
    MustStore,
    /// It is routed without such a write.
    Unstored,
}

impl Write {
    fn submit(&self, host: &mut impl Host) -> PublishStatus {
        let publish = Publish {
            channel: self.channel,
            sequence: Some(self.sequence),
            exchange: &[],
            routing_key: self.key.as_bytes(),
            properties: NO_PROPERTIES,
            body: &self.value,
            native: Native::NONE,
            was_buffered: false,
        };
        host.store(Store::PacketIds, self.key.as_bytes(), &publish)
    }
}

impl PacketIds {
    pub(super) fn attach(&mut self, queue: QueueId) {
        self.queue = Some(queue);
    }

    pub(super) fn is_persistent(&self) -> bool {
        self.queue.is_some()
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.unsent.is_empty() && self.awaited == 0
    }

    pub(super) fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.has_news)
    }

    pub(super) fn has_received(&self, id: u16) -> bool {
        self.received.contains_key(&id)
    }

    pub(super) fn publish_id(&self, id: u16) -> Option<&str> {
        self.received.get(&id)?.publish_id.as_deref()
    }

    /// Registers a QoS 2 publish. `is_limited` is whether the client knows the Receive Maximum.
    pub(super) fn receive(
        &mut self,
        id: u16,
        is_limited: bool,
        host: &mut impl Host,
    ) -> Result<Arrival, Failure> {
        if let Some(received) = self.received.get_mut(&id) {
            let is_unfinished = std::mem::take(&mut received.is_unfinished);
            return Ok(if is_unfinished {
                Arrival::Unstored
            } else {
                Arrival::Repeat
            });
        }
        if is_limited && self.received.len() >= RECEIVE_MAX.into() {
            let text = format!("more than {RECEIVE_MAX} publishes are unfinished");
            return Err(Failure::new(reason::RECEIVE_MAXIMUM_EXCEEDED, text));
        }
        let received = Received {
            publish_id: self.queue.map(|_| host.unique_name_suffix()),
            is_unfinished: false,
            is_restored: false,
        };
        self.received.insert(id, received);
        Ok(if self.is_persistent() {
            Arrival::MustStore
        } else {
            Arrival::Unstored
        })
    }

    /// Returns whether a failed publish must keep its identifier, because the client can resend it and a
    /// queue may have it. `has_queue` is whether one has accepted it from this connection.
    pub(super) fn must_keep(&self, id: u16, has_queue: bool) -> bool {
        let received = self.received.get(&id).filter(|_| self.is_persistent());
        received.is_some_and(|received| has_queue || received.is_restored)
    }

    /// Records the result of routing a publish. Returns whether its PUBREC must wait for a write. After a
    /// failure, the client may use the identifier for another message.
    pub(super) fn finish_routing(&mut self, id: u16, has_succeeded: bool, sequence: u64) -> bool {
        let is_known = match has_succeeded {
            true => self.has_received(id),
            false => self.received.remove(&id).is_some(),
        };
        let value = Vec::from_iter(has_succeeded.then_some(ROUTED));
        is_known && self.write(INBOUND, id, value, (channel::RECEIVE, sequence))
    }

    /// Records that the client has received a delivery. Returns whether its PUBREL must wait for a write.
    pub(super) fn store_release(&mut self, id: u16, position: Option<u64>) -> bool {
        let mut value = vec![RELEASED];
        value.extend(position.into_iter().flat_map(u64::to_be_bytes));
        self.write(OUTBOUND, id, value, (channel::RELEASE, id.into()))
    }

    /// Records that the next connection must send PUBREL for a retained message that is not sent again.
    pub(super) fn store_abandoned(&mut self, id: u16) {
        self.write(
            OUTBOUND,
            id,
            vec![RELEASED],
            (channel::UNAWAITED, id.into()),
        );
    }

    pub(super) fn delete_release(&mut self, id: u16) {
        self.write(OUTBOUND, id, Vec::new(), (channel::UNAWAITED, id.into()));
    }

    /// Stores the progress of a filter's retained messages, or deletes it.
    pub(super) fn store_progress(&mut self, filter: &[u8], progress: Option<&[u8]>, channel: u16) {
        let value = progress.map(|progress| [&[UNFINISHED], progress].concat());
        let hash = blake3::hash(filter).to_hex();
        self.write(
            RETAINED,
            &hash[..32],
            value.unwrap_or_default(),
            (channel, 0),
        );
    }

    /// Returns the step that reads the next page of the session's values.
    pub(super) fn read_step(&self, after: Option<Vec<u8>>) -> Step {
        let request = HostRequest::ReadStore {
            store: Store::PacketIds,
            filter: Store::owned_key(self.queue.unwrap_or_default(), "#").into_bytes(),
            after,
        };
        Step::request(request, Next::PacketIdsRead)
    }

    fn key(&self, direction: char, id: impl Display) -> String {
        let queue = self.queue.unwrap_or_default();
        Store::owned_key(queue, format_args!("{direction}/{id}"))
    }

    /// Returns false if the session stores nothing.
    fn write(
        &mut self,
        direction: char,
        id: impl Display,
        value: Vec<u8>,
        (channel, sequence): (u16, u64),
    ) -> bool {
        if !self.is_persistent() {
            return false;
        }
        self.awaited += usize::from(channel != channel::UNAWAITED);
        self.has_news = true;
        self.unsent.push_back(Write {
            key: self.key(direction, id),
            value,
            channel,
            sequence,
        });
        true
    }
}

impl Connection {
    pub(super) fn restore_packet_ids(&mut self, page: StoredPage) {
        for message in page
            .records
            .iter()
            .filter_map(|record| Message::read(record, 0).ok())
        {
            if let [UNFINISHED, progress @ ..] = message.body {
                self.restore_read(progress);
                continue;
            }
            let id = str::from_utf8(message.routing_key)
                .ok()
                .and_then(|key| key.rsplit('/').next()?.parse().ok());
            let (Some(id), Some((&state, rest))) = (id, message.body.split_first()) else {
                continue;
            };
            if state == RELEASED {
                self.in_flight
                    .restore(id, rest.first_chunk().copied().map(u64::from_be_bytes));
            } else if !warren_model::mutant!(PacketIdsForgotten) {
                let received = Received {
                    publish_id: Some(String::from_utf8_lossy(rest).into_owned()),
                    is_unfinished: state == STARTED,
                    is_restored: true,
                };
                self.packet_ids.received.insert(id, received);
            }
        }
        let next = page
            .next
            .map(|after| self.packet_ids.read_step(Some(after)));
        self.steps.prepend(next);
    }

    /// Handles PUBREL. The identifier must be free in the store before the client may use it again.
    pub(super) fn handle_release(&mut self, id: u16) {
        let ids = &mut self.packet_ids;
        if ids.received.remove(&id).is_none() {
            // The deletion for an earlier PUBREL may not be committed yet.
            let code = reason::PACKET_IDENTIFIER_NOT_FOUND;
            if ids.is_idle() || ids.awaited > RECEIVE_MAX.into() {
                return self.output.acknowledge(kind::PUBCOMP, id, code);
            }
        }
        if !ids.write(INBOUND, id, Vec::new(), (channel::COMPLETE, id.into())) {
            self.output.acknowledge(kind::PUBCOMP, id, reason::SUCCESS);
        }
    }

    pub(super) fn store_publish_id(
        &self,
        id: u16,
        sequence: u64,
        host: &mut impl Host,
    ) -> PublishStatus {
        // A deletion for the identifier's previous use must not follow this write.
        if self.packet_ids.has_unsent() {
            return PublishStatus::Busy;
        }
        let publish_id = self.packet_ids.publish_id(id).unwrap_or_default();
        let write = Write {
            key: self.packet_ids.key(INBOUND, id),
            value: [&[STARTED], publish_id.as_bytes()].concat(),
            channel: channel::PREPARE,
            sequence,
        };
        write.submit(host)
    }

    /// Passes the waiting writes to the host.
    pub(super) fn write_packet_ids(&mut self, host: &mut impl Host) -> Result<(), Failure> {
        if std::mem::take(&mut self.packet_ids.has_failed) {
            let text = "the store of packet identifiers is full or unavailable";
            return Err(Failure::new(reason::QUOTA_EXCEEDED, text));
        }
        self.packet_ids.has_news = false;
        while let Some(write) = self.packet_ids.unsent.front() {
            match PublishAttempt::new(write.submit(host), host) {
                PublishAttempt::Taken { .. } => drop(self.packet_ids.unsent.pop_front()),
                PublishAttempt::RetryLater | PublishAttempt::RetryAuthorized => break,
                PublishAttempt::Refused(refusal) => return Err(refusal.into()),
                PublishAttempt::Unavailable(text) => return Err(Failure::unavailable(text)),
            }
            self.is_runnable |= self.publishes.has_held();
        }
        Ok(())
    }

    pub(super) fn handle_written(
        &mut self,
        channel: u16,
        sequence: u64,
        outcome: PublishOutcome<'_>,
    ) {
        self.packet_ids.awaited = self.packet_ids.awaited.saturating_sub(1);
        match channel {
            _ if outcome != PublishOutcome::Accepted => self.packet_ids.has_failed = true,
            channel::RECEIVE => self.publishes.record_receipt(sequence),
            channel::RETAINED => self.retained.record_saved(),
            channel::COMPLETE => {
                self.output
                    .acknowledge(kind::PUBCOMP, sequence as u16, reason::SUCCESS)
            }
            _ => self.in_flight.release(sequence as u16, &mut self.output),
        }
    }
}
