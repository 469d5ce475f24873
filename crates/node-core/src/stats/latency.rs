//! Lock-free latency histograms, used for commit latency metrics.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Upper bounds of the buckets, in microseconds.
const BOUNDS: [u64; 13] = [
    250, 500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000, 100_000, 200_000, 500_000, 1_000_000,
    5_000_000,
];

/// A latency histogram with fixed buckets.
#[derive(Debug, Default)]
pub struct Histogram {
    /// The last bucket counts samples above the highest bound.
    buckets: [AtomicU64; BOUNDS.len() + 1],
    sum_micros: AtomicU64,
    last_micros: AtomicU64,
}

/// A snapshot of a latency histogram.
#[derive(Clone, Debug, PartialEq)]
pub struct Latency {
    /// Each bucket's upper bound in seconds, with its cumulative count.
    pub buckets: Vec<(f64, u64)>,
    /// Number of samples.
    pub count: u64,
    /// Sum of all samples, in seconds.
    pub sum: f64,
    /// The most recent sample in seconds, or 0.
    pub last: f64,
}

impl Histogram {
    pub fn add(&self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let at = BOUNDS.partition_point(|bound| *bound < micros);
        self.buckets[at].fetch_add(1, Ordering::Relaxed);
        self.sum_micros.fetch_add(micros, Ordering::Relaxed);
        self.last_micros.store(micros, Ordering::Relaxed);
    }

    pub(crate) fn read(&self) -> Latency {
        let sum = self.sum_micros.load(Ordering::Relaxed);
        let mut count = 0;
        let mut buckets = Vec::with_capacity(BOUNDS.len());
        for (at, bucket) in self.buckets.iter().enumerate() {
            count += bucket.load(Ordering::Relaxed);
            if let Some(bound) = BOUNDS.get(at) {
                buckets.push((*bound as f64 / 1e6, count));
            }
        }
        let sum = sum as f64 / 1e6;
        Latency {
            buckets,
            count,
            sum,
            last: self.last_micros.load(Ordering::Relaxed) as f64 / 1e6,
        }
    }
}

/// Time from proposal until commit, including application where the proposer waits for it.
#[derive(Debug, Default)]
pub struct CommitLatency {
    /// Metadata changes requested by clients, until every routing node has applied them.
    pub(crate) metadata: Histogram,
    /// Entries of the shards that this node leads, until it has applied them.
    pub shards: Histogram,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_cumulative_with_inclusive_bounds() {
        let histogram = Histogram::default();
        for micros in [0, 250, 251, 1_999, 2_000, 9_000_000] {
            histogram.add(Duration::from_micros(micros));
        }
        let shown = histogram.read();
        let at = |seconds: f64| {
            shown
                .buckets
                .iter()
                .find(|(bound, _)| *bound == seconds)
                .unwrap()
                .1
        };
        assert_eq!(
            [at(0.00025), at(0.0005), at(0.001), at(0.002), at(5.0)],
            [2, 3, 3, 5, 5]
        );
        assert_eq!(shown.count, 6);
        assert!((shown.sum - 9.0045).abs() < 1e-9, "{}", shown.sum);
    }
}
