//! Consumers of streams, for the protocols that treat a stream as a queue.
//!
//! Each consumer has a task that owns its [`StreamSubscription`] and fetches one batch on demand.
//! The connection writes that batch as far as the prefetch count and the socket allow, and only
//! then asks for the next. Every settlement is just prefetch credit, so the leader sees none.
//!
//! A batch is [`Evictable`] between iterations. If the node drops it, the consumer fetches its
//! remaining messages again once it may receive them.

use super::QueueClient;
use crate::alarms::evictable::Evictable;
use crate::cluster::inbox::{InboxMessage, StreamEvent};
use crate::cluster::wire::ToSession;
use crate::stats::connection::ConsumerInfo;
use crate::streams::convert::{BatchMessages, Converter};
use crate::streams::output::{Allowance, ReaderOutput};
use crate::streams::{StreamError, StreamSession, StreamSubscription};
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::mpsc;
use warren_host::{ConsumerDelivery, Consuming as _, HostReply, QueueSession};
use warren_model::message::Message;
use warren_model::stream::OFFSET;
use warren_model::{QueueId, QueueRef, Refusal, Subscription};
use warren_protocol::{Properties, TableBuilder, Value};
use warren_routing::{STREAM, stream_consumer};

/// A connection's consumers share this many bytes of batches, within the bounds below.
const BUDGET_BYTES: usize = 4 << 20;
const BATCH_BYTES_MIN: usize = 16 << 10;
const BATCH_BYTES_MAX: usize = 512 << 10;
/// The bytes, written or unpacked, after which the connection writes to its socket before it delivers
/// more.
const OUTPUT_BYTES_MAX: usize = 256 << 10;

/// A connection's consumers of streams.
#[derive(Default)]
pub(super) struct StreamConsumers {
    /// Opened for the first consumer.
    session: Option<StreamSession>,
    consumers: BTreeMap<u32, StreamConsumer>,
    /// The consumers that may be able to deliver.
    ready: BTreeSet<u32>,
    /// The consumer that delivered last. The others take their turns before it delivers again.
    last_served: u32,
    /// The stream whose messages are being written, for the firehose.
    pub(super) delivering: Option<QueueId>,
    /// Whether a [`StreamEvent::Resume`] is in the inbox.
    is_resuming: bool,
    /// The consumers whose next message is too large while the node is congested.
    waiting: BTreeSet<u32>,
    /// The consumers whose batches have arrived in this iteration.
    arrived: Vec<u32>,
    /// Scratch space for a delivery's properties.
    properties: Vec<u8>,
}

struct StreamConsumer {
    stream: QueueId,
    converter: Converter,
    prefetch: u32,
    unacked: u32,
    /// The prefetch count, or less for a link that receives large messages.
    unacked_max: u32,
    /// The offset of the next message to deliver. A sub-batch may start before it.
    next_offset: u64,
    /// `None` while a batch is being fetched.
    batch: Option<Evictable<BatchMessages>>,
    /// Dropping this ends the consumer's task.
    task: mpsc::UnboundedSender<TaskCommand>,
}

enum TaskCommand {
    /// Fetch a batch of about this size.
    Fetch(usize),
    /// Start the next batch at this offset.
    Rewind(u64),
    Delivered {
        next_offset: u64,
        messages: u64,
    },
    /// End the subscription, and then reply to this request of a channel.
    Close(u16, u64),
}

impl StreamConsumers {
    /// Returns each consumer with its stream.
    pub(super) fn streams(&self) -> impl Iterator<Item = (u32, QueueId)> {
        (self.consumers.iter()).map(|(number, consumer)| (*number, consumer.stream))
    }

    /// Returns the settings of a consumer for the admin API.
    pub(super) fn describe(&self, number: u32) -> Option<ConsumerInfo> {
        self.consumers.get(&number).map(|consumer| ConsumerInfo {
            queue: consumer.stream.0,
            prefetch: consumer.prefetch,
            active: true,
            ..ConsumerInfo::default()
        })
    }

