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
//! - No delivery is buffered while the held messages exceed the limits of [`HeldBytes`].
//! - A source is attached only while no message is held, so all delivery tags are of one channel.

mod backlog;
mod delays;
mod destination;
mod requeues;
mod returns;
mod source;
#[cfg(test)]
mod tests;

use super::held_bytes::{HeldBytes, LINK_BYTES_MAX, LINK_BYTES_MIN, ReadRoom};
use super::publish_turns::{PublishTurns, Turn};
use super::queue_room::Batch;
use super::subscription::{Retention, Subscription};
use super::throttle::Throttle;
use crate::client::Connection;
use crate::definition::AckMode;
use crate::status::Failure;
use backlog::QueueGauge;
use delays::DelayingExchanges;
use returns::Returns;
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;
use tokio::time::{Sleep, timeout};
use warren_amqp091_client::{Delivery, Message, QueueCounts};
use warren_model::Backoff;

/// The memory that a held message takes besides its properties and body.
const MESSAGE_OVERHEAD: usize = 1024;
/// Nothing is added to an output buffer of this size.
pub(super) const OUTPUT_MAX: usize = 256 * 1024;
/// The pause after a nack doubles between these bounds.
const RETRY_DELAY: Backoff = Backoff::from_millis(50, 1_000);
/// How long a stopping link waits for outstanding confirms.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The handling of a message that the destination cannot route.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Unroutable {
    /// It is dropped.
    Drop,
    /// It is dropped and counted.
    Count,
    /// The destination fails for this reason once it has confirmed the other messages, and the
    /// message is published again.
    Fail(&'static str),
}

impl Unroutable {
    pub(super) const MISSING_QUEUE: Self =
        Self::Fail("a message was returned; the queue was deleted");
    pub(super) const MISSING_BINDING: Self = Self::Fail(
        "the exchange routes a message to no queue; bind a queue for its routing key, or set an alternate exchange",
    );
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

/// The state of a held message at its source.
struct Origin {
    offset: Option<u64>,
    /// Its earlier failed deliveries.
    delivery_count: u32,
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
    /// Nacked and returned messages, by delivery tag.
    refused: BTreeMap<u64, Held>,
    /// The delivery tags of the messages in the three collections above.
    held_tags: BTreeMap<u64, Origin>,
    held_bytes: HeldBytes,
    /// Present once the destination has returned a message that must not be dropped.
    returns: Option<Returns>,
    delaying: DelayingExchanges,
    /// While deliveries are [skipped](Self::skip_while_stalled), the memory that the first one needs.
    skipped_size: Option<usize>,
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
            returns: None,
            delaying: DelayingExchanges::default(),
            skipped_size: None,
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

    /// Returns how the source treats the held messages if the link ends now.
    pub(super) fn retention(&self) -> Retention {
        self.subscription.retention
    }

    /// Returns whether the source may have deliveries for the link that are not acknowledged.
    pub(super) fn is_subscribed(&self) -> bool {
        self.is_consuming() || self.cancellations > 0 || self.pending() > 0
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
        convert: impl FnMut(Delivery) -> Result<Option<Message>, Failure>,
    ) -> Result<(), Failure> {
        self.handle_destination()?;
        self.handle_source(convert)?;
        if self.published.is_empty() {
            self.batch = None;
        }
        if !self.is_gated {
            self.publish(usize::MAX);
        }
        Ok(())
    }

    /// Performs I/O until [`Self::forward`] has something to do. It is cancel safe.
    pub(super) async fn wait(&mut self) -> Result<(), Failure> {
        poll_fn(|cx| {
            let mut is_ready = false;
            if let Some(destination) = &mut self.destination {
                is_ready |= destination.poll_io(cx, true)?.is_ready();
            }
            if let Some(source) = &mut self.source {
                let incomplete = self.skipped_size.unwrap_or_else(|| size_to_claim(source));
                let room = self.held_bytes.poll_room(cx, incomplete);
                let has_room = room == ReadRoom::Available && source.output_len() < LINK_BYTES_MAX;
                is_ready |= room == ReadRoom::TimedOut;
                self.throttle.record_reading(has_room);
                let polled = source.poll_io(cx, has_room || self.skipped_size.is_some());
                is_ready |= polled
                    .map_err(|failure| self.attribute_to_wait(failure))?
                    .is_ready();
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

/// Returns the memory for the incomplete message. A claim cannot grow, and a small message needs none.
fn size_to_claim(source: &Connection) -> usize {
    usize::from(source.incomplete_size() >= LINK_BYTES_MIN) * source.incomplete_size_max()
}
