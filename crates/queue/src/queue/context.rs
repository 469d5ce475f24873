//! The traits through which a queue emits events and obtains the time and its records. The leader
//! implements them, which keeps the queue free of I/O.

use super::{DeadLetter, Record, RecordBuffer, WantedRecords};
use crate::protocol::link::LinkEvent;
use crate::types::annotations::Annotations;
use crate::types::cause::ChangeCause;
use crate::types::delivery_state::DeliveryState;
use crate::types::horizon::DeliveryHorizon;
use crate::types::keys::KeyUpdate;
use crate::types::ttl_history::TtlHistory;
use bytes::Bytes;
use std::ops::Range;
use warren_model::ConsumerId;
use warren_model::metadata::RecordMetadata;

/// Receives a queue's events, in order.
pub(crate) trait EventSink {
    /// Delivers a message to a consumer, or in response to a get.
    fn deliver(&mut self, to: ConsumerId, delivery: &Delivery<'_>);
    /// Reports for how long a message has waited for its first delivery.
    fn waited(&mut self, _wait_ms: u64) {}
    /// Reports that the last delivery preceded the message's commit.
    fn delivered_early(&mut self, _position: u64, _record: &Record<'_>) {}
    /// Requests permits for a consumer whose channel has a shared prefetch limit, because messages
    /// are ready. They are granted through [`super::Queue::grant_permits`].
    fn request_permits(&mut self, to: ConsumerId);
    /// Like [`Self::request_permits`], but for at most `count` permits, and with an immediate answer.
    fn offer(&mut self, to: ConsumerId, count: u32);
    /// Returns unused prefetch permits to the channel.
    fn return_permits(&mut self, to: ConsumerId, unused: u32);
    /// Requests memory for a large body, or returns an unused reservation if `bytes` is 0.
    fn reserve(&mut self, to: ConsumerId, bytes: u32);
    /// Reports that a consumer was cancelled because the queue was deleted.
    fn cancelled(&mut self, to: ConsumerId);
    /// Reports that a consumer has become the single active consumer, or is on standby.
    fn activity(&mut self, to: ConsumerId, active: bool);
    /// Reports that a consumer was cancelled because these messages were unacked for longer than
    /// `timeout_ms`. They have been requeued.
    fn timed_out(&mut self, to: ConsumerId, positions: Vec<u64>, timeout_ms: u64);
    /// Sends an event to one generation of a link consumer.
    fn link_event(&mut self, to: ConsumerId, generation: u64, event: LinkEvent);
    /// Reports that a message lacks its annotations, because its headers have no room for them.
    fn annotations_omitted(&mut self);
    /// Emits a message for the dead-letter exchange. Report the outcome through
    /// [`super::Queue::complete_dead_letter`].
    fn dead_letter(&mut self, letter: DeadLetter);
}

/// An event sink that also supplies the time and the queue's stored data.
pub(crate) trait QueueEnv: EventSink {
    /// Returns the milliseconds since the Unix epoch.
    fn now_ms(&self) -> u64;
    /// Returns the milliseconds on this node's monotonic clock.
    fn monotonic_ms(&self) -> u64;
    /// Returns the size of the largest body that is delivered without a reservation.
    fn unreserved_bytes_max(&self) -> u32;
    /// Whether the queue's settings are known to be up to date. No message is dropped under
    /// settings that may be stale.
    fn settings_are_current(&self) -> bool;
    /// Whether another queue is known to be deleted. A stale routing table proves nothing.
    fn is_deleted(&self, _queue: warren_model::QueueId) -> bool {
        false
    }
    /// Returns the position that the applied log gives to the next message, and whether it allows the
    /// queue to deliver early.
    fn applied_end(&self) -> (u64, bool) {
        (0, false)
    }
    /// Returns those of the wanted records that are available without disk access.
    fn read(&mut self, want: &WantedRecords) -> RecordBuffer;
    /// Estimates a message's metadata and arrival time from the replicated index: its exact
    /// priority, its extent's average size, and the arrival time of that extent's first message.
    /// Returns `None` if the message has been removed.
    fn estimate_from_index(&self, position: u64) -> Option<(RecordMetadata, u64)>;
    /// Returns the body bytes of a prefix of `positions`, if the index knows them exactly, and the
    /// end of that prefix.
    fn body_bytes(&self, positions: Range<u64>) -> (Option<u64>, u64);
    /// Returns the `priority` property that the index has for a prefix of `positions`, and the end of
    /// that prefix.
    fn priority_run(&self, positions: Range<u64>) -> (Option<u8>, u64);
}

/// A message being delivered to a consumer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Delivery<'a> {
    /// The position by which the session settles the message.
    pub(crate) position: u64,
    /// Whether the message may have been delivered before.
    pub(crate) redelivered: bool,
    /// The block that contains the record (see [`warren_model::message`]).
    pub(crate) block: &'a Bytes,
    pub(crate) offset: u32,
    pub(crate) len: u32,
}

/// A change that a replicated queue needs to have written to the shard's log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum QueueChange {
    Removed(Range<u64>, ChangeCause),
    StateSet(Range<u64>, DeliveryState, ChangeCause),
    Annotated(u64, Annotations),
    Paused(bool),
    Active(ConsumerId),
    Horizon(DeliveryHorizon),
    Keys(Box<KeyUpdate>),
    Ttls(TtlHistory),
    Early,
    Skipped(u64),
}
