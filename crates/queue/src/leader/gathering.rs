//! A new leader's wait for the nodes' sessions to say what their consumers hold.
//!
//! Giving up on a node that lives delivers its consumers' messages twice, and waiting for a dead
//! one holds all deliveries up. So the more signs of life a node gives, the longer it is waited
//! for.

use super::World;
use std::collections::BTreeSet;
use std::time::Duration;
use warren_model::{NodeId, planted};

/// For the earlier leader, while its link brings nothing: its silence has led to the election.
const SILENT_LEADER_MAX: Duration = Duration::from_millis(400);
/// For nodes that are not linked: links that were cut for a moment need a while to carry again.
const UNLINKED_MAX: Duration = Duration::from_secs(2);
/// For nodes that are linked. A node that hangs loses its links before.
const LINKED_MAX: Duration = Duration::from_secs(6);

/// The nodes that a leader waits for.
#[derive(Debug)]
pub struct Gathering {
    missing: BTreeSet<NodeId>,
    earlier: Option<(NodeId, u64)>,
    began: Duration,
}

impl Gathering {
    /// `earlier`: the node that led before, with [`World::heard`] of it now. None if it is not
    /// linked, since then it may be this node that was cut off.
    pub fn new(
        mut missing: BTreeSet<NodeId>,
        earlier: Option<(NodeId, u64)>,
        began: Duration,
    ) -> Self {
        if planted!(GatherSkipped) {
            missing.clear();
        }
        Self {
            missing,
            earlier,
            began,
        }
    }

    pub(super) fn is_over(&self) -> bool {
        self.missing.is_empty()
    }

    pub(super) fn awaits(&self, node: NodeId) -> bool {
        self.missing.contains(&node)
    }

    pub(super) fn answered(&mut self, node: NodeId) {
        self.missing.remove(&node);
    }

    pub(super) fn next_moment(&self, now: Duration) -> Option<Duration> {
        let waits = [SILENT_LEADER_MAX, UNLINKED_MAX, LINKED_MAX].into_iter();
        let mut moments = waits.map(|wait| self.began + wait);
        (!self.is_over()).then(|| moments.find(|at| *at > now))?
    }

    /// Gives up on the nodes that have had their time.
    pub(super) fn give_up(&mut self, now: Duration, world: &dyn World) {
        let waited = now.saturating_sub(self.began);
        if waited < SILENT_LEADER_MAX || self.is_over() {
            return;
        }
        self.missing.retain(|node| match world.heard(*node) {
            None => waited < UNLINKED_MAX,
            Some(heard) => waited < LINKED_MAX && self.earlier != Some((*node, heard)),
        });
    }
}
