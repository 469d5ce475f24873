//! Turns the steps of messages into OpenTelemetry spans, with the attributes of its conventions for
//! RabbitMQ.

use opentelemetry::trace::{
    Span as _, SpanBuilder, SpanContext, SpanKind, Status, TraceContextExt as _, TraceFlags,
};
use opentelemetry::{Array, Context, KeyValue, StringValue, Value};
use opentelemetry_sdk::trace::SdkTracer;
use std::sync::Arc;
use std::time::SystemTime;
use tracing_opentelemetry::OpenTelemetrySpanExt as _;
use warren_node::spans::{MessageSpan, MessageStep, SpanSink, TraceParent};

use crate::telemetry::span_counts::SpanCounts;

/// The node's way to the exporter.
#[derive(Debug)]
pub(super) struct ExporterSink {
    pub(super) tracer: SdkTracer,
    pub(super) counts: Arc<SpanCounts>,
}

impl SpanSink for ExporterSink {
    fn record(&self, span: &MessageSpan<'_>) {
        // A backlog of marked messages can drain much faster than it grew.
        if !self.counts.has_room_for_message() {
            return self.count_dropped(1);
        }
        let end = SystemTime::now();
        let kind = match span.step.is_publish() {
            true => SpanKind::Server,
            false => SpanKind::Internal,
        };
        let parent = remote_context(span.message.parent, &span.message.state);
        let name = format!("{} {}", span.step.operation(), span.destination);
        let mut started = SpanBuilder::from_name(name)
            .with_kind(kind)
            .with_start_time(end.checked_sub(span.duration).unwrap_or(end))
            .with_attributes(attributes(span))
            .start_with_context(&self.tracer, &parent);
        if let MessageStep::Refused(code) = span.step {
            started.set_attribute(KeyValue::new("error.type", code.to_string()));
            started.set_status(Status::error(""));
        }
        started.end_with_timestamp(end);
    }

    fn count_dropped(&self, spans: u64) {
        self.counts.add_dropped(spans);
    }

    fn set_parent(&self, span: &tracing::Span, parent: TraceParent, state: &str) {
        if let Err(error) = span.set_parent(remote_context(parent, state)) {
            tracing::debug!(%error, "failed to add a span to its caller's trace");
        }
    }
}

fn remote_context(parent: TraceParent, state: &str) -> Context {
    Context::new().with_remote_span_context(SpanContext::new(
        parent.trace_id.into(),
        parent.span_id.into(),
        TraceFlags::default().with_sampled(parent.is_sampled),
        true,
        state.parse().unwrap_or_default(),
    ))
}

fn attributes(span: &MessageSpan<'_>) -> impl Iterator<Item = KeyValue> {
    let texts = [
        // The conventions have renamed two attributes, and backends read one name or the other.
        ("messaging.system", "rabbitmq"),
        ("messaging.system.name", "rabbitmq"),
        (
            "messaging.rabbitmq.destination.routing_key",
            span.routing_key(),
        ),
        ("rabbitmq.destination.routing_key", span.routing_key()),
        ("messaging.operation.name", span.step.operation()),
        ("messaging.destination.name", span.destination),
        ("messaging.message.id", &span.message.id),
        ("rabbitmq.vhost.name", span.vhost),
        ("warren.outcome", span.step.outcome()),
        ("warren.reason", span.step.reason().unwrap_or_default()),
    ];
    let queues = (!span.queues.is_empty()).then(|| {
        let names = span.queues.iter().cloned().map(StringValue::from);
        KeyValue::new(
            "warren.queues",
            Value::Array(Array::String(names.collect())),
        )
    });
    let present = texts.into_iter().filter(|(_, text)| !text.is_empty());
    present
        .map(|(key, text)| KeyValue::new(key, text.to_owned()))
        .chain(queues)
}
