//! Moves messages from a source connection to a destination connection, and acknowledges them.
//!
//! A link's loop calls [`Pump::forward`], [`Pump::acknowledge`] and [`Pump::wait`] in turn.
//!
//! A message that the destination nacks is published again after a pause. It is not requeued,
//! because that would count towards the source's delivery limit.
//!
//! Invariant: the source is not read while the messages held here exceed [`HELD_BYTES_MAX`].

use crate::client::{CHANNEL, Connection, Delivery, Event, Message, QueueCounts, short, table};
use crate::definition::AckMode;
use crate::status::Failure;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;
use tokio::time::{Sleep, sleep, timeout};
use warren_protocol::{BasicAck, BasicCancel, BasicConsume, BasicQos, ConfirmSelect};

const HELD_BYTES_MAX: usize = 16 << 20;
/// The memory that a held message takes besides its properties and body.
const MESSAGE_OVERHEAD: usize = 1024;
/// Nothing is added to an output buffer of this size.
pub(super) const OUTPUT_MAX: usize = 256 * 1024;
/// The pause after a nack doubles between these bounds.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(50);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);
/// How long a stopping link waits for outstanding confirms.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// What happens to a message that the destination cannot route.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Unroutable {
    /// It is dropped.
    Drop,
    /// It is dropped and counted.
    Count,
    /// The link fails, and the message stays in the source.
    Fail,
}

/// Counts since they were last taken.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Counts {
    pub(super) forwarded: u64,
    pub(super) unroutable: u64,
}

/// A message with its delivery tag at the source.
struct Held {
    tag: u64,
    message: Message,
}

impl Held {
    fn size(&self) -> usize {
        MESSAGE_OVERHEAD + self.message.properties.len() + self.message.body.len()
    }
}

pub(super) struct Pump {
    pub(super) source: Connection,
    pub(super) destination: Connection,
    ack_mode: AckMode,
    unroutable: Unroutable,
    /// The tag of the consumer, while there is one.
    consumer: Option<String>,
    /// How many more deliveries to accept. Later ones are requeued when the source closes.
    pub(super) quota: Option<u64>,
    /// The last `queue.declare-ok` from the source.
    pub(super) source_counts: Option<QueueCounts>,
    pub(super) counts: Counts,
    waiting: VecDeque<Held>,
    /// By the destination's sequence number.
    published: BTreeMap<u64, Held>,
    /// Nacked messages, by delivery tag.
    refused: BTreeMap<u64, Held>,
    /// The delivery tags of the messages in the three collections above.
    held_tags: BTreeSet<u64>,
    held_bytes: usize,
    /// The delivery tags that are ready to be acknowledged.
    settled: Vec<u64>,
    last_tag: u64,
    last_sequence: u64,
    /// Maximum unconfirmed publishes. It restarts from 1 after a nack, so that a full destination
    /// is probed with one message.
    window: usize,
    retry: Option<Pin<Box<Sleep>>>,
    retry_delay: Duration,
}

impl Pump {
    pub(super) fn new(source: Connection, destination: Connection, ack_mode: AckMode) -> Self {
        Self {
            source,
            destination,
            ack_mode,
            unroutable: Unroutable::Drop,
            consumer: None,
            quota: None,
            source_counts: None,
            counts: Counts::default(),
            waiting: VecDeque::new(),
            published: BTreeMap::new(),
            refused: BTreeMap::new(),
            held_tags: BTreeSet::new(),
            held_bytes: 0,
            settled: Vec::new(),
            last_tag: 0,
            last_sequence: 0,
            window: usize::MAX,
            retry: None,
            retry_delay: RETRY_DELAY_MIN,
        }
    }

