//! Moves messages from a source connection to a destination connection, and acknowledges them.
//!
//! A link's loop calls [`Pump::forward`], [`Pump::acknowledge`] and [`Pump::wait`] in turn.
//!
//! A requeue can count towards the source's delivery limit, so the pump never gives a message back
//! in order to retry it. It publishes a nacked message again after a pause, and the unconfirmed
//! ones again on the next destination connection. Its messages also outlast the source connection,
//! because the source may have dropped them.
//!
//! # Invariants
//!
//! - The source is not read while the held messages exceed the limits of [`HeldBytes`].
//! - A source is attached only while no message is held, so all delivery tags are of one channel.

use super::backlog::QueueGauge;
use super::held_bytes::{ALLOWANCE_BYTES, HeldBytes, LINK_BYTES_MAX, Room};
use super::publish_turns::{PublishTurns, TURN_BYTES_MIN, Turn};
use super::queue_room::Batch;
use super::subscription::{Consumer, Retention, Subscription, stream_offset};
use super::throttle::Throttle;
use crate::client::{Connection, short};
use crate::definition::AckMode;
use crate::status::{Backlog, End, Failure};
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;
use tokio::time::{Sleep, sleep, timeout};
use warren_client::{CHANNEL, Delivery, Event, Message, QueueCounts};
use warren_model::Backoff;
use warren_protocol::{
    BasicAck, BasicCancel, BasicNack, CONNECTION_FORCED, CONTENT_TOO_LARGE, FRAME_ERROR, Method,
    PRECONDITION_FAILED,
};

/// The reply codes with which a destination refuses a message because of its size or properties.
const MESSAGE_REFUSALS: [u16; 3] = [PRECONDITION_FAILED, CONTENT_TOO_LARGE, FRAME_ERROR];
/// The memory that a held message takes besides its properties and body.
const MESSAGE_OVERHEAD: usize = 1024;
/// Nothing is added to an output buffer of this size.
pub(super) const OUTPUT_MAX: usize = 256 * 1024;
/// The pause after a nack doubles between these bounds.
const RETRY_DELAY: Backoff = Backoff::from_millis(50, 1_000);
/// Each retry sends the whole message, so the pause is multiplied by its size in this unit.
const RETRY_BYTES: usize = 4 << 20;
const RETRY_FACTOR_MAX: usize = 4;
/// How long a stopping link waits for outstanding confirms.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// What happens to a message that the destination cannot route.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Unroutable {
    /// It is dropped.
    Drop,
    /// It is dropped and counted.
    Count,
    /// The destination fails, and the message is published again.
    Fail,
}

/// Counts since they were last taken.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Counts {
    pub(super) forwarded: u64,
    /// The forwarded messages that the source will not deliver again.
    pub(super) moved: u64,
    pub(super) unroutable: u64,
    pub(super) dropped: u64,
}

/// A message with its delivery tag at the source.
struct Held {
    tag: u64,
    message: Message,
}

impl Held {
    fn size(&self) -> usize {
        MESSAGE_OVERHEAD
            + self.message.properties.len()
            + self.message.body.len()
            + self.message.native.len()
    }
}

pub(super) struct Pump {
    pub(super) source: Option<Connection>,
    pub(super) destination: Option<Connection>,
    ack_mode: AckMode,
    unroutable: Unroutable,
    subscription: Subscription,
    /// The cancellations that the source has yet to confirm.
    cancellations: u32,
    /// The last counts of the subscription's watched queue.
    pub(super) source_counts: Option<QueueCounts>,
    gauge: QueueGauge,
    pub(super) counts: Counts,
    /// Why the last of the dropped messages could not be forwarded.
    pub(super) drop_reason: Option<String>,
    waiting: VecDeque<Held>,
    /// By the destination's sequence number.
    published: BTreeMap<u64, (Held, Option<Turn>)>,
    /// `None` if the destination is another cluster.
    pub(super) turns: Option<PublishTurns>,
    /// The turn that the first waiting message has requested.
    next_turn: Option<Turn>,
    /// Nacked messages, by delivery tag.
    refused: BTreeMap<u64, Held>,
    /// The delivery tags of the messages in the three collections above, with their offsets.
    held_tags: BTreeMap<u64, Option<u64>>,
    held_bytes: HeldBytes,
    pub(super) throttle: Throttle,
    /// The delivery tags that are ready to be acknowledged.
    settled: Vec<u64>,
    last_tag: u64,
    last_offset: Option<u64>,
    last_sequence: u64,
    /// Maximum unconfirmed publishes. It restarts from 1 after a nack or a failure, so that the
    /// destination is probed with one message.
    window: usize,
    /// The confirms that must arrive before the window grows. The broker does not say which message
    /// it has refused, so those that were in flight are published one at a time.
    suspects: usize,
    /// Whether only [`Self::publish_batch`] publishes.
    pub(super) is_gated: bool,
    batch: Option<Batch>,
    /// Whether a nacked message is being tried again.
    is_retrying: bool,
    /// Whether the destination has yet to respond to the messages on which it failed.
    pub(super) is_recovering: bool,
    /// Set when a failure is about a message that stays in a source whose channel still works.
    pub(super) has_left_message: bool,
    retry: Option<Pin<Box<Sleep>>>,
    retry_delay: Duration,
}

