//! Measures how long each fault stalls the clients of the other nodes.
//!
//! There are two figures per fault. Both cover all queues, and only publishers on nodes that are
//! not faulted. Here a node is faulted until all nodes are ready again, without a grace period.
//!
//! - *Flow* is the time from the start of the fault until every queue has confirmed a message that
//!   was published after it.
//! - *Slowest* is the longest confirm latency of a message published between this fault and the
//!   next. It includes the cost of recovery, when the node returns and leadership moves back to it.

use super::messages::{node, seconds};
use super::{CheckLimits, FaultWindows, FindingClass, Findings, SECOND};
use crate::history::{FaultKind, History, Micros, PublishOutcome, Published};

/// How long after recovery messages are still attributed to a fault, unless the next fault starts
/// first.
const ATTRIBUTION_WINDOW: Micros = 15 * SECOND;

/// The stall that one fault caused for the clients of the other nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stall {
    /// The kind of fault.
    pub kind: FaultKind,
    /// Whether this fault overlapped the previous or the next one, so that there may have been no
    /// majority for a while.
    pub overlapping: bool,
    /// Time until every queue confirmed publishes again. `None` if that never happened or no
    /// publisher was available to measure it.
    pub flow: Option<Micros>,
    /// The highest confirm latency before the next fault.
    pub slowest: Option<Micros>,
}

/// Measures the stall of every fault. Reports a hang if a queue confirms nothing within the hang
/// limit.
pub(super) fn measure(
    history: &History,
    limits: &CheckLimits,
    faults: &FaultWindows<'_>,
    findings: &mut Findings,
) -> Vec<Stall> {
    let faults = &FaultWindows {
        grace: 0,
        ..*faults
    };
    let mut stalls = Vec::new();
    for (number, fault) in history.faults.iter().enumerate() {
        let next = history.faults.get(number + 1);
        let over = fault.recovered.unwrap_or(history.end) + ATTRIBUTION_WINDOW;
        let until = next.map_or(over, |next| next.begin.min(over));
        let mut queues: Vec<QueueProgress> = history
            .queues
            .iter()
            .map(|_| QueueProgress::default())
            .collect();
        let mut slowest = None;
        for publisher in &history.publishers {
            if faults.overlaps(publisher.node, fault.begin, fault.begin) {
                continue;
            }
            let first = publisher
                .messages
                .partition_point(|message| message.sent < fault.begin);
            for message in &publisher.messages[first..] {
                // Once the publisher's own node is faulted, its latencies no longer reflect this
                // fault.
                if faults.overlaps(publisher.node, message.sent, message.sent) {
                    continue;
                }
                queues[usize::from(message.queue)].record(message);
                if let PublishOutcome::Confirmed(at) = message.outcome
                    && message.sent <= until
                {
                    slowest = slowest.max(Some(at - message.sent));
                }
            }
        }
        let measured = queues.iter().any(|queue| queue.attempt.is_some());
        let mut flow = measured.then_some(0);
        for (queue, name) in queues.iter().zip(&history.queues) {
            let Some(attempt) = queue.attempt else {
                continue;
            };
            let took = queue.confirmed.map(|at| at - fault.begin);
            if took.unwrap_or(history.end.saturating_sub(attempt)) > limits.hang {
                findings.add(FindingClass::Hung, false, fault.begin, || {
                    format!(
                        "after {} of {} at {}, nothing published to {name} at another node was confirmed within {}",
                        fault.kind.name(),
                        node(fault.node),
                        seconds(fault.begin),
                        seconds(limits.hang)
                    )
                });
            }
            flow = flow.zip(took).map(|(flow, took)| flow.max(took));
        }
        stalls.push(Stall {
            kind: fault.kind,
            overlapping: fault.overlaps_previous || next.is_some_and(|next| next.overlaps_previous),
            flow,
            slowest,
        });
    }
    stalls
}

/// The earliest publish to a queue since the fault, and the earliest confirm.
#[derive(Default)]
struct QueueProgress {
    attempt: Option<Micros>,
    confirmed: Option<Micros>,
}

impl QueueProgress {
    fn record(&mut self, message: &Published) {
        let earlier = |one: Option<Micros>, other| Some(one.map_or(other, |one| one.min(other)));
        self.attempt = earlier(self.attempt, message.sent);
        if let PublishOutcome::Confirmed(at) = message.outcome {
            self.confirmed = earlier(self.confirmed, at);
        }
    }
}

/// Sorts `values` and returns their nearest-rank percentile.
pub fn percentile(values: &mut [Micros], percent: usize) -> Option<Micros> {
    values.sort_unstable();
    let rank = (values.len() * percent).div_ceil(100).max(1);
    values.get(rank - 1).copied()
}