    /// Configures both channels. Call it after all declarations, which may reopen a channel.
    pub(super) async fn configure(
        &mut self,
        prefetch: u16,
        unroutable: Unroutable,
    ) -> Result<(), Failure> {
        self.unroutable = unroutable;
        if self.ack_mode == AckMode::OnConfirm {
            self.destination
                .call(CHANNEL, ConfirmSelect { no_wait: false })
                .await?;
        }
        let qos = BasicQos {
            prefetch_count: prefetch,
            ..BasicQos::default()
        };
        self.source.call(CHANNEL, qos).await.map(drop)
    }

    /// Starts consuming, and waits until the source has accepted that.
    pub(super) async fn consume(
        &mut self,
        queue: &str,
        tag: &str,
        arguments: &[u8],
    ) -> Result<(), Failure> {
        self.request_consume(queue, tag, arguments);
        self.source.reply().await.map(drop)
    }

    /// Starts consuming. A refusal later fails [`Self::forward`].
    pub(super) fn request_consume(&mut self, queue: &str, tag: &str, arguments: &[u8]) {
        let consume = BasicConsume {
            queue: short(queue),
            consumer_tag: short(tag),
            no_ack: self.ack_mode == AckMode::NoAck,
            arguments: table(arguments),
            ..BasicConsume::default()
        };
        self.source.send(CHANNEL, consume);
        self.consumer = Some(tag.to_owned());
    }

    /// Stops consuming. Deliveries that are under way still arrive.
    pub(super) fn cancel(&mut self) {
        if let Some(tag) = self.consumer.take() {
            self.source.send(
                CHANNEL,
                BasicCancel {
                    consumer_tag: short(&tag),
                    no_wait: true,
                },
            );
        }
    }

    pub(super) fn is_consuming(&self) -> bool {
        self.consumer.is_some()
    }

    /// Returns the number of messages that are delivered but not yet forwarded.
    pub(super) fn pending(&self) -> usize {
        self.held_tags.len()
    }

    pub(super) fn has_refusals(&self) -> bool {
        // The window is still 1 while a nacked message is being tried again.
        !self.refused.is_empty() || self.window == 1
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
        while let Some(event) = self.source.next_event()? {
            match event {
                Event::Delivery(delivery) => self.accept(delivery, &mut convert)?,
                Event::Cancelled => {
                    return Err(self.source.failure("the broker cancelled the consumer; the queue was deleted or is unavailable"));
                }
                Event::Reply(payload) => {
                    self.source_counts = QueueCounts::from_reply(&payload).or(self.source_counts);
                }
                Event::Returned
                | Event::Confirm { .. }
                | Event::Blocked(_)
                | Event::Closed { .. } => {}
            }
        }
        self.publish();
        Ok(())
    }

    fn handle_destination(&mut self) -> Result<(), Failure> {
        while let Some(event) = self.destination.next_event()? {
            match event {
                Event::Confirm {
                    tag,
                    multiple,
                    accepted,
                } => self.confirm(tag, multiple, accepted),
                // A return precedes the message's confirm, so the message is not acknowledged.
                Event::Returned if self.unroutable == Unroutable::Fail => {
                    return Err(self
                        .destination
                        .failure("a message was returned; the queue was deleted"));
                }
                Event::Returned => self.counts.unroutable += 1,
                Event::Delivery(_)
                | Event::Cancelled
                | Event::Reply(_)
                | Event::Blocked(_)
                | Event::Closed { .. } => {}
            }
        }
        let needs_confirms =
            self.ack_mode == AckMode::OnConfirm && !warren_model::mutant!(LinkAcksEarly);
        if !needs_confirms && self.destination.output_len() == 0 {
            self.confirm(self.last_sequence, true, true);
        }
        Ok(())
    }

    fn confirm(&mut self, sequence: u64, multiple: bool, accepted: bool) {
        let first = if multiple { 0 } else { sequence };
        while let Some((&next, _)) = self.published.range(first..=sequence).next()
            && let Some(held) = self.published.remove(&next)
        {
            if accepted {
                self.held_tags.remove(&held.tag);
                self.held_bytes -= held.size();
                self.settled.push(held.tag);
                self.counts.forwarded += 1;
                self.window = self.window.saturating_add(1);
                self.retry_delay = RETRY_DELAY_MIN;
            } else {
                self.refused.insert(held.tag, held);
            }
        }
    }

