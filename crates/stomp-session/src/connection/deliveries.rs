//! `MESSAGE`, `ACK` and `NACK`, and the host's notices about consumers.

use super::backlog::{Origin, RawFrame};
use super::consumers::{AckMode, ConsumerState};
use super::input::Handling;
use super::{CHANNEL, Connection, Phase, Version};
use crate::codec::{Decimal, Frame, FrameWriter, parse_number};
use crate::error::{Failure, Result, quoted};
use crate::{destination, message};
use std::collections::BTreeMap;
use warren_amqp091::NOT_FOUND;
use warren_model::{Refusal, Settlement};
use warren_session_host::{
    CancelCause, ConsumerDelivery, ConsumerSession, ConsumerStatus, Host, LOST_POSITION,
    OldestUnacked,
};

/// Separates the consumer tag, the session and the delivery number in a message id.
const SEPARATOR: &[u8] = b"@@";

impl ConsumerSession for Connection {
    #[inline]
    fn deliver(&mut self, delivery: &ConsumerDelivery<'_>, host: &mut impl Host) -> bool {
        if self.phase != Phase::Running {
            return false;
        }
        let Some((number, consumer)) = self.consumers.next_delivery(delivery.consumer) else {
            return false;
        };
        let (message, needs_ack) = (&delivery.message, consumer.ack_mode != AckMode::Auto);
        let (digits, session) = (Decimal::new(number), self.login.session.as_bytes());
        let id = [
            consumer.tag.as_bytes(),
            SEPARATOR,
            session,
            SEPARATOR,
            digits.as_ref(),
        ];
        let topic_exchange = &self.config.settings.topic_exchange;
        let destination =
            destination::of_message(message.exchange, message.routing_key, topic_exchange);

        let mut frame = FrameWriter::new(&mut self.out, "MESSAGE", self.version);
        if let Some(subscription) = consumer.tag.id() {
            frame.header("subscription", subscription);
        }
        frame.joined_header(b"destination", &destination.each_ref().map(|part| &**part));
        frame.joined_header(b"message-id", &id);
        frame.header(
            "redelivered",
            if delivery.redelivered {
                "true"
            } else {
                "false"
            },
        );
        if needs_ack && self.version == Version::V12 {
            frame.joined_header(b"ack", &id);
        }
        message::write_properties(message.properties, &mut frame);
        frame.finish(message.body);

        let counts = &mut self.counts.now;
        counts.redeliver += u64::from(delivery.redelivered);
        if needs_ack {
            counts.deliver += 1;
            consumer
                .unacked
                .push(number, delivery.consumer, delivery.position, host.now_ms());
            consumer.progress.record_delivery(host.now_ms());
        } else {
            counts.deliver_no_ack += 1;
        }
        host.delivered(delivery.consumer, CHANNEL, delivery.redelivered, message);
        consumer.progress.record_written(
            delivery.consumer,
            message.record_len(),
            delivery.credit_batch,
            host,
        );
        true
    }

    fn for_each_unacked(&self, mut each: impl FnMut(u32, u64, u64)) {
        let all = self
            .consumers
            .iter()
            .flat_map(|(_, consumer)| consumer.unacked.iter());
        for unacked in all.filter(|unacked| unacked.position != LOST_POSITION) {
            each(unacked.consumer, unacked.position, unacked.since_ms);
        }
    }

    fn mark_deliveries_lost(&mut self, number: u32, positions: &[u64]) {
        if let Some(consumer) = self.consumers.get_mut(number) {
            let mut positions = positions.to_vec();
            positions.sort_unstable();
            consumer.unacked.mark_lost(number, &positions);
        }
    }

    fn handle_consumer_timeout(&mut self, consumer: u32, timeout_ms: u64, _: &mut impl Host) {
        let text = format!("a message was not acknowledged within {timeout_ms} ms");
        self.end_subscription(consumer, Refusal::precondition_failed(text).into());
    }

    fn cancel_consumer(&mut self, consumer: u32, host: &mut impl Host) {
        self.cancel_with_cause(consumer, CancelCause::QueueDeleted, host);
    }

    fn cancel_with_cause(&mut self, consumer: u32, cause: CancelCause, _: &mut impl Host) {
        let reason = match cause {
            CancelCause::QueueDeleted => "was deleted",
            CancelCause::QueueUnavailable => "is unavailable",
            CancelCause::Refused => "has an exclusive consumer",
        };
        let detail =
            format!("The server has cancelled a subscription, because its queue {reason}.\n");
        let failure = Failure {
            code: NOT_FOUND,
            ..Failure::new("Server cancelled subscription", detail)
        };
        self.end_subscription(consumer, failure);
    }