impl Pump {
    pub(super) fn new(ack_mode: AckMode, unroutable: Unroutable, held_bytes: HeldBytes) -> Self {
        Self {
            source: None,
            destination: None,
            ack_mode,
            unroutable,
            subscription: Subscription::default(),
            cancellations: 0,
            source_counts: None,
            gauge: QueueGauge::default(),
            counts: Counts::default(),
            drop_reason: None,
            waiting: VecDeque::new(),
            published: BTreeMap::new(),
            turns: None,
            next_turn: None,
            refused: BTreeMap::new(),
            held_tags: BTreeMap::new(),
            held_bytes,
            throttle: Throttle::default(),
            settled: Vec::new(),
            last_tag: 0,
            last_offset: None,
            last_sequence: 0,
            window: usize::MAX,
            suspects: 0,
            is_gated: false,
            batch: None,
            is_retrying: false,
            is_recovering: false,
            has_left_message: false,
            retry: None,
            retry_delay: RETRY_DELAY.min,
        }
    }

    pub(super) fn attach_source(&mut self, source: Connection, subscription: Subscription) {
        self.throttle.start_connection(source.usage.counts);
        self.gauge = QueueGauge::default();
        (self.source, self.subscription) = (Some(source), subscription);
        if self.ack_mode == AckMode::NoAck {
            self.subscription.retention = Retention::Lost;
        }
        (self.last_tag, self.last_offset, self.cancellations) = (0, None, 0);
    }

    /// Takes the source for closing. Unless the broker has closed its channel, acknowledges the
    /// forwarded messages and requeues the others.
    pub(super) fn detach_source(&mut self, is_channel_open: bool) -> Option<Connection> {
        if is_channel_open {
            self.cancel();
            self.acknowledge();
        }
        self.settled.clear();
        self.held_bytes.end_arrival();
        (self.subscription.consumer, self.source_counts) = (None, None);
        let mut source = self.source.take()?;
        if is_channel_open && self.subscription.retention == Retention::Requeued {
            // Unlike a close, a nack is no failed delivery in Warren or RabbitMQ 4.3.
            let all = BasicNack {
                delivery_tag: 0,
                multiple: true,
                requeue: true,
            };
            source.send(CHANNEL, all);
        }
        Some(source)
    }

    /// Takes the destination for closing. Its unconfirmed messages wait for the next one.
    pub(super) fn detach_destination(&mut self) -> Option<Connection> {
        let published = std::mem::take(&mut self.published).into_values();
        let published = published.map(|(held, _)| held);
        let refused = std::mem::take(&mut self.refused).into_values();
        self.waiting.extend(published.chain(refused));
        self.waiting.make_contiguous().sort_by_key(|held| held.tag);
        (self.last_sequence, self.retry, self.is_retrying) = (0, None, false);
        self.next_turn = None;
        self.destination.take()
    }

    /// Prepares for publishing again after a failure of the destination, and marks the failure as
    /// permanent if one message is known to have caused it.
    pub(super) fn diagnose(&mut self, failure: &mut Failure) {
        let code = failure.reply_code;
        if code.is_some_and(|code| code != CONNECTION_FORCED) {
            self.suspects = self.suspects.max(self.published.len());
        }
        (self.window, self.is_recovering) = (1, self.pending() > 0);
        // A source that does not keep its messages would lose all of them in a halt.
        if code.is_some_and(|code| MESSAGE_REFUSALS.contains(&code))
            && self.ack_mode == AckMode::OnConfirm
            && self.subscription.retention != Retention::Lost
            && self.published.len() == 1
        {
            failure.is_permanent = true;
        }
    }

