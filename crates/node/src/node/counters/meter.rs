//! Counts with a rate: messages since ever, and how many came lately.
//!
//! A meter is told the time whenever something happens anyway, and keeps its counts of two earlier moments at least [`PERIOD`] apart; the rate is what has
//! come since the earlier one. So nothing ticks for what is idle, and a rate covers 5 to 10 seconds while somebody looks or messages flow.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Sub;
use std::time::Duration;
use tokio::time::Instant;
use warren_session::MessageCounts;

/// Between two moments that are remembered.
pub(crate) const PERIOD: Duration = Duration::from_secs(5);

/// A number of messages, and how many a second lately.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CountAndRate {
    /// Since its object came into being.
    pub total: u64,
    /// A second.
    pub rate: f64,
}

/// Messages by the names of RabbitMQ's `message_stats`, without what never happened.
pub type MessageStats = BTreeMap<String, CountAndRate>;

/// Adds what another object did.
pub fn add_stats(to: &mut MessageStats, more: &MessageStats) {
    for (name, counter) in more {
        let sum = to.entry(name.clone()).or_default();
        sum.total += counter.total;
        sum.rate += counter.rate;
    }
}

/// Totals and rates of counts, of which `recent` came in the time `over`.
pub(crate) fn stats(
    counts: &MessageCounts,
    recent: &MessageCounts,
    over: Duration,
) -> MessageStats {
    let names = counts.fields().into_iter().zip(recent.fields());
    names
        .filter(|((_, total), _)| *total > 0)
        .map(|((name, total), (_, recent))| (name.to_owned(), count_and_rate(total, recent, over)))
        .collect()
}

pub(crate) fn count_and_rate(total: u64, recent: u64, over: Duration) -> CountAndRate {
    // Else the first message of a meter that is 80 ms old would show as 13 a second.
    let rate = recent as f64 / over.as_secs_f64().max(1.0);
    CountAndRate { total, rate }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Meter<T> {
    pub(crate) total: T,
    last: (Instant, T),
    previous: (Instant, T),
}

impl<T: Copy + Default + Sub<Output = T>> Default for Meter<T> {
    /// Counts from now on.
    fn default() -> Self {
        Self::new(Instant::now())
    }
}

impl<T: Copy + Default + Sub<Output = T>> Meter<T> {
    pub(crate) fn new(at: Instant) -> Self {
        let start = (at, T::default());
        Self {
            total: T::default(),
            last: start,
            previous: start,
        }
    }

    /// Time has come: remembers the counts if the last time is long enough ago. Before anything is counted.
    #[inline]
    pub(crate) fn tick(&mut self, at: Instant) -> bool {
        let due = at.saturating_duration_since(self.last.0) >= PERIOD;
        if due {
            self.previous = std::mem::replace(&mut self.last, (at, self.total));
        }
        due
    }

    /// The recent counts, and the time that they cover.
    pub(crate) fn recent(&mut self, at: Instant) -> (T, Duration) {
        self.tick(at);
        let (since, counts) = self.previous;
        (self.total - counts, at.saturating_duration_since(since))
    }
}

impl Meter<MessageCounts> {
    pub(crate) fn stats(&mut self, at: Instant) -> MessageStats {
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
        // 100 a second for a minute.
        for second in 1..=60 {
            meter.tick(at(second));
            meter.total += published(100);
        }
        let stats = meter.stats(at(60));
        assert_eq!(stats["publish"].total, 6000);
        assert!((90.0..=120.0).contains(&stats["publish"].rate), "{stats:?}");
        assert!(!stats.contains_key("ack"), "{stats:?}");
        // Nobody looks and nothing happens, then somebody looks twice.
        assert!(meter.stats(at(660))["publish"].rate < 2.0);
        let idle = CountAndRate {
            total: 6000,
            rate: 0.0,
        };
        assert_eq!(meter.stats(at(665))["publish"], idle);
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
