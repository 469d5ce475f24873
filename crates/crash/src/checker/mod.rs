//! The checker: a pure function from a round's history to the broker's violations.
//!
//! [`check`] examines each message ([`messages`]), each consumer's delivery order ([`order`]) and
//! each connection ([`connections`]). It also measures how long each fault stalled the clients of
//! other nodes ([`stalls`]).
//!
//! - *Lost*, *phantom*, *refused but applied* and *returned* findings are always violations.
//! - *Duplicated*, *reordered* and *dropped* findings are violations only for clients of a healthy
//!   node. If an affected client was connected to a faulted node, the finding is *tolerated* and
//!   counted separately. A node is faulted from the start of its fault until [`CheckLimits::grace`]
//!   after all nodes are ready again.
//!
//! The cost is one sort of the deliveries, with one reference per delivery in memory.

mod connections;
mod finding;
mod group;
mod messages;
mod order;
mod stalls;
mod stream;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

pub use finding::{FindingClass, Findings};
pub use group::GroupTurns;
pub use stalls::{Stall, percentile};
pub use stream::StreamLedger;

use crate::history::{FaultLog, History, IncidentKind, Micros, PublishOutcome};

/// One second in the history's time unit.
pub const SECOND: Micros = 1_000_000;

/// The checker's time limits.
#[derive(Debug, Clone, Copy)]
pub struct CheckLimits {
    /// Any longer wait counts as a hang.
    pub hang: Micros,
    /// How long a node still counts as faulted after all nodes are ready again, while links and
    /// leases settle.
    pub grace: Micros,
    /// How much later than the broker a client may notice that its connection has ended.
    pub disconnect_delay: Micros,
}

/// The result of checking a round.
#[derive(Debug, Default)]
pub struct Verdict {
    /// The findings, by class.
    pub findings: Findings,
    /// The round's counts.
    pub counts: Counts,
    /// How long each fault stalled the clients of other nodes.
    pub stalls: Vec<Stall>,
}

/// Message and connection counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Messages published.
    pub published: u64,
    /// Publishes that were confirmed.
    pub confirmed: u64,
    /// Publishes that were nacked.
    pub refused: u64,
    /// Publishes whose connection ended before a confirm.
    pub unknown: u64,
    /// Deliveries.
    pub delivered: u64,
    /// Deliveries with the redelivered flag.
    pub redelivered: u64,
    /// Deliveries that consumers requeued.
    pub requeued: u64,
    /// Connections that clients opened.
    pub connections: u64,
}

/// Checks the history of a round.
pub fn check(history: &History, limits: &CheckLimits) -> Verdict {
    let faults = FaultWindows {
        faults: &history.faults,
        grace: limits.grace,
        end: history.end,
    };
    let mut findings = Findings::default();
    messages::check(history, limits, &faults, &mut findings);
    order::check(history, &faults, &mut findings);
    connections::check(history, limits, &faults, &mut findings);
    let stalls = stalls::measure(history, limits, &faults, &mut findings);
    for incident in &history.incidents {
        let class = match incident.kind {
            IncidentKind::Died => FindingClass::Died,
            IncidentKind::Hung => FindingClass::Hung,
        };
        findings.add(class, false, incident.at, || incident.text.clone());
    }
    Verdict {
        findings,
        counts: count(history),
        stalls,
    }
}

fn count(history: &History) -> Counts {
    let mut counts = Counts::default();
    for publisher in &history.publishers {
        counts.connections += publisher.connections.len() as u64;
        counts.published += publisher.messages.len() as u64;
        for message in &publisher.messages {
            match message.outcome {
                PublishOutcome::Confirmed(_) => counts.confirmed += 1,
                PublishOutcome::Refused(_) => counts.refused += 1,
                PublishOutcome::Unknown => counts.unknown += 1,
                PublishOutcome::Returned(_) => {}
            }
        }
    }
    for consumer in &history.consumers {
        counts.connections += consumer.connections.len() as u64;
        counts.delivered += (consumer.deliveries.len() + consumer.unexpected.len()) as u64;
        for delivery in &consumer.deliveries {
            counts.redelivered += u64::from(delivery.redelivered);
            counts.requeued += u64::from(matches!(
                delivery.settlement,
                crate::history::Settlement::Requeued(_)
            ));
        }
    }
    counts
}

/// The time intervals during which each node was faulted.
struct FaultWindows<'a> {
    faults: &'a [FaultLog],
    grace: Micros,
    end: Micros,
}

impl FaultWindows<'_> {
    /// Returns whether `node` was faulted at any time between `from` and `until`.
    fn overlaps(&self, node: usize, from: Micros, until: Micros) -> bool {
        self.intervals(node)
            .any(|(begin, over)| begin <= until && over >= from)
    }

    /// Returns how much of the time between `from` and `until` the node was not faulted.
    fn fault_free_time(&self, node: usize, from: Micros, until: Micros) -> Micros {
        let (mut at, mut sum) = (from, 0);
        for (begin, over) in self.intervals(node) {
            sum += begin.min(until).saturating_sub(at);
            at = at.max(over);
        }
        sum + until.saturating_sub(at)
    }

    /// Returns the node's fault intervals, ordered by start time.
    fn intervals(&self, node: usize) -> impl Iterator<Item = (Micros, Micros)> {
        self.faults
            .iter()
            .filter(move |fault| fault.node == node)
            .map(|fault| {
                (
                    fault.begin,
                    fault.recovered.unwrap_or(self.end) + self.grace,
                )
            })
    }
}
