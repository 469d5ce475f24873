//! Keeps history samples at three resolutions: the older the period, the coarser its samples.
//!
//! A coarse sample summarizes the samples of one step. Its rates are averages, so that the area
//! under a rate still equals the number of messages. Its lengths are maximums, so that a short
//! backlog stays visible.
//!
//! Cost: 471 samples. A summary has at most [`BUSIEST`](super::BUSIEST) queues and as many virtual
//! hosts, so all summaries together take about 9 MB in a cluster that is that busy.

use super::{HistorySample, HistorySeries, NodeMetrics, PERIOD, QueueMetrics, TopObjects};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// The step and the span of each resolution, finest first.
const RESOLUTIONS: [(Duration, Duration); 3] = [
    (PERIOD, Duration::from_secs(10 * 60)),
    (Duration::from_secs(60), Duration::from_secs(60 * 60)),
    (
        Duration::from_secs(5 * 60),
        Duration::from_secs(24 * 60 * 60),
    ),
];

/// The samples of all resolutions.
pub(super) struct RetainedSamples([Resolution; RESOLUTIONS.len()]);

impl Default for RetainedSamples {
    fn default() -> Self {
        Self(RESOLUTIONS.map(|(step, span)| Resolution {
            step,
            span,
            finished: VecDeque::new(),
            current: Vec::new(),
        }))
    }
}

impl RetainedSamples {
    pub(super) fn push(&mut self, sample: Arc<HistorySample>) {
        for resolution in &mut self.0 {
            resolution.push(sample.clone());
        }
    }

    /// Returns the samples of the finest resolution.
    pub(super) fn recent(&self) -> Vec<Arc<HistorySample>> {
        self.0[0].finished.iter().cloned().collect()
    }

    /// Returns the finest series that covers `span`. Its last sample may cover less than a step.
    pub(super) fn covering(&self, span: Duration) -> Option<HistorySeries> {
        let resolution = self.0.iter().find(|resolution| resolution.span >= span)?;
        let finished = resolution.finished.iter().cloned();
        let samples = finished.chain(summarize(&resolution.current));
        Some(HistorySeries {
            step: resolution.step,
            samples: samples
                .filter(|sample| sample.at.elapsed() <= span + resolution.step)
                .collect(),
        })
    }
}

struct Resolution {
    step: Duration,
    span: Duration,
    finished: VecDeque<Arc<HistorySample>>,
    /// The original samples of the step in progress.
    current: Vec<Arc<HistorySample>>,
}

impl Resolution {
    fn push(&mut self, sample: Arc<HistorySample>) {
        self.current.push(sample);
        if PERIOD * (self.current.len() as u32) < self.step {
            return;
        }
        self.finished.extend(summarize(&self.current));
        self.current.clear();
        // Both ends of the span have a sample.
        if self.finished.len() as u64 > self.span.as_secs() / self.step.as_secs() + 1 {
            self.finished.pop_front();
        }
    }
}

/// Merges consecutive samples into one, which is partial if any of them is.
fn summarize(samples: &[Arc<HistorySample>]) -> Option<Arc<HistorySample>> {
    let last = samples.last()?;
    if samples.len() == 1 {
        return Some(last.clone());
    }
    let nodes: BTreeSet<_> = samples
        .iter()
        .flat_map(|sample| sample.nodes.keys())
        .collect();
    let of_node = |id| {
        merge(
            samples
                .iter()
                .filter_map(|sample| sample.nodes.get(id).copied()),
        )
    };
    let metrics_of = |id| {
        let all = samples
            .iter()
            .filter_map(|sample| sample.node_metrics.get(id));
        NodeMetrics::merge(&Vec::from_iter(all))
    };
    let node_metrics = nodes.iter().map(|id| (**id, metrics_of(*id))).collect();
    Some(Arc::new(HistorySample {
        at: last.at,
        partial: samples.iter().any(|sample| sample.partial),
        all: merge(samples.iter().map(|sample| sample.all)),
        vhosts: merge_objects(samples.iter().map(|sample| &sample.vhosts)),
        queues: merge_objects(samples.iter().map(|sample| &sample.queues)),
        nodes: nodes.into_iter().map(|id| (*id, of_node(id))).collect(),
        node_metrics,
        loads: Vec::new(),
    }))
}

