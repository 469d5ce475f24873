//! The `deletions` invariant: a node is marked down, which deletes its in-memory queues and closes its
//! connections, only under a condition of the manual. The `subscribe` workload adds that a queue keeps its
//! consumer and its messages otherwise.
//!
//! The evidence is independent of the metadata leader's: it is the time for which a node did not route
//! while the cluster may have had a quorum. Runs are too small to exceed the allowance of waiting messages.

use crate::options::node_name;
use std::collections::BTreeMap;
use std::time::Duration;
use warren_model::{FeatureLevel, Incarnation, NodeId};
use warren_node::Node;
use warren_routing::Table;

/// Covers clock drift, and the time from a leader's election until it routes.
const TOLERANCE: Duration = Duration::from_millis(500);

/// Follows each incarnation that has routed until a routing table shows its end.
#[derive(Default)]
pub(crate) struct Deletions {
    watched: BTreeMap<usize, Watched>,
    /// A clock that stands still while the cluster certainly has no quorum.
    quorum_time: Duration,
    observed_at: Duration,
    /// When a process or an incarnation last ended.
    pub(crate) last_end: Duration,
}

struct Watched {
    id: NodeId,
    incarnation: Incarnation,
    /// The earliest `quorum_time` at which silence can end the incarnation.
    protected_until: Duration,
    /// The latest time at which a pending declare can take over one of its queues.
    takeover_until: Duration,
}

impl Deletions {
    /// The invariant's name.
    pub(crate) const NAME: &str = "deletions";

    /// Records that a process stops or is killed. Its queues and connections are then lost anyway.
    pub(crate) fn process_ended(&mut self, number: usize, now: Duration) {
        self.watched.remove(&number);
        self.last_end = now;
    }

    /// Records a declare of one of a node's exclusive or auto-delete queues, which waits up to `until`.
    pub(crate) fn record_takeover(&mut self, from: NodeId, until: Duration) {
        for watched in self.watched.values_mut().filter(|w| w.id == from) {
            watched.takeover_until = until;
        }
    }

    pub(crate) fn advance(&mut self, now: Duration, may_have_quorum: bool) {
        if may_have_quorum {
            self.quorum_time += now.saturating_sub(self.observed_at);
        }
        self.observed_at = self.observed_at.max(now);
    }

    /// Records a node's state, and checks the ends of incarnations that its table shows.
    pub(crate) fn observe(
        &mut self,
        number: usize,
        node: &Node,
        routes: bool,
        table: &Table,
    ) -> Result<(), String> {
        if let Some(incarnation) = table.live_incarnation(node.id()).filter(|_| routes) {
            let watched = Watched {
                id: node.id(),
                incarnation,
                protected_until: self.quorum_time + protection(node, table.level()),
                takeover_until: self
                    .watched
                    .get(&number)
                    .map_or(Duration::ZERO, |w| w.takeover_until),
            };
            self.watched.insert(number, watched);
        }
        let has_ended = |w: &Watched| {
            table
                .node(w.id)
                .is_some_and(|record| record.has_ended(w.incarnation))
        };
        for (number, ended) in self.watched.extract_if(.., |_, watched| has_ended(watched)) {
            self.last_end = self.observed_at;
            // After a rollback, the table of a node that does not route may be of another history.
            if routes
                && self.quorum_time < ended.protected_until
                && ended.takeover_until < self.observed_at
            {
                return Err(format!(
                    "{} was marked down at least {:?} early, without a restart or a takeover",
                    node_name(number),
                    ended.protected_until - self.quorum_time
                ));
            }
        }
        Ok(())
    }
}

/// Returns the shortest time from the end of a node's lease until it may be marked down.
fn protection(node: &Node, level: FeatureLevel) -> Duration {
    let settings = &node.config().settings;
    let timing = warren_transport::Timing::new(settings.round_trip_max);
    let grace = match level >= FeatureLevel::GRACE_PERIODS {
        true => settings.grace_period.saturating_sub(timing.routing_lease),
        false => Duration::ZERO,
    };
    grace.max(timing.node_down_after) - TOLERANCE
}
