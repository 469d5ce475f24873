//! Checks when a running node is marked down or replaced, which deletes its in-memory queues and closes
//! its connections.
//!
//! A node's *outage* is the time for which it has not routed while the cluster may have had a quorum.

use crate::options::node_name;
use std::collections::BTreeMap;
use std::time::Duration;
use warren_model::{Incarnation, NodeId};
use warren_node::{Node, Settings};
use warren_routing::Table;
use warren_transport::Timing;

/// Covers clock drift, and the time from a leader's election until it routes.
const TOLERANCE: Duration = Duration::from_millis(500);
/// An upper bound on the bytes that a waiting message takes besides its body.
const MESSAGE_OVERHEAD_BYTES: u64 = 2_048;

/// Follows each incarnation that has routed until a routing table shows its end.
#[derive(Default)]
pub(crate) struct Incarnations {
    watched: BTreeMap<usize, (NodeId, Incarnation)>,
    /// A clock that stands still while the cluster certainly has no quorum.
    quorum_time: Duration,
    /// The `quorum_time` at which each node last routed.
    routed_at: BTreeMap<NodeId, Duration>,
    /// The size of all publishes, which bounds that of the messages that wait for one node.
    published_bytes: u64,
    observed_at: Duration,
    /// When a process or an incarnation last ended.
    pub(crate) last_end: Duration,
}

impl Incarnations {
    /// Records that a process stops or is killed. Its queues and connections are then lost anyway.
    pub(crate) fn process_ended(&mut self, number: usize, now: Duration) {
        self.watched.remove(&number);
        self.last_end = now;
    }

    pub(crate) fn record_publish(&mut self, body_bytes: u64) {
        self.published_bytes += body_bytes + MESSAGE_OVERHEAD_BYTES;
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
        if let Some(own) = table.node(node.id()).filter(|own| routes && own.up) {
            self.record_routing(number, own.id, own.incarnation);
        }
        self.check_ends(table, routes, node.settings())
    }

    pub(super) fn record_routing(&mut self, number: usize, id: NodeId, incarnation: Incarnation) {
        self.watched.insert(number, (id, incarnation));
        self.routed_at.insert(id, self.quorum_time);
    }

    fn check_ends(
        &mut self,
        table: &Table,
        routes: bool,
        settings: &Settings,
    ) -> Result<(), String> {
        let ended = self.watched.extract_if(.., |_, (id, incarnation)| {
            table
                .node(*id)
                .is_some_and(|record| record.has_ended(*incarnation))
        });
        for (number, (id, _)) in Vec::from_iter(ended) {
            self.last_end = self.observed_at;
            let may_skip_grace = self.published_bytes > settings.retained_bytes_max;
            let timing = Timing::new(settings.round_trip_max);
            let grace = match may_skip_grace {
                true => Duration::ZERO,
                false => settings.grace_period.saturating_sub(timing.routing_lease),
            };
            // After a rollback, the table of a node that does not route may be of another history.
            if routes {
                self.check_outage(id, grace.max(timing.node_down_after))
                    .map_err(|early| format!("{} was marked down {early}", node_name(number)))?;
            }
        }
        Ok(())
    }

    /// Returns the incarnation under which a node has routed, if its process still runs.
    pub(crate) fn running(&self, id: NodeId) -> Option<Incarnation> {
        let found = self.watched.values().find(|(other, _)| *other == id);
        found.map(|(_, incarnation)| *incarnation)
    }

    pub(super) fn check_outage(&self, id: NodeId, required: Duration) -> Result<(), String> {
        match self.routed_at.get(&id).map(|at| self.quorum_time - *at) {
            Some(outage) if outage + TOLERANCE < required => Err(format!(
                "after an outage of {outage:?} instead of {required:?}"
            )),
            _ => Ok(()),
        }
    }
}
