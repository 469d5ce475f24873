//! [`ClockSteps`], the difference between the cluster's time and the *queue time*, which never steps.
//! The module does no I/O and reads no clock.
//!
//! Queues store and compare only queue times, so a step of the clocks neither ages messages nor stops
//! their expiry. Both times are equal until the first step. Times that clients send or see are converted.
//!
//! The queue time continues from that of the running nodes. If none runs, it follows from the wall
//! clocks and the recorded steps, so that downtime counts. It never resumes before its recorded value.

use super::agreement::TOLERANCE_MS;
use super::recorded::TimeRecord;
use super::{TIME_MAX_MS, signed};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;

/// A smaller difference is drift: two clocks may be on opposite sides of the time that both agree with.
const STEP_MIN_MS: i64 = 2 * TOLERANCE_MS;
/// Beyond this number, the smallest step is merged into the next one.
const STEPS_MAX: usize = 16;

/// The steps of the cluster's time. Field names are part of the wire and storage formats.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClockSteps {
    /// The number of steps so far, including merged ones. It orders the lists of different nodes.
    count: u64,
    steps: Vec<Step>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Step {
    /// The queue time of the step.
    at_ms: u64,
    /// The cluster's time minus the queue time from then on.
    total_ms: i64,
}

/// One node's state in a round of comparison.
#[derive(Clone, Debug)]
pub(super) struct NodeSteps {
    pub(super) steps: ClockSteps,
    /// The node's view of the cluster's time before this round, if its clock had settled.
    pub(super) cluster_ms: Option<i64>,
    /// The greatest error of that reading.
    pub(super) error_ms: i64,
    pub(super) recorded: Option<TimeRecord>,
}

impl ClockSteps {
    /// Returns the steps that keep the queue time of `nodes` continuous, given that the cluster's time is
    /// now `cluster_ms`.
    pub(super) fn after(nodes: &[NodeSteps], cluster_ms: i64) -> Self {
        let mut running: Vec<(i64, &NodeSteps)> = nodes
            .iter()
            .filter_map(|node| Some((node.cluster_ms? - node.steps.total_ms(), node)))
            .collect();
        running.sort_by_key(|(queue_ms, _)| *queue_ms);
        // Of two times the later one counts, because a suspended machine loses time.
        let Some(&(queue_ms, median)) = running.get(running.len() / 2) else {
            return Self::after_downtime(nodes, cluster_ms);
        };
        let is_continuous = |steps: &&Self| {
            (cluster_ms - steps.total_ms() - queue_ms).abs() <= STEP_MIN_MS + median.error_ms
        };
        let known = running.iter().map(|(_, node)| &node.steps);
        match known.filter(is_continuous).max() {
            Some(steps) => steps.clone(),
            None => median.steps.with_step(queue_ms, cluster_ms),
        }
    }

    fn after_downtime(nodes: &[NodeSteps], cluster_ms: i64) -> Self {
        let newest = nodes
            .iter()
            .filter_map(|node| Some((&node.steps, node.recorded?)))
            .max_by_key(|(steps, record)| (steps.count, record.index, Reverse(record.time_ms)));
        let Some((steps, record)) = newest else {
            return Self::default();
        };
        let recorded_ms = signed(record.time_ms);
        let (downtime_ms, behind_ms) = (cluster_ms - recorded_ms, steps.last_steps_back_ms());
        // A clock that went back may have been corrected while the nodes were stopped. In doubt,
        // messages expire late.
        let may_be_corrected = behind_ms > 0 && downtime_ms >= behind_ms - STEP_MIN_MS;
        if may_be_corrected || downtime_ms < -STEP_MIN_MS {
            let elapsed_ms = (downtime_ms - behind_ms).max(0);
            return steps.with_step(recorded_ms - steps.total_ms() + elapsed_ms, cluster_ms);
        }
        steps.clone()
    }

    /// Returns how far the time has gone back since its last step forward.
    fn last_steps_back_ms(&self) -> i64 {
        let mut peak_ms = self.total_ms();
        for total_ms in self.steps.iter().rev().map(|step| step.total_ms).chain([0]) {
            if total_ms < peak_ms {
                break;
            }
            peak_ms = total_ms.min(signed(TIME_MAX_MS));
        }
        peak_ms - self.total_ms()
    }

