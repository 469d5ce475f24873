//! Spans for trace export.
//!
//! Definition changes, client connections and HTTP requests are `tracing` spans. They use a dedicated
//! target that has a subscriber only when traces are exported. Without one, a span costs a flag check.
//!
//! A message's step may begin on another node or long before it ends, so it is reported to a
//! [`SpanSink`] once it is over.

use std::fmt;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tracing::Span;
use tracing::field::Empty;
use warren_amqp091_session::REPLY_TO;
pub use warren_model::spans::{MessageStep, TraceParent, TracedMessage};

/// The tracing target of all exported spans.
pub const TARGET: &str = "warren_span";
const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// Returns whether a subscriber collects these spans.
pub fn is_enabled() -> bool {
    tracing::span_enabled!(target: TARGET, tracing::Level::INFO)
}

/// Creates the span of a definition change, from proposal to result.
pub(crate) fn change(action: &str, vhost: &str, object: &str) -> Span {
    tracing::info_span!(target: TARGET, "metadata.change", action, vhost, object, outcome = Empty)
}

/// Creates the span of a client connection, from open to close.
pub fn connection(protocol: &str, user: &str, vhost: &str, peer: &str) -> Span {
    tracing::info_span!(
        target: TARGET, parent: None, "connection", otel.name = format!("{protocol}.connection"),
        user, vhost, peer, reason = Empty,
    )
}

/// The exporter of the process that runs a node. No method may block.
pub trait SpanSink: fmt::Debug + Send + Sync {
    /// Exports a span that ends now.
    fn record(&self, span: &MessageSpan<'_>);

    /// Counts spans that a queue had no room to remember.
    fn count_dropped(&self, spans: u64);

    /// Makes `span`, which has not been entered, the child of a caller's span.
    fn set_parent(&self, span: &Span, parent: TraceParent, state: &str);
}

/// Where a node's spans go, and how many messages get any.
#[derive(Clone, Debug)]
pub struct SpanExport {
    pub sink: Arc<dyn SpanSink>,
    /// The most copies of messages that the node marks per second. With `None`, messages get no spans.
    pub messages_per_second: Option<NonZeroU32>,
}

/// One step of a message.
#[derive(Clone, Copy, Debug)]
pub struct MessageSpan<'a> {
    pub message: &'a TracedMessage,
    pub step: MessageStep,
    pub vhost: &'a str,
    /// The exchange of a publish, or else the queue.
    pub destination: &'a str,
    /// Some of the queues that a publish has matched.
    pub queues: &'a [String],
    pub duration: Duration,
}

impl MessageSpan<'_> {
    /// Returns the routing key to show. A reply address is secret, because it lets anyone send replies
    /// to its client.
    pub fn routing_key(&self) -> &str {
        match self.message.routing_key.starts_with(REPLY_TO) {
            true => REPLY_TO,
            false => &self.message.routing_key,
        }
    }
}

/// A token bucket that holds one second of [`SpanExport::messages_per_second`].
///
/// All publishers of a node share it, and may sample every message. A refusal therefore only reads.
#[derive(Debug, Default)]
pub(crate) struct MarkBudget {
    /// The time at which the bucket is full again, in nanoseconds.
    full_at: AtomicU64,
}

impl MarkBudget {
    /// Takes `count` tokens, or none if there are fewer.
    pub(crate) fn take(&self, count: u32, rate: NonZeroU32, now: Duration) -> bool {
        let now = now.as_nanos() as u64;
        let cost = u64::from(count) * NANOS_PER_SECOND / u64::from(rate.get());
        let charge = |full_at: u64| {
            Some(full_at.max(now) + cost).filter(|full_at| *full_at <= now + NANOS_PER_SECOND)
        };
        self.full_at.try_update(Relaxed, Relaxed, charge).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budget_holds_one_second_and_refills_at_its_rate() {
        let (budget, rate) = (MarkBudget::default(), NonZeroU32::new(30).unwrap());
        let taken = |count, ms| {
            let take = |_: &u32| budget.take(count, rate, Duration::from_millis(ms));
            (0..100).filter(take).count()
        };
        assert_eq!([taken(31, 0), taken(4, 0), taken(1, 0)], [0, 7, 2]);
        assert_eq!([taken(1, 500), taken(1, 60_000)], [15, 30]);
    }
}
