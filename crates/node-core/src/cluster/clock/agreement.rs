//! Decides the cluster's time from one round of clock readings. The module does no I/O and reads no
//! clock.
//!
//! Every clock is represented by its offset from this node's monotonic clock, which does not depend
//! on when it was read. The first rule that applies decides:
//!
//! 1. If the wall clocks of a majority of the members agree, their time counts.
//! 2. Otherwise the time that a majority confirmed most recently counts, on whichever node.
//! 3. If no majority has ever agreed, a running node's time counts before a starting node's, and
//!    then the earliest, because a message that expires late is not lost. A clock that is
//!    evidently behind, because the last node to stop recorded a later time, comes last.

use super::recorded::TimeRecord;
use super::signed;
use std::cmp::Reverse;

/// Two clocks agree if they differ by no more than this, plus the error of their readings.
pub(super) const TOLERANCE_MS: i64 = 1000;
/// The start of 2026. A clock that shows an earlier time has been reset, as by a dead battery.
const PLAUSIBLE_TIME_MIN_MS: i64 = 1_767_225_600_000;
/// A clock may precede a recorded time by this much. A slight error must not favour a clock that is
/// far ahead.
const RECORDED_MARGIN_MS: i64 = 60_000;

/// A node's estimate of the cluster's time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Estimate {
    /// The cluster's time minus the monotonic time.
    pub(super) offset_ms: i64,
    /// Whether the wall clock agreed at the last comparison.
    follows_wall_clock: bool,
    pub(super) has_majority: bool,
    pub(super) is_settled: bool,
    /// The monotonic time at which a majority last agreed with this estimate.
    pub(super) confirmed_at_ms: Option<i64>,
}

/// The clocks of one peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeerReading {
    pub(super) wall_offset_ms: i64,
    /// The offset of the peer's estimate of the cluster's time.
    pub(super) cluster_offset_ms: i64,
    /// The greatest error of both offsets: half of the request's round trip.
    pub(super) error_ms: i64,
    pub(super) is_settled: bool,
    pub(super) confirmed_at_ms: Option<i64>,
    /// The last agreed time that the peer has recorded.
    pub(super) recorded: Option<TimeRecord>,
}

/// The input of one comparison.
#[derive(Debug)]
pub(super) struct Round<'a> {
    pub(super) monotonic_ms: i64,
    /// The offset of this node's wall clock.
    pub(super) wall_offset_ms: i64,
    /// The last agreed time that this node has recorded.
    pub(super) recorded: Option<TimeRecord>,
    pub(super) peers: &'a [PeerReading],
    /// The number of members, including this node and those that sent no reading. `None` until the
    /// node belongs to a cluster.
    pub(super) members: Option<usize>,
    /// Whether a starting node has waited long enough for further readings.
    pub(super) is_final: bool,
}

/// An offset with its greatest error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Measurement {
    offset_ms: i64,
    error_ms: i64,
}

impl Estimate {
    pub(super) fn at_start(wall_offset_ms: i64) -> Self {
        Self {
            offset_ms: wall_offset_ms,
            follows_wall_clock: true,
            has_majority: false,
            is_settled: false,
            confirmed_at_ms: None,
        }
    }

    /// Returns the offset of the cluster's time between comparisons. A wall clock that agrees is
    /// used directly, because it is more precise than a reading from a peer.
    #[inline]
    pub(super) fn current_offset_ms(&self, wall_offset_ms: i64) -> i64 {
        if self.follows_wall_clock && (wall_offset_ms - self.offset_ms).abs() <= TOLERANCE_MS {
            wall_offset_ms
        } else {
            self.offset_ms
        }
    }

    /// Returns the estimate after a comparison.
    pub(super) fn after(self, round: &Round<'_>) -> Self {
        let own = Measurement::exact(round.wall_offset_ms);
        match round.majority() {
            Some(agreed) => Self {
                offset_ms: agreed.nearest_to(self.offset_ms),
                follows_wall_clock: agreed == own,
                has_majority: true,
                is_settled: true,
                confirmed_at_ms: Some(round.monotonic_ms),
            },
            None => self.without_majority(round),
        }
    }

