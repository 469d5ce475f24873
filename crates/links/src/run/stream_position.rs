//! A shovel's position in a stream. A stream keeps no state for its consumers, so the shovel stores
//! the offset of the first message that it has not forwarded: before it first consumes, once per
//! second, and when it stops.
//!
//! AMQP 0-9-1 has no request for a queue's type. A remote source is a stream if it accepts a
//! consumer with an offset, which is tried once. Its end is its first offset plus its length.
//!
//! Invariant: the stored offset is never beyond a message that has yet to be forwarded. A crash can
//! therefore repeat messages, but skips none.

use super::subscription::{Consumer, Retention, Subscription, stream_offset};
use super::{Endpoint, Task, headers};
use crate::client::{Connection, short, table};
use crate::definition::AckMode;
use crate::definition::uri::Uris;
use crate::status::{End, Failure};
use futures::FutureExt;
use std::future::poll_fn;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use warren_amqp091::{BasicNack, PRECONDITION_FAILED, Value};
use warren_amqp091_client::{CHANNEL, Event};
use warren_model::Refusal;
use warren_model::link::{ProgressChange, StreamPosition};
use warren_model::stream::OFFSET;
use warren_routing::STREAM;

/// How long a stream may take to deliver a message that it has.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct PositionTracker<'a> {
    task: &'a Task,
    current: Option<StreamPosition>,
    /// The position that the routing table is known to have.
    stored: Option<StreamPosition>,
    /// The proposal in flight, which returns the position if it was stored. There is only one, so
    /// that positions are stored in order.
    storing: Option<JoinHandle<Option<StreamPosition>>>,
    /// The hashes of the current source.
    source: [u64; 2],
    /// The stream's end, which becomes the position if nothing is delivered by the deadline.
    fallback: Option<(u64, Instant)>,
}

/// A source's response to a consumer that asks for an offset.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Probe {
    NotStream,
    /// It delivers nothing.
    Empty,
    /// It delivers a message, whose offset is unknown if the message is too large to read.
    Delivered(Option<u64>),
}

impl<'a> PositionTracker<'a> {
    pub(super) fn new(task: &'a Task) -> Self {
        let stored = task.stored(|progress| progress.position);
        Self {
            task,
            current: stored,
            stored,
            storing: None,
            source: [0; 2],
            fallback: None,
        }
    }

