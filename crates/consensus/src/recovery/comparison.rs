//! Decides whether a node's applied state differs from that of the other members of a group. The
//! routing table and the shards both use it. It does no I/O.
//!
//! An outvoted node quarantines its data, so these rules prevent a false verdict:
//! - Only states after one and the same log entry are compared. A member that lags, has restarted
//!   or has another history therefore gives no evidence.
//! - One checksum needs a majority of all members, including those that did not respond, and of
//!   both sets during a membership change.
//! - A single node never outvotes another.

use std::collections::BTreeMap;

use warren_model::NodeId;

/// The checksum of a group's applied state after one log entry.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct StateSample {
    /// The entry's index.
    pub index: u64,
    /// The entry's term.
    pub term: u64,
    /// The checksum of the state.
    pub checksum: u64,
}

/// The result of a [`StateComparison`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// No difference was found, but too few members could be compared.
    Unknown,
    /// A majority has this node's state.
    Agreed,
    /// Other members have another state.
    Differs(StateDifference),
}

/// A difference between this node's state and that of other members.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StateDifference {
    /// This node's state at the entry that was compared.
    pub own: StateSample,
    /// The members whose state differs, with their checksums.
    pub peers: BTreeMap<NodeId, u64>,
    /// Whether these members are a majority with one checksum. If not, it is unknown which state is
    /// correct.
    pub is_outvoted: bool,
}

impl StateDifference {
    /// Describes the evidence for a log line. `name` returns a node's name, if it is known.
    #[must_use]
    pub fn describe(&self, name: impl Fn(NodeId) -> Option<String>) -> String {
        let peers = self.peers.iter().map(|(node, checksum)| {
            let name = name(*node).unwrap_or_else(|| node.to_string());
            format!("{checksum:016x} on {name}")
        });
        format!(
            "at index {}, the checksum is {:016x} on this node, but {}",
            self.own.index,
            self.own.checksum,
            peers.collect::<Vec<_>>().join(", ")
        )
    }
}

/// The samples that one node has collected from the members of a group.
#[derive(Clone, Debug)]
pub struct StateComparison {
    me: NodeId,
    /// The sets of members, each of which must provide a majority.
    member_sets: Vec<Vec<NodeId>>,
    /// Each member's samples, newest first.
    samples: BTreeMap<NodeId, Vec<StateSample>>,
}

impl StateComparison {
    /// Starts a comparison of this node's samples, which must be sorted newest first.
    #[must_use]
    pub fn new(me: NodeId, own: Vec<StateSample>, member_sets: Vec<Vec<NodeId>>) -> Self {
        Self {
            me,
            member_sets,
            samples: BTreeMap::from([(me, own)]),
        }
    }

    /// Adds a peer's samples. Those of a node that is not a member are ignored.
    pub fn add(&mut self, peer: NodeId, samples: Vec<StateSample>) {
        if peer != self.me && self.member_sets.iter().any(|set| set.contains(&peer)) {
            self.samples.insert(peer, samples);
        }
    }