    fn with_step(&self, queue_ms: i64, cluster_ms: i64) -> Self {
        let mut steps = self.steps.clone();
        if steps.len() >= STEPS_MAX {
            let before = |index: usize| index.checked_sub(1).map_or(0, |at| steps[at].total_ms);
            let size = |index: &usize| steps[*index].total_ms.abs_diff(before(*index));
            let smallest = (0..steps.len()).min_by_key(size);
            steps.remove(smallest.unwrap_or(0));
        }
        steps.push(Step {
            at_ms: queue_ms.max(0).unsigned_abs(),
            total_ms: cluster_ms - queue_ms,
        });
        let count = self.count.saturating_add(1);
        Self { count, steps }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Returns the cluster's time minus the queue time, at present.
    pub fn total_ms(&self) -> i64 {
        let total_ms = self.steps.last().map_or(0, |step| step.total_ms);
        total_ms.clamp(-signed(TIME_MAX_MS), signed(TIME_MAX_MS))
    }

    /// Returns the cluster's time as it was, or will be, at a queue time.
    #[inline]
    pub fn cluster_time_at(&self, queue_ms: u64) -> u64 {
        let step = self.steps.iter().rfind(|step| step.at_ms <= queue_ms);
        step.map_or(queue_ms, |step| shifted(queue_ms, step.total_ms))
    }

    /// Returns the earliest queue time at which the cluster's time had reached `cluster_ms`.
    pub(crate) fn first_queue_time_at(&self, cluster_ms: u64) -> u64 {
        let mut queue_ms = cluster_ms;
        for step in &self.steps {
            if queue_ms < step.at_ms {
                break;
            }
            queue_ms = shifted(cluster_ms, step.total_ms.saturating_neg()).max(step.at_ms);
        }
        queue_ms
    }
}

/// Adds `by_ms` to a time. 0 and `u64::MAX` stand for "no time" and "never", and do not change.
pub fn shifted(time_ms: u64, by_ms: i64) -> u64 {
    match time_ms {
        0 | u64::MAX => time_ms,
        _ => time_ms.saturating_add_signed(by_ms).max(1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;
    const NOW: i64 = 1000 * HOUR;

    fn stepped(by_ms: i64) -> ClockSteps {
        ClockSteps::default().with_step(NOW, NOW + by_ms)
    }

    fn running(steps: &ClockSteps, cluster_ms: i64) -> NodeSteps {
        NodeSteps {
            steps: steps.clone(),
            cluster_ms: Some(cluster_ms),
            error_ms: 0,
            recorded: None,
        }
    }

    fn stopped_at(steps: &ClockSteps, cluster_ms: i64) -> NodeSteps {
        let time_ms = cluster_ms.unsigned_abs();
        NodeSteps {
            cluster_ms: None,
            recorded: Some(TimeRecord { time_ms, index: 7 }),
            ..running(steps, 0)
        }
    }

    fn queue_time(nodes: &[NodeSteps], cluster_ms: i64) -> i64 {
        cluster_ms - ClockSteps::after(nodes, cluster_ms).total_ms()
    }

    #[test]
    fn queue_time_ignores_steps_and_follows_drift() {
        let nodes = [running(&ClockSteps::default(), NOW)];
        assert_eq!(queue_time(&nodes, NOW + HOUR), NOW);
        assert_eq!(queue_time(&nodes, NOW - HOUR), NOW);
        assert_eq!(queue_time(&nodes, NOW + 500), NOW + 500);
    }

    #[test]
    fn node_adopts_the_step_that_a_peer_has_added() {
        let (none, steps) = (ClockSteps::default(), stepped(HOUR + 3));
        for own in [running(&none, NOW), stopped_at(&none, NOW - HOUR)] {
            let nodes = [own, running(&steps, NOW + HOUR)];
            assert_eq!(ClockSteps::after(&nodes, NOW + HOUR), steps);
        }
    }

    #[test]
    fn resumed_machine_takes_the_queue_time_of_its_peer() {
        let none = ClockSteps::default();
        let nodes = [running(&none, NOW - HOUR), running(&none, NOW)];
        assert_eq!(ClockSteps::after(&nodes, NOW), none);
    }

    #[test]
    fn downtime_follows_the_wall_clock_but_is_never_negative() {
        let nodes = [
            stopped_at(&ClockSteps::default(), NOW - HOUR),
            stopped_at(&stepped(5 * HOUR), NOW + 5 * HOUR),
        ];
        assert_eq!(queue_time(&nodes, NOW + 6 * HOUR), NOW + HOUR);
        assert_eq!(queue_time(&nodes, NOW + 2 * HOUR), NOW);
    }

    #[test]
    fn correction_of_a_step_back_is_no_downtime() {
        let nodes = [stopped_at(&stepped(-2 * HOUR), NOW - 2 * HOUR)];
        assert_eq!(queue_time(&nodes, NOW + 9000), NOW + 9000);
        assert_eq!(queue_time(&nodes, NOW - 2 * HOUR + 9000), NOW + 9000);
    }

    #[test]
    fn earlier_timestamps_do_not_change_and_a_search_skips_none() {
        let (now, hour) = (NOW.unsigned_abs(), HOUR.unsigned_abs());
        let steps = stepped(-HOUR).with_step(NOW + 10, NOW + HOUR);
        let shown = [now - 1, now, now + 11].map(|at| steps.cluster_time_at(at));
        assert_eq!(shown, [now - 1, now - hour, now + hour + 1]);
        let found = [now - 1, now + 5, now + hour + 1].map(|at| steps.first_queue_time_at(at));
        assert_eq!(found, [now - 1, now + 10, now + 11]);
    }

    #[test]
    fn many_steps_keep_the_largest_and_the_total() {
        let step = |steps: ClockSteps, n| steps.with_step(NOW + n, NOW + n + HOUR + n * 3000);
        let steps = (1..=100).fold(stepped(HOUR), step);
        assert_eq!(steps.steps.len(), STEPS_MAX);
        assert_eq!(steps.steps[0].total_ms, HOUR);
        assert_eq!(steps.total_ms(), HOUR + 300_000);
    }
}
