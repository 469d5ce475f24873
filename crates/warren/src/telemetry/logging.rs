//! Sets up the tracing subscriber: the operator log on standard error, the audit log in its own
//! file, and span export.

use opentelemetry::trace::TracerProvider as _;
use opentelemetry_sdk::trace::SdkTracerProvider;
use std::io::Write as _;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tracing::{Level, Subscriber};
use tracing_subscriber::filter::{EnvFilter, LevelFilter, filter_fn};
use tracing_subscriber::fmt;
use tracing_subscriber::layer::{Layer, SubscriberExt as _};
use tracing_subscriber::registry::Registry;
use tracing_subscriber::util::SubscriberInitExt as _;
use warren_node::spans::SpanSink;
use warren_node::{LogControl, audit, spans};

use crate::config::{ConfigFile, LogLevel};
use crate::telemetry::audit_file::AuditFile;
use crate::telemetry::operator_log::{OperatorLog, filter_for};
use crate::telemetry::sink::Sink;
use crate::telemetry::traces::TraceExporter;

/// How often the counts of suppressed lines are checked.
const SUMMARY_INTERVAL: Duration = Duration::from_secs(1);

/// The operator log of the global subscriber.
static LOG: OnceLock<Arc<OperatorLog>> = OnceLock::new();
/// The exporter behind the global subscriber.
static SPAN_SINK: OnceLock<Arc<dyn SpanSink>> = OnceLock::new();

/// Installs the global subscriber as configured. `RUST_LOG` takes precedence over the configured
/// level.
pub(crate) fn start(file: &ConfigFile, traces: Option<&TraceExporter>) -> std::io::Result<()> {
    let level = match file.log.level {
        LogLevel::Error => Level::ERROR,
        LogLevel::Warn => Level::WARN,
        LogLevel::Info => Level::INFO,
        LogLevel::Debug => Level::DEBUG,
        LogLevel::Trace => Level::TRACE,
    };
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| filter_for(level));
    let audit = file
        .audit
        .file
        .as_deref()
        .map(AuditFile::open)
        .transpose()?
        .map(|file| Sink::start("warren-audit", file));
    let spans = traces.map(TraceExporter::counts).unwrap_or_default();
    let provider = traces.map(TraceExporter::provider);
    let (log, layer) = OperatorLog::new(filter, file.log.format, audit.clone(), spans);
    subscriber(layer, audit, provider).init();
    if let Some(traces) = traces {
        SPAN_SINK.get_or_init(|| traces.sink());
    }
    let log = LOG.get_or_init(|| log);
    let summaries = std::thread::Builder::new().name("warren-log".to_owned());
    summaries.spawn(|| {
        let (mut reported_log, mut reported_audit) = (0, 0);
        loop {
            std::thread::sleep(SUMMARY_INTERVAL);
            log.write_due_summaries();
            // The report would itself be dropped while standard error is stalled.
            if log.stderr.is_idle() {
                report_dropped("log", &log.stderr, &mut reported_log);
                if let Some(audit) = &log.audit {
                    report_dropped("audit", audit, &mut reported_audit);
                }
            }
        }
    })?;
    Ok(())
}

fn report_dropped(name: &str, sink: &Sink, reported: &mut u64) {
    let lines = sink.dropped() - *reported;
    if lines > 0 {
        tracing::warn!(
            sink = name,
            lines,
            "dropped log lines; their destination was slow or failed"
        );
        *reported += lines;
    }
}

/// Returns the node's handle to the log, once it has started.
pub(crate) fn control() -> Option<Arc<dyn LogControl>> {
    Some(LOG.get()?.clone())
}

/// Returns the node's handle to the exporter, if spans are exported.
pub(crate) fn span_sink() -> Option<Arc<dyn SpanSink>> {
    SPAN_SINK.get().cloned()
}

/// Writes the counts of suppressed lines and the buffered lines. Call it before the process ends or
/// restarts.
pub(crate) fn flush() {
    if let Some(log) = LOG.get() {
        log.write_all_summaries();
    }
    drain();
}

/// Writes the last message of the process to standard error, after the buffered lines. It does not wait
/// for a stalled reader, and takes no lock that a panicking thread may hold.
pub(crate) fn write_last(message: &str) {
    match LOG.get() {
        Some(log) => log.stderr.send(format!("{message}\n").as_bytes()),
        // `eprintln!` would panic if the reader has closed the pipe.
        None => drop(writeln!(std::io::stderr(), "{message}")),
    }
    drain();
}

fn drain() {
    if let Some(log) = LOG.get() {
        log.audit.iter().chain([&log.stderr]).for_each(Sink::drain);
    }
}

/// Builds the subscriber. Disabled spans and events must cost nothing, because the libraries create
/// spans for everything they do.
fn subscriber(
    log: Box<dyn Layer<Registry> + Send + Sync>,
    audit: Option<Sink>,
    traces: Option<&SdkTracerProvider>,
) -> impl Subscriber + Send + Sync + use<> {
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
            .with_writer(move || audit.clone())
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
    tracing_subscriber::registry().with(layers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::LogFormat;
    use crate::telemetry::with_subscriber;

    fn info_log() -> (Arc<OperatorLog>, Box<dyn Layer<Registry> + Send + Sync>) {
        OperatorLog::new(
            filter_for(Level::INFO),
            LogFormat::Text,
            None,
            Arc::default(),
        )
    }

    #[test]
    fn level_changes_at_runtime_and_libraries_stay_quiet() {
        let (log, layer) = info_log();
        with_subscriber(subscriber(layer, None, None), || {
            for level in [Level::DEBUG, Level::ERROR, Level::TRACE, Level::INFO] {
                log.set_level(level);
                assert_eq!(log.level(), level);
                let is_debugging = tracing::enabled!(target: "warren", Level::DEBUG);
                assert_eq!(is_debugging, level >= Level::DEBUG);
                assert!(!tracing::enabled!(target: "openraft::core", Level::INFO));
                assert!(!tracing::enabled!(target: audit::TARGET, Level::INFO));
            }
        });
    }

    fn enabled_callsites(audit: Option<Sink>, traces: Option<&SdkTracerProvider>) -> [bool; 6] {
        let subscriber = subscriber(info_log().1, audit, traces);
        with_subscriber(subscriber, || {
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
        let subscriber = subscriber(info_log().1, None, None);
        with_subscriber(subscriber, || {
            assert!(!tracing::enabled!(target: "openraft::raft::api::management", Level::ERROR));
            assert!(tracing::enabled!(target: "openraft::core::raft_core", Level::ERROR));
        });
    }

    #[test]
    fn spans_without_consumer_are_disabled() {
        let quiet = [false, true, false, false, false, false];
        assert_eq!(enabled_callsites(None, None), quiet);
        let audit = Sink::start("test", std::io::sink());
        let audited = [false, true, true, false, false, false];
        assert_eq!(enabled_callsites(Some(audit), None), audited);
        let traces = SdkTracerProvider::builder().build();
        let traced = [false, true, false, true, true, false];
        assert_eq!(enabled_callsites(None, Some(&traces)), traced);
    }
}
