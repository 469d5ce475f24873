//! Counters that report both a total and a recent rate.
//!
//! A meter is advanced only when it is updated or read, so idle objects need no timer. It keeps two
//! earlier samples, at least [`PERIOD`] apart, and computes the rate since the older one. The rate
//! covers the last 5 to 15 seconds, however rarely the meter is updated or read.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Sub;
use std::time::Duration;
use tokio::time::Instant;
use warren_session_host::MessageCounts;

/// Minimum time between samples.
pub(crate) const PERIOD: Duration = Duration::from_secs(5);

/// A counter's total and its recent rate.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CountAndRate {
    /// The count since the object was created.
    pub total: u64,
    /// The recent rate per second.
    pub rate: f64,
}

/// Message counters keyed by the names in RabbitMQ's `message_stats`. Zero counters are omitted.
pub type MessageStats = BTreeMap<String, CountAndRate>;

/// Adds the totals and rates in `more` to `to`.
pub fn add_stats(to: &mut MessageStats, more: &MessageStats) {
    for (name, counter) in more {
        let sum = to.entry(name.clone()).or_default();
        sum.total += counter.total;
        sum.rate += counter.rate;
    }
}

/// Builds statistics from the total `counts` and the `recent` counts during the last `over`.
pub fn stats(counts: &MessageCounts, recent: &MessageCounts, over: Duration) -> MessageStats {
    let names = counts.fields().into_iter().zip(recent.fields());
    names
        .filter(|((_, total), _)| *total > 0)
        .map(|((name, total), (_, recent))| (name.to_owned(), count_and_rate(total, recent, over)))
        .collect()
}

pub fn count_and_rate(total: u64, recent: u64, over: Duration) -> CountAndRate {
    // Use a window of at least one second. Otherwise the first message of an 80 ms old meter would
    // show as 13 per second.
    let rate = recent as f64 / over.as_secs_f64().max(1.0);
    CountAndRate { total, rate }
}

/// The last two samples of a value, at least five seconds apart. A rate compares the current value
/// with the older sample, so it needs no timer.
#[derive(Clone, Copy, Debug)]
pub struct RateWindow<T> {
    last: (Instant, T),
    previous: (Instant, T),
}

impl<T: Copy> RateWindow<T> {
    /// Minimum time between samples.
    pub const PERIOD: Duration = PERIOD;

    /// Starts a window with its first sample.
    pub fn new(at: Instant, value: T) -> Self {
        Self {
            last: (at, value),
            previous: (at, value),
        }
    }

    /// Takes a sample if [`Self::PERIOD`] has passed since the last, and returns whether it did.
    #[inline]
    pub fn advance(&mut self, at: Instant, value: &T) -> bool {
        let due = at.saturating_duration_since(self.last.0) >= PERIOD;
        if due {
            self.previous = std::mem::replace(&mut self.last, (at, *value));
        }
        due
    }

    /// Returns the older sample and its time.
    pub fn start(&self) -> (Instant, T) {
        self.previous
    }

    /// Returns the time of the newer sample.
    pub fn last_sampled(&self) -> Instant {
        self.last.0
    }
}

/// Current counts, plus two earlier samples from which rates are computed.
#[derive(Clone, Copy, Debug)]
pub struct Meter<T> {
    pub total: T,
    window: RateWindow<T>,
}

impl<T: Copy + Default + Sub<Output = T>> Default for Meter<T> {
    /// Starts counting at the current time.
    fn default() -> Self {
        Self::new(Instant::now())
    }
}

impl<T: Copy + Default + Sub<Output = T>> Meter<T> {
    pub fn new(at: Instant) -> Self {
        Self {
            total: T::default(),
            window: RateWindow::new(at, T::default()),
        }
    }

    /// Takes the samples that are due, and returns how many it took. Call this before updating the
    /// counts.
    #[inline]
    pub fn tick(&mut self, at: Instant) -> usize {
        let elapsed = at.saturating_duration_since(self.window.last_sampled());
        if elapsed < PERIOD {
            return 0;
        }
        // All updates since the last sample happened within one period of it, so the counts were
        // already final a period ago. Without this sample, an old burst would show as a rate.
        let was_idle = elapsed >= 2 * PERIOD && self.window.advance(at - PERIOD, &self.total);
        self.window.advance(at, &self.total);
        1 + usize::from(was_idle)
    }

    /// Returns the recent counts and the duration that they cover.
    pub fn recent(&mut self, at: Instant) -> (T, Duration) {
        self.tick(at);
        let (since, counts) = self.window.start();
        (self.total - counts, at.saturating_duration_since(since))
    }
}

impl Meter<MessageCounts> {
    pub fn stats(&mut self, at: Instant) -> MessageStats {
        let (recent, over) = self.recent(at);
        stats(&self.total, &recent, over)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn published(n: u64) -> MessageCounts {
        MessageCounts {
            publish: n,
            ..MessageCounts::default()
        }
    }

    #[test]
    fn rate_covers_only_recent_seconds() {
        let start = Instant::now();
        let mut meter = Meter::new(start);
        let at = |seconds| start + Duration::from_secs(seconds);
        // 100 per second for a minute.
        for second in 1..=60 {
            meter.tick(at(second));
            meter.total += published(100);
        }
        let stats = meter.stats(at(60));
        assert_eq!(stats["publish"].total, 6000);
        assert!((90.0..=120.0).contains(&stats["publish"].rate), "{stats:?}");
        assert!(!stats.contains_key("ack"), "{stats:?}");
    }

    #[test]
    fn idle_time_without_reads_does_not_distort_rate() {
        let start = Instant::now();
        let mut meter = Meter::new(start);
        let at = |seconds| start + Duration::from_secs(seconds);
        meter.total += published(1000);
        assert_eq!(meter.stats(at(103))["publish"].rate, 0.0);
        meter.tick(at(700));
        meter.total += published(60);
        assert_eq!(meter.stats(at(701))["publish"].rate, 10.0);
    }

    #[test]
    fn first_message_rate_is_at_most_one_per_second() {
        assert_eq!(count_and_rate(1, 1, Duration::from_millis(80)).rate, 1.0);
    }

    #[test]
    fn stats_of_several_objects_add_up() {
        let of =
            |total, rate| MessageStats::from([("ack".to_owned(), CountAndRate { total, rate })]);
        let mut sum = of(1, 0.5);
        add_stats(&mut sum, &of(2, 1.0));
        assert_eq!(sum, of(3, 1.5));
    }
}
