//! Chooses the next leader, for every transfer in every Raft group.
//!
//! A leader describes the other voters as [`Candidate`]s. The [`TransferReason`] decides which of them
//! are good enough, and one ranking picks the best. The module does no I/O and reads no clock.
//!
//! The ranking prefers, in this order, a voter that responds, has caught up, reports the mildest fault, has
//! a working disk, is the placement's next choice, and has the longest log. A voter whose disk hangs is
//! never chosen. A leader that fails names no successor. The first voter to stand for election then wins, if its
//! log is as new as a majority's. A shard's preferred leader asks for the leadership once it has caught up.

use warren_model::NodeId;

/// Why a leader gives up its leadership. The less it can stay, the less it demands of a successor.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TransferReason {
    /// The preferred leader has asked for the shard.
    Requested,
    /// One of the leader's links is broken, or keeps losing packets.
    BrokenLink,
    /// The leader's replica is about to move to another node.
    ReplicaMove,
    /// The leader's data is corrupt, its disk is full, or its routing table lags.
    Evacuation,
    /// The leader's disk hangs.
    HungDisk,
    /// The leader is stopping or leaving the group. The alternative is an election among the same
    /// voters, so even one that refuses leadership is a last resort.
    Leaving,
    /// The term is fenced, so the group commits nothing until it has a new leader.
    Fenced,
}

/// Whether a peer would keep a leadership, according to its reports. Ordered from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Fitness {
    /// The peer's disk hangs, so it could not persist its election.
    HungDisk,
    /// The peer is stopping, has a stalled thread or a full disk, or its data is corrupt or rolled back.
    Refusing,
    /// The peer has no routing lease while another has one, so its routing table may lag.
    Behind,
    /// The peer reports a broken link.
    BrokenLink,
    /// The peer has sent no report, or is not yet linked to every running node.
    Unconfirmed,
    /// The peer has no fault, but no peer has a routing lease.
    AwaitingLease,
    /// The peer has no fault and routes.
    Fit,
}

/// How recently a voter has responded to its leader. Ordered from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Contact {
    /// The voter may be down.
    Silent,
    /// The voter has missed several responses.
    Late,
    /// The voter is running, but its link may be too slow for a leader.
    Recent,
    /// The voter responds fast enough to hold a leader lease.
    Prompt,
}

/// A voter other than the leader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate {
    pub(crate) node: NodeId,
    pub(crate) contact: Contact,
    /// Whether the voter lacks only entries that are in flight.
    pub(crate) has_caught_up: bool,
    pub(crate) fitness: Fitness,
    /// Whether the voter's disk is known to be better than a hung one.
    pub(crate) has_working_disk: bool,
    /// Whether the placement wants the voter to lead, which saves a second transfer.
    pub(crate) is_preferred: bool,
    /// The last index that the voter has stored.
    pub(crate) matched: Option<u64>,
}

/// Returns the best candidate that is good enough for `reason`.
pub(crate) fn choose_successor(
    reason: TransferReason,
    candidates: impl IntoIterator<Item = Candidate>,
) -> Option<NodeId> {
    let eligible = candidates
        .into_iter()
        .filter(|candidate| candidate.is_eligible(reason));
    eligible.max_by_key(Candidate::rank).map(|best| best.node)
}

impl Candidate {
    fn is_eligible(&self, reason: TransferReason) -> bool {
        let (contact_min, fitness_min) = match reason {
            TransferReason::Requested => (Contact::Prompt, Fitness::Unconfirmed),
            TransferReason::BrokenLink => (Contact::Prompt, Fitness::AwaitingLease),
            TransferReason::ReplicaMove => (Contact::Late, Fitness::Unconfirmed),
            TransferReason::Evacuation => (Contact::Late, Fitness::BrokenLink),
            TransferReason::HungDisk => (Contact::Recent, Fitness::Behind),
            TransferReason::Leaving => (Contact::Late, Fitness::Refusing),
            TransferReason::Fenced => (Contact::Silent, Fitness::Refusing),
        };
        self.contact >= contact_min
            && self.fitness >= fitness_min
            && (self.has_caught_up || reason == TransferReason::Fenced)
            && (self.has_working_disk || reason != TransferReason::HungDisk)
    }

    /// Compares first whether the voter can win the election, and then whether it will stay leader.
    fn rank(&self) -> impl Ord + use<> {
        let can_win = (self.contact >= Contact::Recent, self.has_caught_up);
        let will_stay = (self.fitness, self.has_working_disk, self.is_preferred);
        (can_win, will_stay, self.matched, self.node)
    }
}

#[cfg(test)]
mod tests {
    use super::TransferReason::*;
    use super::*;

    type Flaw = fn(&mut Candidate);

    const REASONS: [TransferReason; 7] = [
        Requested,
        BrokenLink,
        ReplicaMove,
        Evacuation,
        HungDisk,
        Leaving,
        Fenced,
    ];

    /// Flaws from the mildest to the worst, with an `x` for each of [`REASONS`] that tolerates them.
    const FLAWS: [(&str, Flaw); 12] = [
        ("xxxxxxx", |_| {}),
        ("xxxxxxx", |c| c.matched = Some(99)),
        ("xxxxxxx", |c| c.is_preferred = false),
        ("xxxx-xx", |c| c.has_working_disk = false),
        ("xxxxxxx", |c| c.fitness = Fitness::AwaitingLease),
        ("x-xxxxx", |c| c.fitness = Fitness::Unconfirmed),
        ("---xxxx", |c| c.fitness = Fitness::BrokenLink),
        ("----xxx", |c| c.fitness = Fitness::Behind),
        ("-----xx", |c| c.fitness = Fitness::Refusing),
        ("------x", |c| c.has_caught_up = false),
        ("--xx-xx", |c| c.contact = Contact::Late),
        ("-------", |c| c.fitness = Fitness::HungDisk),
    ];

    fn candidate(node: u64, flaw: Flaw) -> Candidate {
        let mut candidate = Candidate {
            node: NodeId(node),
            contact: Contact::Prompt,
            has_caught_up: true,
            fitness: Fitness::Fit,
            has_working_disk: true,
            is_preferred: true,
            matched: Some(100),
        };
        flaw(&mut candidate);
        candidate
    }

    #[test]
    fn each_reason_tolerates_only_its_flaws() {
        let contacts: [(&str, Flaw); 2] = [
            ("--xxxxx", |c| c.contact = Contact::Recent),
            ("------x", |c| c.contact = Contact::Silent),
        ];
        for (expected, flaw) in FLAWS.into_iter().chain(contacts) {
            let only = candidate(1, flaw);
            let mark = |reason| choose_successor(reason, [only]).map_or('-', |_| 'x');
            assert_eq!(String::from_iter(REASONS.map(mark)), expected, "{only:?}");
        }
    }

    #[test]
    fn milder_flaw_wins_for_every_reason() {
        for (index, (_, milder)) in FLAWS.into_iter().enumerate() {
            for (_, worse) in &FLAWS[index + 1..] {
                let pair = [candidate(1, milder), candidate(2, *worse)];
                for reason in REASONS.into_iter().filter(|r| pair[0].is_eligible(*r)) {
                    let chosen = choose_successor(reason, pair);
                    assert_eq!(chosen, Some(NodeId(1)), "{reason:?}: {pair:?}");
                }
            }
        }
    }
}