    /// Frees a delivery's share of the prefetch count.
    pub(super) fn settle(&mut self, number: u32) {
        if let Some(consumer) = self.consumers.get_mut(&number) {
            if consumer.unacked == consumer.unacked_max {
                self.ready.insert(number);
            }
            consumer.unacked = consumer.unacked.saturating_sub(1);
        }
    }

    /// Removes a consumer. Its task replies to `request`, if there is one. Returns false if no task
    /// is left to do so.
    pub(super) fn remove(&mut self, number: u32, request: Option<(u16, u64)>) -> bool {
        let Some(consumer) = self.consumers.remove(&number) else {
            return false;
        };
        self.waiting.remove(&number);
        request.is_some_and(|(channel, id)| {
            consumer.task.send(TaskCommand::Close(channel, id)).is_ok()
        })
    }

    fn fetch_command(&self) -> TaskCommand {
        let share = BUDGET_BYTES / self.consumers.len().max(1);
        TaskCommand::Fetch(share.clamp(BATCH_BYTES_MIN, BATCH_BYTES_MAX))
    }
}

impl QueueClient {
    pub(super) fn is_stream(&self, queue: QueueRef) -> bool {
        let table = self.handles.cluster.metadata().table().read();
        (table.queue_by_id(queue.id)).is_some_and(|view| view.kind == STREAM)
    }

    /// Starts a consumer of a stream. Its task replies to the request.
    pub(super) fn consume_stream(
        &mut self,
        (channel, id): (u16, u64),
        (number, stream): (u32, QueueRef),
        subscription: Subscription,
        (tag, arguments): (&[u8], &[u8]),
    ) -> Result<(), Refusal> {
        let name = {
            let table = self.handles.cluster.metadata().table().read();
            let view = table.queue_by_id(stream.id);
            view.ok_or_else(Refusal::queue_deleted)?.name.to_owned()
        };
        let now_ms = self.handles.cluster.clock.now_ms();
        let (start, filter) = stream_consumer(
            (self.identity.vhost(), &name),
            subscription,
            arguments,
            now_ms,
        )?;
        // Send earlier publishes first, so that the start is resolved after them.
        self.flush();
        let session =
            (self.streams.session).get_or_insert_with(|| self.handles.streams.session_of(self.id));
        let subscribed = session.subscribe(stream, start, filter);
        let connection = self.handles.registry.get(self.id.number);
        let label = crate::streams::ReaderLabel {
            connection: connection.map_or_else(String::new, |entry| entry.info.name.clone()),
            consumer: String::from_utf8_lossy(tag).into_owned(),
        };
        let deleted = self.handles.streams.deleted(stream);
        let ((task, commands), inbox) = (mpsc::unbounded_channel(), self.inbox.clone());
        // The receiver is still here, so this cannot fail.
        let _ = task.send(self.streams.fetch_command());
        let consumer = StreamConsumer {
            stream: stream.id,
            converter: Converter::new(name),
            prefetch: subscription.prefetch,
            unacked: 0,
            unacked_max: subscription.prefetch,
            next_offset: 0,
            batch: None,
            task,
        };
        self.streams.consumers.insert(number, consumer);
        // Sending to the inbox fails only after the connection has ended.
        tokio::spawn(async move {
            let reply =
                |channel, id, reply| drop(inbox.send(InboxMessage::Reply { channel, id, reply }));
            match subscribed.await {
                Ok(subscription) => {
                    subscription.set_label(label);
                    reply(channel, id, HostReply::Done);
                    let closed = serve(number, subscription, deleted, commands, &inbox).await;
                    closed.inspect(|(channel, id)| reply(*channel, *id, HostReply::Done));
                }
                Err(error) => {
                    reply(channel, id, HostReply::Refused(refusal(&error)));
                    drop(inbox.send(InboxMessage::Queue(ToSession::Cancelled {
                        consumer: number,
                    })));
                }
            }
        });
        Ok(())
    }

