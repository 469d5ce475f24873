//! [`LinkMonitor`], which distinguishes a broken link from a node that is down.
//!
//! A link is broken if this node lacks it, while a linked peer keeps reporting a link to the same
//! member. A link that fails in one direction times out on both sides, so it needs no special case.
//! A peer withdraws its report early if the member fell silent as soon as they were [linked](is_reportable).
//! The module does no I/O and reads no clock.

use crate::cluster::wire::NodeCondition;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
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

/// Whether a link of this age and silence shows other nodes that its peer is running.
///
/// The links of a node that dies time out together, so an older link may be reported until then. A new
/// one may belong to a restarted process that failed before it had dialled the others. It would outlast
/// their links to the previous process by more than `lost_link_grace`.
pub(in crate::health) fn is_reportable(age: Duration, silence: Duration, timing: &Timing) -> bool {
    silence < timing.keep_alive_overdue || age.saturating_sub(silence) >= timing.link_timeout
}

#[cfg(test)]
mod tests {
    use super::*;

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

    /// Node 4 restarts, and has a new link to node 2 for 350 ms when this node's old link times out.
    #[test]
    fn restarted_node_breaks_a_link_only_if_it_keeps_running() {
        let breaks_link = |runs_for_ms: u64| {
            let mut fixture = linked_to_2_3_and_4();
            let mut ages_ms = (350..runs_for_ms + 1500).step_by(250);
            ages_ms.any(|age_ms| {
                let [age, silence] =
                    [age_ms, age_ms.saturating_sub(runs_for_ms)].map(Duration::from_millis);
                let links: &[u64] = match is_reportable(age, silence, &Timing::default()) {
                    true => &[1, 3, 4],
                    false => &[1, 3],
                };
                fixture.after(250, &[(2, links), (3, &[1, 2])]).0 == [4]
            })
        };
        assert!(!breaks_link(30) && !breaks_link(700));
        assert!(breaks_link(5000));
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
