//! Writes the batches of a connection's stream consumers to its session.
//!
//! Consumers take turns within one allowance per iteration. A message that a filter excludes uses the
//! allowance too, so a selective filter delays other consumers no more than a busy one does.

use super::task::TaskCommand;
use super::{BATCH_BYTES_MIN, SessionHost, StreamConsumer};
use crate::unread::StreamAllowance;
use warren_amqp091::{Properties, TableBuilder, Value};
use warren_model::message::Message;
use warren_model::stream::OFFSET;
use warren_node_core::cluster::inbox::{InboxMessage, StreamEvent};
use warren_node_core::streams::convert::BatchMessages;
use warren_node_core::tasks;
use warren_session_host::{ConsumerDelivery, Consuming as _, DeliveryHistory, QueueSession};

/// The bytes, written, unpacked or filtered, after which the connection writes to its socket before
/// it delivers more.
const OUTPUT_BYTES_MAX: usize = 256 << 10;

impl SessionHost {
    /// Writes deliveries for the consumers that are ready, if the client is reading. Returns the size of
    /// the largest message that needs a reservation.
    pub(crate) fn deliver_from_streams(
        &mut self,
        session: &mut impl QueueSession,
        is_behind: bool,
    ) -> Option<usize> {
        let streams = &mut self.streams;
        let has_work =
            !(streams.ready.is_empty() && streams.waiting.is_empty() && streams.parked.is_empty());
        let mut waiting_bytes = None;
        if has_work && self.withheld.is_none() {
            let allowance = self.unread.stream_allowance(is_behind, OUTPUT_BYTES_MAX);
            let admitted = streams
                .waiting
                .extract_if(.., |_, bytes| *bytes <= allowance.entry_bytes_max);
            streams.ready.extend(admitted.map(|(number, _)| number));
            if allowance.bytes > 0 {
                self.take_turns(session, allowance);
                waiting_bytes = self.streams.waiting.values().copied().max();
            }
        }
        for (number, _permit) in self.streams.arrived.drain(..) {
            let consumer = self.streams.consumers.get_mut(&number);
            if let Some(batch) = consumer.and_then(|consumer| consumer.batch.as_mut()) {
                batch.set_idle(&self.handles.alarms.idle_values, BatchMessages::bytes);
            }
        }
        waiting_bytes
    }

    /// Lets the ready consumers deliver until the allowance is used up.
    fn take_turns(&mut self, session: &mut impl QueueSession, mut allowance: StreamAllowance) {
        self.serve_parked(session, &mut allowance);
        while allowance.bytes > 0 {
            let streams = &mut self.streams;
            let later = streams
                .ready
                .range(streams.last_served..)
                .find(|n| **n != streams.last_served);
            let Some(&number) = later.or(streams.ready.first()) else {
                return;
            };
            streams.ready.remove(&number);
            streams.last_served = number;
            self.serve_consumer(session, number, &mut allowance);
        }
        if !std::mem::replace(&mut self.streams.is_resuming, true) {
            self.schedule_resume();
        }
    }

    /// Serves the parked links whose sessions have room again, longest waiting first.
    fn serve_parked(&mut self, session: &mut impl QueueSession, allowance: &mut StreamAllowance) {
        let mut parked = std::mem::take(&mut self.streams.parked);
        parked.retain(|&number| {
            let Some(link) = self.streams.links.get_mut(&number) else {
                return false;
            };
            if allowance.bytes == 0 || !session.has_room(number) {
                return true;
            }
            link.is_parked = false;
            self.serve_consumer(session, number, allowance);
            false
        });
        parked.append(&mut self.streams.parked);
        self.streams.parked = parked;
    }

    fn schedule_resume(&self) {
        let resume = InboxMessage::Stream(Box::new(StreamEvent::Resume));
        // Sending fails only after the connection has ended.
        if !self.has_stream_links() {
            return drop(self.inbox.send(resume));
        }
        // Filtering writes nothing, so no full socket would make the connection yield its thread.
        let inbox = self.inbox.clone();
        tasks::spawn(async move {
            tokio::task::yield_now().await;
            drop(inbox.send(resume));
        });
    }

    /// Gives a consumer its turn, and then answers its drain or echo if that is due.
    fn serve_consumer(
        &mut self,
        session: &mut impl QueueSession,
        number: u32,
        allowance: &mut StreamAllowance,
    ) {
        // The session calls back into this client, so the consumer cannot stay borrowed.
        let Some(mut consumer) = self.streams.consumers.remove(&number) else {
            return;
        };
        self.streams.delivering = Some(consumer.stream);
        self.take_turn(session, number, &mut consumer, allowance);
        self.streams.delivering = None;
        let report = match self.streams.links.get_mut(&number) {
            Some(link) => link.take_report(consumer.next_offset),
            // A delivery has made the session detach the link.
            None if consumer.prefetch.is_none() => return,
            None => None,
        };
        self.streams.consumers.insert(number, consumer);
        if let Some(report) = report {
            session.report_link(number, report, self);
        }
    }

    /// Returns whether a consumer may receive a message. Parks a link whose session has no room.
    #[inline]
    fn may_receive(
        &mut self,
        session: &impl QueueSession,
        number: u32,
        consumer: &StreamConsumer,
    ) -> bool {
        if let Some(prefetch) = &consumer.prefetch {
            return prefetch.unacked < prefetch.unacked_max;
        }
        let link = self.streams.links.get_mut(&number);
        let Some(link) = link.filter(|link| link.has_credit()) else {
            return false;
        };
        let has_room = session.has_room(number);
        if !has_room && !std::mem::replace(&mut link.is_parked, true) {
            self.streams.parked.push(number);
        }
        has_room
    }