    /// Starts consuming. A refusal later fails [`Self::forward`].
    pub(super) fn request_consume(&mut self, queue: &str, tag: &str, arguments: &[u8]) {
        let consumer = Consumer {
            queue,
            tag,
            arguments,
            prefetch: 0,
            ack_mode: self.ack_mode,
        };
        if let Some(source) = &mut self.source {
            source.send(CHANNEL, consumer.request());
            self.subscription.consumer = Some(tag.to_owned());
        }
    }

    /// Stops consuming. Deliveries that are in flight still arrive.
    pub(super) fn cancel(&mut self) {
        if let Some(source) = &mut self.source
            && let Some(tag) = self.subscription.consumer.take()
        {
            let cancel = BasicCancel {
                consumer_tag: short(&tag),
                no_wait: false,
            };
            source.send(CHANNEL, cancel);
            self.cancellations += 1;
        }
    }

    pub(super) fn is_consuming(&self) -> bool {
        self.subscription.consumer.is_some()
    }

    /// Returns whether the destination is connected, and earlier consumers have left nothing to do.
    pub(super) fn may_consume(&self) -> bool {
        let is_idle = !self.is_consuming() && self.cancellations == 0 && self.pending() == 0;
        is_idle && self.destination.is_some()
    }

    /// Returns the number of messages that are delivered but not yet forwarded.
    pub(super) fn pending(&self) -> usize {
        self.held_tags.len()
    }

    /// Returns the offset of the first message that has not been forwarded, once a stream has begun
    /// to deliver any.
    pub(super) fn next_offset(&self) -> Option<u64> {
        match self.held_tags.first_key_value() {
            Some((_, offset)) => *offset,
            // The link may wait long for the memory to read its first message.
            None if self.last_tag == 0 && self.subscription.may_be_stream => {
                stream_offset(self.source.as_ref()?.incomplete_properties()?)
            }
            None => self.last_offset?.checked_add(1),
        }
    }

    /// Returns how the source treats the held messages if the link ends now.
    pub(super) fn retention(&self) -> Retention {
        self.subscription.retention
    }

    /// Returns whether the source may have deliveries for the link that are not acknowledged.
    pub(super) fn is_subscribed(&self) -> bool {
        self.is_consuming() || self.cancellations > 0 || self.pending() > 0
    }

    /// Keeps [`Self::backlog`] current.
    pub(super) fn refresh_backlog(&mut self) {
        if self.pending() > 0
            && let (Some(source), Some(queue)) = (&mut self.source, &self.subscription.own_queue)
            && source.describes_queues()
        {
            self.gauge.refresh(source, queue);
        }
    }

    pub(super) fn backlog(&self) -> Backlog {
        let (held, has_own_queue) = (self.pending() as u64, self.subscription.own_queue.is_some());
        let all = if held > 0 {
            held + self.gauge.ready()
        } else {
            0
        };
        let lost_on_stop = match (self.retention(), &self.source) {
            (Retention::Lost, Some(_)) if self.subscription.is_exclusive => all,
            // A source that has failed may have dropped them.
            (Retention::Lost, _) | (Retention::Requeued, None) => held,
            (Retention::Requeued, Some(_)) | (Retention::Stream, _) => 0,
        };
        let is_counted = held == 0
            || self
                .source
                .as_ref()
                .is_none_or(|source| self.throttle.is_reading() && source.describes_queues());
        Backlog {
            lost_on_stop,
            lost_on_delete: if has_own_queue { all } else { lost_on_stop },
            is_lower_bound: !is_counted && (has_own_queue || self.retention() == Retention::Lost),
        }
    }

    pub(super) fn has_refusals(&self) -> bool {
        !self.refused.is_empty() || self.is_retrying
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.destination.as_ref().is_some_and(|end| end.is_blocked)
    }

    pub(super) fn has_acknowledgements(&self) -> bool {
        !self.settled.is_empty()
    }

