//! Builds the `samples`, `avg` and `avg_rate` fields that RabbitMQ adds to a `*_details` object if
//! a request names a range, such as `lengths_age=60&lengths_incr=5`.
//!
//! Warren keeps no time series for most objects. Instead, a node remembers the values that it has
//! reported to such requests, and interpolates between them. A monitoring tool that polls an object
//! therefore gets exact averages over its polling interval from the second request on.
//!
//! Cost: at most `SERIES_MAX` series of 16 bytes per `Observation`, about 20 MB in total.

use parking_lot::Mutex;
use serde_json::{Map, Value, json};
use std::collections::HashMap;
use std::sync::Arc;

/// How long observations are kept.
pub(crate) const RETENTION_SECONDS: u64 = 600;
const RETENTION_MS: u64 = RETENTION_SECONDS * 1000;
/// Minimum interval between two stored observations of a series.
const PERIOD_MS: u64 = 5000;
/// Maximum number of series. Further series are reported as if requested for the first time.
const SERIES_MAX: usize = 10_000;
/// Maximum number of intervals in a range, as in RabbitMQ.
const INTERVALS_MAX: u64 = 500;

/// The value of a counter or length at a Unix time.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Observation {
    pub(crate) at_ms: u64,
    pub(crate) value: f64,
}

/// The samples that a request asks for: one every `step_ms` over the last `age_ms`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SampleRange {
    age_ms: u64,
    step_ms: u64,
}

impl SampleRange {
    /// Returns `None` unless both values are positive and give at most `INTERVALS_MAX` intervals.
    pub(crate) fn from_seconds(age: i64, step: i64) -> Option<Self> {
        let to_ms = |seconds| u64::try_from(seconds).ok()?.checked_mul(1000);
        let (age_ms, step_ms) = (to_ms(age)?, to_ms(step)?);
        let is_valid = age_ms > 0 && age_ms.checked_div(step_ms)? <= INTERVALS_MAX;
        is_valid.then_some(Self { age_ms, step_ms })
    }

    /// Resamples `series`, which is ordered by time, and returns the newest sample first. Times
    /// before the start of the series are omitted, so the last step may be shorter.
    pub(crate) fn resample(self, series: &[Observation]) -> Vec<Observation> {
        let (Some(first), Some(last)) = (series.first(), series.last()) else {
            return Vec::new();
        };
        let start_ms = last.at_ms.saturating_sub(self.age_ms).max(first.at_ms);
        let times = std::iter::successors(Some(last.at_ms), |at_ms| {
            (*at_ms > start_ms).then(|| at_ms.saturating_sub(self.step_ms).max(start_ms))
        });
        times.map(|at_ms| interpolate(series, at_ms)).collect()
    }
}

/// Returns the value at a time that lies within `series`.
fn interpolate(series: &[Observation], at_ms: u64) -> Observation {
    let next = series.partition_point(|observation| observation.at_ms < at_ms);
    let (before, after) = (series[next.saturating_sub(1)], series[next]);
    let share = (after.at_ms - at_ms) as f64 / (after.at_ms - before.at_ms).max(1) as f64;
    let value = after.value - (after.value - before.value) * share;
    Observation { at_ms, value }
}

/// Adds the averages of `samples` (newest first) to `details`, and the samples themselves. If
/// `ends_only` is set, only the newest and the oldest sample are listed.
pub(crate) fn put_samples(
    details: &mut Map<String, Value>,
    samples: &[Observation],
    ends_only: bool,
) {
    let (Some(newest), Some(oldest)) = (samples.first(), samples.last()) else {
        return;
    };
    let seconds = (newest.at_ms - oldest.at_ms).max(1) as f64 / 1000.0;
    let sum: f64 = samples.iter().map(|sample| sample.value).sum();
    let step = if ends_only { samples.len() - 1 } else { 1 };
    let listed = samples
        .iter()
        .step_by(step.max(1))
        .map(|sample| json!({"sample": sample.value.round() as u64, "timestamp": sample.at_ms}));
    details.insert("samples".into(), listed.collect());
    details.insert("avg".into(), json!(sum / samples.len() as f64));
    let avg_rate = (newest.value - oldest.value) / seconds;
    details.insert("avg_rate".into(), json!(avg_rate));
}

/// The values that this node has reported to requests for samples.
#[derive(Clone, Default)]
pub(crate) struct SampleStore(Arc<Mutex<StoredSeries>>);

#[derive(Default)]
struct StoredSeries {
    by_key: HashMap<String, Vec<Observation>>,
    swept_ms: u64,
}

impl SampleStore {
    /// Records `now` and returns the series that ends with it. A series without an earlier
    /// observation starts with the value that `rate`, the recent change per second, implies.
    pub(crate) fn record(
        &self,
        key: String,
        now: Observation,
        rate: f64,
        is_counter: bool,
    ) -> Vec<Observation> {
        let mut stored = self.0.lock();
        stored.sweep(now.at_ms);
        let mut series = stored.by_key.remove(&key).unwrap_or_default();
        // A counter starts again when its queue gets a new leader or its node restarts.
        if is_counter && series.last().is_some_and(|last| last.value > now.value) {
            series.clear();
        }
        series.retain(|old| old.at_ms < now.at_ms && now.at_ms - old.at_ms <= RETENTION_MS);
        if series.is_empty() {
            series.push(Observation {
                at_ms: now.at_ms.saturating_sub(PERIOD_MS),
                value: (now.value - rate * PERIOD_MS as f64 / 1000.0).max(0.0),
            });
        }
        let mut reported = series.clone();
        reported.push(now);
        if series
            .last()
            .is_some_and(|last| now.at_ms - last.at_ms >= PERIOD_MS)
        {
            series.push(now);
        }
        if stored.by_key.len() < SERIES_MAX {
            stored.by_key.insert(key, series);
        }
        reported
    }
}

impl StoredSeries {
    /// Periodically drops the series that are no longer requested.
    fn sweep(&mut self, now_ms: u64) {
        if now_ms.abs_diff(self.swept_ms) >= RETENTION_MS / 10 {
            self.swept_ms = now_ms;
            let is_recent = |last: &Observation| now_ms.abs_diff(last.at_ms) <= RETENTION_MS;
            self.by_key
                .retain(|_, series| series.last().is_some_and(is_recent));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn poll(store: &SampleStore, second: u64, value: f64, rate: f64) -> Value {
        let at_ms = second * 1000;
        let series = store.record("publish".into(), Observation { at_ms, value }, rate, true);
        let samples = SampleRange::from_seconds(60, 30).unwrap().resample(&series);
        let mut details = Map::new();
        put_samples(&mut details, &samples, false);
        details.into()
    }

    #[test]
    fn averages_cover_earlier_polls_until_counter_restarts() {
        let store = SampleStore::default();
        let sample = |sample: u64, at: u64| json!({"sample": sample, "timestamp": at * 1000});
        assert_eq!(
            poll(&store, 1000, 100.0, 4.0),
            json!({"samples": [sample(100, 1000), sample(80, 995)], "avg": 90.0, "avg_rate": 4.0})
        );
        let samples = [sample(340, 1120), sample(280, 1090), sample(220, 1060)];
        assert_eq!(
            poll(&store, 1120, 340.0, 0.0),
            json!({"samples": samples, "avg": 280.0, "avg_rate": 2.0})
        );
        assert_eq!(poll(&store, 1180, 5.0, 1.0)["avg_rate"], 1.0);
    }
}