    fn without_majority(mut self, round: &Round<'_>) -> Self {
        let own_rank = (
            self.confirmed_at_ms,
            self.is_settled,
            round.is_plausible(self.offset_ms),
            Reverse(self.offset_ms),
        );
        let best = round.peers.iter().max_by_key(|peer| peer.rank(round));
        if let Some(peer) = best.filter(|peer| peer.rank(round) > own_rank) {
            if !peer.cluster().agrees(Measurement::exact(self.offset_ms)) {
                self.offset_ms = peer.cluster_offset_ms;
            }
            self.confirmed_at_ms = peer.confirmed_at_ms;
            self.is_settled |= peer.is_settled;
        }
        let own = Measurement::exact(round.wall_offset_ms);
        self.follows_wall_clock = own.agrees(Measurement::exact(self.offset_ms));
        // A wall clock that runs too fast never steps. It must not drag the estimate along once a
        // peer contradicts it.
        if self.follows_wall_clock && round.peers.iter().all(|peer| peer.wall().agrees(own)) {
            self.offset_ms = own.offset_ms;
        }
        self.has_majority = false;
        self.is_settled |= round.is_final;
        self
    }
}

impl Round<'_> {
    /// Returns a wall clock with which a majority agrees: this node's, or else the median one.
    fn majority(&self) -> Option<Measurement> {
        let (members, own) = (self.members?, Measurement::exact(self.wall_offset_ms));
        let all = || self.peers.iter().map(PeerReading::wall).chain([own]);
        let has_majority =
            |clock: &Measurement| all().filter(|other| clock.agrees(*other)).count() * 2 > members;
        if has_majority(&own) {
            return Some(own);
        }
        let mut agreed: Vec<Measurement> = all().filter(has_majority).collect();
        agreed.sort_unstable();
        agreed.get(agreed.len().saturating_sub(1) / 2).copied()
    }

    fn is_plausible(&self, offset_ms: i64) -> bool {
        let of_peers = self.peers.iter().filter_map(|peer| peer.recorded);
        // The newest record counts. A node that stopped before the others has an earlier time, or a
        // later one if it missed a correction of all clocks.
        let newest = of_peers
            .chain(self.recorded)
            .max_by_key(|record| (record.index, Reverse(record.time_ms)));
        let recorded_ms = newest.map_or(0, |record| signed(record.time_ms));
        self.monotonic_ms + offset_ms >= PLAUSIBLE_TIME_MIN_MS.max(recorded_ms - RECORDED_MARGIN_MS)
    }
}

impl PeerReading {
    fn wall(&self) -> Measurement {
        Measurement {
            offset_ms: self.wall_offset_ms,
            error_ms: self.error_ms,
        }
    }

    fn cluster(&self) -> Measurement {
        Measurement {
            offset_ms: self.cluster_offset_ms,
            error_ms: self.error_ms,
        }
    }

    /// Orders estimates by rules 2 and 3. The greatest counts.
    fn rank(&self, round: &Round<'_>) -> (Option<i64>, bool, bool, Reverse<i64>) {
        (
            self.confirmed_at_ms,
            self.is_settled,
            round.is_plausible(self.cluster_offset_ms),
            Reverse(self.cluster_offset_ms),
        )
    }
}

impl Measurement {
    fn exact(offset_ms: i64) -> Self {
        Self {
            offset_ms,
            error_ms: 0,
        }
    }

    fn agrees(self, other: Self) -> bool {
        (self.offset_ms - other.offset_ms).abs() <= TOLERANCE_MS + self.error_ms + other.error_ms
    }

