//! The HTTP client for the trace collector. It blocks, and runs on the batch processor's thread.
//!
//! The exporter's library decides from each response whether to retry its batch. This client adds the
//! parts of OTLP that outlast a batch: it obeys `Retry-After`, counts rejected spans, and logs when
//! the collector's behavior changes.

use async_trait::async_trait;
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceResponse;
use parking_lot::Mutex;
use prost::Message as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use ureq::http::header::RETRY_AFTER;
use ureq::http::{StatusCode, Uri};
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use warren_model::redact;

use crate::listen::tls::read_certificates;
use crate::telemetry::span_counts::{QUEUED_SPANS_MAX, SpanCounts};

const TRACES_PATH: &str = "/v1/traces";
/// Maximum size of a response from the collector.
const RESPONSE_BYTES_MAX: u64 = 64 * 1024;
/// The most of a collector's explanation that is logged.
const EXPLANATION_BYTES_MAX: usize = 512;
/// The longest pause that a collector can request.
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// Whether `endpoint` is an HTTP or HTTPS URL with a host.
pub(crate) fn is_valid_endpoint(endpoint: &str) -> bool {
    let uri: Result<Uri, _> = endpoint.parse();
    uri.is_ok_and(|uri| matches!(uri.scheme_str(), Some("http" | "https")) && uri.host().is_some())
}

/// Whether `endpoint` is an HTTPS URL.
pub(crate) fn uses_tls(endpoint: &str) -> bool {
    let uri: Result<Uri, _> = endpoint.parse();
    uri.is_ok_and(|uri| uri.scheme_str() == Some("https"))
}

/// Returns the URL to which spans are posted. `endpoint` may have its path already.
pub(super) fn traces_url(endpoint: &str) -> String {
    let (base, query) = endpoint.split_at(endpoint.find('?').unwrap_or(endpoint.len()));
    let base = base.trim_end_matches('/');
    let base = base.strip_suffix(TRACES_PATH).unwrap_or(base);
    format!("{base}{TRACES_PATH}{query}")
}

/// The result of the last request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Condition {
    Accepting,
    /// The collector took the batch, but rejected some spans or had a warning.
    Complaining,
    /// The request failed with this status, or without a response.
    Failing(Option<StatusCode>),
}

#[derive(Debug)]
pub(super) struct CollectorClient {
    agent: ureq::Agent,
    /// The URL without its secrets, for the log.
    shown_url: String,
    counts: Arc<SpanCounts>,
    condition: Mutex<Condition>,
    paused_until: Mutex<Option<Instant>>,
}

impl CollectorClient {
    /// Creates a client that trusts only `ca`, or else the system's CAs.
    pub(super) fn new(
        url: &str,
        ca: Option<&Path>,
        timeout: Duration,
        counts: Arc<SpanCounts>,
    ) -> Result<Self, HttpError> {
        let config = ureq::Agent::config_builder()
            .timeout_global(Some(timeout))
            .http_status_as_error(false)
            // A redirected POST becomes a GET, whose success would hide the loss of the spans.
            .max_redirects(0)
            .proxy(None);
        let config = match uses_tls(url) {
            true => config.tls_config(tls_config(ca)?),
            false => config,
        };
        Ok(Self {
            agent: config.build().into(),
            shown_url: redact::uri(url),
            counts,
            condition: Mutex::new(Condition::Accepting),
            paused_until: Mutex::default(),
        })
    }

    fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, ureq::Error> {
        let paused_until = self.paused_until.lock().take();
        if let Some(until) = paused_until {
            std::thread::sleep(until.saturating_duration_since(Instant::now()));
        }
        let response = self.agent.run(request.map(|body| body.to_vec()))?;
        let (head, mut body) = response.into_parts();
        // The status alone decides on a retry, or an unreadable body would duplicate the spans.
        let body = body.with_config().limit(RESPONSE_BYTES_MAX).read_to_vec();
        let response = Response::from_parts(head, body.unwrap_or_default().into());
        *self.paused_until.lock() = requested_pause(&response).map(|pause| Instant::now() + pause);
        Ok(response)
    }

    /// Records the result of a request, and returns whether it differs from that of the last.
    fn changes_to(&self, condition: Condition) -> bool {
        std::mem::replace(&mut *self.condition.lock(), condition) != condition
    }

