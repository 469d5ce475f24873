//! An AMQP client connection for one end of a link. `warren_amqp091_client` has the handshake and the
//! decoder, and this module adds the socket, heartbeats and timeouts. [`amqp10`] translates for a
//! broker that is reached over AMQP 1.0.
//!
//! The owner drives it: it queues methods with [`Connection::send`], waits in
//! [`Connection::poll_io`], and then takes all events with [`Connection::next_event`]. One task can
//! thus serve both ends. [`Connection::call`] does all three for a request with a reply.

pub(crate) mod amqp10;
mod handshake;
mod multiplexer;
mod pool;
#[cfg(test)]
mod pool_tests;
mod topology;
mod usage;

pub use pool::ConnectionPool;
pub(crate) use topology::{passive_exchange, passive_queue, short, table};
pub(crate) use usage::Usage;

use crate::definition::uri::FRAME_MAX;
use crate::host::Stream;
use crate::status::{End, Failure};
use bytes::{Bytes, BytesMut};
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWrite};
use tokio::time::{Interval, timeout};
use warren_amqp10::EMPTY_FRAME;
use warren_amqp091::{
    BasicCancel, BasicNack, BasicPublish, CLASS_BASIC, ConnectionClose, Method, ShortStr,
    write_body, write_content_header, write_heartbeat,
};
use warren_amqp091_client::{
    CHANNEL, CloseScope, Closed, Decoder, Delivery, Event, Message, Termination, Violation,
};
use warren_model::native_framing;

/// How long a broker may take to reply to a request.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a broker may take to reply to `connection.close`. Acknowledgements can wait behind a
/// slow cancellation, and are lost if the socket closes first.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(20);
/// The read buffer grows to the larger size while the connection is busy.
const READ_MIN: usize = 4 * 1024;
const READ_MAX: usize = 128 * 1024;
/// An empty output buffer with a larger capacity is released.
const OUTPUT_KEPT_MAX: usize = 1 << 20;
/// A body is copied to the output in parts of this size, so that a slow destination costs no second
/// copy of it.
const BODY_PART_BYTES: usize = 125 * 1024;
/// The heartbeat timer ticks twice per interval, and a broker may be silent for two intervals.
const SILENT_TICKS_MAX: u32 = 4;
/// The argument of a queue or a consumer that limits how long a delivery may stay unacknowledged.
pub(crate) const CONSUMER_TIMEOUT: &str = "x-consumer-timeout";
/// Unlike a close, this is no failed delivery in Warren or RabbitMQ 4.3.
pub(crate) const REQUEUE_ALL: BasicNack = BasicNack {
    delivery_tag: 0,
    multiple: true,
    requeue: true,
};

/// What a broker has said about itself.
#[derive(Clone, Debug, Default)]
pub(crate) struct Peer {
    pub(crate) cluster_name: Vec<u8>,
    /// Empty unless the broker is Warren.
    pub(crate) cluster_id: Vec<u8>,
    pub(crate) has_consumer_priorities: bool,
}

pub(crate) struct Connection {
    end: End,
    stream: Box<dyn Stream>,
    /// Held for as long as the stream has a file descriptor.
    _reservation: Option<Box<dyn Send>>,
    input: BytesMut,
    decoder: Decoder,
    /// Replaces the decoder and the encoding of methods, if the broker speaks AMQP 1.0.
    amqp10: Option<Box<amqp10::Adapter>>,
    /// Whether the broker is this node, so that content frames use [`native_framing`].
    is_local: bool,
    /// The size of the largest body that the link accepts.
    message_max: u64,
    read_size: usize,
    output: Vec<u8>,
    /// How much of `output` has been written.
    written: usize,
    /// The part of the last published body that is not in `output` yet.
    unsent_body: Bytes,
    /// The native part that follows that body.
    unsent_native: Bytes,
    frame_max: u32,
    /// The highest channel number. Methods for a higher one go to this channel.
    channel_max: u16,
    heartbeat: Option<Interval>,
    silent_ticks: u32,
    silent_ticks_max: u32,
    /// False once the socket has failed or the broker has closed the connection.
    is_open: bool,
    /// The tag of the latest consumer that has been requested.
    consumer_tag: Option<Vec<u8>>,
    /// The queue of that consumer.
    pub(crate) consumed_queue: String,
    /// Whether consumers get a prefetch count of 1 instead of the configured one.
    pub(crate) is_throttled: bool,
    /// Whether the broker has sent `connection.blocked`.
    pub(crate) is_blocked: bool,
    pub(crate) peer: Peer,
    pub(crate) usage: Usage,
}

