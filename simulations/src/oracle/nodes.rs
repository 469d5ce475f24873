//! Tracks which nodes run, and which are affected by a fault.

use super::{ObservedNode, Oracle};
use crate::options::node_name;
use std::sync::Arc;
use std::time::Duration;
use warren_node::Node;

impl Oracle {
    /// Records that a node, or one of its links, is faulted until `until`.
    pub(crate) fn node_faulted(&self, node: usize, until: Duration) {
        let mut state = self.state();
        let seen = &mut state.nodes[node];
        seen.faulted_until = seen.faulted_until.max(until);
    }

    /// Records that a node has been lost permanently.
    pub(crate) fn node_gone(&self, node: usize) {
        self.node_faulted(node, Duration::MAX);
    }

    /// Records that an empty node takes the place of a lost one, and is faulted until `until`.
    pub(crate) fn node_replaced(&self, node: usize, until: Duration) {
        self.state().nodes[node].faulted_until = until;
    }

    /// Returns whether a running node waits for the report of `node` and of no other.
    pub(crate) fn is_awaited_alone(&self, node: usize) -> bool {
        let mut running = self.running().into_iter();
        running
            .any(|(_, other)| other.metadata().generations().awaited_voters() == [node_name(node)])
    }

    /// Returns whether a node has been lost permanently, and is therefore exempt from all checks.
    pub(crate) fn is_gone(&self, node: usize) -> bool {
        self.state().nodes[node].faulted_until == Duration::MAX
    }

    /// Returns whether a node is currently faulted or still recovering from a fault.
    pub(crate) fn is_faulted(&self, node: usize) -> bool {
        let now = self.now();
        self.state().nodes[node].faulted_until >= now
    }

    /// Returns whether a node has been faulted or recovering at any time since `since`.
    pub(crate) fn was_faulted_since(&self, node: usize, since: Duration) -> bool {
        self.state().nodes[node].faulted_until >= since
    }

    /// Returns whether a shard may have lost its quorum since `since` while the metadata group kept
    /// its own.
    pub(crate) fn shard_may_have_lost_quorum_since(&self, since: Duration) -> bool {
        let state = self.state();
        let faulted = state
            .nodes
            .iter()
            .filter(|node| node.faulted_until >= since);
        let faulted = faulted.count();
        (state.nodes.len() > 3 && faulted >= 2) || (state.has_operator && faulted >= 1)
    }

    /// Records that a process is starting on a node. Returns the node's number of starts so far.
    pub(crate) fn node_starts(&self, node: usize) -> u64 {
        self.record(&node_name(node), "process starts");
        let now = self.now();
        let mut state = self.state();
        state.deletions.stops.record_start(node);
        let seen = &mut state.nodes[node];
        seen.starts += 1;
        (seen.started_at, seen.changed_at) = (now, now);
        seen.starts
    }

    /// Records that a node accepts clients.
    pub(crate) fn node_up(&self, number: usize, node: Arc<Node>) {
        let now = self.now();
        let mut state = self.state();
        let seen = &mut state.nodes[number];
        *seen = ObservedNode {
            node: Some(node),
            starts: seen.starts,
            started_at: seen.started_at,
            is_table_damaged: seen.is_table_damaged,
            changed_at: now,
            unopposed_at: now,
            faulted_until: seen.faulted_until,
            paused: seen.paused,
            ..ObservedNode::default()
        };
        state.declares.node_up(number);
    }

    /// Records that a node's process is about to exit.
    pub(crate) fn node_down(&self, node: usize) {
        let now = self.now();
        // This may be the last handle to the node, so it must be dropped after the state borrow
        // ends.
        let last = {
            let mut state = self.state();
            state.nodes[node].changed_at = now;
            state.nodes[node].routes = false;
            state.deletions.incarnations.process_ended(node, now);
            state.deletions.replicas.process_ended(node);
            state.nodes[node].node.take()
        };
        if let Some(last) = last {
            self.observe_roles(&last);
        }
    }

    /// Records that a node begins a graceful shutdown.
    pub(crate) fn node_stops(&self, node: usize) {
        let now = self.now();
        self.state().deletions.stops.record_stop(node, now);
        self.node_down(node);
    }

    /// Records the end of a graceful shutdown. The node's in-memory queues were usable until now.
    pub(crate) fn node_stopped(&self, node: usize) {
        let now = self.now();
        self.state().deletions.incarnations.process_ended(node, now);
    }

    /// Records that a node's process is about to be killed.
    pub(crate) fn node_killed(&self, node: usize) {
        let now = self.now();
        self.state().nodes[node].killed_at = Some(now);
        self.state().retry_loops.record_failure();
        self.node_down(node);
    }

    /// Returns when a node's process was killed, or `None` if a new process has accepted clients
    /// since.
    pub(crate) fn killed_at(&self, node: usize) -> Option<Duration> {
        self.state().nodes[node].killed_at
    }

    pub(crate) fn node_paused(&self, node: usize, paused: bool) {
        let now = self.now();
        let mut state = self.state();
        let seen = &mut state.nodes[node];
        if seen.paused != paused {
            (seen.paused, seen.changed_at) = (paused, now);
        }
    }

    /// Returns whether a node has been running and not paused for the whole time since `since`.
    #[must_use]
    pub fn was_reachable_since(&self, node: usize, since: Duration) -> bool {
        let state = self.state();
        let seen = &state.nodes[node];
        seen.node.is_some() && !seen.paused && seen.changed_at < since
    }

    /// Returns whether a node has begun a new process after `since`.
    pub(crate) fn has_restarted_since(&self, node: usize, since: Duration) -> bool {
        self.state().nodes[node].started_at > since
    }

    /// Returns the running nodes with their indexes.
    pub(crate) fn running(&self) -> Vec<(usize, Arc<Node>)> {
        self.state()
            .nodes
            .iter()
            .enumerate()
            .filter_map(|(number, seen)| Some((number, seen.node.clone()?)))
            .collect()
    }

    /// Returns whether a node is running and able to route.
    pub(crate) fn routes(&self, node: usize) -> bool {
        self.state().nodes[node].routes
    }

    /// Returns whether each of the first `nodes` nodes is running and able to route.
    pub(crate) fn all_route(&self, nodes: usize) -> bool {
        self.state()
            .nodes
            .iter()
            .take(nodes)
            .all(|seen| seen.routes)
    }
}
