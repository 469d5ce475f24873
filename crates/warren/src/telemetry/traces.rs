//! Exports spans to an OpenTelemetry collector, using OTLP with protobuf over HTTP or HTTPS.
//!
//! Finished spans wait in a bounded queue, and a dedicated thread sends them in batches. If the
//! collector is slow or unreachable, excess spans are dropped and no other task is blocked. The log
//! records when exporting starts to fail and when it recovers.

use async_trait::async_trait;
use opentelemetry::KeyValue;
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use opentelemetry_otlp::{SpanExporter, WithExportConfig as _, WithHttpConfig as _};
use opentelemetry_sdk::trace::{BatchConfigBuilder, BatchSpanProcessor, SdkTracerProvider};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use ureq::http::Uri;
use ureq::tls::{Certificate, RootCerts, TlsConfig};

use crate::config::ConfigFile;
use crate::listen::tls::read_certificates;
use crate::telemetry::otel_variables;
use crate::telemetry::span_counts::{Counted, QUEUED_SPANS_MAX, SpanCounts};

/// Default timeout for sending one batch to the collector.
const SEND_TIMEOUT: Duration = Duration::from_secs(3);
/// How long spans wait to be batched by default.
const BATCH_DELAY: Duration = Duration::from_secs(1);
/// Default maximum of spans per batch.
const BATCH_MAX: usize = 512;
/// Maximum size of a response from the collector.
const RESPONSE_BYTES_MAX: u64 = 64 * 1024;
/// Timeout for sending the remaining spans when the node stops.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether `endpoint` is an HTTP or HTTPS URL with a host.
pub(crate) fn is_valid_endpoint(endpoint: &str) -> bool {
    let uri: Result<Uri, _> = endpoint.parse();
    uri.is_ok_and(|uri| matches!(uri.scheme_str(), Some("http" | "https")) && uri.host().is_some())
}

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
        let exporter = SpanExporter::builder()
            .with_http()
            .with_http_client(CollectorClient::new(ca.as_deref(), timeout)?)
            .with_endpoint(format!("{}/v1/traces", endpoint.trim_end_matches('/')))
            .with_timeout(timeout)
            .build()?;
        let batches = BatchConfigBuilder::default()
            .with_max_queue_size(QUEUED_SPANS_MAX)
            .with_max_export_batch_size(otel_variables::batch_max().unwrap_or(BATCH_MAX))
            .with_scheduled_delay(otel_variables::batch_delay().unwrap_or(BATCH_DELAY))
            .build();
        let counts = Arc::<SpanCounts>::default();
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

    /// Sends the queued spans, waiting at most `FLUSH_TIMEOUT`.
    pub(crate) fn finish(self) {
        if let Err(error) = self.0.shutdown_with_timeout(FLUSH_TIMEOUT) {
            tracing::info!(%error, "failed to export the remaining spans at shutdown");
        }
    }
}

/// A blocking HTTP client for the collector. It runs on the batch processor's thread.
#[derive(Debug)]
struct CollectorClient {
    agent: ureq::Agent,
    is_failing: AtomicBool,
}

impl CollectorClient {
    fn new(ca: Option<&Path>, timeout: Duration) -> Result<Self, HttpError> {
        let config = ureq::Agent::config_builder()
            .timeout_global(Some(timeout))
            .http_status_as_error(true)
            .proxy(None);
        let config = match ca {
            Some(ca) => config.tls_config(tls_config_for_ca(ca)?),
            None => config,
        };
        Ok(Self {
            agent: config.build().into(),
            is_failing: AtomicBool::new(false),
        })
    }

    fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, ureq::Error> {
        let response = self.agent.run(request.map(|body| body.to_vec()))?;
        let (head, mut body) = response.into_parts();
        let body = body.with_config().limit(RESPONSE_BYTES_MAX).read_to_vec()?;
        Ok(Response::from_parts(head, body.into()))
    }
}

/// Builds a TLS configuration that trusts only this CA.
fn tls_config_for_ca(ca: &Path) -> Result<TlsConfig, HttpError> {
    let roots = read_certificates(ca).map_err(|problem| {
        format!(
            "tracing.otlp_ca: failed to load {}: {problem}",
            ca.display()
        )
    })?;
    let roots = roots
        .iter()
        .map(|root| Certificate::from_der(root).to_owned())
        .collect();
    Ok(TlsConfig::builder()
        .unversioned_rustls_crypto_provider(Arc::new(warren_transport::crypto_provider()))
        .root_certs(RootCerts::Specific(Arc::new(roots)))
        .build())
}

#[async_trait]
impl HttpClient for CollectorClient {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let to = request.uri().to_string();
        let result = self.send(request);
        match &result {
            Ok(_) if self.is_failing.swap(false, Ordering::Relaxed) => {
                tracing::info!(to, "span export recovered");
            }
            Err(error) if !self.is_failing.swap(true, Ordering::Relaxed) => {
                tracing::warn!(to, %error, "failed to export spans; dropping them until the collector recovers");
            }
            Ok(_) | Err(_) => {}
        }
        Ok(result?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_must_be_http_url_with_host() {
        for valid in [
            "http://127.0.0.1:4318",
            "http://collector/",
            "https://collector:4318",
            "http://[::1]:4318/otlp",
        ] {
            assert!(is_valid_endpoint(valid), "{valid}");
        }
        for invalid in ["", "127.0.0.1:4318", "https://", "http://", "grpc://c:4317"] {
            assert!(!is_valid_endpoint(invalid), "{invalid}");
        }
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
        let tracer = opentelemetry::trace::TracerProvider::tracer(traces.provider(), "test");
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
