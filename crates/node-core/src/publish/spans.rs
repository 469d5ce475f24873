//! Exports the `publish` span of a sampled message, and decides whether its records get the mark
//! that makes their queues export spans too.
//!
//! All copies of a message are marked or none, so that it is batched like any other message.
//!
//! Cost: with the export off, one test for a message with headers. With it on, one pass over them.

use super::routing::routes::Hop;
use super::{OutgoingMessage, Publisher, PublishingUser};
use crate::spans::{MessageSpan, MessageStep, TraceParent, TracedMessage};
use tokio::time::Instant;
use warren_amqp091::Table;
use warren_model::{FeatureLevel, Refusal};
use warren_routing::RouteError;

/// The most queues that a span names.
const NAMED_QUEUES_MAX: usize = 32;
/// The name that RabbitMQ's permissions and OpenTelemetry's conventions give to the default exchange.
const DEFAULT_EXCHANGE: &str = "amq.default";

impl Publisher {
    /// Returns the start of the `publish` span, if this node exports message spans and the publisher
    /// has sampled the message.
    #[inline]
    pub(super) fn begin_span(&self, headers: Table<'_>) -> Option<Instant> {
        self.handles.cluster.settings().message_spans()?;
        TraceParent::sampled_in(headers).map(|_| Instant::now())
    }

    /// Ends the span of a message that goes to `hops`, which exclude histories. Returns whether its
    /// records must be marked.
    #[cold]
    pub(super) fn end_span(
        &self,
        began: Instant,
        vhost: &str,
        message: &OutgoingMessage<'_>,
        hops: &[Hop],
        step: MessageStep,
    ) -> bool {
        let cluster = &self.handles.cluster;
        let Some((sink, rate)) = cluster.settings().message_spans() else {
            return false;
        };
        // More copies would use up the budget for over a second, so such a message gets only this span.
        let marks = (1..=rate.get() as usize).contains(&hops.len())
            && cluster.level() >= FeatureLevel::MESSAGE_SPANS;
        let (now, local) = (Instant::now(), &cluster.local);
        let tokens = if marks { hops.len() as u32 } else { 1 };
        if !local
            .mark_budget
            .take(vhost, tokens, rate, now - local.started)
        {
            return false;
        }
        let Some(traced) = TracedMessage::read(message.properties, message.routing_key) else {
            return false;
        };
        let queues: Vec<String> = {
            let table = cluster.metadata().table().read();
            let queues = hops.iter().filter_map(|hop| table.queue_by_id(hop.queue));
            let named = queues.take(NAMED_QUEUES_MAX);
            named.map(|queue| queue.name.to_owned()).collect()
        };
        sink.record(&MessageSpan {
            message: &traced,
            step,
            vhost,
            destination: &match message.exchange {
                b"" => DEFAULT_EXCHANGE.into(),
                name => String::from_utf8_lossy(name),
            },
            queues: &queues,
            duration: now - began,
        });
        marks
    }

    /// Ends the span of a refused publish, unless the publish will be repeated.
    #[cold]
    pub(super) fn end_refused_span(
        &self,
        began: Option<Instant>,
        user: &PublishingUser<'_>,
        message: &OutgoingMessage<'_>,
        refusal: &Refusal,
    ) {
        if let Some(began) = began
            && !user.principal.has_open_questions()
            && !RouteError::is_replaying(refusal)
        {
            let step = MessageStep::Refused(refusal.code);
            self.end_span(began, user.vhost, message, &[], step);
        }
    }
}

/// Returns the step of a publish that was not refused.
pub(super) fn routing_step(is_routed: bool) -> MessageStep {
    match is_routed {
        true => MessageStep::Routed,
        false => MessageStep::Unroutable,
    }
}
