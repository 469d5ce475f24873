//! Sets up the tracing subscriber: the operator log on standard error, the audit log in its own
//! file, and span export.

use opentelemetry::trace::TracerProvider as _;
use opentelemetry_sdk::trace::SdkTracerProvider;
use std::io::{Error, ErrorKind};
use tracing::Subscriber;
use tracing_subscriber::filter::{EnvFilter, LevelFilter, filter_fn};
use tracing_subscriber::fmt;
use tracing_subscriber::fmt::writer::MakeWriterExt as _;
use tracing_subscriber::layer::{Layer, SubscriberExt as _};
use tracing_subscriber::registry::Registry;
use tracing_subscriber::util::SubscriberInitExt as _;
use warren_management::LogWriter;
use warren_node::{audit, spans};

use crate::config::{ConfigFile, LogFormat, LogLevel};
use crate::telemetry::audit_file::AuditFile;
use crate::telemetry::traces::TraceExporter;

/// Filter directives that silence noisy libraries; `RUST_LOG` overrides them. Errors logged by
/// openraft's `raft_inner` and `management` are also returned to the caller. They are expected when
/// a group stops, and when a membership change meets a change of leader.
const LIBRARY_FILTERS: &str = "openraft=error,openraft::raft::raft_inner=off,openraft::raft::api::management=off,quinn=warn,quinn_proto=warn,rustls=warn,h2=warn,hyper=warn";

/// Installs the global subscriber as configured. `RUST_LOG` takes precedence over the configured
/// level.
pub(crate) fn start(file: &ConfigFile, traces: Option<&TraceExporter>) -> std::io::Result<()> {
    let level = match file.log.level {
        LogLevel::Error => "error",
        LogLevel::Warn => "warn",
        LogLevel::Info => "info",
        LogLevel::Debug => "debug",
        LogLevel::Trace => "trace",
    };
    let filter = EnvFilter::try_from_default_env()
        .unwrap_or_else(|_| EnvFilter::new(format!("{level},{LIBRARY_FILTERS}")));
    let audit = file
        .audit
        .file
        .as_deref()
        .map(AuditFile::open)
        .transpose()?;
    let provider = traces.map(TraceExporter::provider);
    subscriber(filter, file.log.format, audit, provider)?.init();
    Ok(())
}

/// Builds the subscriber. Disabled spans and events must cost nothing, because the libraries create
/// spans for everything they do.
fn subscriber(
    filter: EnvFilter,
    format: LogFormat,
    audit: Option<AuditFile>,
    traces: Option<&SdkTracerProvider>,
) -> std::io::Result<impl Subscriber + Send + Sync + use<>> {
    // Audit events and exported spans have their own layers.
    let mut filter = filter;
    for target in [audit::TARGET, spans::TARGET] {
        let directive = format!("{target}=off").parse();
        let directive = directive.map_err(|error| Error::new(ErrorKind::InvalidInput, error))?;
        filter = filter.add_directive(directive);
    }
    // Recent lines are also kept in memory for the HTTP API.
    let log = fmt::layer().with_writer(std::io::stderr.and(|| LogWriter));
    let log = match format {
        LogFormat::Text => log.with_ansi(false).with_filter(filter).boxed(),
        LogFormat::Json => log.json().with_filter(filter).boxed(),
    };
    // Use a list rather than optional layers, because a `None` layer would enable every library's
    // spans.
    let mut layers: Vec<Box<dyn Layer<Registry> + Send + Sync>> = vec![log];
    if let Some(audit) = audit {
        let audit_filter =
            filter_fn(|m| m.target() == audit::TARGET).with_max_level_hint(LevelFilter::INFO);
        let audit = fmt::layer()
            .json()
            .flatten_event(true)
            .with_target(false)
            .with_level(false)
            .with_current_span(false)
            .with_span_list(false)
            .with_writer(audit)
            .with_filter(audit_filter);
        layers.push(audit.boxed());
    }
    if let Some(traces) = traces {
        let span_filter =
            filter_fn(|m| m.target() == spans::TARGET).with_max_level_hint(LevelFilter::INFO);
        let traces = tracing_opentelemetry::layer()
            .with_tracer(traces.tracer("warren"))
            .with_location(false)
            .with_threads(false)
            .with_tracked_inactivity(false)
            .with_level(false)
            .with_target(false)
            .with_filter(span_filter);
        layers.push(traces.boxed());
    }
    Ok(tracing_subscriber::registry().with(layers))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracing::Level;

    fn enabled_callsites(
        audit: Option<AuditFile>,
        traces: Option<&SdkTracerProvider>,
    ) -> [bool; 6] {
        let filter = EnvFilter::new(format!("info,{LIBRARY_FILTERS}"));
        let subscriber = subscriber(filter, LogFormat::Text, audit, traces).unwrap();
        tracing::subscriber::with_default(subscriber, || {
            [
                !tracing::debug_span!(target: "openraft::core", "span").is_disabled(),
                tracing::enabled!(target: "warren", Level::INFO),
                tracing::enabled!(target: audit::TARGET, Level::INFO),
                spans::is_enabled(),
                !tracing::info_span!(target: spans::TARGET, "span").is_disabled(),
                !tracing::info_span!(target: "quinn::connection", "span").is_disabled(),
            ]
        })
    }

    #[test]
    fn openraft_errors_that_the_caller_handles_are_not_logged() {
        let filter = EnvFilter::new(format!("info,{LIBRARY_FILTERS}"));
        let subscriber = subscriber(filter, LogFormat::Text, None, None).unwrap();
        tracing::subscriber::with_default(subscriber, || {
            assert!(!tracing::enabled!(target: "openraft::raft::api::management", Level::ERROR));
            assert!(tracing::enabled!(target: "openraft::core::raft_core", Level::ERROR));
        });
    }

    #[test]
    fn spans_without_consumer_are_disabled() {
        let quiet = [false, true, false, false, false, false];
        assert_eq!(enabled_callsites(None, None), quiet);
        let dir = tempfile::tempdir().unwrap();
        let audit = AuditFile::open(&dir.path().join("audit.log")).unwrap();
        let audited = [false, true, true, false, false, false];
        assert_eq!(enabled_callsites(Some(audit), None), audited);
        let traces = SdkTracerProvider::builder().build();
        let traced = [false, true, false, true, true, false];
        assert_eq!(enabled_callsites(None, Some(&traces)), traced);
    }
}
