//! The event log of a run: the logs of all simulated processes and the simulator's own actions,
//! each with its time and source.
//!
//! A [`Timeline`] is the tracing subscriber of the simulation thread. turmoil enters a span with
//! the host's name whenever it runs a host, which identifies the source of each event. The
//! simulator adds its own events directly.
//!
//! Spans are interned by host name, so the main cost is formatting events. Events that the detail
//! level disables are not formatted.

use crate::coverage::{Case, Coverage, Subject};
use crate::invariants::Assignment;
use crate::run::CLIENTS;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::fmt::{self, Write as _};
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

/// Number of recent events kept per source for a failure report.
const RECENT_EVENTS: usize = 60;

/// Prefixes of frequent events that would push important ones out of the recent events.
const ROUTINE_EVENTS: [&str; 2] = ["connection opened", "connection closed"];

/// The module whose debug events show a [`Case`]. They are therefore enabled at every detail level.
const SNAPSHOT_TARGET: &str = "warren_consensus::raft::network";

/// The target of the events by which nodes report an [`Assignment`]. They are collected instead of shown.
const POSITIONS_TARGET: &str = "warren::positions";

/// How much a timeline records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Detail {
    /// Only the most recent events of each host, for a failure report.
    Last,
    /// All events.
    All,
    /// All events, and every packet with a hash of its bytes. The determinism check compares these.
    Packets,
}

/// A shared handle to the event log of one run.
#[derive(Clone, Debug)]
pub struct Timeline {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    detail: Detail,
    /// Simulated time at the latest step, in milliseconds. Outside a host's step, turmoil's own
    /// time depends on the real clock.
    clock_ms: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Host names. A span's id is the index of its host's name plus one.
    names: Vec<String>,
    entered: Vec<u64>,
    all: Vec<String>,
    last: BTreeMap<String, VecDeque<(Duration, String)>>,
    packets: u64,
    coverage: Coverage,
    assignments: Vec<Assignment>,
}

impl State {
    /// Returns the name of the host that is running.
    fn host(&self) -> Option<&str> {
        let index = usize::try_from(*self.entered.last()?).ok()? - 1;
        self.names.get(index).map(String::as_str)
    }
}

impl Timeline {
    /// Creates an empty timeline.
    #[must_use]
    pub fn new(detail: Detail) -> Self {
        Self {
            inner: Arc::new(Inner {
                detail,
                clock_ms: AtomicU64::new(0),
                state: Mutex::default(),
            }),
        }
    }

    /// Records the simulated time after a step.
    pub(crate) fn set_time(&self, to: Duration) {
        let ms = u64::try_from(to.as_millis()).unwrap_or(u64::MAX);
        self.inner.clock_ms.store(ms, Ordering::Relaxed);
    }

    /// Adds one of the simulator's own events.
    pub(crate) fn add_event(&self, at: Duration, source: &str, text: impl fmt::Display) {
        self.inner.add(at, source, text.to_string());
    }

    pub(crate) fn cover(&self, subject: Subject) {
        self.inner.state.lock().coverage.record(subject);
    }

    /// Returns what the run has covered.
    #[must_use]
    pub fn coverage(&self) -> Coverage {
        self.inner.state.lock().coverage.clone()
    }

    /// Returns the positions that nodes have reported since the last call.
    pub(crate) fn take_assignments(&self) -> Vec<Assignment> {
        std::mem::take(&mut self.inner.state.lock().assignments)
    }

    /// Returns whether all events are recorded.
    pub(crate) fn is_detailed(&self) -> bool {
        self.inner.detail != Detail::Last
    }

    /// Returns all events in order. Empty with [`Detail::Last`].
    #[must_use]
    pub fn all(&self) -> Vec<String> {
        self.inner.state.lock().all.clone()
    }

    /// Returns the most recent events of each source, ordered by time.
    #[must_use]
    pub fn last(&self) -> Vec<String> {
        let state = self.inner.state.lock();
        let mut events: Vec<(Duration, &str, &str)> = state
            .last
            .iter()
            .flat_map(|(source, list)| {
                list.iter()
                    .map(|(at, text)| (*at, source.as_str(), text.as_str()))
            })
            .collect();
        events.sort_by_key(|(at, _, _)| *at);
        events
            .into_iter()
            .map(|(at, source, text)| format_event(at, source, text))
            .collect()
    }

    /// Returns the number of recorded packets. Zero unless the detail level is [`Detail::Packets`].
    #[must_use]
    pub fn packets(&self) -> u64 {
        self.inner.state.lock().packets
    }
}

fn format_event(at: Duration, source: &str, text: &str) -> String {
    format!("{:9.3} {source:<6} {text}", at.as_secs_f64())
}

impl Inner {
    fn add(&self, at: Duration, source: &str, text: String) {
        let mut state = self.state.lock();
        if let Some(case) = Case::shown_by(&text) {
            state.coverage.record(Subject::Case(case));
        }
        if self.detail != Detail::Last {
            state.all.push(format_event(at, source, &text));
        }
        let list = state.last.entry(source.to_owned()).or_default();
        if list.len() == RECENT_EVENTS {
            list.pop_front();
        }
        list.push_back((at, text));
    }

    fn wants_packets(&self) -> bool {
        self.detail == Detail::Packets
    }
}