    pub(super) fn handle_stream_event(&mut self, event: StreamEvent) {
        let streams = &mut self.streams;
        match event {
            StreamEvent::Resume => streams.is_resuming = false,
            StreamEvent::Batch {
                consumer: number,
                offset,
                batch,
            } => {
                if let Some(consumer) = streams.consumers.get_mut(&number) {
                    let batch = Evictable::new(BatchMessages::new(batch));
                    streams.arrived.push(number);
                    (consumer.next_offset, consumer.batch) = (offset, Some(batch));
                    streams.ready.insert(number);
                }
            }
        }
    }

    /// Writes deliveries for the consumers that are ready, if the client is reading. `is_full` is the
    /// state of its socket. Returns whether a consumer waits for the node's congestion to end.
    pub(crate) fn deliver_from_streams(
        &mut self,
        session: &mut impl QueueSession,
        output: &mut ReaderOutput,
        is_full: bool,
    ) -> bool {
        let streams = &mut self.streams;
        let has_work = !streams.ready.is_empty() || !streams.waiting.is_empty();
        let may_deliver = has_work && self.withheld.is_none();
        if may_deliver {
            let allowance = output.allowance(is_full, OUTPUT_BYTES_MAX);
            if !allowance.is_congested {
                streams.ready.append(&mut streams.waiting);
            }
            self.take_turns(session, allowance);
        }
        for number in self.streams.arrived.drain(..) {
            let consumer = self.streams.consumers.get_mut(&number);
            if let Some(batch) = consumer.and_then(|consumer| consumer.batch.as_mut()) {
                batch.set_idle(&self.handles.alarms, BatchMessages::bytes);
            }
        }
        may_deliver && !is_full && !self.streams.waiting.is_empty()
    }

    /// Lets the ready consumers deliver until the allowance is used up.
    fn take_turns(&mut self, session: &mut impl QueueSession, mut allowance: Allowance) {
        if allowance.bytes == 0 {
            return;
        }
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
            // The session calls back into this client, so the consumer cannot stay borrowed.
            if let Some(mut consumer) = streams.consumers.remove(&number) {
                self.streams.delivering = Some(consumer.stream);
                self.take_turn(session, number, &mut consumer, &mut allowance);
                self.streams.delivering = None;
                self.streams.consumers.insert(number, consumer);
            }
        }
        if !std::mem::replace(&mut self.streams.is_resuming, true) {
            // The connection owns the receiver, so this cannot fail.
            let _ = (self.inbox).send(InboxMessage::Stream(Box::new(StreamEvent::Resume)));
        }
    }

    /// Delivers from a consumer's batch, and fetches another if it is finished or was evicted.
    fn take_turn(
        &mut self,
        session: &mut impl QueueSession,
        number: u32,
        consumer: &mut StreamConsumer,
        allowance: &mut Allowance,
    ) {
        let has_credit = consumer.unacked < consumer.unacked_max;
        let Some(mut batch) = consumer.batch.take_if(|_| has_credit) else {
            return;
        };
        // If the task has ended, the consumer's cancellation is in the inbox.
        if let Some(messages) = batch.get() {
            let unacked_before = consumer.unacked;
            self.deliver_to(session, (number, consumer), messages, allowance);
            let finished_at = messages.finished_at();
            let _ = consumer.task.send(TaskCommand::Delivered {
                next_offset: finished_at.unwrap_or(consumer.next_offset),
                messages: (consumer.unacked - unacked_before).into(),
            });
            if finished_at.is_none() {
                batch.set_idle(&self.handles.alarms, BatchMessages::bytes);
                consumer.batch = Some(batch);
                return;
            }
        } else {
            consumer.converter.record_eviction();
            let _ = (consumer.task).send(TaskCommand::Rewind(consumer.next_offset));
        }
        let _ = consumer.task.send(self.streams.fetch_command());
    }

    fn deliver_to(
        &mut self,
        session: &mut impl QueueSession,
        (number, consumer): (u32, &mut StreamConsumer),
        messages: &mut BatchMessages,
        allowance: &mut Allowance,
    ) {
        let mut record = Vec::new();
        while consumer.unacked < consumer.unacked_max {
            if allowance.bytes == 0 {
                self.streams.ready.insert(number);
                return;
            }
            let (from, before) = (consumer.next_offset, session.out().len());
            let Some((offset, message)) = messages.peek(from, &mut consumer.converter, &mut record)
            else {
                return;
            };
            if let Some(message) = message.filter(|_| offset >= from) {
                let bytes = message.properties.len() + message.body.len();
                if !allowance.admits(bytes) {
                    self.streams.waiting.insert(number);
                    return;
                }
                self.write_delivery(session, number, offset, message);
                consumer.unacked += 1;
                consumer.unacked_max = consumer.prefetch.min(self.unacked_max(bytes));
            }
            consumer.next_offset = from.max(offset + 1);
            messages.advance();
            let work = session.out().len() - before + consumer.converter.take_unpacked_bytes();
            allowance.bytes = allowance.bytes.saturating_sub(work);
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
        encode_with_offset(message.properties, offset, &mut properties);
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
        };
        session.deliver(&delivery, self);
        if properties.capacity() <= BATCH_BYTES_MIN {
            self.streams.properties = properties;
        }
    }
}

