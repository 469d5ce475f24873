//! Exports spans to an OpenTelemetry collector, using OTLP with protobuf over HTTP or HTTPS.
//!
//! Finished spans wait in a bounded queue, and a dedicated thread sends them in batches. If the
//! collector is slow or unreachable, excess spans are dropped and no other task is blocked.

use opentelemetry::KeyValue;
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_http::HttpError;
use opentelemetry_otlp::{SpanExporter, WithExportConfig as _, WithHttpConfig as _};
use opentelemetry_sdk::trace::{BatchConfigBuilder, BatchSpanProcessor, SdkTracerProvider};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use warren_node::spans::SpanSink;

use crate::config::ConfigFile;
use crate::telemetry::collector::{CollectorClient, traces_url};
use crate::telemetry::message_spans::ExporterSink;
use crate::telemetry::otel_variables;
use crate::telemetry::span_counts::{Counted, QUEUED_SPANS_MAX, SpanCounts};

/// Default timeout for sending one batch to the collector.
const SEND_TIMEOUT: Duration = Duration::from_secs(3);
/// How long spans wait to be batched by default.
const BATCH_DELAY: Duration = Duration::from_secs(1);
/// Default maximum of spans per batch.
const BATCH_MAX: usize = 512;
/// Timeout for sending the remaining spans when the node stops.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The node's span exporter.
pub(crate) struct TraceExporter(SdkTracerProvider, Arc<SpanCounts>);

impl TraceExporter {
    /// Creates the configured exporter, or returns `None` if the export is off. The CA path is
    /// relative to `config_dir`.
    pub(crate) fn from_config(
        file: &ConfigFile,
        config_dir: &Path,
    ) -> Result<Option<Self>, HttpError> {
        let Some(endpoint) = &file.tracing.otlp_endpoint else {
            return Ok(None);
        };
        if otel_variables::is_disabled() {
            return Ok(None);
        }
        let timeout = otel_variables::send_timeout().unwrap_or(SEND_TIMEOUT);
        let ca = file.tracing.otlp_ca.as_ref().map(|ca| config_dir.join(ca));
        let (url, counts) = (traces_url(endpoint), Arc::<SpanCounts>::default());
        let client = CollectorClient::new(&url, ca.as_deref(), timeout, counts.clone())?;
        let exporter = SpanExporter::builder()
            .with_http()
            .with_http_client(client)
            .with_endpoint(url)
            .with_timeout(timeout)
            .build()?;
        let batches = BatchConfigBuilder::default()
            .with_max_queue_size(QUEUED_SPANS_MAX)
            .with_max_export_batch_size(otel_variables::batch_max().unwrap_or(BATCH_MAX))
            .with_scheduled_delay(otel_variables::batch_delay().unwrap_or(BATCH_DELAY))
            .build();
        let processor = BatchSpanProcessor::builder(Counted(exporter, counts.clone()))
            .with_batch_config(batches)
            .build();
        let resource = otel_variables::resource([
            KeyValue::new("service.name", "warren"),
            KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
            KeyValue::new("service.instance.id", file.node.name.clone()),
            KeyValue::new("warren.cluster", file.cluster.name.clone()),
        ]);
        let provider = SdkTracerProvider::builder()
            .with_resource(resource)
            .with_span_processor(Counted(processor, counts.clone()))
            .build();
        Ok(Some(Self(provider, counts)))
    }

    pub(crate) fn provider(&self) -> &SdkTracerProvider {
        &self.0
    }

    pub(super) fn counts(&self) -> Arc<SpanCounts> {
        self.1.clone()
    }

    pub(super) fn sink(&self) -> Arc<dyn SpanSink> {
        Arc::new(ExporterSink {
            tracer: self.0.tracer("warren"),
            counts: self.counts(),
        })
    }

    /// Sends the queued spans, waiting at most `FLUSH_TIMEOUT`.
    pub(crate) fn finish(self) {
        if let Err(error) = self.0.shutdown_with_timeout(FLUSH_TIMEOUT) {
            tracing::info!(%error, "failed to export the remaining spans at shutdown");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_node::spans::{MessageSpan, MessageStep, TraceParent, TracedMessage};

    #[test]
    fn message_spans_leave_room_for_others() {
        // A collector that never responds keeps the exporter at its first batch.
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut file = ConfigFile::default();
        file.tracing.otlp_endpoint = Some(format!("http://{}", silent.local_addr().unwrap()));
        let traces = TraceExporter::from_config(&file, Path::new(""));
        let traces = traces.unwrap().unwrap();
        let span = MessageSpan {
            message: &TracedMessage {
                parent: TraceParent {
                    trace_id: 1,
                    span_id: 1,
                    is_sampled: true,
                },
                state: "".into(),
                id: "".into(),
                routing_key: "".into(),
            },
            step: MessageStep::Acked,
            vhost: "/",
            destination: "q",
            queues: &[],
            duration: Duration::ZERO,
        };
        let sink = traces.sink();
        (0..2 * QUEUED_SPANS_MAX).for_each(|_| sink.record(&span));
        let (dropped, tracer) = (traces.counts().dropped(), traces.provider().tracer("test"));
        drop(opentelemetry::trace::Tracer::start(&tracer, "request"));
        assert!(dropped > 0);
        // A batch that times out meanwhile adds more than one.
        assert_ne!(traces.counts().dropped(), dropped + 1);
    }

    #[test]
    fn unreachable_collector_does_not_block() {
        let mut file = ConfigFile::default();
        assert!(
            TraceExporter::from_config(&file, Path::new(""))
                .unwrap()
                .is_none()
        );
        // Find a free port and close it, so that connections are refused.
        let closed = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = closed.local_addr().unwrap();
        drop(closed);
        file.tracing.otlp_endpoint = Some(format!("http://{address}"));
        let traces = TraceExporter::from_config(&file, Path::new(""))
            .unwrap()
            .unwrap();
        let tracer = traces.provider().tracer("test");
        let started = std::time::Instant::now();
        for _ in 0..10 * QUEUED_SPANS_MAX {
            drop(opentelemetry::trace::Tracer::start(&tracer, "span"));
        }
        assert!(
            started.elapsed() < Duration::from_secs(2),
            "{:?}",
            started.elapsed()
        );
        // The rest is in the queue, or in the batch that is being sent.
        assert!(traces.counts().dropped() >= (9 * QUEUED_SPANS_MAX - BATCH_MAX) as u64);
        traces.finish();
        assert!(
            started.elapsed() < Duration::from_secs(8),
            "{:?}",
            started.elapsed()
        );
    }
}
