//! What a running link reports. Field and variant names are part of the wire format between nodes.

use crate::definition::uri::{Uri, Uris};
use crate::plan::LinkId;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::Instant;

/// A link is stuck once its destination has accepted nothing for this long. A shorter wait is
/// ordinary back pressure from a queue that its consumers are draining.
const STUCK_AFTER: Duration = Duration::from_secs(10);

/// One end of a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum End {
    /// The broker that the link consumes from. For federation, that is the upstream.
    Source,
    /// The broker that the link publishes to.
    Destination,
}

impl End {
    /// Returns the name used in logs and the HTTP API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Source => "source",
            Self::Destination => "destination",
        }
    }

    pub(crate) fn failure(self, reason: impl ToString) -> Failure {
        Failure {
            end: self,
            reason: reason.to_string(),
            reply_code: None,
            is_permanent: false,
        }
    }

    /// Returns a failure that retrying cannot fix.
    pub(crate) fn permanent_failure(self, reason: impl ToString) -> Failure {
        Failure {
            is_permanent: true,
            ..self.failure(reason)
        }
    }
}

/// Why a link stopped working.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[error("{}: {reason}", end.name())]
pub struct Failure {
    /// The end that failed.
    pub end: End,
    /// What happened, including the broker's reply text.
    pub reason: String,
    /// The code with which the broker closed the channel or connection.
    #[serde(skip)]
    pub(crate) reply_code: Option<u16>,
    /// Whether a message caused the failure, and would cause it again.
    #[serde(skip)]
    pub(crate) is_permanent: bool,
}

/// What a link is doing.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Connecting for the first time.
    #[default]
    Starting,
    /// Both ends are connected.
    Running,
    /// The last attempt failed. The link stays in this phase while it retries.
    Failed(Failure),
}

/// The state and counters of a link's task.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// What the link is doing.
    pub phase: Phase,
    /// When it started, began to run or began to fail, in seconds since the Unix epoch.
    pub since: u64,
    /// Whether the link has failed and no longer retries.
    pub is_halted: bool,
    /// The number with which the current URIs were picked.
    pub attempt: u64,
    /// The number with which the source's URI was picked, if only the destination has been
    /// reconnected since.
    pub source_attempt: Option<u64>,
    /// Messages that the destination has accepted.
    pub forwarded: u64,
    /// Forwarded messages that the destination exchange could not route.
    pub unroutable: u64,
    /// Messages that could not be forwarded, and that the source would not have kept.
    pub dropped: u64,
    /// Messages that were delivered but are not yet forwarded.
    pub pending: u64,
    /// The messages that a shovel with a limit has left to move.
    pub remaining: Option<u64>,
    /// Whether the destination has blocked publishers.
    pub is_blocked: bool,
    /// Whether the destination has nacked messages that await another try.
    pub is_refused: bool,
    /// Since when the destination has blocked or refused every pending message.
    #[serde(skip)]
    pub stalled_at: Option<Instant>,
    /// The seconds since then, if the link is stuck. Set in a [`Report`], because the clocks of
    /// nodes differ.
    pub stuck_s: Option<u64>,
    /// Whether the link is paused because an author lacks a permission. The phase has the reason.
    pub lacks_permission: bool,
    /// The messages that depend on the link.
    pub backlog: Backlog,
}

/// The messages that a link would discard if its destination accepted no more.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Backlog {
    /// If it were paused, edited or restarted.
    pub lost_on_stop: u64,
    /// If it were deleted.
    pub lost_on_delete: u64,
    /// Whether its source may have further ones, which the link cannot count.
    pub is_lower_bound: bool,
}

impl Status {
    /// Starts or ends the stall, after the other fields have been updated.
    pub(crate) fn track_stall(&mut self, has_forwarded: bool) {
        let is_stalled = self.pending > 0 && (self.is_blocked || self.is_refused);
        let since = self.stalled_at.filter(|_| !has_forwarded);
        self.stalled_at = is_stalled.then(|| since.unwrap_or_else(Instant::now));
    }

    /// Returns the status for a [`Report`].
    pub(crate) fn reported(&self) -> Self {
        let stall = self.stalled_at.map(|since| since.elapsed());
        let stall = stall.filter(|stall| *stall >= STUCK_AFTER);
        Self {
            stuck_s: stall.map(|stall| stall.as_secs()),
            ..self.clone()
        }
    }

    /// Returns the counters, which outlast a pause, without any other state.
    pub fn counters(&self) -> Self {
        Self {
            forwarded: self.forwarded,
            unroutable: self.unroutable,
            dropped: self.dropped,
            ..Self::default()
        }
    }

    /// Returns the source and destination URIs that the link uses or last tried.
    pub fn uris<'a>(&self, sources: &'a Uris, destinations: &'a Uris) -> [&'a Uri; 2] {
        let source = sources.pick(self.source_attempt.unwrap_or(self.attempt));
        [source, pick_uris(sources, destinations, self.attempt)[1]]
    }
}

/// The status of one of a node's links.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Report {
    /// The link.
    pub id: LinkId,
    /// The revision of the parameter that it runs.
    pub revision: u64,
    /// Its status.
    pub status: Status,
}

/// A node's counters for one kind of link, since startup.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Totals {
    /// Messages that destinations have accepted.
    pub forwarded: u64,
    /// Forwarded messages that destination exchanges could not route.
    pub unroutable: u64,
    /// Failed attempts and connections.
    pub failures: u64,
}

/// Returns the source and destination URIs for a link's attempt with this number. Successive
/// attempts try every pair.
fn pick_uris<'a>(sources: &'a Uris, destinations: &'a Uris, attempt: u64) -> [&'a Uri; 2] {
    let rounds = attempt / sources.iter().count() as u64;
    // Both ends advance on every attempt, and each round shifts them against each other.
    let position = attempt % sources.iter().count() as u64;
    [sources.pick(position), destinations.pick(position + rounds)]
}
