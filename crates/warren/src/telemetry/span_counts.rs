//! Bounds the number and size of queued spans, and counts those that never reach the collector. The
//! SDK's batch processor does not expose its count, and limits no attribute's length.

use opentelemetry::{Context, Value};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{Span, SpanData, SpanExporter, SpanProcessor};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

/// Maximum queued spans. Further ones are dropped.
pub(super) const QUEUED_SPANS_MAX: usize = 2048;
/// Longer text attributes are cut.
const TEXT_BYTES_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct SpanCounts {
    queued: AtomicUsize,
    dropped: AtomicU64,
}

/// Wraps both ends of the queue: the batch processor and its exporter.
#[derive(Debug)]
pub(super) struct Counted<T>(pub(super) T, pub(super) Arc<SpanCounts>);

impl SpanCounts {
    pub(super) fn dropped(&self) -> u64 {
        self.dropped.load(Relaxed)
    }

    pub(super) fn add_dropped(&self, spans: u64) {
        self.dropped.fetch_add(spans, Relaxed);
    }

    /// Whether a message's span may be queued. The last quarter is kept for the other spans.
    pub(super) fn has_room_for_message(&self) -> bool {
        self.queued.load(Relaxed) < QUEUED_SPANS_MAX / 4 * 3
    }
}

fn cut_texts(span: &mut SpanData) {
    for attribute in &mut span.attributes {
        if let Value::String(text) = &attribute.value
            && let text = text.as_str()
            && text.len() > TEXT_BYTES_MAX
        {
            let kept = text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned();
            attribute.value = kept.into();
        }
    }
}

impl<P: SpanProcessor> SpanProcessor for Counted<P> {
    fn on_start(&self, span: &mut Span, context: &Context) {
        self.0.on_start(span, context);
    }

    fn on_end(&self, mut span: SpanData) {
        if !span.span_context.is_sampled() {
            return;
        }
        let reserve = |queued| (queued < QUEUED_SPANS_MAX).then_some(queued + 1);
        if self.1.queued.try_update(Relaxed, Relaxed, reserve).is_ok() {
            cut_texts(&mut span);
            self.0.on_end(span);
        } else {
            self.1.add_dropped(1);
        }
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.0.force_flush()
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.0.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.0.set_resource(resource);
    }
}

impl<E: SpanExporter> SpanExporter for Counted<E> {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let spans = batch.len();
        self.1.queued.fetch_sub(spans, Relaxed);
        self.0
            .export(batch)
            .await
            .inspect_err(|_| self.1.add_dropped(spans as u64))
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.0.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.0.set_resource(resource);
    }
}