    fn accept(
        &mut self,
        delivery: Delivery,
        convert: &mut impl FnMut(Delivery) -> Result<Option<Message>, Failure>,
    ) -> Result<(), Failure> {
        let tag = delivery.tag;
        if tag <= std::mem::replace(&mut self.last_tag, tag) {
            return Err(self
                .source
                .failure("the broker's delivery tags do not increase"));
        }
        if self.quota == Some(0) {
            return Ok(());
        }
        self.quota = self.quota.map(|quota| quota - 1);
        if self.quota == Some(0) {
            // Acknowledgements would otherwise draw more messages, and flag them as redelivered.
            self.cancel();
        }
        match convert(delivery)? {
            Some(message) => {
                let held = Held { tag, message };
                self.held_tags.insert(tag);
                self.held_bytes += held.size();
                self.waiting.push_back(held);
            }
            None => self.settled.push(tag),
        }
        Ok(())
    }

    fn publish(&mut self) {
        if !self.refused.is_empty() {
            if self.published.is_empty() && self.retry.is_none() {
                self.retry = Some(Box::pin(sleep(self.retry_delay)));
                self.retry_delay = (self.retry_delay * 2).min(RETRY_DELAY_MAX);
            }
            return;
        }
        while !self.destination.is_blocked
            && self.destination.output_len() < OUTPUT_MAX
            && self.published.len() < self.window
            && let Some(held) = self.waiting.pop_front()
        {
            self.destination
                .publish(&held.message, self.unroutable != Unroutable::Drop);
            self.last_sequence += 1;
            self.published.insert(self.last_sequence, held);
        }
    }

    /// Acknowledges the deliveries that have been forwarded or dropped.
    pub(super) fn acknowledge(&mut self) {
        if self.ack_mode == AckMode::NoAck {
            return self.settled.clear();
        }
        let first_held = self.held_tags.first().copied().unwrap_or(u64::MAX);
        let contiguous = self
            .settled
            .iter()
            .copied()
            .filter(|tag| *tag < first_held)
            .max();
        if let Some(delivery_tag) = contiguous {
            self.source.send(
                CHANNEL,
                BasicAck {
                    delivery_tag,
                    multiple: true,
                },
            );
        }
        for delivery_tag in self.settled.drain(..).filter(|tag| *tag > first_held) {
            self.source.send(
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
            let has_room =
                self.held_bytes < HELD_BYTES_MAX && self.source.output_len() < HELD_BYTES_MAX;
            let mut is_ready = self.destination.poll_io(cx, true)?.is_ready();
            is_ready |= self.source.poll_io(cx, has_room)?.is_ready();
            if self
                .retry
                .take_if(|timer| timer.as_mut().poll(cx).is_ready())
                .is_some()
            {
                while let Some((_, held)) = self.refused.pop_last() {
                    self.waiting.push_front(held);
                }
                self.window = 1;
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

    /// Stops consuming and briefly waits for the confirms of the held messages, so that an orderly
    /// stop causes no duplicates.
    pub(super) async fn drain(
        &mut self,
        mut convert: impl FnMut(Delivery) -> Result<Option<Message>, Failure>,
    ) -> Result<(), Failure> {
        self.cancel();
        if self.ack_mode != AckMode::NoAck {
            self.quota = Some(0);
        }
        let drained = async {
            loop {
                self.forward(&mut convert)?;
                self.acknowledge();
                if self.published.is_empty() {
                    return Ok(());
                }
                self.wait().await?;
            }
        };
        timeout(DRAIN_TIMEOUT, drained).await.unwrap_or(Ok(()))
    }

    /// Acknowledges what has been forwarded, and closes both connections.
    pub(super) async fn close(mut self) {
        self.cancel();
        self.acknowledge();
        futures::join!(self.destination.close(), self.source.close());
    }
}
