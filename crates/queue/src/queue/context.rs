//! A queue's surroundings: where its deliveries go, and where it finds the time and its records.

use super::{DeadLetter, RecordBuffer, WantedRecords};
use crate::cause::ChangeCause;
use crate::mark::DeliveryState;
use bytes::Bytes;
use std::ops::Range;
use warren_model::ConsumerId;
use warren_model::head::RecordMetadata;

/// Takes what comes of a call, in order.
pub(crate) trait EventSink {
    /// A message goes to a consumer (or answers a get).
    fn deliver(&mut self, to: ConsumerId, delivery: &Delivery<'_>);
    /// A consumer that needs leave for each message (its channel has a shared prefetch limit) has
    /// messages waiting: answer with [`super::Queue::grant_permits`].
    fn request_permits(&mut self, to: ConsumerId);
    /// Leave that was granted and not used goes back.
    fn return_permits(&mut self, to: ConsumerId, unused: u32);
    /// The queue is gone and the consumer with it.
    fn cancelled(&mut self, to: ConsumerId);
    /// A consumer is the single active one from now on, or waits.
    fn activity(&mut self, to: ConsumerId, active: bool);
    /// A consumer has held these messages for longer than `timeout_ms`: it is cancelled, and they
    /// are back in the queue.
    fn timed_out(&mut self, to: ConsumerId, positions: Vec<u64>, timeout_ms: u64);
    /// A message goes to the dead-letter exchange: answer with [`super::Queue::complete_dead_letter`].
    fn dead_letter(&mut self, letter: DeadLetter);
}

/// A sink that also answers a queue's questions.
pub(crate) trait QueueEnv: EventSink {
    /// Milliseconds since the Unix epoch.
    fn now_ms(&self) -> u64;
    /// Whether the queue's rules are known to be the newest. Nothing is dropped by others.
    fn settings_are_current(&self) -> bool;
    /// Records of a replicated queue, as far as they can be had without the disk.
    fn read(&mut self, want: &WantedRecords) -> RecordBuffer;
    /// A message's head and arrival as the index of a replicated queue suggests them: its priority,
    /// its neighbours' average size, and the arrival of the first of those. None if it is gone.
    fn estimate_from_index(&self, position: u64) -> Option<(RecordMetadata, u64)>;
    /// Body bytes of messages of a replicated queue, if they are known without reading them, and
    /// the position up to which that answer holds.
    fn body_bytes(&self, positions: Range<u64>) -> (Option<u64>, u64);
}

/// One message on its way to a consumer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Delivery<'a> {
    /// The position that the consumer's session settles it by.
    pub(crate) position: u64,
    /// It may have been delivered before.
    pub(crate) redelivered: bool,
    /// The block that holds its record (see [`warren_model::message`]).
    pub(crate) block: &'a Bytes,
    pub(crate) offset: u32,
    pub(crate) len: u32,
}

/// A change that the log of a replicated queue is to have.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum QueueChange {
    Removed(Range<u64>, ChangeCause),
    StateSet(Range<u64>, DeliveryState, ChangeCause),
    Paused(bool),
    Active(ConsumerId),
}
