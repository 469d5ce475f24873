//! Admits published messages to a queue and enforces its length limits.
//!
//! A replicated queue admits a message before it is written to the log, and receives it once the
//! entry has been applied. In between the message is *in flight* and counts towards the limits,
//! unless it is [delivered early](super::delivery::early).

use super::records::lookup::LookupMiss;
use super::{MessageInfo, Queue, QueueEnv, Record, ServiceMode, SharedBlock};
use crate::message::death::has_died_in;
use crate::types::delivery_state::{DeathReason, DeliveryState};
use crate::types::discard::DiscardReason;
use bytes::Bytes;
use std::sync::Arc;
use warren_model::message::Message;
use warren_model::metadata::{RecordFlags, RecordMetadata, forbids_displacement, has_spans};
use warren_model::mqtt::Qos;
use warren_model::mqtt::native::MqttPart;
use warren_model::mqtt::queues::{QOS0_BYTES_MAX, QOS0_MESSAGES_MAX, QueueKind};
use warren_model::mutant;
use warren_model::queue_settings::{DeadLetterStrategy, Overflow};

/// How many messages a queue may grow by while expiry and limits are waiting for the disk.
const GROWTH_MAX: u64 = 8192;

/// A queue's decision on a publish.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Admission {
    Accepted,
    Refused,
    /// Refused to the publisher, but stored so that it can be dead-lettered.
    RefusedAndDeadLettered,
    /// Confirmed, and immediately sent on. That is a store's copy of an ordered publish, or a dead
    /// letter: if that were refused, its sender would retry forever and each attempt would leave a copy.
    Forwarded,
    /// Confirmed but not stored, because the queue knows the message's key.
    Duplicate,
    /// Confirmed but not stored, because the message deletes a value from a store.
    Deletion,
    /// Confirmed but not stored, because it has QoS 0 and its MQTT session has a large backlog.
    Shed,
}

impl Admission {
    /// Whether the publisher receives an ack.
    #[inline]
    pub(crate) fn is_confirmed(self) -> bool {
        !matches!(self, Self::Refused | Self::RefusedAndDeadLettered)
    }
}

/// The publishes that a queue has refused.
#[derive(Debug, Default)]
pub(super) struct RefusedPublishes {
    pub(super) count: u64,
    /// The body size of the last publish, if the queue had no room for it.
    unfit_bytes: Option<u32>,
}

impl MessageInfo {
    /// Before feature level 3, replicas do not track TTLs or delays, so the leader ignores them too.
    #[inline]
    fn is_timed(&self) -> bool {
        self.arrived_ms > 0
    }
}

impl Queue {
    /// Decides whether to accept a publish. Unless they are `Refused`, `Duplicate`, `Deletion` or
    /// `Shed`, messages must be passed to [`Queue::enqueue`] in the order of their admission.
    #[inline]
    pub(crate) fn admit(&mut self, record: &[u8], now_ms: u64) -> Admission {
        let admission = match self.settings.deduplication {
            None if self.settings.keeps_last_values => match self.settings.store {
                Some(limits) => self.admit_stored(record, limits, now_ms),
                None => self.admit_last_value(record, now_ms),
            },
            None => self.admit_within_limits(record, now_ms),
            Some(rule) => self.admit_unless_duplicate(record, rule, now_ms),
        };
        // The broker itself retries dead letters and moved messages, as often as it takes.
        if !admission.is_confirmed()
            && !RecordFlags::of(record).has(RecordFlags::DEAD_LETTER | RecordFlags::MOVED)
        {
            self.refusals.get_or_insert_default().count += 1;
        }
        if admission != Admission::Accepted && has_spans(record) {
            self.report_unstored(record, admission);
        }
        admission
    }

