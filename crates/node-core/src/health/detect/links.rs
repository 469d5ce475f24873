//! [`LinkMonitor`], which distinguishes a broken link from a node that is down.
//!
//! A link is broken if this node lacks it, while a linked peer keeps reporting a link to the same
//! member. A link that fails in one direction times out on both sides, so it needs no special case.
//! The module does no I/O and reads no clock.

use crate::cluster::wire::NodeCondition;
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;
use warren_consensus::DiskState;
use warren_model::NodeId;
use warren_transport::Timing;

/// Follows this node's links to the other members.
#[derive(Debug, Default)]
pub(in crate::health) struct LinkMonitor {
    /// Members that no node reaches have no entry.
    members: BTreeMap<NodeId, Reachability>,
}

#[derive(Clone, Copy, Debug)]
enum Reachability {
    Linked,
    Indirect { broken_from: Instant },
}

/// This node's links, compared with those of its peers.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::health) struct LinkView {
    /// The members that only peers reach.
    pub(in crate::health) indirect: BTreeSet<NodeId>,
    /// Those of them for which that has lasted.
    pub(in crate::health) broken: BTreeSet<NodeId>,
    /// The peers that are able to lead, and are linked to every member that is known to run.
    pub(in crate::health) fully_linked: Vec<NodeId>,
}

impl LinkMonitor {
    /// Compares this node's links to the other `members` with the reports of its linked `peers`.
    pub(in crate::health) fn examine(
        &mut self,
        members: &[NodeId],
        linked: &[NodeId],
        peers: &BTreeMap<NodeId, NodeCondition>,
        timing: &Timing,
        now: Instant,
    ) -> LinkView {
        let before = std::mem::take(&mut self.members);
        let mut view = LinkView::default();
        for &member in members {
            if linked.contains(&member) {
                self.members.insert(member, Reachability::Linked);
            } else if peers.values().any(|peer| peer.linked.contains(&member)) {
                let broken_from = match before.get(&member) {
                    Some(Reachability::Indirect { broken_from }) => *broken_from,
                    Some(Reachability::Linked) => now + timing.lost_link_grace,
                    None => now + timing.new_link_grace,
                };
                self.members
                    .insert(member, Reachability::Indirect { broken_from });
                view.indirect.insert(member);
                view.broken.extend((now >= broken_from).then_some(member));
            }
        }
        for (id, peer) in peers {
            let mut running = self.members.keys();
            if peer.accepts_leadership
                && peer.disk != DiskState::Hung
                && !peer.has_broken_link
                && running.all(|node| node == id || peer.linked.contains(node))
            {
                view.fully_linked.push(*id);
            }
        }
        view
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    /// Node 1's monitor in a cluster of five.
    struct Fixture(LinkMonitor, Instant);

    impl Fixture {
        /// Advances the time, and examines links to the given peers, each with its own links.
        fn after(&mut self, millis: u64, peers: &[(u64, &[u64])]) -> (Vec<u64>, Vec<u64>) {
            self.1 += Duration::from_millis(millis);
            let condition = |linked: &[u64]| NodeCondition {
                linked: linked.iter().copied().map(NodeId).collect(),
                accepts_leadership: true,
                ..NodeCondition::default()
            };
            let peers = peers.iter().map(|(id, to)| (NodeId(*id), condition(to)));
            let peers: BTreeMap<_, _> = peers.collect();
            let linked: Vec<NodeId> = peers.keys().copied().collect();
            let members = [2, 3, 4, 5].map(NodeId);
            let view = self
                .0
                .examine(&members, &linked, &peers, &Timing::default(), self.1);
            (
                view.broken.iter().map(|node| node.0).collect(),
                view.fully_linked.iter().map(|node| node.0).collect(),
            )
        }
    }

    fn linked_to_2_3_and_4() -> Fixture {
        let mut fixture = Fixture(LinkMonitor::default(), Instant::now());
        fixture.after(0, &[(2, &[1, 3, 4]), (3, &[1, 2, 4]), (4, &[1, 2, 3])]);
        fixture
    }

    #[test]
    fn lost_link_is_broken_once_peers_have_kept_theirs() {
        let mut fixture = linked_to_2_3_and_4();
        let cut: [(u64, &[u64]); 2] = [(2, &[1, 3, 4]), (3, &[1, 2])];
        assert_eq!(fixture.after(250, &cut), (vec![], vec![2]));
        assert_eq!(fixture.after(1000, &cut), (vec![4], vec![2]));
    }

    #[test]
    fn death_and_return_of_a_node_break_no_link() {
        let mut fixture = linked_to_2_3_and_4();
        let only_2_reaches_4: [(u64, &[u64]); 2] = [(2, &[1, 3, 4]), (3, &[1, 2])];
        assert_eq!(fixture.after(250, &only_2_reaches_4).0, [0; 0]);
        assert_eq!(fixture.after(2000, &[(2, &[1, 3]), (3, &[1, 2])]).0, [0; 0]);
        assert_eq!(fixture.after(250, &only_2_reaches_4).0, [0; 0]);
        assert_eq!(fixture.after(4000, &only_2_reaches_4).0, [0; 0]);
        assert_eq!(fixture.after(1000, &only_2_reaches_4).0, [4]);
    }
}
