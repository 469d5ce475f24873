//! A new leader's wait for the nodes' sessions to say what their consumers hold.
//!
//! Giving up on a node that lives delivers its consumers' messages twice, and waiting for a dead
//! one holds all deliveries up. So the more signs of life a node gives, the longer it is waited
//! for.

use super::LeaderEnv;
use std::collections::BTreeSet;
use std::time::Duration;
use warren_model::{NodeId, planted};

/// For the earlier leader, while its link brings nothing: its silence has led to the election.
const PREVIOUS_LEADER_TIMEOUT: Duration = Duration::from_millis(400);
/// For nodes that are not linked: links that were cut for a moment need a while to carry again.
const UNLINKED_TIMEOUT: Duration = Duration::from_secs(2);
/// For nodes that are linked. A node that hangs loses its links before.
const LINKED_TIMEOUT: Duration = Duration::from_secs(6);

/// The nodes that a leader waits for.
#[derive(Debug)]
pub struct ConsumerRecovery {
    missing: BTreeSet<NodeId>,
    previous_leader: Option<(NodeId, u64)>,
    started_at: Duration,
}

impl ConsumerRecovery {
    /// `earlier`: the node that led before, with [`LeaderEnv::peer_activity`] of it now. None if it is not
    /// linked, since then it may be this node that was cut off.
    pub fn new(
        mut missing: BTreeSet<NodeId>,
        previous_leader: Option<(NodeId, u64)>,
        started_at: Duration,
    ) -> Self {
        if planted!(GatherSkipped) {
            missing.clear();
        }
        Self {
            missing,
            previous_leader,
            started_at,
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.missing.is_empty()
    }

    pub(super) fn awaits(&self, node: NodeId) -> bool {
        self.missing.contains(&node)
    }

    pub(super) fn node_reported(&mut self, node: NodeId) {
        self.missing.remove(&node);
    }

    pub(super) fn next_deadline(&self, now: Duration) -> Option<Duration> {
        let waits = [PREVIOUS_LEADER_TIMEOUT, UNLINKED_TIMEOUT, LINKED_TIMEOUT].into_iter();
        let mut deadlines = waits.map(|wait| self.started_at + wait);
        (!self.is_complete()).then(|| deadlines.find(|at| *at > now))?
    }

    /// Gives up on the nodes that have had their time.
    pub(super) fn expire(&mut self, now: Duration, env: &dyn LeaderEnv) {
        let waited = now.saturating_sub(self.started_at);
        if waited < PREVIOUS_LEADER_TIMEOUT || self.is_complete() {
            return;
        }
        self.missing.retain(|node| match env.peer_activity(*node) {
            None => waited < UNLINKED_TIMEOUT,
            Some(activity) => {
                waited < LINKED_TIMEOUT && self.previous_leader != Some((*node, activity))
            }
        });
    }
}