    /// Returns the possible offset that is closest to `offset_ms`, so that network jitter does not
    /// move the time back and forth.
    fn nearest_to(self, offset_ms: i64) -> i64 {
        offset_ms.clamp(
            self.offset_ms - self.error_ms,
            self.offset_ms + self.error_ms,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;

    /// Nodes with one monotonic clock. The correct wall clock has the offset 0.
    struct Nodes {
        walls: Vec<i64>,
        estimates: Vec<Estimate>,
        recorded: Vec<Option<TimeRecord>>,
        monotonic_ms: i64,
    }

    impl Nodes {
        fn start(walls: &[i64]) -> Self {
            Self {
                walls: walls.to_vec(),
                estimates: walls.iter().copied().map(Estimate::at_start).collect(),
                recorded: vec![None; walls.len()],
                monotonic_ms: 0,
            }
        }

        /// Starts nodes with correct clocks, which have compared them.
        fn running(count: usize) -> Self {
            let mut nodes = Self::start(&vec![0; count]);
            nodes.compare_all();
            nodes
        }

        fn restart(&mut self, node: usize, wall: i64) {
            (self.walls[node], self.estimates[node]) = (wall, Estimate::at_start(wall));
        }

        fn record(&mut self, node: usize, time_ms: i64, index: u64) {
            let time_ms = time_ms.unsigned_abs();
            self.recorded[node] = Some(TimeRecord { time_ms, index });
        }

        fn time(&self, node: usize) -> i64 {
            self.estimates[node].current_offset_ms(self.walls[node])
        }

        fn compare(&mut self, node: usize, peers: &[usize], is_final: bool) -> i64 {
            self.monotonic_ms += 1000;
            let read = |peer: &usize| PeerReading {
                wall_offset_ms: self.walls[*peer],
                cluster_offset_ms: self.time(*peer),
                error_ms: 0,
                is_settled: self.estimates[*peer].is_settled,
                confirmed_at_ms: self.estimates[*peer].confirmed_at_ms,
                recorded: self.recorded[*peer],
            };
            let peers: Vec<_> = peers.iter().map(read).collect();
            self.estimates[node] = self.estimates[node].after(&Round {
                monotonic_ms: self.monotonic_ms,
                wall_offset_ms: self.walls[node],
                recorded: self.recorded[node],
                peers: &peers,
                members: Some(self.walls.len()),
                is_final,
            });
            self.time(node)
        }

        fn compare_all(&mut self) -> Vec<i64> {
            let all = 0..self.walls.len();
            let compare = |node| {
                let peers: Vec<usize> = all.clone().filter(|peer| *peer != node).collect();
                self.compare(node, &peers, true)
            };
            all.clone().map(compare).collect()
        }
    }

    #[test]
    fn step_counts_only_with_a_majority() {
        for (count, step) in (1..=7).flat_map(|count| [(count, 2 * HOUR), (count, -2 * HOUR)]) {
            let mut nodes = Nodes::running(count);
            for stepped in 1..=count {
                let before = nodes.time(stepped - 1);
                nodes.walls[stepped - 1] = step;
                assert_eq!(nodes.time(stepped - 1), before, "before the comparison");
                let expected = if stepped * 2 > count { step } else { 0 };
                assert_eq!(nodes.compare_all(), vec![expected; count]);
            }
        }
    }

    #[test]
    fn time_is_kept_while_all_clocks_differ() {
        let mut nodes = Nodes::running(3);
        nodes.walls = vec![HOUR, -HOUR, 2 * HOUR];
        assert_eq!(nodes.compare_all(), [0, 0, 0]);
        assert!(!nodes.estimates[0].has_majority);
    }

    #[test]
    fn members_without_readings_confirm_no_step() {
        let mut nodes = Nodes::start(&[0, 0, 0]);
        assert_eq!(nodes.compare(0, &[], true), 0);
        nodes.walls[0] = HOUR;
        assert_eq!(nodes.compare(0, &[], true), 0);
    }

    #[test]
    fn starting_node_takes_the_time_of_a_running_peer() {
        for wall in [HOUR, -HOUR] {
            let mut confirmed = Nodes::running(3);
            let mut unconfirmed = Nodes::start(&[0, 0, 0]);
            unconfirmed.compare(0, &[], true);
            for nodes in [&mut confirmed, &mut unconfirmed] {
                nodes.restart(1, wall);
                assert_eq!(nodes.compare(0, &[1], true), 0);
                assert_eq!(nodes.compare(1, &[0], false), 0);
                assert!(nodes.estimates[1].is_settled);
            }
        }
    }

    #[test]
    fn starting_nodes_that_disagree_wait_and_then_take_the_earlier_time() {
        let mut nodes = Nodes::start(&[HOUR, 0, 0]);
        assert_eq!(nodes.compare(0, &[1], false), 0);
        assert!(!nodes.estimates[0].is_settled);
        assert_eq!(nodes.compare(1, &[0], true), 0);
        assert!(nodes.estimates[1].is_settled);
    }

    #[test]
    fn starting_nodes_ignore_a_clock_that_was_reset() {
        let correct = PLAUSIBLE_TIME_MIN_MS + HOUR;
        let mut nodes = Nodes::start(&[0, correct, correct]);
        assert_eq!(nodes.compare(1, &[0], false), correct);
        assert_eq!(nodes.compare(0, &[1], true), correct);
    }

    #[test]
    fn starting_nodes_ignore_a_clock_before_the_time_that_either_has_recorded() {
        let correct = PLAUSIBLE_TIME_MIN_MS + 24 * HOUR;
        for (error, recorder) in [(-HOUR, 0), (-HOUR, 1), (HOUR, 0), (HOUR, 1)] {
            let mut nodes = Nodes::start(&[correct + error, correct]);
            // The recorded time may be slightly ahead of a correct clock.
            nodes.record(recorder, correct + 5000, 7);
            assert_eq!(nodes.compare_all(), [correct; 2]);
        }
    }

    #[test]
    fn time_recorded_before_a_correction_does_not_rule_out_the_correct_clock() {
        let correct = PLAUSIBLE_TIME_MIN_MS + 24 * HOUR;
        for index in [7, 8] {
            let mut nodes = Nodes::start(&[correct + 2 * HOUR, correct]);
            nodes.record(0, correct + 2 * HOUR, 7);
            nodes.record(1, correct, index);
            assert_eq!(nodes.compare_all(), [correct; 2]);
        }
    }

    #[test]
    fn clock_that_resumes_at_its_own_old_record_is_ignored() {
        let correct = PLAUSIBLE_TIME_MIN_MS + 24 * HOUR;
        let mut nodes = Nodes::start(&[correct - 3 * HOUR, correct]);
        nodes.record(0, correct - 3 * HOUR, 7);
        nodes.record(1, correct, 8);
        assert_eq!(nodes.compare_all(), [correct; 2]);
    }

    #[test]
    fn node_that_reaches_no_majority_learns_of_a_step_from_a_peer() {
        let mut nodes = Nodes::running(3);
        nodes.walls = vec![0, HOUR, HOUR];
        assert_eq!(nodes.compare(1, &[0, 2], true), HOUR);
        assert_eq!(nodes.compare(0, &[1], true), HOUR);
    }

    #[test]
    fn fast_clock_does_not_drag_the_time_along() {
        for count in [2, 3] {
            let mut nodes = Nodes::running(count);
            for _ in 0..100 {
                nodes.walls[0] += 300;
                let times = nodes.compare_all();
                assert!(times.iter().all(|ms| *ms <= 2 * TOLERANCE_MS), "{times:?}");
            }
        }
    }

    #[test]
    fn slow_response_is_no_disagreement() {
        let slow = PeerReading {
            wall_offset_ms: 1500,
            cluster_offset_ms: 1500,
            error_ms: 900,
            is_settled: true,
            confirmed_at_ms: Some(0),
            recorded: None,
        };
        let estimate = Estimate::at_start(0).after(&Round {
            monotonic_ms: 0,
            wall_offset_ms: 0,
            recorded: None,
            peers: &[slow, slow],
            members: Some(3),
            is_final: false,
        });
        assert_eq!(estimate.current_offset_ms(0), 0);
    }
}
