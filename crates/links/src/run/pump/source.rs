//! The pump's source: its consumer, deliveries and acknowledgements.

use super::backlog::QueueGauge;
use super::{Held, Origin, Pump, size_to_claim};
use crate::client::{Connection, REQUEUE_ALL, short};
use crate::definition::AckMode;
use crate::run::subscription::{Consumer, Retention, Subscription, stream_offset};
use crate::status::{End, Failure};
use warren_amqp091::{BasicAck, BasicCancel, CONTENT_TOO_LARGE, FRAME_ERROR, Method};
use warren_amqp091_client::{CHANNEL, Delivery, Event, Message, QueueCounts};

impl Pump {
    pub(in crate::run) fn attach_source(&mut self, source: Connection, subscription: Subscription) {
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
    pub(in crate::run) fn detach_source(&mut self, is_channel_open: bool) -> Option<Connection> {
        if is_channel_open {
            self.cancel();
            self.acknowledge();
        }
        self.settled.clear();
        self.skipped_size = None;
        self.held_bytes.end_arrival();
        (self.subscription.consumer, self.source_counts) = (None, None);
        let mut source = self.source.take()?;
        if is_channel_open && self.subscription.retention == Retention::Requeued {
            source.send(CHANNEL, REQUEUE_ALL);
        }
        Some(source)
    }

    /// Starts consuming. A refusal later fails [`Self::forward`].
    pub(in crate::run) fn request_consume(&mut self, queue: &str, tag: &str, arguments: &[u8]) {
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
    pub(in crate::run) fn cancel(&mut self) {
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

    /// Keeps a broker from closing an unread source, which would delete the link's exclusive queue.
    /// A stalled link skips its deliveries instead, and has them requeued once it has room. Each call
    /// takes one step.
    pub(in crate::run) fn skip_while_stalled(&mut self, queue: &str, tag: &str, arguments: &[u8]) {
        let is_consuming = self.is_consuming();
        let is_idle = self.pending() == 0 && self.settled.is_empty() && self.cancellations == 0;
        // Other AMQP 1.0 brokers may deliver after a cancellation.
        let source = self.source.as_mut();
        let Some(source) = source.filter(|end| end.is_warren() || !end.is_amqp10()) else {
            return;
        };
        match self.skipped_size {
            None if is_consuming && self.throttle.is_stalled() => {
                self.skipped_size = Some(size_to_claim(source));
                source.skip_bodies();
            }
            Some(_) if !is_idle || !self.throttle.is_reading() => {}
            // Not earlier, because a queue without consumers can expire.
            Some(_) if is_consuming => self.cancel(),
            Some(_) => {
                self.skipped_size = None;
                source.keep_bodies();
                source.send(CHANNEL, REQUEUE_ALL);
                self.request_consume(queue, tag, arguments);
            }
            // The requeued message for which memory was claimed may have expired.
            None if source.usage.is_quiet() && source.incomplete_size() == 0 => {
                self.held_bytes.end_arrival();
            }
            None => {}
        }
    }

    /// Returns the offset of the first message that has not been forwarded, once a stream has begun
    /// to deliver any.
    pub(in crate::run) fn next_offset(&self) -> Option<u64> {
        match self.held_tags.first_key_value() {
            Some((_, origin)) => origin.offset,
            // The link may wait long for the memory to read its first message.
            None if self.last_tag == 0 && self.subscription.may_be_stream => {
                stream_offset(self.source.as_ref()?.incomplete_properties()?)
            }
            None => self.last_offset?.checked_add(1),
        }
    }

    pub(super) fn handle_source(
        &mut self,
        mut convert: impl FnMut(Delivery) -> Result<Option<Message>, Failure>,
    ) -> Result<(), Failure> {
        while let Some(event) = self.next_source_event()? {
            match event {
                Event::Delivered(_) | Event::Oversized { .. } if self.skipped_size.is_some() => {}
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
        Ok(())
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
        let offset = self
            .subscription
            .may_be_stream
            .then(|| stream_offset(&delivery.message.properties));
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
                let delivery_count = self
                    .source
                    .as_ref()
                    .map_or(0, |source| source.usage.delivery_count);
                self.held_tags.insert(
                    tag,
                    Origin {
                        offset,
                        delivery_count,
                    },
                );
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

    /// Acknowledges the deliveries that have been forwarded or dropped.
    pub(in crate::run) fn acknowledge(&mut self) {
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

    /// Returns the failure of a link that has waited too long for the memory to read a message.
    pub(in crate::run) fn lack_of_memory(&self) -> Option<Failure> {
        let source = self
            .source
            .as_ref()
            .filter(|_| self.held_bytes.is_overdue())?;
        Some(source.failure(format_args!(
            "no memory for a message of {} bytes; other links hold the {} MiB that this link shares with them for large messages",
            self.skipped_size.unwrap_or(source.incomplete_size()),
            self.held_bytes.allowance_bytes() >> 20
        )))
    }

    /// Selects the allowance for a large message that has begun to arrive. `refuses_publishes` receives
    /// the source's queue.
    pub(in crate::run) fn select_allowance(
        &mut self,
        refuses_publishes: impl FnOnce(&str) -> bool,
    ) {
        if let Some(source) = &self.source
            && self
                .held_bytes
                .may_need_allowance(source.incomplete_size_max())
        {
            self.held_bytes
                .set_draining(refuses_publishes(&source.consumed_queue));
        }
    }

    /// Makes a failure of the source permanent if the link's wait for memory may have caused it.
    /// Each further attempt would end alike, and count towards the source's delivery limit.
    pub(super) fn attribute_to_wait(&self, failure: Failure) -> Failure {
        match self.lack_of_memory() {
            Some(cause) if self.subscription.retention == Retention::Requeued => {
                End::Source.permanent_failure(format_args!("{}; {}", cause.reason, failure.reason))
            }
            Some(_) | None => failure,
        }
    }
}