impl Subscriber for Timeline {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let target = metadata.target();
        if target == POSITIONS_TARGET {
            return true;
        }
        if target.starts_with("turmoil") {
            return (metadata.is_span() && metadata.name() == "node")
                || (metadata.is_event() && self.inner.wants_packets());
        }
        if target.starts_with("openraft") && self.inner.detail == Detail::Last {
            return false;
        }
        let max_level = match self.inner.detail {
            Detail::Last if target != SNAPSHOT_TARGET => Level::INFO,
            Detail::Last | Detail::All | Detail::Packets => Level::DEBUG,
        };
        // Warren's own spans are never shown, so they stay disabled. openraft is verbose, and only
        // its warnings are useful.
        let max_level = if target.starts_with("openraft") {
            Level::WARN
        } else if target == "warren::messages" && self.inner.detail == Detail::All {
            Level::TRACE
        } else {
            max_level
        };
        metadata.is_event()
            && (target.starts_with("warren") || target.starts_with("openraft"))
            && *metadata.level() <= max_level
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        let mut state = self.inner.state.lock();
        let mut host = HostVisitor {
            names: &mut state.names,
            id: 1,
        };
        span.record(&mut host);
        Id::from_u64(host.id)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        if event.metadata().target() == POSITIONS_TARGET {
            let mut assignment = Assignment::default();
            event.record(&mut assignment);
            let mut state = self.inner.state.lock();
            // The nodes on this host are strays. Copies of a majority form a separate cluster, whose
            // queues have the same ids but their own logs.
            if state.host() != Some(CLIENTS) {
                state.assignments.push(assignment);
            }
            return;
        }
        let at = Duration::from_millis(self.inner.clock_ms.load(Ordering::Relaxed));
        let mut text = TextVisitor::default();
        if event.metadata().target() == "turmoil" {
            event.record(&mut text);
            if text.0.starts_with("step ") {
                return;
            }
            // Only equality of the bytes matters, so a hash is enough.
            let mut hasher = std::hash::DefaultHasher::new();
            text.0.hash(&mut hasher);
            let short: String = text.0.chars().take(80).collect();
            let text = format!("packet {:016x} {} {short}", hasher.finish(), text.0.len());
            self.inner.state.lock().packets += 1;
            return self.inner.add(at, "net", text);
        }
        if *event.metadata().level() <= Level::WARN {
            text.0.push_str(event.metadata().level().as_str());
            text.0.push(' ');
        }
        event.record(&mut text);
        // openraft warns about every heartbeat to a node that is down, several times per second and
        // shard, which would drown a trace. The determinism check still compares these warnings.
        if self.inner.detail == Detail::All
            && event.metadata().target().starts_with("openraft")
            && text.0.contains("HeartbeatWorker")
        {
            return;
        }
        let is_routine = || match *event.metadata().level() > Level::INFO {
            true => Case::shown_by(&text.0).is_none(),
            false => ROUTINE_EVENTS
                .iter()
                .any(|prefix| text.0.starts_with(prefix)),
        };
        if self.inner.detail == Detail::Last && is_routine() {
            return;
        }
        let source = self.inner.state.lock().host().map(str::to_owned);
        self.inner.add(at, source.as_deref().unwrap_or("-"), text.0);
    }

    fn enter(&self, span: &Id) {
        self.inner.state.lock().entered.push(span.into_u64());
    }

    fn exit(&self, span: &Id) {
        let mut state = self.inner.state.lock();
        if state.entered.last() == Some(&span.into_u64()) {
            state.entered.pop();
        }
    }
}

/// Interns the host name of a span. This runs for every host at every step, so it allocates only
/// for a new name.
struct HostVisitor<'a> {
    names: &'a mut Vec<String>,
    id: u64,
}

impl Visit for HostVisitor<'_> {
    fn record_str(&mut self, _: &Field, value: &str) {
        let index = self.names.iter().position(|known| known == value);
        let index = index.unwrap_or_else(|| {
            self.names.push(value.to_owned());
            self.names.len() - 1
        });
        self.id = index as u64 + 1;
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}

impl Visit for Assignment {
    fn record_u64(&mut self, field: &Field, value: u64) {
        match field.name() {
            "queue" => self.queue = value,
            "position" => self.position = value,
            "term" => self.term = value,
            "digest" => self.digest = value,
            _ => {}
        }
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.is_early |= field.name() == "early" && value;
    }

    fn record_debug(&mut self, _: &Field, _: &dyn fmt::Debug) {}
}

/// Formats an event's message and fields.
#[derive(Default)]
struct TextVisitor(String);

impl Visit for TextVisitor {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.put(field, format_args!("{value}"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.put(field, format_args!("{value:?}"));
    }
}

impl TextVisitor {
    fn put(&mut self, field: &Field, value: fmt::Arguments<'_>) {
        // Writing to a string cannot fail.
        let _ = match field.name() {
            "message" | "name" => write!(self.0, "{value}"),
            name => write!(self.0, " {name}={value}"),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_of_strays_are_not_collected() {
        let timeline = Timeline::new(Detail::Last);
        tracing::subscriber::with_default(timeline.clone(), || {
            for (host, digest) in [("n1", 1_u64), (CLIENTS, 2), ("n2", 3)] {
                let _host = tracing::info_span!(target: "turmoil", "node", name = host).entered();
                tracing::trace!(target: POSITIONS_TARGET, digest);
            }
        });
        let assignments = timeline.take_assignments();
        let digests = Vec::from_iter(assignments.iter().map(|assignment| assignment.digest));
        assert_eq!(digests, [1, 3]);
    }
}