    /// Whether a length limit would refuse the smallest message, or another like the one it just refused.
    pub(super) fn is_full(&self) -> bool {
        let unfit_bytes = self.refusals.as_ref().and_then(|last| last.unfit_bytes);
        let bytes = unfit_bytes.unwrap_or(1);
        self.settings.rejects_publishes()
            && (self.queued() > 0 || unfit_bytes.is_some())
            && !self.has_room(1, bytes, bytes.into(), false)
    }

    #[inline]
    pub(super) fn admit_within_limits(&mut self, record: &[u8], now_ms: u64) -> Admission {
        // A returning dead letter is accepted, or two queues could wait for each other forever.
        if self.is_full_of_dead_letters(now_ms) && !has_died_in(record, &self.name) {
            return Admission::Refused;
        }
        if self.has_large_backlog() && self.may_shed(record) {
            self.count_discarded(DiscardReason::Maxlen, 1);
            return Admission::Shed;
        }
        let admission = self.admit_by_length(record);
        if admission != Admission::Refused {
            self.meter_admission(record.len());
        }
        admission
    }

    /// Whether no consumer is attached, and the queue holds as much as a QoS 0 queue may.
    #[inline]
    fn has_large_backlog(&self) -> bool {
        self.consumers.len() == 0
            && (self.ready.len() >= QOS0_MESSAGES_MAX.into()
                || self.ready.bytes >= QOS0_BYTES_MAX.into())
    }