    /// Handles the input of both connections, and publishes. `convert` returns the message to
    /// publish for a delivery, or `None` to drop it.
    pub(super) fn forward(
        &mut self,
        mut convert: impl FnMut(Delivery) -> Result<Option<Message>, Failure>,
    ) -> Result<(), Failure> {
        self.handle_destination()?;
        while let Some(event) = self.next_source_event()? {
            match event {
                Event::Delivered(delivery) => {
                    let held = self.receive(delivery, &mut convert);
                    self.held_bytes.end_arrival();
                    held?;
                }
                Event::Oversized { tag, size, .. } => {
                    if self.admit(tag)?
                        && let Some(source) = &self.source
                    {
                        let reason = source.reason_for_skip(size);
                        self.hold(tag, None, Err(End::Source.failure(reason)))?;
                    }
                }
                Event::Cancelled(_) => {
                    self.subscription.consumer = None;
                    return Err(End::Source.failure("the broker cancelled the consumer; the queue was deleted or is unavailable, or a delivery timed out"));
                }
                Event::Reply(reply) => self.handle_reply(&reply.payload),
                Event::Returned(_)
                | Event::Confirm { .. }
                | Event::Blocked(_)
                | Event::GetOk(_) => {}
            }
        }
        if self.published.is_empty() {
            self.batch = None;
        }
        if !self.is_gated {
            self.publish(usize::MAX);
        }
        Ok(())
    }

    /// Returns the failure of a link that has waited too long for the memory to read a message.
    pub(super) fn lack_of_memory(&self) -> Option<Failure> {
        let source = (self.source.as_ref()).filter(|_| self.held_bytes.is_overdue())?;
        Some(source.failure(format_args!(
            "no memory for a message of {} bytes; other links hold the {} MiB that the links of this virtual host's policymakers may use for large messages",
            source.incomplete_size(),
            ALLOWANCE_BYTES >> 20
        )))
    }

    /// Selects the allowance for a large message that has begun to arrive. `refuses_publishes` receives
    /// the source's queue.
    pub(super) fn select_allowance(&mut self, refuses_publishes: impl FnOnce(&str) -> bool) {
        if let Some(source) = &self.source
            && self
                .held_bytes
                .may_need_allowance(source.incomplete_size_max())
        {
            (self.held_bytes).set_draining(refuses_publishes(&source.consumed_queue));
        }
    }

    /// Makes a failure of the source permanent if the link's wait for memory may have caused it.
    /// Each further attempt would end alike, and count towards the source's delivery limit.
    fn attribute_to_wait(&self, failure: Failure) -> Failure {
        match self.lack_of_memory() {
            Some(cause) if self.subscription.retention == Retention::Requeued => {
                End::Source.permanent_failure(format_args!("{}; {}", cause.reason, failure.reason))
            }
            Some(_) | None => failure,
        }
    }

    fn receive(
        &mut self,
        delivery: Delivery,
        convert: impl FnOnce(Delivery) -> Result<Option<Message>, Failure>,
    ) -> Result<(), Failure> {
        if !self.admit(delivery.tag)? {
            return Ok(());
        }
        let (tag, offset) = (delivery.tag, self.offset_of(&delivery));
        self.hold(tag, offset, convert(delivery))
    }

    fn next_source_event(&mut self) -> Result<Option<Event>, Failure> {
        let Some(source) = &mut self.source else {
            return Ok(None);
        };
        source.next_event().map_err(|failure| Failure {
            // Without a code, the input was invalid. Such a delivery would come again on each
            // attempt, and have all others requeued with it.
            is_permanent: self.subscription.retention == Retention::Requeued
                && matches!(
                    failure.reply_code,
                    None | Some(FRAME_ERROR | CONTENT_TOO_LARGE)
                ),
            ..failure
        })
    }

    fn handle_reply(&mut self, payload: &[u8]) {
        let watched = self.subscription.watched_queue.as_deref();
        match Method::decode(payload) {
            Ok(Method::BasicCancelOk(_)) => {
                self.cancellations = self.cancellations.saturating_sub(1);
            }
            Ok(Method::QueueDeclareOk(ok)) => {
                if Some(ok.queue) == watched.map(short) {
                    self.source_counts = QueueCounts::from_reply(payload);
                }
                if let Some(own) = &self.subscription.own_queue {
                    self.gauge.record(ok.queue == short(own), ok.message_count);
                }
            }
            Ok(_) | Err(_) => {}
        }
    }

    fn handle_destination(&mut self) -> Result<(), Failure> {
        while let Some(destination) = &mut self.destination
            && let Some(event) = destination.next_event()?
        {
            match event {
                Event::Confirm {
                    tag,
                    multiple,
                    refused,
                } => self.confirm(tag, multiple, !refused),
                // A return precedes the message's confirm, so the message is not acknowledged.
                Event::Returned(_) if self.unroutable == Unroutable::Fail => {
                    let reason = "a message was returned; the queue was deleted";
                    return Err(End::Destination.failure(reason));
                }
                Event::Returned(_) => self.counts.unroutable += 1,
                Event::Delivered(_)
                | Event::Oversized { .. }
                | Event::Cancelled(_)
                | Event::Reply(_)
                | Event::Blocked(_)
                | Event::GetOk(_) => {}
            }
        }
        let mut needs_confirms = self.ack_mode == AckMode::OnConfirm;
        if warren_model::mutant!(LinkAcksEarly) {
            needs_confirms = false;
        }
        let is_written = |destination: &Connection| destination.output_len() == 0;
        if !needs_confirms && self.destination.as_ref().is_some_and(is_written) {
            self.confirm(self.last_sequence, true, true);
        }
        Ok(())
    }