    /// Starts `consumer`, at the stored position if its queue is a stream. The queue has `length`
    /// messages.
    pub(super) async fn consume(
        &mut self,
        source: &mut Connection,
        ((uri, vhost), uris): (Endpoint<'_>, &Uris),
        consumer: Consumer<'_>,
        length: u32,
    ) -> Result<Subscription, Failure> {
        let is_local_queue = uri.address.is_none() && {
            let table = self.task.host.table();
            table
                .queue(vhost, consumer.queue)
                .is_none_or(|queue| queue.kind != STREAM)
        };
        // Streams refuse these consumers.
        if is_local_queue || consumer.ack_mode == AckMode::NoAck || consumer.prefetch == 0 {
            return consumer.start(source).await;
        }
        self.identify(source, (vhost, uris), consumer);
        let mut known = self.current.map(|position| position.offset);
        if warren_model::mutant!(LinkOffsetForgotten) {
            known = None;
        }
        let is_stream = match known {
            Some(Some(offset)) => return self.resume(source, consumer, offset, length).await,
            // A remote queue may since have been replaced by a stream, or its type may be unknown.
            // Its offsets will show that.
            _ if (known.is_some() && uri.address.is_some()) || !source.describes_queues() => {
                let subscription = consumer.start(source).await?;
                return Ok(Subscription {
                    may_be_stream: true,
                    ..subscription
                });
            }
            Some(None) | None => self.find_start(source, consumer, length).await?,
        };
        let stored = self.store().await;
        stored.map_err(|Refusal { text: error, .. }| {
            End::Source.failure(format_args!(
                "failed to store the shovel's position: {error}"
            ))
        })?;
        let subscription = consumer.start(source).await?;
        Ok(match is_stream {
            true => of_stream(subscription),
            false => subscription,
        })
    }

    /// Forgets a position that belongs to another source. A broker is recognized by its URIs or by
    /// its identity, because an edit can change the former and a renaming the latter.
    fn identify(
        &mut self,
        source: &Connection,
        (vhost, uris): (&str, &Uris),
        consumer: Consumer<'_>,
    ) {
        let mut start = Vec::new();
        if let Some(value) = table(consumer.arguments).get(OFFSET) {
            value.to_owned_value().encode(&mut start);
        }
        let uris: String = uris.iter().map(|uri| format!("{uri} ")).collect();
        let identity = [&source.peer.cluster_name[..], &source.peer.cluster_id].concat();
        self.source = [uris.as_bytes(), &identity].map(|broker| {
            let mut hasher = blake3::Hasher::new();
            for part in [broker, vhost.as_bytes(), consumer.queue.as_bytes(), &start] {
                hasher.update(&(part.len() as u64).to_be_bytes());
                hasher.update(part);
            }
            let mut hash = [0; 8];
            hasher.finalize_xof().fill(&mut hash);
            u64::from_be_bytes(hash)
        });
        let [by_uris, by_identity] = self.source;
        self.fallback = None;
        match self.current {
            Some(StreamPosition { source, offset })
                if source[0] == by_uris || source[1] == by_identity =>
            {
                self.set(offset)
            }
            Some(_) | None => self.current = None,
        }
    }

    /// Determines where a successor must start if this consumer receives nothing. Returns whether
    /// the source is a stream.
    async fn find_start(
        &mut self,
        source: &mut Connection,
        consumer: Consumer<'_>,
        length: u32,
    ) -> Result<bool, Failure> {
        let starts_at_end = match table(consumer.arguments).get(OFFSET) {
            None | Some(Value::LongStr(b"next")) => true,
            Some(Value::LongStr(relative)) if relative != b"first" => false,
            // An absolute start means the same to a successor.
            Some(_) => return Ok(true),
        };
        let first = match probe(source, consumer, 0, length > 0).await? {
            Probe::NotStream => {
                self.set(None);
                return Ok(false);
            }
            Probe::Empty | Probe::Delivered(None) => 0,
            Probe::Delivered(Some(offset)) => offset,
        };
        // Counted after the probe, so that retention in between makes the end too low, not too high.
        let counts = source.queue_counts(short(consumer.queue)).await?;
        let end = first.saturating_add(counts.map_or(0, |counts| counts.ready.into()));
        if starts_at_end || length == 0 {
            self.set(Some(if length == 0 { 0 } else { end }));
        } else {
            self.fallback = Some((end, Instant::now() + DELIVERY_TIMEOUT));
        }
        Ok(true)
    }

    async fn resume(
        &mut self,
        source: &mut Connection,
        consumer: Consumer<'_>,
        mut offset: u64,
        length: u32,
    ) -> Result<Subscription, Failure> {
        if is_declared_again(source, consumer, offset, length).await? {
            let (vhost, name) = (&self.task.id.vhost, &self.task.id.name);
            tracing::info!(
                vhost,
                name,
                offset,
                "a shovel's stream lacks the last forwarded message; starting at its first message"
            );
            offset = 0;
        }
        let arguments = &with_offset(consumer.arguments, offset);
        let at_offset = Consumer {
            arguments,
            ..consumer
        };
        if let Some(subscription) = at_offset.try_start(source, PRECONDITION_FAILED).await? {
            self.set(Some(offset));
            return Ok(of_stream(subscription));
        }
        let subscription = consumer.start(source).await?;
        self.set(None);
        Ok(subscription)
    }

    fn set(&mut self, offset: Option<u64>) {
        let source = self.source;
        (self.current, self.fallback) = (Some(StreamPosition { source, offset }), None);
    }

    /// Takes the pump's offset, if it has one.
    pub(super) fn observe(&mut self, next_offset: Option<u64>, is_consuming: bool) {
        // Silence shows that the start is at the end only while the source could deliver.
        self.fallback = self.fallback.filter(|_| is_consuming);
        let fallback = self.fallback.filter(|(_, due)| Instant::now() >= *due);
        if let Some(offset) = next_offset.or(fallback.map(|(end, _)| end)) {
            self.set(Some(offset));
        }
    }

    /// Returns the position if it must be stored.
    fn unstored(&self) -> Option<StreamPosition> {
        self.current.filter(|_| self.current != self.stored)
    }

    /// Proposes a changed position, unless a proposal is in flight.
    pub(super) fn store_in_background(&mut self) {
        if let Some(finished) = self.storing.take_if(|handle| handle.is_finished()) {
            self.stored = finished.now_or_never().and_then(Result::ok).flatten();
        }
        if self.storing.is_none()
            && let Some(position) = self.unstored()
        {
            let stored = self.task.store(ProgressChange::Position(position));
            self.storing = Some(tokio::spawn(
                stored.map(move |result| result.ok().map(|()| position)),
            ));
        }
    }

    /// Stores a changed position.
    pub(super) async fn store(&mut self) -> Result<(), Refusal> {
        if let Some(handle) = self.storing.take() {
            self.stored = handle.await.ok().flatten();
        }
        if let Some(position) = self.unstored() {
            self.task.store(ProgressChange::Position(position)).await?;
            self.stored = Some(position);
        }
        Ok(())
    }
}

fn of_stream(subscription: Subscription) -> Subscription {
    Subscription {
        retention: Retention::Stream,
        may_be_stream: true,
        ..subscription
    }
}

fn with_offset(arguments: &[u8], offset: u64) -> Vec<u8> {
    let mut arguments = headers::copy_without(table(arguments), &[OFFSET]);
    arguments.put(OFFSET, &offset.cast_signed().into());
    arguments.into_bytes()
}

/// Returns whether a stream of `length` messages ends before `offset`, which means that it has been
/// declared again.
///
/// Silence at the offset is no proof, because the source may be slow. Neither is the length, which
/// lags in RabbitMQ. Both must agree, and a stream with messages must first show that it delivers.
async fn is_declared_again(
    source: &mut Connection,
    consumer: Consumer<'_>,
    offset: u64,
    length: u32,
) -> Result<bool, Failure> {
    if offset <= length.into() {
        return Ok(false);
    }
    if length > 0 {
        // The length was counted first, so retention in between makes the end too high, not too low.
        match probe(source, consumer, 0, true).await? {
            Probe::NotStream => return Ok(false),
            Probe::Delivered(Some(first)) if offset <= first.saturating_add(length.into()) => {
                return Ok(false);
            }
            Probe::Delivered(_) => {}
            Probe::Empty => {
                return Err(End::Source.failure(format_args!(
                    "the stream has {length} messages, but delivered none within {} s",
                    DELIVERY_TIMEOUT.as_secs()
                )));
            }
        }
    }
    Ok(match probe(source, consumer, offset - 1, true).await? {
        Probe::Empty => true,
        Probe::Delivered(Some(found)) => found < offset - 1,
        Probe::Delivered(None) | Probe::NotStream => false,
    })
}

/// Consumes briefly from `offset`, without filters. Waits for a delivery if one `is_expected`.
async fn probe(
    source: &mut Connection,
    consumer: Consumer<'_>,
    offset: u64,
    is_expected: bool,
) -> Result<Probe, Failure> {
    let consumer = Consumer {
        arguments: &with_offset(&[], offset),
        prefetch: 1,
        ..consumer
    };
    if consumer
        .try_start(source, PRECONDITION_FAILED)
        .await?
        .is_none()
    {
        return Ok(Probe::NotStream);
    }
    let mut found = Probe::Empty;
    if is_expected && let Ok(delivered) = timeout(DELIVERY_TIMEOUT, next_delivery(source)).await {
        found = delivered?;
    }
    source.cancel_and_discard(consumer.tag).await?;
    // A broker that ignores the offset may have delivered from a queue, so the message goes back. A
    // stream takes that as credit.
    let all = BasicNack {
        delivery_tag: 0,
        multiple: true,
        requeue: true,
    };
    source.send(CHANNEL, all);
    Ok(found)
}

/// Waits for the content header of a delivery. Its body is not kept, because no budget covers it.
async fn next_delivery(source: &mut Connection) -> Result<Probe, Failure> {
    let found = |offset: Option<u64>| offset.map_or(Probe::NotStream, |_| Probe::Delivered(offset));
    loop {
        match source.next_event()? {
            Some(Event::Delivered(delivery)) => {
                return Ok(found(stream_offset(&delivery.message.properties)));
            }
            None if source.incomplete_properties().is_some() => {
                let offset = source.incomplete_properties().and_then(stream_offset);
                source.skip_current_body();
                return Ok(found(offset));
            }
            Some(Event::Oversized { .. }) => return Ok(Probe::Delivered(None)),
            Some(_) => {}
            None => poll_fn(|cx| source.poll_io(cx, true)).await?,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::subscription::TEST_CONSUMER;
    use std::ops::Range;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
    use warren_amqp091::{
        BasicCancelOk, BasicConsumeOk, BasicDeliver, CLASS_BASIC, Method, Properties, TableBuilder,
        parse_frame, write_content,
    };

    /// Serves a stream that delivers the messages with these offsets.
    async fn serve(mut socket: DuplexStream, offsets: Range<u64>) {
        let mut input = Vec::new();
        while matches!(socket.read_buf(&mut input).await, Ok(1..)) {
            let mut out = Vec::new();
            while let Some(frame) = parse_frame(&input, 0).unwrap() {
                let (method, length) = (Method::decode(frame.payload).unwrap(), frame.wire_len());
                if let Method::BasicQos(_) = method {
                    Method::BasicQosOk.write(CHANNEL, &mut out);
                } else if let Method::BasicCancel(_) = method {
                    Method::from(BasicCancelOk::default()).write(CHANNEL, &mut out);
                } else if let Method::BasicConsume(consume) = method {
                    Method::from(BasicConsumeOk::default()).write(CHANNEL, &mut out);
                    let start = consume.arguments.get(OFFSET).unwrap().as_integer().unwrap();
                    let start = offsets.start.max(start.try_into().unwrap());
                    if offsets.contains(&start) {
                        deliver(start, b"", &mut out);
                    }
                }
                input.drain(..length);
            }
            let _ = socket.write_all(&out).await;
        }
    }

    fn deliver(offset: u64, body: &[u8], out: &mut Vec<u8>) {
        let mut table = TableBuilder::new();
        table.put(OFFSET, &offset.cast_signed().into());
        let properties = headers::encode(Properties::default(), Some(table.as_table()));
        Method::from(BasicDeliver::default()).write(CHANNEL, out);
        write_content(out, CHANNEL, 4096, CLASS_BASIC, &properties, body);
    }

    #[tokio::test]
    async fn probe_keeps_no_large_body() {
        let (near, mut far) = tokio::io::duplex(1 << 20);
        let mut source = Connection::new(End::Source, Box::new(near), 1 << 20);
        let mut out = Vec::new();
        deliver(7, &[0; 100_000], &mut out);
        far.write_all(&out).await.unwrap();
        assert!(next_delivery(&mut source).await == Ok(Probe::Delivered(Some(7))));
        assert!(next_delivery(&mut source).await == Ok(Probe::Delivered(None)));
    }

    #[tokio::test(start_paused = true)]
    async fn late_delivery_to_a_probe_is_not_buffered_but_later_ones_are() {
        let (near, mut far) = tokio::io::duplex(1 << 20);
        let mut source = Connection::new(End::Source, Box::new(near), 1 << 20);
        let mut out = Vec::new();
        deliver(7, &[0; 100_000], &mut out);
        let (start, end) = out.split_at(50_000);
        far.write_all(start).await.unwrap();
        assert!(source.cancel_and_discard("tag").await.is_err());
        assert_eq!(source.incomplete_size(), 0);
        far.write_all(&[end, &out].concat()).await.unwrap();
        assert!(next_delivery(&mut source).await == Ok(Probe::Delivered(None)));
        assert!(next_delivery(&mut source).await == Ok(Probe::Delivered(Some(7))));
    }

    /// Returns the verdict for the stored offset 100.
    async fn verdict(delivered: Range<u64>, length: u32) -> Result<bool, Failure> {
        let (near, far) = tokio::io::duplex(4096);
        tokio::spawn(serve(far, delivered));
        let mut source = Connection::new(End::Source, Box::new(near), 4096);
        is_declared_again(&mut source, TEST_CONSUMER, 100, length).await
    }

    #[tokio::test(start_paused = true)]
    async fn slow_stream_does_not_count_as_declared_again() {
        assert!(verdict(0..0, 10).await.is_err());
        // Only the first message arrives in time.
        assert_eq!(verdict(90..91, 10).await, Ok(false));
    }

    #[tokio::test(start_paused = true)]
    async fn outdated_length_does_not_count_as_declared_again() {
        assert_eq!(verdict(0..100, 10).await, Ok(false));
        assert_eq!(verdict(0..100, 0).await, Ok(false));
    }

    #[tokio::test(start_paused = true)]
    async fn stream_that_ends_before_the_offset_is_declared_again() {
        assert_eq!(verdict(0..10, 10).await, Ok(true));
        assert_eq!(verdict(0..0, 0).await, Ok(true));
    }
}