    fn supports_cancel_notify(&self) -> bool {
        true
    }

    fn has_consumers(&self) -> bool {
        !self.consumers.is_empty()
    }

    fn consumers(&self) -> impl Iterator<Item = ConsumerStatus<'_>> {
        self.consumers
            .iter()
            .filter(|(_, consumer)| consumer.state() == ConsumerState::Active)
            .map(|(number, consumer)| consumer.status(number))
    }

    fn oldest_unacked(&self) -> BTreeMap<u32, OldestUnacked<'_>> {
        let oldest = self.consumers.iter().filter_map(|(number, consumer)| {
            let mut held = consumer
                .unacked
                .iter()
                .filter(|u| u.position != LOST_POSITION);
            let first = held.next()?;
            let oldest = OldestUnacked {
                channel: CHANNEL,
                consumer_tag: consumer.tag.as_bytes(),
                delivery_tag: first.tag,
                since_ms: first.since_ms,
                unacked: 1 + held.count() as u64,
            };
            Some((number, oldest))
        });
        oldest.collect()
    }
}

impl Connection {
    /// Handles `ACK` or `NACK`.
    pub(super) fn settle(
        &mut self,
        frame: &Frame<'_>,
        raw: &RawFrame<'_>,
        host: &mut impl Host,
    ) -> Result<Handling> {
        let name = match self.version {
            Version::V10 | Version::V11 => "message-id",
            Version::V12 => "id",
        };
        let command = quoted(frame.command);
        let Some(id) = frame.header(name) else {
            let detail = format!("\"{command}\" must include the \"{name}\" header\n");
            return Err(Failure::new("Missing header", detail));
        };
        let Some((tag, session, delivery)) = split_message_id(id) else {
            let detail = format!("\"{command}\" must include a valid \"{name}\" header\n");
            return Err(Failure::new("Invalid header", detail));
        };
        // An id from an earlier connection must not acknowledge another message with its number.
        let holder = self
            .consumers
            .find_holder(tag, delivery)
            .filter(|_| session == self.login.session.as_bytes());
        // A committed frame was checked and answered on arrival. A later one may have covered it.
        let is_committed = raw.origin == Origin::Committed;
        if holder.is_none() && !is_committed {
            return Err(
                Refusal::precondition_failed(format!("unknown delivery tag {delivery}")).into(),
            );
        }
        if let Some(index) = self.find_transaction(frame, raw)? {
            self.write_receipt(frame.header("receipt"));
            return Ok(Handling::Stage(index));
        }
        if is_committed && self.unconfirmed.has_transactional() {
            return Ok(Handling::Busy);
        }
        let settlement = match (frame.command, frame.flag("requeue")) {
            (b"ACK", _) => Settlement::Accept,
            (_, Some(false)) => Settlement::Discard,
            (_, Some(true) | None) => Settlement::Requeue,
        };
        let count = holder.map_or(0, |number| {
            self.consumers.settle(number, delivery, settlement, host)
        });
        if settlement == Settlement::Accept {
            self.counts.now.ack += count;
        }
        Ok(if is_committed {
            Handling::Accepted
        } else {
            Handling::Done
        })
    }

    /// Ends the connection of a subscription that the host has cancelled, unless the client no longer
    /// expects its messages.
    fn end_subscription(&mut self, number: u32, mut failure: Failure) {
        if let Some(consumer) = self.consumers.get_mut(number)
            && matches!(
                consumer.state(),
                ConsumerState::Starting | ConsumerState::Active
            )
            && self.phase == Phase::Running
        {
            failure.subscription =
                Some(consumer.tag.id().unwrap_or(consumer.tag.as_bytes()).into());
            self.fail(&failure, None);
        }
    }
}

/// Returns the consumer tag, the session and the delivery number. Only the tag can contain separators.
fn split_message_id(id: &[u8]) -> Option<(&[u8], &[u8], u64)> {
    let (rest, digits) = split_last_part(id)?;
    let (tag, session) = split_last_part(rest)?;
    Some((tag, session, parse_number(digits)?))
}

fn split_last_part(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let at = text
        .windows(SEPARATOR.len())
        .rposition(|window| window == SEPARATOR)?;
    Some((&text[..at], &text[at + SEPARATOR.len()..]))
}