    fn confirm(&mut self, sequence: u64, multiple: bool, accepted: bool) {
        let first = if multiple { 0 } else { sequence };
        while let Some((&next, _)) = self.published.range(first..=sequence).next()
            && let Some((held, _)) = self.published.remove(&next)
        {
            self.is_recovering = false;
            if !accepted {
                self.refused.insert(held.tag, held);
                continue;
            }
            self.held_tags.remove(&held.tag);
            self.held_bytes.release(held.size());
            self.counts.forwarded += 1;
            self.throttle.record_forwarded();
            if self.source.is_some() {
                self.settled.push(held.tag);
            }
            if self.source.is_some() || self.subscription.retention != Retention::Requeued {
                self.counts.moved += 1;
            }
            match self.suspects.checked_sub(1) {
                Some(suspects) => self.suspects = suspects,
                None => self.window = self.window.saturating_add(1),
            }
            (self.is_retrying, self.retry_delay) = (false, RETRY_DELAY.min);
        }
    }

    /// Returns whether a delivery is within the quota. Others are requeued when the source closes.
    fn admit(&mut self, tag: u64) -> Result<bool, Failure> {
        if tag <= std::mem::replace(&mut self.last_tag, tag) {
            return Err(End::Source.failure("the broker's delivery tags do not increase"));
        }
        let quota = &mut self.subscription.quota;
        if *quota == Some(0) {
            return Ok(false);
        }
        *quota = quota.map(|quota| quota - 1);
        if *quota == Some(0) {
            // Acknowledgements would otherwise draw more messages, and flag them as redelivered.
            self.cancel();
        }
        Ok(true)
    }

    /// Returns a delivery's offset. The first delivery without one shows that the source is no
    /// stream.
    fn offset_of(&mut self, delivery: &Delivery) -> Option<u64> {
        let offset =
            (self.subscription.may_be_stream).then(|| stream_offset(&delivery.message.properties));
        self.subscription.may_be_stream = offset.flatten().is_some();
        offset.flatten()
    }

    fn hold(
        &mut self,
        tag: u64,
        offset: Option<u64>,
        converted: Result<Option<Message>, Failure>,
    ) -> Result<(), Failure> {
        match converted {
            Ok(Some(message)) => {
                let held = Held { tag, message };
                self.held_tags.insert(tag, offset);
                self.held_bytes.add(held.size());
                self.waiting.push_back(held);
            }
            Ok(None) => self.settled.push(tag),
            // A halt would lose this message too, and all behind it.
            Err(failure) if self.subscription.retention == Retention::Lost => {
                self.settled.push(tag);
                self.counts.dropped += 1;
                self.counts.moved += 1;
                self.drop_reason = Some(failure.reason);
            }
            Err(failure) => {
                // No later message is accepted, so no acknowledgement can include this one.
                (self.subscription.quota, self.has_left_message) = (Some(0), true);
                return Err(End::Source.permanent_failure(failure.reason));
            }
        }
        self.last_offset = offset;
        Ok(())
    }

    /// Returns the body sizes of the messages that are next to be published.
    pub(super) fn waiting_sizes(&self) -> impl Iterator<Item = usize> {
        self.waiting.iter().map(|held| held.message.body.len())
    }

    /// Publishes up to `count` messages, and keeps `batch` until they are confirmed.
    pub(super) fn publish_batch(&mut self, batch: Batch, count: usize) {
        self.publish(count);
        self.batch = (!self.published.is_empty()).then_some(batch);
    }

