//! The operator log: a tracing layer that names nodes, limits repeats and writes each line to
//! standard error and to the buffer of the HTTP API. Its level can change at runtime.
//!
//! Only the server installs this layer. The simulator has its own subscriber, so the real clock and
//! thread used here cannot affect a simulation.

use crate::config::LogFormat;
use crate::telemetry::line::{Line, NodeNames};
use crate::telemetry::rate_limit::RateLimiter;
use crate::telemetry::sink::Sink;
use crate::telemetry::span_counts::SpanCounts;
use parking_lot::Mutex;
use std::io::Write as _;
use std::sync::Arc;
use std::time::Instant;
use tracing::{Event, Level};
use tracing_subscriber::filter::{EnvFilter, LevelFilter};
use tracing_subscriber::layer::{Context, Layer};
use tracing_subscriber::registry::Registry;
use tracing_subscriber::reload;
use warren_management::LogWriter;
use warren_model::NodeId;
use warren_node::{LogControl, audit, spans};

/// Filter directives that silence noisy libraries; `RUST_LOG` overrides them. Errors logged by
/// openraft's `raft_inner` and `management` are also returned to the caller. They are expected when
/// a group stops, and when a membership change meets a change of leader.
const LIBRARY_FILTERS: &str = "openraft=error,openraft::raft::raft_inner=off,openraft::raft::api::management=off,quinn=warn,quinn_proto=warn,rustls=warn,h2=warn,hyper=warn";

/// The state behind the layer.
#[derive(Debug)]
pub(super) struct OperatorLog {
    format: LogFormat,
    filter: reload::Handle<EnvFilter, Registry>,
    names: NodeNames,
    limiter: Mutex<RateLimiter>,
    pub(super) stderr: Sink,
    pub(super) audit: Option<Sink>,
    spans: Arc<SpanCounts>,
}

struct OperatorLayer(Arc<OperatorLog>);

/// Returns the filter for a configured level.
pub(super) fn filter_for(level: Level) -> EnvFilter {
    EnvFilter::new(format!("{level},{LIBRARY_FILTERS}"))
}

/// Excludes audit events and exported spans, which have their own layers.
fn without_other_layers(filter: EnvFilter) -> EnvFilter {
    let directives = [audit::TARGET, spans::TARGET].map(|target| format!("{target}=off").parse());
    directives
        .into_iter()
        .flatten()
        .fold(filter, EnvFilter::add_directive)
}

impl OperatorLog {
    /// Creates the log and the layer that feeds it. The log also reports the losses of `audit` and `spans`.
    pub(super) fn new(
        filter: EnvFilter,
        format: LogFormat,
        audit: Option<Sink>,
        spans: Arc<SpanCounts>,
    ) -> (Arc<Self>, Box<dyn Layer<Registry> + Send + Sync>) {
        let (filter, handle) = reload::Layer::new(without_other_layers(filter));
        let log = Arc::new(Self {
            format,
            filter: handle,
            names: NodeNames::default(),
            limiter: Mutex::default(),
            stderr: Sink::start("warren-stderr", std::io::stderr()),
            audit,
            spans,
        });
        (log.clone(), OperatorLayer(log).with_filter(filter).boxed())
    }

    /// Writes the counts of suppressed lines that are due.
    pub(super) fn write_due_summaries(&self) {
        let due = self.limiter.lock().take_due(Instant::now());
        due.iter().for_each(|line| self.write(line));
    }

    /// Writes the counts of all suppressed lines.
    pub(super) fn write_all_summaries(&self) {
        let all = self.limiter.lock().take_all();
        all.iter().for_each(|line| self.write(line));
    }

    fn write(&self, line: &Line) {
        let text = match self.format {
            LogFormat::Text => line.to_text(),
            LogFormat::Json => line.to_json(),
        };
        self.stderr.send(text.as_bytes());
        // A failure to log cannot be reported anywhere.
        let _ = LogWriter.write_all(text.as_bytes());
    }
}

impl Layer<Registry> for OperatorLayer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, Registry>) {
        let line = Line::capture(event, &self.0.names);
        // An operator who turns on debugging wants every detail.
        let admitted = if *event.metadata().level() > Level::INFO {
            Some(line)
        } else {
            self.0.limiter.lock().admit(line, Instant::now())
        };
        if let Some(line) = admitted {
            self.0.write(&line);
        }
    }
}

impl LogControl for OperatorLog {
    fn level(&self) -> Level {
        // The libraries have fixed levels, so the directive without a target is what counts.
        let directives = self.filter.with_current(ToString::to_string);
        let directives = directives.unwrap_or_default();
        let default = directives
            .split(',')
            .find_map(|directive| directive.parse().ok());
        default
            .and_then(LevelFilter::into_level)
            .unwrap_or(Level::ERROR)
    }

    fn set_level(&self, level: Level) {
        if let Err(error) = self.filter.reload(without_other_layers(filter_for(level))) {
            tracing::error!(%error, "failed to change the log level");
        }
    }

    fn dropped(&self) -> Vec<(&'static str, u64)> {
        vec![
            ("log", self.stderr.dropped()),
            ("audit", self.audit.as_ref().map_or(0, Sink::dropped)),
            ("traces", self.spans.dropped()),
        ]
    }

    fn name_node(&self, node: NodeId, name: &str) {
        self.names.insert(node, name);
    }
}
