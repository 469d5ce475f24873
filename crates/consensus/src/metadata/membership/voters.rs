//! Selects the voters of the metadata group. The leader calls [`select_voters`] in each pass of its
//! duties, and changes the membership if the result differs from it.
//!
//! Invariants:
//! - The voters that are not drained form a majority, so all drained nodes can be stopped at once.
//! - If any selection keeps a quorum through the loss of any one zone, the result does. This takes
//!   precedence over the number of voters, while all of them are up.
//! - A selection is stable: equal candidates yield the current voters again.

use std::collections::BTreeSet;

use warren_model::NodeId;

/// Maximum number of voters. More would slow every commit and add little fault tolerance.
const VOTERS_MAX: usize = 5;

/// A member that votes, or is ready to.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate<'a> {
    pub(super) node: NodeId,
    /// A node without a zone is a zone of its own.
    pub(super) zone: Option<&'a str>,
    pub(super) is_draining: bool,
    pub(super) is_up: bool,
    pub(super) is_voter: bool,
    pub(super) is_leader: bool,
}

/// Returns the candidates that should vote.
pub(super) fn select_voters(candidates: &[Candidate<'_>]) -> BTreeSet<NodeId> {
    let all_drained = candidates.iter().all(|candidate| candidate.is_draining);
    let (mut drained, mut undrained): (Vec<_>, Vec<_>) = candidates
        .iter()
        .copied()
        .partition(|candidate| candidate.is_draining && !all_drained);
    let mut voters = Vec::new();
    while voters.len() < VOTERS_MAX
        && let Some(best) = take_best(&mut undrained, &voters)
    {
        voters.push(best);
    }
    let mut sizes = (1..=voters.len()).rev();
    // Fewer voters are worse while one of them is down: any further failure would end the quorum.
    let is_better = |voters: &[Candidate<'_>]| {
        survives_zone_loss(voters) && voters.iter().all(|voter| voter.is_up)
    };
    if !survives_zone_loss(&voters)
        && let Some(size) = sizes.find(|size| is_better(&voters[..*size]))
    {
        voters.truncate(size);
    }
    // One more voter does not raise the quorum of an even number. While it runs, the group
    // tolerates another failure, and stopping it costs nothing.
    if voters.len().is_multiple_of(2) {
        let tie_breaker = take_best(&mut drained, &voters);
        voters.extend(tie_breaker);
    }
    debug_assert!(
        all_drained || voters.iter().filter(|voter| voter.is_draining).count() * 2 < voters.len(),
        "the voters that are not drained must form a majority"
    );
    voters.iter().map(|voter| voter.node).collect()
}

/// Removes and returns a candidate from a zone that has the fewest `voters`.
fn take_best<'a>(
    candidates: &mut Vec<Candidate<'a>>,
    voters: &[Candidate<'a>],
) -> Option<Candidate<'a>> {
    let rank = |c: &Candidate<'_>| {
        let in_zone = voters_in_zone(c, voters);
        (in_zone, !c.is_leader, !c.is_up, !c.is_voter, c.node)
    };
    let best = (0..candidates.len()).min_by_key(|index| rank(&candidates[*index]))?;
    Some(candidates.swap_remove(best))
}

