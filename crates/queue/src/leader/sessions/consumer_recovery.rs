//! Consumer recovery: before it delivers, a new shard leader waits for every node to reattach its
//! consumers and report their unacked messages.
//!
//! Timing out a live node redelivers its consumers' messages, while waiting for a dead node stalls
//! all deliveries. The timeout is therefore longer for nodes that show more signs of life.

use crate::leader::LeaderEnv;
use std::collections::BTreeSet;
use std::time::Duration;
use warren_model::{NodeId, mutant};

/// Tracks the nodes that have not yet reattached their consumers to a new leader.
#[derive(Debug)]
pub struct ConsumerRecovery {
    missing: BTreeSet<NodeId>,
    previous_leader: Option<NodeId>,
    started_at: Duration,
    timeouts: [Duration; 3],
}

impl ConsumerRecovery {
    /// Starts waiting for the `missing` nodes. Pass no `previous_leader` if it is not linked, since
    /// this node may be the one that was partitioned.
    ///
    /// `timeouts` ascend: for a silent previous leader, for unlinked nodes and for linked nodes.
    pub fn new(
        mut missing: BTreeSet<NodeId>,
        previous_leader: Option<NodeId>,
        started_at: Duration,
        timeouts: [Duration; 3],
    ) -> Self {
        if mutant!(GatherSkipped) {
            missing.clear();
        }
        Self {
            missing,
            previous_leader,
            started_at,
            timeouts,
        }
    }

    /// Returns when the leader took over.
    pub(in crate::leader) fn started_at(&self) -> Duration {
        self.started_at
    }

    pub(in crate::leader) fn is_complete(&self) -> bool {
        self.missing.is_empty()
    }

    pub(in crate::leader) fn awaits(&self, node: NodeId) -> bool {
        self.missing.contains(&node)
    }

    pub(in crate::leader) fn stop_awaiting(&mut self, node: NodeId) {
        self.missing.remove(&node);
    }

    pub(in crate::leader) fn next_deadline(&self, now: Duration) -> Option<Duration> {
        let waits = self.timeouts.into_iter();
        let mut deadlines = waits.map(|wait| self.started_at + wait);
        (!self.is_complete()).then(|| deadlines.find(|at| *at > now))?
    }

    /// Returns the awaited nodes whose timeout has expired.
    pub(in crate::leader) fn overdue(&self, now: Duration, env: &dyn LeaderEnv) -> Vec<NodeId> {
        let waited = now.saturating_sub(self.started_at);
        let [previous_leader, unlinked, linked] = self.timeouts;
        if waited < previous_leader || self.is_complete() {
            return Vec::new();
        }
        // The measure of silence omits this node's own delays, so it may fall short of `waited`.
        let is_gone =
            |node, silence| self.previous_leader == Some(node) && silence >= waited * 3 / 4;
        let may_report = |node: &NodeId| match env.silent_for(*node) {
            None => waited < unlinked,
            Some(silence) => waited < linked && !is_gone(*node, silence),
        };
        self.missing
            .iter()
            .copied()
            .filter(|node| !may_report(node))
            .collect()
    }
}