    /// Whether `record` was published at QoS 0, and this is an MQTT queue without a length limit. Such
    /// a queue cannot drop its head, which may be a message that its publisher was promised to keep.
    fn may_shed(&self, record: &[u8]) -> bool {
        let is_qos0 = |message: Message<'_>| {
            MqttPart::read(message.native).is_some_and(|part| part.qos == Qos::AtMostOnce)
        };
        QueueKind::of(&self.name).is_some()
            && self
                .settings
                .length_max
                .or(self.settings.bytes_max)
                .is_none()
            && !RecordFlags::of(record).has(RecordFlags::DEAD_LETTER | RecordFlags::MOVED)
            && Message::read(record, 0).is_ok_and(is_qos0)
    }

    #[inline]
    fn admit_by_length(&mut self, record: &[u8]) -> Admission {
        let is_marked = forbids_displacement(record) && !mutant!(DisplacementIgnored);
        let needs_room = self.settings.rejects_publishes() || is_marked;
        if self.replicated.is_none() && !needs_room {
            return Admission::Accepted;
        }
        let metadata = RecordMetadata::of(record);
        let (bytes, is_delayed) = (u64::from(metadata.body_bytes), metadata.delay_ms > 0);
        if is_marked && self.would_expire(1, record.len() as u32, is_delayed) {
            return Admission::Refused;
        }
        if metadata.ttl_ms == Some(0)
            && let Some(replicated) = &mut self.replicated
        {
            replicated.zero_ttl_end = self.next + replicated.in_flight + 1;
        }
        if mutant!(BytesUncounted) && self.has_room(1, record.len() as u32, 0, is_delayed) {
            self.reserve(bytes, is_delayed);
            return Admission::Accepted;
        }
        if !needs_room || self.has_room(1, record.len() as u32, bytes, is_delayed) {
            if let Some(refusals) = &mut self.refusals {
                refusals.unfit_bytes = None;
            }
            self.reserve(bytes, is_delayed);
            return Admission::Accepted;
        }
        // A message that exceeds a limit by itself says nothing about the room for others.
        let unfit_bytes = match self.settings.exceeds_limits(1, bytes) {
            true => 1,
            false => metadata.body_bytes,
        };
        self.refusals.get_or_insert_default().unfit_bytes = Some(unfit_bytes);
        // A moved message stays in its source and is retried. Each try would leave a dead letter.
        let flags = RecordFlags::of(record);
        if self.settings.overflow != Overflow::RejectPublishDlx
            || self.settings.dead_letters.is_none()
            || (flags.has(RecordFlags::MOVED) && !flags.has(RecordFlags::DEAD_LETTER))
            || is_marked
        {
            return Admission::Refused;
        }
        if let Some(replicated) = &mut self.replicated {
            let position = self.next + replicated.in_flight;
            replicated.in_flight += 1;
            replicated.rejected.insert(position);
            self.dead_letter(position, DeathReason::Maxlen, true);
        }
        if mutant!(PassedOnRefused) {
            return Admission::RefusedAndDeadLettered;
        }
        if flags.has(RecordFlags::DEAD_LETTER) {
            Admission::Forwarded
        } else {
            Admission::RefusedAndDeadLettered
        }
    }

    #[inline]
    pub(super) fn reserve(&mut self, bytes: u64, is_delayed: bool) {
        if let Some(replicated) = &mut self.replicated {
            replicated.in_flight += 1;
            replicated.in_flight_bytes += bytes;
            replicated.in_flight_delayed += u64::from(is_delayed);
        }
    }

    /// Whether publishes must wait for the disk, because the queue's size is not yet known, or
    /// because they arrive faster than the messages to drop can be read.
    #[inline]
    pub(crate) fn blocks_publishes(&self) -> bool {
        (self.is_recounting() && self.settings.rejects_publishes())
            || self
                .min_len_while_behind
                .is_some_and(|len| self.ready.len() > len + GROWTH_MAX)
    }

    /// Returns how many messages will be ready once those in flight have arrived, or `None` if only
    /// their arrival can decide that.
    pub(crate) fn ready_after_commit(&self) -> Option<u64> {
        let log = self.replicated.as_ref()?;
        let incoming = log
            .in_flight
            .saturating_sub(log.rejected.len() as u64 + log.in_flight_delayed);
        let (ready, settings) = (self.counts().ready + incoming, &self.settings);
        let taken = match self.can_deliver() && incoming > 0 {
            true => self.capacity((log.in_flight_bytes / incoming) as u32, incoming),
            false => 0,
        };
        let may_drop = settings.stream.is_some()
            || settings.keeps_last_values
            || settings.exceeds_limits(ready, self.ready.bytes + log.in_flight_bytes)
            || settings.message_ttl_ms == Some(0)
            || log.zero_ttl_end > self.next;
        let is_unknown =
            may_drop || self.is_busy() || self.is_restoring() || (self.is_grouped() && taken > 0);
        (!is_unknown).then_some(ready - taken)
    }

    /// Whether admitted messages are still in flight in the log.
    pub(crate) fn expects_messages(&self) -> bool {
        self.replicated.as_ref().is_some_and(|r| r.in_flight > 0)
    }

    /// Whether the queue would drop messages if those of `positions` that are parked became ready.
    pub(crate) fn would_unpark_displace(&mut self, positions: &[u64], body_bytes: u64) -> bool {
        let parked = &self.dead_letter_state().parked;
        let count = positions.iter().filter(|p| parked.contains_key(*p)).count() as u64;
        let Some(record_bytes) = body_bytes.checked_div(count).map(|bytes| bytes as u32) else {
            return false;
        };
        self.would_expire(count, record_bytes, false)
            || (self.settings.overflow == Overflow::DropHead
                && !self.has_room(count, record_bytes, body_bytes, false))
    }

    /// Whether `count` more messages stay within the limits. `record_bytes` is the size of one, and
    /// `body_bytes` that of all.
    fn has_room(&self, count: u64, record_bytes: u32, body_bytes: u64, is_delayed: bool) -> bool {
        let in_flight = self.replicated.as_ref();
        let incoming = self.incoming(count);
        let incoming_bytes = body_bytes + in_flight.map_or(0, |r| r.in_flight_bytes);
        // Only ready messages make a `drop-head` queue drop any.
        let (length, stored_bytes) = match self.settings.rejects_publishes() || is_delayed {
            true => (self.queued(), self.ready.bytes + self.delayed_bytes),
            false => (self.ready.len(), self.ready.bytes),
        };
        let fits = |staying: u64| {
            let bytes = stored_bytes + incoming_bytes * staying / incoming;
            !self.settings.exceeds_limits(length + staying, bytes)
        };
        fits(incoming) || fits(self.staying(count, record_bytes, is_delayed))
    }

    /// Whether any of `count` more messages would expire on arrival, because no consumer takes it.
    fn would_expire(&self, count: u64, record_bytes: u32, is_delayed: bool) -> bool {
        self.settings.message_ttl_ms == Some(0) && self.staying(count, record_bytes, is_delayed) > 0
    }

    /// Returns how many of `count` more messages, and of those in flight, no consumer takes on arrival.
    fn staying(&self, count: u64, record_bytes: u32, is_delayed: bool) -> u64 {
        let incoming = self.incoming(count);
        if !self.can_deliver() {
            return incoming;
        }
        let in_flight = self.replicated.as_ref();
        let delayed = u64::from(is_delayed) + in_flight.map_or(0, |r| r.in_flight_delayed);
        // A grouped message is sure to be deliverable only if the queue has no other.
        let deliverable = match self.is_grouped() {
            true => u64::from(self.queued() + self.unacked + delayed == 0),
            false => incoming,
        };
        (incoming - self.capacity(record_bytes, deliverable)).max(delayed)
    }

    /// Adds the messages in flight to `count`.
    fn incoming(&self, count: u64) -> u64 {
        let in_flight = self.replicated.as_ref();
        count + in_flight.map_or(0, |r| r.in_flight - r.rejected.len() as u64)
    }

    /// Returns the number of messages that count towards the limit of a queue that rejects publishes.
    fn queued(&self) -> u64 {
        let counts_dead_letters = self.settings.strategy() == Some(DeadLetterStrategy::AtLeastOnce);
        self.ready.len()
            + self.delayed.len() as u64
            + u64::from(counts_dead_letters) * self.dead_lettering()
    }

    /// Publishes to an unreplicated queue. Returns false if the message is refused.
    #[inline]
    pub(crate) fn publish(
        &mut self,
        block: &Bytes,
        offset: u32,
        len: u32,
        context: &mut impl QueueEnv,
    ) -> bool {
        let arrived_ms = context.now_ms();
        let record = Record {
            block,
            offset,
            len,
            arrived_ms,
        };
        let (position, admission) = (self.next, self.admit(record.bytes(), arrived_ms));
        match admission {
            Admission::Accepted => self.enqueue(position, &record, context),
            Admission::Refused | Admission::Duplicate | Admission::Deletion | Admission::Shed => {}
            Admission::RefusedAndDeadLettered | Admission::Forwarded => {
                self.next += 1;
                self.records.push(position, &record);
                self.dead_letter(position, DeathReason::Maxlen, true);
            }
        }
        admission.is_confirmed()
    }

    /// Adds an admitted message. Call [`Queue::finish_block`] after the last message of each block.
    #[inline]
    pub(crate) fn enqueue(
        &mut self,
        position: u64,
        record: &Record<'_>,
        context: &mut impl QueueEnv,
    ) {
        if position < self.next {
            // The message was delivered early, or was in the index that the queue was restored from.
            return;
        }
        let info = MessageInfo::from_record(position, record);
        let stays_in_memory = self.arrival_stays_in_memory();
        if !self.record_arrival(&info) {
            return;
        }
        let priority = self.priority(info.metadata.priority);
        if let Some(state) = self
            .take_loaded_state(position)
            .or_else(|| self.take_resent_state(position))
        {
            return self.enqueue_with_state(&info, priority, state);
        }
        if info.metadata.delay_ms > 0 && info.is_timed() {
            self.records.push(position, record);
            self.delay(
                position,
                DeliveryState::default().delayed(record.arrived_ms, info.metadata.delay_ms),
                info.metadata.body_bytes,
            );
            if self.is_grouped() {
                self.scan_arrival((&info, record), context);
            }
            return;
        }
        if self.ready.len() == 0
            && !self.is_grouped()
            && self.deliver_on_arrival(&info, record, stays_in_memory, context)
        {
            return;
        }
        if stays_in_memory {
            self.records.push(position, record);
        }
        self.ready.insert(
            priority,
            position..self.next,
            info.metadata.body_bytes.into(),
        );
        self.track_deadline(&info);
        if self.settings.store.is_some() {
            self.add_stored(&info, record.bytes());
        }
        if self.is_grouped() {
            self.scan_arrival((&info, record), context);
        }
        if self.consumers.any_needs_permits() {
            self.await_permit_on_arrival(&info);
            // The limit must not drop or refuse a message before the consumers have been tried.
            if self
                .settings
                .exceeds_limits(self.ready.len(), self.ready.bytes)
            {
                self.dispatch(context);
            }
        }
        if self.has_priorities {
            // Drop the current head now, rather than the highest-priority message of the whole
            // batch.
            self.drop_heads(context);
        }
    }

    /// Counts a message as no longer in flight. Returns false if it is already being dead-lettered.
    #[inline(always)]
    pub(super) fn record_arrival(&mut self, info: &MessageInfo) -> bool {
        self.next = info.position + 1;
        if !self.release_reservation(info) {
            return false;
        }
        // A restore must not look like the traffic of publishers.
        self.flow.publish += u64::from(!self.is_restored(info.position));
        if info.metadata.ttl_ms.is_some() && info.is_timed() {
            self.expiry.message_ttl_end = self.next;
        }
        true
    }

    /// Releases the reservation of an in-flight message that has arrived. Returns false if the
    /// message is already being dead-lettered.
    #[inline]
    fn release_reservation(&mut self, info: &MessageInfo) -> bool {
        let Some(replicated) = &mut self.replicated else {
            return true;
        };
        replicated.in_flight = replicated.in_flight.saturating_sub(1);
        if !replicated.rejected.is_empty() && replicated.rejected.remove(&info.position) {
            return false;
        }
        let left = replicated
            .in_flight_bytes
            .saturating_sub(info.metadata.body_bytes.into());
        replicated.in_flight_bytes = left;
        replicated.in_flight_delayed -= replicated
            .in_flight_delayed
            .min((info.metadata.delay_ms > 0).into());
        true
    }

    /// Signals that all of this queue's records from `block` have been added.
    pub(crate) fn finish_block(&mut self, block: &Bytes) {
        self.records.finish_block(block);
    }

    /// Signals that other queues received `block` too. If this queue keeps it, calls `share` and returns
    /// the queue's first position in it.
    pub(crate) fn share_block(
        &mut self,
        block: &Bytes,
        share: impl FnMut() -> Arc<SharedBlock>,
    ) -> Option<u64> {
        self.records.share_block(block, share)
    }

    /// Drops or dead-letters messages from the head until the queue is within its limits.
    pub(super) fn drop_heads(&mut self, context: &mut impl QueueEnv) {
        while self
            .settings
            .exceeds_limits(self.ready.len(), self.ready.bytes)
            && self.settings.overflow == Overflow::DropHead
            && self.mode != ServiceMode::Suspended
            && context.settings_are_current()
            && !self.is_restoring()
            && !self.is_recounting()
            && !self.awaits_horizon()
            && self.grace_since_ms(context.now_ms()).is_none()
            && let Some(head) = self.ready.first()
            && !self.awaits_permit(head)
            && self.spend_budget()
        {
            let info = match self.lookup_in_order(head, context) {
                Ok(info) => info,
                Err(miss) => return self.is_behind |= miss == LookupMiss::Awaited,
            };
            self.dead_letter_ready(&info, DeathReason::Maxlen);
        }
    }
}