    /// Publishes until `limit` messages are unconfirmed.
    fn publish(&mut self, limit: usize) {
        // Unless the first waiting message could be published now, others get its turn.
        let mut turn = self.next_turn.take();
        if let Some(first) = self.refused.values().next() {
            if self.published.is_empty() && self.retry.is_none() {
                let factor = first.size().div_ceil(RETRY_BYTES).min(RETRY_FACTOR_MAX);
                self.retry = Some(Box::pin(sleep(self.retry_delay * factor as u32)));
                self.retry_delay = RETRY_DELAY.after(self.retry_delay);
            }
            return;
        }
        while let Some(destination) = &mut self.destination
            && destination.can_publish()
            && destination.output_len() < OUTPUT_MAX
            && self.published.len() < self.window.min(limit)
            && let Some(held) = self.waiting.pop_front()
        {
            if let Some(turns) = &self.turns
                && held.size() >= TURN_BYTES_MIN
                && !turn
                    .get_or_insert_with(|| turns.request(held.size()))
                    .has_started()
            {
                self.next_turn = turn;
                return self.waiting.push_front(held);
            }
            destination.publish(&held.message, self.unroutable != Unroutable::Drop);
            self.last_sequence += 1;
            self.published
                .insert(self.last_sequence, (held, turn.take()));
        }
    }

    /// Acknowledges the deliveries that have been forwarded or dropped.
    pub(super) fn acknowledge(&mut self) {
        let (Some(source), false) = (&mut self.source, self.ack_mode == AckMode::NoAck) else {
            return self.settled.clear();
        };
        self.throttle.record_acknowledged(self.settled.len());
        let first_held = self.held_tags.keys().next().copied().unwrap_or(u64::MAX);
        let contiguous = self
            .settled
            .iter()
            .copied()
            .filter(|tag| *tag < first_held)
            .max();
        if let Some(delivery_tag) = contiguous {
            source.send(
                CHANNEL,
                BasicAck {
                    delivery_tag,
                    multiple: true,
                },
            );
        }
        for delivery_tag in self.settled.drain(..).filter(|tag| *tag > first_held) {
            source.send(
                CHANNEL,
                BasicAck {
                    delivery_tag,
                    multiple: false,
                },
            );
        }
    }

    /// Performs I/O until [`Self::forward`] has something to do. It is cancel safe.
    pub(super) async fn wait(&mut self) -> Result<(), Failure> {
        poll_fn(|cx| {
            let mut is_ready = false;
            if let Some(destination) = &mut self.destination {
                is_ready |= destination.poll_io(cx, true)?.is_ready();
            }
            if let Some(source) = &mut self.source {
                // A claim on the allowance cannot grow.
                let incomplete = match self.held_bytes.is_limited() {
                    true => source.incomplete_size_max(),
                    false => source.incomplete_size(),
                };
                let room = self.held_bytes.poll_room(cx, incomplete);
                let has_room = room == Room::Available && source.output_len() < LINK_BYTES_MAX;
                is_ready |= room == Room::TimedOut;
                self.throttle.record_reading(has_room);
                (self.throttle).record_backlog(!has_room || self.held_bytes.exceeds_minimum());
                let polled = source.poll_io(cx, has_room);
                is_ready |= (polled.map_err(|failure| self.attribute_to_wait(failure))?).is_ready();
            }
            if let Some(turn) = &mut self.next_turn {
                is_ready |= turn.poll_start(cx).is_ready();
            }
            if self
                .retry
                .take_if(|timer| timer.as_mut().poll(cx).is_ready())
                .is_some()
            {
                while let Some((_, held)) = self.refused.pop_last() {
                    self.waiting.push_front(held);
                }
                (self.window, self.is_retrying) = (1, true);
                is_ready = true;
            }
            if is_ready {
                Poll::Ready(Ok(()))
            } else {
                Poll::Pending
            }
        })
        .await
    }

    /// Stops consuming, and briefly goes on forwarding the delivered messages. An orderly stop
    /// therefore causes neither duplicates nor requeues, unless the destination is stalled.
    pub(super) async fn drain(
        &mut self,
        mut convert: impl FnMut(Delivery) -> Result<Option<Message>, Failure>,
    ) -> Result<(), Failure> {
        self.cancel();
        if self.subscription.retention == Retention::Lost {
            // Other links' turns could outlast the timeout.
            (self.turns, self.next_turn) = (None, None);
        }
        let drained = async {
            while self.destination.is_some() {
                self.forward(&mut convert)?;
                self.acknowledge();
                let expects_deliveries = self.source.is_some() && self.cancellations > 0;
                let is_stalled = self.is_blocked() || !self.refused.is_empty();
                let is_publishing =
                    !self.published.is_empty() || (self.next_turn.is_some() && !self.is_gated);
                if !is_publishing && (is_stalled || !expects_deliveries) {
                    break;
                }
                self.wait().await?;
            }
            Ok(())
        };
        timeout(DRAIN_TIMEOUT, drained).await.unwrap_or(Ok(()))
    }
}