    /// Whether a majority has this node's newest sample. No further comparison is needed until its
    /// state changes.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        let newest = self.own().first();
        newest.is_some_and(|own| self.is_majority(&self.holders(own)))
    }

    /// Returns the verdict on the samples so far.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        let mut undecided = None;
        for own in self.own() {
            let checksums = self.checksums_at(own);
            let has_majority = |checksum: &u64| {
                let holders = self.holders(&StateSample {
                    checksum: *checksum,
                    ..*own
                });
                self.is_majority(&holders) && (*checksum == own.checksum || holders.len() > 1)
            };
            let majority = checksums.values().copied().find(has_majority);
            let difference = |is_outvoted, is_listed: &dyn Fn(u64) -> bool| {
                let mut peers = checksums.clone();
                peers.retain(|_, checksum| is_listed(*checksum));
                (!peers.is_empty()).then_some(StateDifference {
                    own: *own,
                    peers,
                    is_outvoted,
                })
            };
            match majority {
                // An earlier agreement says nothing about a later difference.
                Some(checksum) if checksum == own.checksum => {
                    return undecided.map_or(Verdict::Agreed, Verdict::Differs);
                }
                Some(checksum) => {
                    let outvoted = difference(true, &|other| other == checksum);
                    return outvoted.map_or(Verdict::Unknown, Verdict::Differs);
                }
                None if undecided.is_none() => {
                    undecided = difference(false, &|other| other != own.checksum);
                }
                None => {}
            }
        }
        undecided.map_or(Verdict::Unknown, Verdict::Differs)
    }

    fn own(&self) -> &[StateSample] {
        self.samples.get(&self.me).map_or(&[], Vec::as_slice)
    }

    /// Returns each member's checksum after the entry of `at`, if it has sent one.
    fn checksums_at(&self, at: &StateSample) -> BTreeMap<NodeId, u64> {
        let is_comparable = |other: &&StateSample| (other.index, other.term) == (at.index, at.term);
        let found = self.samples.iter().filter_map(|(node, samples)| {
            Some((*node, samples.iter().find(is_comparable)?.checksum))
        });
        found.collect()
    }

    fn holders(&self, sample: &StateSample) -> Vec<NodeId> {
        let mut checksums = self.checksums_at(sample);
        checksums.retain(|_, checksum| *checksum == sample.checksum);
        checksums.into_keys().collect()
    }

    fn is_majority(&self, nodes: &[NodeId]) -> bool {
        let is_majority_of = |set: &Vec<NodeId>| {
            set.iter().filter(|node| nodes.contains(node)).count() > set.len() / 2
        };
        !self.member_sets.is_empty() && self.member_sets.iter().all(is_majority_of)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Samples as index and checksum, all in term 1.
    type Samples = &'static [(u64, u64)];

    fn samples(samples: Samples) -> Vec<StateSample> {
        let sample = |&(index, checksum): &(u64, u64)| StateSample {
            index,
            term: 1,
            checksum,
        };
        samples.iter().map(sample).collect()
    }

    /// Returns node 1's comparison, in which the nodes from 2 on have sent `peers`.
    fn compare(sets: &[&[u64]], own: Samples, peers: &[Samples]) -> StateComparison {
        let set = |set: &&[u64]| set.iter().copied().map(NodeId).collect();
        let sets = sets.iter().map(set).collect();
        let mut comparison = StateComparison::new(NodeId(1), samples(own), sets);
        for (node, peer) in (2..).zip(peers) {
            comparison.add(NodeId(node), samples(peer));
        }
        comparison
    }

    fn verdict(sets: &[&[u64]], own: Samples, peers: &[Samples]) -> &'static str {
        match compare(sets, own, peers).verdict() {
            Verdict::Unknown => "unknown",
            Verdict::Agreed => "agreed",
            Verdict::Differs(difference) if difference.is_outvoted => "outvoted",
            Verdict::Differs(_) => "undecided",
        }
    }

    const THREE: &[&[u64]] = &[&[1, 2, 3]];
    const A: Samples = &[(9, 100)];
    const B: Samples = &[(9, 200)];
    const C: Samples = &[(9, 300)];

    #[test]
    fn only_majority_with_one_checksum_outvotes() {
        assert_eq!(verdict(THREE, A, &[B, B]), "outvoted");
        assert_eq!(verdict(THREE, A, &[A, B]), "agreed");
        assert_eq!(verdict(THREE, A, &[B, C]), "undecided");
        assert_eq!(verdict(THREE, A, &[B]), "undecided");
        assert_eq!(verdict(THREE, A, &[]), "unknown");
        assert_eq!(verdict(&[&[1]], A, &[]), "agreed");
        assert_eq!(verdict(&[&[1, 2]], A, &[B]), "undecided");
        assert_eq!(verdict(&[&[1, 2, 3, 4]], A, &[A, B, B]), "undecided");
        assert_eq!(verdict(&[&[1, 2, 3, 4, 5]], A, &[B, B]), "undecided");
        assert_eq!(verdict(&[&[1, 2, 3, 4, 5]], A, &[B, B, A, B]), "outvoted");
    }

    #[test]
    fn single_voter_former_members_and_half_of_joint_membership_outvote_no_node() {
        assert_eq!(verdict(&[&[2]], A, &[B]), "undecided");
        assert_eq!(verdict(&[&[1]], A, &[B, B]), "agreed");
        assert_eq!(verdict(&[&[1, 2, 3], &[1, 4, 5]], A, &[B, B]), "undecided");
        assert_eq!(verdict(&[], A, &[B, B]), "unknown");
    }

    #[test]
    fn states_after_different_entries_are_not_compared() {
        assert_eq!(verdict(THREE, A, &[&[(8, 200)], &[(8, 200)]]), "unknown");
        let mut comparison = compare(THREE, A, &[]);
        for peer in [2, 3].map(NodeId) {
            let other_history = StateSample {
                term: 2,
                ..samples(B)[0]
            };
            comparison.add(peer, vec![other_history]);
        }
        assert_eq!(comparison.verdict(), Verdict::Unknown);
    }

    #[test]
    fn newest_entry_with_majority_decides() {
        let own = &[(9, 100), (4, 50)];
        let (same, other): (Samples, Samples) = (&[(7, 1), (4, 50)], &[(7, 1), (4, 60)]);
        assert_eq!(verdict(THREE, own, &[other, other]), "outvoted");
        assert_eq!(verdict(THREE, own, &[same, other]), "agreed");
        assert!(!compare(THREE, own, &[same, same]).is_settled());
        assert!(compare(THREE, own, &[own]).is_settled());
        // The states have become equal again.
        assert_eq!(
            verdict(THREE, own, &[&[(9, 100), (4, 60)], other]),
            "agreed"
        );
        assert_eq!(
            verdict(THREE, own, &[&[(9, 200), (4, 50)], same]),
            "undecided"
        );
    }
}