/// Runs a consumer's task. Returns the request to reply to, if the client has cancelled it.
async fn serve(
    consumer: u32,
    mut subscription: StreamSubscription,
    deleted: impl Future<Output = ()>,
    mut commands: mpsc::UnboundedReceiver<TaskCommand>,
    inbox: &mpsc::UnboundedSender<InboxMessage>,
) -> Option<(u16, u64)> {
    let (mut deleted, progress) = (std::pin::pin!(deleted), subscription.progress());
    let (mut wanted, mut is_lost) = (None, false);
    loop {
        let offset = subscription.next_offset();
        let fetched = tokio::select! {
            biased;
            command = commands.recv() => {
                match command? {
                    TaskCommand::Fetch(bytes) => wanted = Some(bytes),
                    TaskCommand::Rewind(offset) => subscription.rewind(offset),
                    TaskCommand::Delivered { next_offset, messages } => progress.delivered(next_offset, messages),
                    TaskCommand::Close(channel, id) => {
                        subscription.close().await;
                        return Some((channel, id));
                    }
                }
                continue;
            }
            () = &mut deleted, if !is_lost => Err(StreamError::NotFound),
            batch = subscription.next(wanted.unwrap_or(0)), if wanted.is_some() && !is_lost => batch,
        };
        (wanted, is_lost) = (None, fetched.is_err());
        // After a failure the task stays, because the client may be cancelling the consumer too.
        let message = match fetched {
            Ok(batch) => InboxMessage::Stream(Box::new(StreamEvent::Batch {
                consumer,
                offset,
                batch,
            })),
            Err(_) => InboxMessage::Queue(ToSession::Cancelled { consumer }),
        };
        inbox.send(message).ok()?;
    }
}

fn refusal(error: &StreamError) -> Refusal {
    match error {
        StreamError::NotFound => Refusal::queue_deleted(),
        StreamError::Unavailable | StreamError::Closed => Refusal::not_found(error.to_string()),
        StreamError::Refused(text) => Refusal::precondition_failed(text),
    }
}

/// Replaces the contents of `out` with `encoded` properties, without `BCC` and with the offset as a
/// header.
fn encode_with_offset(encoded: &[u8], offset: u64, out: &mut Vec<u8>) {
    let properties = Properties::parse(encoded).unwrap_or_default();
    let original = properties.headers.unwrap_or_default();
    let mut headers = TableBuilder::with_capacity(original.as_bytes().len() + 32);
    for (name, value) in original.iter() {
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
}