    fn report_failure(&self, status: Option<StatusCode>, error: &dyn std::fmt::Display) {
        if self.changes_to(Condition::Failing(status)) {
            tracing::warn!(to = self.shown_url, %error, "failed to export spans; they are lost unless the collector recovers soon");
        }
    }

    fn report_success(&self, body: &[u8]) {
        let response = ExportTraceServiceResponse::decode(body).unwrap_or_default();
        let partial = response.partial_success.unwrap_or_default();
        let rejected = partial.rejected_spans.clamp(0, QUEUED_SPANS_MAX as i64) as u64;
        let (to, text) = (self.shown_url.as_str(), partial.error_message);
        self.counts.add_dropped(rejected);
        if rejected == 0 && text.is_empty() {
            if self.changes_to(Condition::Accepting) {
                tracing::info!(to, "span export recovered");
            }
        } else if self.changes_to(Condition::Complaining) {
            let reason = &text[..text.floor_char_boundary(EXPLANATION_BYTES_MAX)];
            tracing::warn!(
                to,
                rejected,
                reason,
                "trace collector reported a problem with spans"
            );
        }
    }
}

#[async_trait]
impl HttpClient for CollectorClient {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let result = self.send(request);
        match &result {
            Ok(response) if response.status().is_success() => self.report_success(response.body()),
            Ok(response) => {
                let status = response.status();
                self.report_failure(Some(status), &format_args!("status {status}"));
            }
            Err(error) => self.report_failure(None, error),
        }
        Ok(result?)
    }
}

/// Returns for how long an overloaded collector wants no request.
fn requested_pause(response: &Response<Bytes>) -> Option<Duration> {
    let overloaded = [
        StatusCode::TOO_MANY_REQUESTS,
        StatusCode::SERVICE_UNAVAILABLE,
    ];
    let header = response.headers().get(RETRY_AFTER);
    let text = header.filter(|_| overloaded.contains(&response.status()))?;
    let text = text.to_str().ok()?;
    let until_date = || {
        let date = httpdate::parse_http_date(text).ok()?;
        date.duration_since(SystemTime::now()).ok()
    };
    let seconds = text.parse().ok().map(Duration::from_secs);
    Some(seconds.or_else(until_date)?.min(PAUSE_MAX))
}

fn tls_config(ca: Option<&Path>) -> Result<TlsConfig, HttpError> {
    let roots = match ca {
        Some(ca) => read_certificates(ca).map_err(|problem| {
            let path = ca.display();
            format!("tracing.otlp_ca: failed to load {path}: {problem}")
        })?,
        None => rustls_native_certs::load_native_certs().certs,
    };
    if roots.is_empty() {
        return Err("tracing.otlp_endpoint: the system has no trusted CA certificates; install them or set tracing.otlp_ca".into());
    }
    let roots = roots
        .iter()
        .map(|root| Certificate::from_der(root).to_owned())
        .collect();
    Ok(TlsConfig::builder()
        .unversioned_rustls_crypto_provider(Arc::new(warren_transport::crypto_provider()))
        .root_certs(RootCerts::Specific(Arc::new(roots)))
        .build())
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
    fn url_has_the_path_for_traces_once() {
        for (endpoint, url) in [
            ("http://c", "http://c/v1/traces"),
            ("http://c/otlp/", "http://c/otlp/v1/traces"),
            ("http://c/v1/traces", "http://c/v1/traces"),
            ("http://c/v1/traces/", "http://c/v1/traces"),
            ("http://c/?key=/", "http://c/v1/traces?key=/"),
        ] {
            assert_eq!(traces_url(endpoint), url);
        }
    }

    #[test]
    fn pause_is_in_seconds_or_a_date_and_bounded() {
        let pause = |status: u16, text: &str| {
            let response = Response::builder().status(status).header(RETRY_AFTER, text);
            requested_pause(&response.body(Bytes::new()).unwrap())
        };
        assert_eq!(pause(429, "7"), Some(Duration::from_secs(7)));
        assert_eq!(pause(503, &u64::MAX.to_string()), Some(PAUSE_MAX));
        assert_eq!(pause(503, "Fri, 31 Dec 9999 23:59:59 GMT"), Some(PAUSE_MAX));
        assert_eq!([pause(200, "7"), pause(503, "soon")], [None, None]);
    }
}