    /// Delivers from a consumer's batch, and fetches another if it is finished or was evicted.
    fn take_turn(
        &mut self,
        session: &mut impl QueueSession,
        number: u32,
        consumer: &mut StreamConsumer,
        allowance: &mut StreamAllowance,
    ) {
        let may_receive = self.may_receive(session, number, consumer);
        let Some(mut batch) = consumer.batch.take_if(|_| may_receive) else {
            return;
        };
        // If the task has ended, the consumer's cancellation is in the inbox.
        if let Some(messages) = batch.get() {
            let delivered = self.deliver_to(session, (number, consumer), messages, allowance);
            let finished_at = messages.finished_at();
            consumer.next_offset = consumer.next_offset.max(finished_at.unwrap_or(0));
            let _ = consumer.task.send(TaskCommand::Delivered {
                next_offset: consumer.next_offset,
                messages: delivered,
            });
            if finished_at.is_none() {
                batch.set_idle(&self.handles.alarms.idle_values, BatchMessages::bytes);
                consumer.batch = Some(batch);
                return;
            }
        } else {
            consumer.converter.record_eviction();
            let _ = consumer
                .task
                .send(TaskCommand::Rewind(consumer.next_offset));
        }
        let _ = consumer.task.send(self.streams.fetch_command());
    }

    /// Returns the number of messages that were delivered.
    fn deliver_to(
        &mut self,
        session: &mut impl QueueSession,
        (number, consumer): (u32, &mut StreamConsumer),
        messages: &mut BatchMessages,
        allowance: &mut StreamAllowance,
    ) -> u64 {
        let (mut record, mut sections, mut delivered) = (Vec::new(), Vec::new(), 0);
        while self.may_receive(session, number, consumer) {
            if allowance.bytes == 0 {
                self.streams.ready.insert(number);
                break;
            }
            let (from, before) = (consumer.next_offset, session.out().len());
            let Some((offset, first)) = messages.peek(from, &mut consumer.converter, &mut record)
            else {
                break;
            };
            let mut work = 0;
            if let Some(first) = first.filter(|_| offset >= from) {
                let message = first.message;
                work = message.properties.len() + message.native.len() + message.body.len();
                if work > allowance.entry_bytes_max {
                    self.streams.waiting.insert(number, work);
                    break;
                }
                let verdict = consumer.condition.as_ref().map(|condition| {
                    let sections = first.filter_sections(&mut sections);
                    condition.evaluate(&sections, self.handles.cluster.clock.now_ms())
                });
                if verdict.is_none_or(|verdict| verdict.is_match) {
                    self.use_credit(number, consumer, work);
                    self.write_delivery(session, number, offset, message);
                    delivered += 1;
                }
                work += verdict.map_or(0, |verdict| verdict.steps);
            }
            consumer.next_offset = from.max(offset + 1);
            messages.advance();
            let work =
                work.max(session.out().len() - before) + consumer.converter.take_unpacked_bytes();
            allowance.bytes = allowance.bytes.saturating_sub(work);
        }
        delivered
    }

    #[inline]
    fn use_credit(&mut self, number: u32, consumer: &mut StreamConsumer, bytes: usize) {
        if let Some(prefetch) = &mut consumer.prefetch {
            prefetch.unacked += 1;
            prefetch.unacked_max = prefetch.count.min(self.unacked_max(bytes));
        } else if let Some(link) = self.streams.links.get_mut(&number) {
            link.record_delivery();
        }
    }

    fn write_delivery(
        &mut self,
        session: &mut impl QueueSession,
        consumer: u32,
        offset: u64,
        message: Message<'_>,
    ) {
        let mut properties = std::mem::take(&mut self.streams.properties);
        // Entries have no record flags. A forged `x-death` only withholds `first-acquirer`.
        let is_dead_letter = encode_with_offset(message.properties, offset, &mut properties);
        let delivery = ConsumerDelivery {
            consumer,
            position: offset,
            redelivered: false,
            message: Message {
                properties: &properties,
                ..message
            },
            // Stream consumers use no byte credit.
            credit_batch: 0,
            order: None,
            history: DeliveryHistory {
                is_dead_letter,
                ..DeliveryHistory::default()
            },
        };
        session.deliver(&delivery, self);
        if properties.capacity() <= BATCH_BYTES_MIN {
            self.streams.properties = properties;
        }
    }
}

/// Replaces the contents of `out` with `encoded` properties, without `BCC` and with the offset as a
/// header. Returns whether they have an `x-death` header.
fn encode_with_offset(encoded: &[u8], offset: u64, out: &mut Vec<u8>) -> bool {
    let properties = Properties::parse(encoded).unwrap_or_default();
    let original = properties.headers.unwrap_or_default();
    let mut headers = TableBuilder::with_capacity(original.as_bytes().len() + 32);
    let mut has_deaths = false;
    for (name, value) in original.iter() {
        has_deaths |= name.as_bytes() == b"x-death";
        if ![OFFSET.as_bytes(), b"BCC"].contains(&name.as_bytes()) {
            headers.put_value(name.as_bytes(), &value);
        }
    }
    headers.put_value(OFFSET.as_bytes(), &Value::I64(offset.cast_signed()));
    out.clear();
    Properties {
        headers: Some(headers.as_table()),
        ..properties
    }
    .encode(out);
    has_deaths
}