impl Connection {
    pub(crate) fn failure(&self, reason: impl ToString) -> Failure {
        self.end.failure(reason)
    }

    pub(crate) fn send<'a>(&mut self, channel: u16, method: impl Into<Method<'a>>) {
        let (channel, method) = (channel.min(self.channel_max), method.into());
        if let Method::BasicConsume(consume) = &method {
            self.consumer_tag = Some(consume.consumer_tag.as_bytes().to_vec());
            self.consumed_queue = String::from_utf8_lossy(consume.queue.as_bytes()).into_owned();
            self.usage.record_consume();
        }
        if let Some(adapter) = &mut self.amqp10 {
            adapter.send(&method);
            return adapter.flush(&mut self.output);
        }
        // No method may interrupt a message's content.
        self.buffer_body(usize::MAX);
        method.write(channel, &mut self.output);
    }

    /// Cancels the latest consumer, even if the broker has yet to confirm it, and requeues its
    /// deliveries. Returns false if none has been requested.
    pub(crate) fn abandon_consumer(&mut self) -> bool {
        let Some(tag) = self.consumer_tag.take() else {
            return false;
        };
        for method in return_deliveries(&tag) {
            self.send(CHANNEL, method);
        }
        true
    }

    pub(crate) fn is_open(&self) -> bool {
        self.is_open
    }

    pub(crate) fn is_local(&self) -> bool {
        self.is_local
    }

    pub(crate) fn is_amqp10(&self) -> bool {
        self.amqp10.is_some()
    }

    /// Returns whether the broker has requests that declare, bind and delete queues.
    pub(crate) fn manages_queues(&self) -> bool {
        self.amqp10
            .as_ref()
            .is_none_or(|adapter| adapter.follows_rabbitmq())
    }

    /// Returns whether the broker has reported the queue's counts and type. AMQP 1.0 has no
    /// standard request for them.
    pub(crate) fn describes_queues(&self) -> bool {
        self.amqp10
            .as_ref()
            .is_none_or(|adapter| adapter.is_stream.is_some())
    }

    /// Returns the delivery limit of the queue that the broker has described over AMQP 1.0.
    pub(crate) fn described_delivery_limit(&self) -> Option<u32> {
        self.amqp10.as_ref()?.delivery_limit
    }

    pub(crate) fn is_warren(&self) -> bool {
        self.is_local || !self.peer.cluster_id.is_empty()
    }

    /// Returns whether the broker's flow control allows a publish.
    pub(crate) fn can_publish(&self) -> bool {
        self.amqp10
            .as_ref()
            .map_or(!self.is_blocked, |adapter| adapter.can_publish())
    }

    pub(crate) fn publish(&mut self, message: &Message, mandatory: bool) {
        if let Some(adapter) = &mut self.amqp10 {
            adapter.publish(message);
            return adapter.flush(&mut self.output);
        }
        let name = |bytes| ShortStr::new(bytes).unwrap_or_default();
        let publish = BasicPublish {
            exchange: name(&message.exchange[..]),
            routing_key: name(&message.key[..]),
            mandatory,
            immediate: false,
        };
        self.send(CHANNEL, publish);
        let mut properties = message.properties[..].into();
        if self.is_local {
            properties = native_framing::frame(&message.properties, message.native.len());
            self.unsent_native = message.native.clone();
        }
        self.unsent_body = message.body.clone();
        let size = self.unsent_body.len() + self.unsent_native.len();
        write_content_header(&mut self.output, CHANNEL, CLASS_BASIC, &properties, size);
        self.buffer_body(BODY_PART_BYTES);
    }

    /// Moves up to `bytes` of the unsent body to the output.
    fn buffer_body(&mut self, bytes: usize) {
        let part = self.unsent_body.split_to(bytes.min(self.unsent_body.len()));
        write_body(&mut self.output, CHANNEL, self.frame_max, &part);
        if self.unsent_body.is_empty() {
            let native = std::mem::take(&mut self.unsent_native);
            write_body(&mut self.output, CHANNEL, self.frame_max, &native);
        }
    }

    /// Returns the size of the output, which is 0 once everything is written and flushed.
    pub(crate) fn output_len(&self) -> usize {
        let unsent = self
            .amqp10
            .as_ref()
            .map_or(0, |adapter| adapter.client().unsent_bytes());
        self.output.len() + self.unsent_body.len() + unsent
    }

    /// Returns the size of the delivery that is being received, or 0. AMQP 1.0 announces no size, so
    /// it grows as the frames arrive.
    pub(crate) fn incomplete_size(&self) -> usize {
        match &self.amqp10 {
            Some(adapter) => adapter.client().incomplete_bytes(),
            None => usize::try_from(self.decoder.incomplete_delivery_size()).unwrap_or(usize::MAX),
        }
    }

    /// Returns the size that [`Self::incomplete_size`] can reach.
    pub(crate) fn incomplete_size_max(&self) -> usize {
        match self.incomplete_size() {
            1.. if self.is_amqp10() => usize::try_from(self.message_max).unwrap_or(usize::MAX),
            size => size,
        }
    }

    /// Returns the properties of the message that is being received, if they are known.
    pub(crate) fn incomplete_properties(&self) -> Option<&[u8]> {
        let framed = &self.decoder.incomplete_delivery()?.message.properties;
        (!framed.is_empty()).then(|| native_framing::unframe(framed).0)
    }

    /// Explains the latest [`Event::Oversized`].
    pub(crate) fn reason_for_skip(&self, size: u64) -> String {
        match self
            .amqp10
            .as_ref()
            .and_then(|adapter| adapter.decode_error)
        {
            Some(error) => format!("a message is invalid: {error}"),
            None => format!(
                "a message has {size} bytes, and this node's limits.message_bytes_max is {}",
                self.message_max
            ),
        }
    }

    /// Discards the body that is being received.
    pub(crate) fn skip_current_body(&mut self) {
        self.decoder.skip_current_body();
    }

    /// Keeps no more bodies in memory.
    pub(crate) fn skip_bodies(&mut self) {
        if let Some(adapter) = &mut self.amqp10 {
            adapter.skip_bodies();
        }
        self.decoder.skip_bodies();
    }

    /// Accepts bodies up to the link's limit. No skipped delivery may be in flight.
    pub(crate) fn keep_bodies(&mut self) {
        if let Some(adapter) = &mut self.amqp10 {
            adapter.keep_bodies();
        }
        let native = u64::from(self.is_local) * handshake::NATIVE_BYTES_MAX;
        self.decoder
            .set_message_max(self.message_max.saturating_add(native));
    }

    /// Sends a request and returns the payload of its reply. The channel must have no consumer.
    pub(crate) async fn call<'a>(
        &mut self,
        channel: u16,
        method: impl Into<Method<'a>>,
    ) -> Result<Bytes, Failure> {
        let method = method.into();
        if channel > self.channel_max && method == Method::ChannelOpen {
            return Ok(Bytes::new());
        }
        self.send(channel, method);
        self.reply().await
    }

    /// Cancels a consumer, and discards the deliveries that still arrive without buffering them.
    pub(crate) async fn cancel_and_discard(&mut self, tag: &str) -> Result<(), Failure> {
        self.decoder.skip_bodies();
        let cancel = BasicCancel {
            consumer_tag: short(tag),
            no_wait: false,
        };
        let cancelled = self.call(CHANNEL, cancel).await;
        self.keep_bodies();
        cancelled.map(drop)
    }

    /// Waits for the next reply and returns its payload.
    pub(crate) async fn reply(&mut self) -> Result<Bytes, Failure> {
        let end = self.end;
        let reply = async {
            loop {
                match self.next_event()? {
                    Some(Event::Reply(reply)) => return Ok(reply.payload),
                    Some(_) => {}
                    None => poll_fn(|cx| self.poll_io(cx, true)).await?,
                }
            }
        };
        timeout(REPLY_TIMEOUT, reply).await.unwrap_or_else(|_| {
            Err(end.failure(format_args!(
                "no reply within {} s",
                REPLY_TIMEOUT.as_secs()
            )))
        })
    }

    /// Returns the next event that has been read. The broker's closing of a channel or of the
    /// connection is a failure with a reply code.
    pub(crate) fn next_event(&mut self) -> Result<Option<Event>, Failure> {
        let event = match &mut self.amqp10 {
            Some(adapter) => {
                let event = adapter.next_event(&mut self.input);
                adapter.flush(&mut self.output);
                self.is_open &= !adapter.has_ended;
                self.is_blocked = adapter.is_blocked();
                event?
            }
            None => self.decode_event()?,
        };
        if let Some(Event::Delivered(delivery)) = event {
            return Ok(Some(self.complete_delivery(delivery)));
        }
        Ok(event)
    }

    /// Separates a delivery's native part, and applies the size limit to the body alone.
    fn complete_delivery(&mut self, mut delivery: Delivery) -> Event {
        let message = &mut delivery.message;
        if self.is_local
            && let (properties, native_len @ 1..) = native_framing::unframe(&message.properties)
        {
            message.properties = message.properties.slice_ref(properties);
            message.native = message
                .body
                .split_off(message.body.len().saturating_sub(native_len));
        }
        let (tag, size, limit) = (delivery.tag, message.body.len() as u64, self.message_max);
        self.usage.record_delivery(match &self.amqp10 {
            Some(adapter) => adapter.delivery_count,
            None => usage::delivery_count(&delivery).unwrap_or(0),
        });
        match size > limit {
            true => Event::Oversized { tag, size, limit },
            false => Event::Delivered(delivery),
        }
    }

    fn decode_event(&mut self) -> Result<Option<Event>, Failure> {
        loop {
            let violation = match self.decoder.next_event(&mut self.input, FRAME_MAX) {
                Ok(Some(Event::Blocked(is_blocked))) => {
                    self.is_blocked = is_blocked;
                    continue;
                }
                // A link sends no `basic.get`, and its next acknowledgement would cover the message.
                Ok(Some(Event::GetOk(_))) => Violation::UnexpectedHeader,
                Ok(event) => return Ok(event),
                Err(Termination::Closed(closed)) => return Err(self.confirm_close(&closed)),
                Err(Termination::ProtocolViolation(violation)) => violation,
            };
            self.is_open = false;
            return Err(self.failure(violation));
        }
    }

    /// Answers the broker's close, and returns it as a failure.
    fn confirm_close(&mut self, closed: &Closed) -> Failure {
        match closed.scope {
            CloseScope::Connection => {
                self.is_open = false;
                self.send(0, Method::ConnectionCloseOk);
            }
            CloseScope::Channel(channel) => self.send(channel, Method::ChannelCloseOk),
        }
        Failure {
            reply_code: Some(closed.code),
            ..self.failure(closed)
        }
    }

    /// Writes output, and reads if `may_read` is set. Is ready when there is new input or the
    /// output has become empty.
    pub(crate) fn poll_io(
        &mut self,
        cx: &mut Context<'_>,
        may_read: bool,
    ) -> Poll<Result<(), Failure>> {
        if self
            .amqp10
            .as_ref()
            .is_some_and(|adapter| adapter.has_events())
        {
            return Poll::Ready(Ok(()));
        }
        self.poll_socket(cx, may_read).map_err(|error| {
            self.is_open = false;
            self.output.clear();
            self.unsent_body = Bytes::new();
            self.failure(format_args!("lost the connection: {error}"))
        })
    }

    fn poll_socket(&mut self, cx: &mut Context<'_>, may_read: bool) -> Poll<io::Result<()>> {
        while let Some(timer) = &mut self.heartbeat
            && timer.poll_tick(cx).is_ready()
        {
            self.silent_ticks += u32::from(may_read);
            if self.output.is_empty() {
                match self.amqp10 {
                    Some(_) => self.output.extend(EMPTY_FRAME),
                    None => write_heartbeat(&mut self.output),
                }
            }
        }
        let written = self.poll_write(cx);
        // Input takes precedence over a write error, because it may hold the broker's reason.
        if may_read && self.poll_read(cx)?.is_ready() {
            return Poll::Ready(Ok(()));
        }
        if self.silent_ticks > self.silent_ticks_max {
            return Poll::Ready(Err(io::Error::other("missed heartbeats")));
        }
        written
    }

    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.output.is_empty() {
            return Poll::Pending;
        }
        while let Some(rest) = self
            .output
            .get(self.written..)
            .filter(|rest| !rest.is_empty())
        {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, rest))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.written += count,
            }
            if self.written == self.output.len() && !self.unsent_body.is_empty() {
                self.output.clear();
                self.written = 0;
                self.buffer_body(BODY_PART_BYTES);
            }
        }
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        self.output.clear();
        self.output.shrink_to(OUTPUT_KEPT_MAX);
        self.written = 0;
        Poll::Ready(Ok(()))
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let input = &mut self.input;
        if input.capacity() - input.len() < READ_MIN / 2 {
            input.reserve(self.read_size);
        }
        let count = ready!(pin!(self.stream.read_buf(input)).poll(cx))?;
        if count == 0 {
            return Poll::Ready(Err(io::Error::other("the broker closed the socket")));
        }
        self.read_size = if count >= READ_MIN / 2 {
            READ_MAX
        } else {
            READ_MIN
        };
        self.silent_ticks = 0;
        Poll::Ready(Ok(()))
    }

    /// Writes the remaining output and closes the connection. Errors are ignored, because the
    /// broker requeues unacknowledged messages however the connection ends.
    pub(crate) async fn close(mut self) {
        self.skip_bodies();
        let close = async {
            // A broker that has blocked the connection would not read the request.
            if !self.is_open || self.is_blocked {
                let _ = futures::poll!(poll_fn(|cx| self.poll_write(cx)));
                return;
            }
            let close = ConnectionClose {
                reply_code: 200,
                reply_text: "OK".into(),
                class_id: 0,
                method_id: 0,
            };
            self.send(0, close);
            while self.is_open {
                let reply = self.reply().await;
                if reply
                    .is_ok_and(|payload| Method::decode(&payload) == Ok(Method::ConnectionCloseOk))
                {
                    return;
                }
            }
        };
        let _ = timeout(CLOSE_TIMEOUT, close).await;
    }
}

/// Returns the methods that cancel a consumer and requeue its deliveries.
fn return_deliveries(consumer_tag: &[u8]) -> [Method<'_>; 2] {
    let cancel = BasicCancel {
        consumer_tag: ShortStr::new(consumer_tag).unwrap_or_default(),
        no_wait: false,
    };
    [cancel.into(), REQUEUE_ALL.into()]
}