/// Merges each object over the samples in which its metrics are known, and keeps the busiest.
fn merge_objects<'a, K: Ord + Clone + 'a>(
    samples: impl Iterator<Item = &'a TopObjects<K>> + Clone,
) -> TopObjects<K> {
    let keys: BTreeSet<&K> = samples.clone().flat_map(|top| top.busiest.keys()).collect();
    let of_object = |key| merge(samples.clone().filter_map(|top| top.get(key)));
    let mut merged = TopObjects::select(
        keys.into_iter()
            .map(|key| (key.clone(), of_object(key)))
            .collect(),
    );
    merged.is_truncated |= samples.clone().any(|top| top.is_truncated);
    merged
}

fn merge(all: impl Iterator<Item = QueueMetrics>) -> QueueMetrics {
    let (mut merged, mut count) = (QueueMetrics::default(), 0.0_f32);
    for metrics in all {
        count += 1.0;
        merged.publish += metrics.publish;
        merged.deliver += metrics.deliver;
        merged.ack += metrics.ack;
        merged.redeliver += metrics.redeliver;
        merged.outcomes = std::array::from_fn(|at| merged.outcomes[at] + metrics.outcomes[at]);
        merged.ready = merged.ready.max(metrics.ready);
        merged.unacked = merged.unacked.max(metrics.unacked);
        merged.consumers = metrics.consumers;
    }
    merged.publish /= count.max(1.0);
    merged.deliver /= count.max(1.0);
    merged.ack /= count.max(1.0);
    merged.redeliver /= count.max(1.0);
    merged.outcomes = merged.outcomes.map(|sum| sum / count.max(1.0));
    merged
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::history::BUSIEST;
    use tokio::time::Instant;

    const HOUR: Duration = Duration::from_secs(3600);

    /// Returns a sample in which only `queue` is active.
    fn sample(queue: u64, publish: f32, ready: u64) -> HistorySample {
        let mut sample = HistorySample::empty(Instant::now(), false);
        sample.all = QueueMetrics {
            publish,
            ready,
            ..QueueMetrics::default()
        };
        sample.queues.busiest.insert(queue, sample.all);
        sample
    }

    #[test]
    fn summary_has_average_rates_and_peak_lengths() {
        let mut retained = RetainedSamples::default();
        retained.push(Arc::new(sample(1, 120.0, 900)));
        for _ in 1..12 {
            retained.push(Arc::new(sample(2, 0.0, 5)));
        }
        retained.push(Arc::new(HistorySample::empty(Instant::now(), true)));
        let series = retained.covering(HOUR).unwrap();
        let [minute, in_progress] = &series.samples[..] else {
            panic!("{series:?}")
        };
        assert_eq!((minute.all.publish, minute.all.ready), (10.0, 900));
        assert_eq!(minute.queues.get(&1).unwrap().publish, 10.0);
        assert_eq!((minute.partial, in_progress.partial), (false, true));
        assert_eq!(
            in_progress.queues.get(&1),
            None,
            "a missing queue is not idle"
        );
    }

    #[test]
    fn two_days_of_new_queues_leave_one_day_in_bounded_memory() {
        let mut retained = RetainedSamples::default();
        let start = Instant::now();
        for number in 1..=2 * 24 * 720 {
            let mut sample = sample(2 * number, 1.0, 1);
            sample.at = start + PERIOD * number as u32;
            sample.queues.busiest.insert(2 * number + 1, sample.all);
            retained.push(Arc::new(sample));
        }
        let kept = retained
            .0
            .each_ref()
            .map(|resolution| resolution.finished.len());
        assert_eq!(kept, [121, 61, 289]);
        let day = retained.covering(24 * HOUR).unwrap().samples;
        assert_eq!(day[0].at, start + 24 * HOUR);
        assert!(
            day.iter()
                .all(|sample| sample.queues.busiest.len() == BUSIEST)
        );
        assert!(retained.covering(25 * HOUR).is_none());
    }
}
