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
/// The number of modest virtual hosts that together use the whole [`MarkBudget`].
const MODEST_SHARES: u64 = 10;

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

/// Limits a node's marked copies to [`SpanExport::messages_per_second`].
///
/// Each use adds its share of a second to a *backlog*, which time pays off. A message passes while the
/// backlog is under a second, at any cost of its own, so small messages cannot starve a fanout. A virtual
/// host that uses under a tenth of the rate may fill a further second, so a busy one cannot starve it.
///
/// All publishers of a node share the budget, and may sample every message. A refusal only reads.
#[derive(Debug, Default)]
pub(crate) struct MarkBudget {
    /// The time at which the node's backlog ends, in nanoseconds.
    busy_until: AtomicU64,
    /// The same at a tenth of the rate, for the virtual hosts with each hash.
    vhosts: [AtomicU64; 32],
}

impl MarkBudget {
    /// Charges `count` copies, unless the budget is used up.
    pub(crate) fn take(&self, vhost: &str, count: u32, rate: NonZeroU32, now: Duration) -> bool {
        let now = now.as_nanos() as u64;
        let cost = u64::from(count) * NANOS_PER_SECOND / u64::from(rate.get());
        let add_byte = |hash: usize, byte: u8| hash.wrapping_mul(31).wrapping_add(byte.into());
        let own = &self.vhosts[vhost.bytes().fold(0, add_byte) % self.vhosts.len()];
        let own_until = own.load(Relaxed);
        let is_modest = own_until < now + NANOS_PER_SECOND;
        let limit = now + NANOS_PER_SECOND * (1 + u64::from(is_modest));
        let charge = |until: u64| (until < limit).then(|| until.max(now) + cost);
        let is_taken = self.busy_until.try_update(Relaxed, Relaxed, charge).is_ok();
        if is_taken && is_modest {
            own.fetch_max(own_until.max(now) + cost * MODEST_SHARES, Relaxed);
        }
        is_taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: NonZeroU32 = NonZeroU32::new(100).unwrap();

    #[test]
    fn budget_holds_one_second_and_refills_at_its_rate() {
        let budget = MarkBudget::default();
        let taken = |ms| {
            let take = |_: &u32| budget.take("/", 1, RATE, Duration::from_millis(ms));
            (0..1000).filter(take).count()
        };
        assert_eq!([0, 0, 500, 60_000].map(taken), [100, 0, 50, 100]);
    }

    #[test]
    fn flood_leaves_room_for_the_fanouts_of_a_modest_vhost() {
        let (budget, mut flood, mut modest) = (MarkBudget::default(), 0, 0);
        for ms in 0..10_000 {
            let now = Duration::from_millis(ms);
            flood += u32::from(budget.take("flood", 1, RATE, now));
            modest += 4 * u32::from(ms % 500 == 499 && budget.take("modest", 4, RATE, now));
        }
        assert_eq!(modest, 80);
        assert!((1000..=1110).contains(&(flood + modest)), "{flood}");
    }
}