fn survives_zone_loss(voters: &[Candidate<'_>]) -> bool {
    voters
        .iter()
        .all(|voter| voters_in_zone(voter, voters) * 2 < voters.len())
}

fn voters_in_zone(of: &Candidate<'_>, voters: &[Candidate<'_>]) -> usize {
    let shares_zone = |voter: &&Candidate<'_>| {
        voter.node == of.node || of.zone.is_some() && voter.zone == of.zone
    };
    voters.iter().filter(shares_zone).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns one running candidate per letter, which names its zone, or none for `-`. The first
    /// five vote, and the first leads.
    fn candidates(zones: &str) -> Vec<Candidate<'_>> {
        let candidate = |index: usize| Candidate {
            node: NodeId(index as u64),
            zone: Some(&zones[index..=index]).filter(|zone| *zone != "-"),
            is_draining: false,
            is_up: true,
            is_voter: index < VOTERS_MAX,
            is_leader: index == 0,
        };
        (0..zones.len()).map(candidate).collect()
    }

    fn selected(candidates: &[Candidate<'_>]) -> Vec<u64> {
        let voters = select_voters(candidates).into_iter();
        voters.map(|node| node.0).collect()
    }

    #[test]
    fn voters_are_spread_over_zones() {
        for (zones, voters) in [
            ("-", &[0][..]),
            ("--", &[0, 1]),
            ("----", &[0, 1, 2, 3]),
            ("-------", &[0, 1, 2, 3, 4]),
            ("xxxxxxx", &[0, 1, 2, 3, 4]),
            ("xxxxyyy", &[0, 1, 2, 4, 5]),
            ("xxxyyzz", &[0, 1, 3, 4, 5]),
            ("xxxyz", &[0, 3, 4]),
            ("xxyz", &[0, 2, 3]),
        ] {
            assert_eq!(selected(&candidates(zones)), voters, "{zones}");
        }
    }

    #[test]
    fn learner_replaces_voter_that_is_down_unless_its_zone_would_lose_its_vote() {
        for (zones, voters) in [("------", [0, 1, 2, 3, 5]), ("xxyyzx", [0, 1, 2, 3, 4])] {
            let mut all = candidates(zones);
            all[4].is_up = false;
            assert_eq!(selected(&all), voters, "{zones}");
        }
    }

    #[test]
    fn all_nodes_vote_while_the_only_node_of_a_zone_is_down() {
        let mut all = candidates("xxxyz");
        all[4].is_up = false;
        assert_eq!(selected(&all), [0, 1, 2, 3, 4]);
    }

    #[test]
    fn drained_node_votes_only_as_tie_breaker() {
        for (zones, drained, voters) in [
            ("--", &[0][..], &[1][..]),
            ("---", &[2], &[0, 1, 2]),
            ("---", &[0, 2], &[1]),
            ("----", &[1], &[0, 2, 3]),
            ("-----", &[1, 2, 3], &[0, 1, 4]),
            ("--", &[0, 1], &[0, 1]),
        ] {
            let mut all = candidates(zones);
            for index in drained {
                all[*index].is_draining = true;
            }
            assert_eq!(selected(&all), voters, "{zones} {drained:?}");
        }
    }

    #[test]
    fn invariants_hold_for_clusters_of_up_to_six_nodes() {
        // Each node has one of three zones or none, and is drained or not.
        for (size, code) in
            (1..=6).flat_map(|n| (0..8_usize.pow(n)).step_by(5).map(move |c| (n, c)))
        {
            let digits: Vec<usize> = (0..size).map(|at| code / 8_usize.pow(at) % 8).collect();
            let zones: String = digits.iter().map(|d| ['x', 'y', 'z', '-'][d % 4]).collect();
            let mut all = candidates(&zones);
            for (candidate, digit) in all.iter_mut().zip(&digits) {
                candidate.is_draining = *digit >= 4;
            }
            let voters = select_voters(&all);
            for candidate in &mut all {
                candidate.is_voter = voters.contains(&candidate.node);
            }
            assert_eq!(select_voters(&all), voters, "{digits:?} is unstable");
            let undrained = || all.iter().filter(|c| !c.is_draining);
            if undrained().next().is_some() {
                let staying = undrained().filter(|c| c.is_voter).count();
                assert!(staying * 2 > voters.len(), "{digits:?}");
            }
            let distinct: BTreeSet<_> = undrained().map(|c| c.zone.ok_or(c.node)).collect();
            for lost in ["x", "y", "z"].into_iter().filter(|_| distinct.len() >= 3) {
                let left = all.iter().filter(|c| c.is_voter && c.zone != Some(lost));
                assert!(left.count() * 2 > voters.len(), "{digits:?} without {lost}");
            }
        }
    }
}
