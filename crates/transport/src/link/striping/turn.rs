//! [`Turn`], which decides when messages change to another link, and whether traffic is heavy.

use std::time::Duration;
use tokio::time::Instant;

/// The longest turn. Traffic is heavy if it fills a stripe within this time.
const TURN_MAX: Duration = Duration::from_millis(100);
/// A smaller message counts as this many bytes, for its fixed costs.
const WEIGHT_MIN: usize = 512;
/// A thread's messages are frequent if a turn has one per this many bytes of a stripe. By default that is
/// 400 per second, from which the saved thread switches outweigh the queries.
const FREQUENT_WEIGHT: usize = 6_600;
/// Traffic that fills a stripe faster than this could overload a queue's own thread.
const FREQUENT_TURN_MIN: Duration = Duration::from_millis(10);

/// Returns the bytes for which a frame of `len` bytes counts.
pub(super) fn weight(len: usize) -> usize {
    len.max(WEIGHT_MIN)
}

/// The rate of the messages in a turn that has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Load {
    Light,
    /// Many small messages come from or go to the thread of this carrier.
    Frequent(usize),
    Heavy,
}

/// A run of consecutive messages that take the same link, so that they share packets.
pub(super) struct Turn {
    stripe_bytes: usize,
    started: Instant,
    weight: usize,
    /// The carrier that the last message preferred, and how many messages agreed with their predecessor.
    preferred: usize,
    repeats: usize,
}

impl Turn {
    pub(super) fn new(stripe_bytes: usize, now: Instant) -> Self {
        Self {
            stripe_bytes,
            started: now,
            weight: 0,
            preferred: 0,
            repeats: 0,
        }
    }

    /// Records the carrier that would save the next message a thread switch.
    pub(super) fn prefer(&mut self, carrier: usize) {
        self.repeats += usize::from(std::mem::replace(&mut self.preferred, carrier) == carrier);
    }

    /// Counts a message. If it begins a new turn, returns the load of the previous one.
    pub(super) fn add(&mut self, weight: usize, now: Instant) -> Option<Load> {
        let elapsed = now.saturating_duration_since(self.started);
        if self.weight < self.stripe_bytes && elapsed < TURN_MAX {
            self.weight += weight;
            return None;
        }
        // Compare rates, because a single message may exceed a stripe many times.
        let is_heavy = self.weight as u128 * TURN_MAX.as_micros()
            >= self.stripe_bytes as u128 * elapsed.as_micros();
        (self.started, self.weight) = (now, weight);
        if std::mem::take(&mut self.repeats) > self.stripe_bytes / FREQUENT_WEIGHT
            && (FREQUENT_TURN_MIN..TURN_MAX * 2).contains(&elapsed)
        {
            return Some(Load::Frequent(self.preferred));
        }
        Some(if is_heavy { Load::Heavy } else { Load::Light })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the loads of the turns of 1,000 messages.
    fn loads(len: usize, interval: Duration) -> Vec<Load> {
        let start = Instant::now();
        let mut turn = Turn::new(256 << 10, start);
        let add = |index: u32| turn.add(weight(len), start + interval * index);
        (0..1_000).filter_map(add).collect()
    }

    #[test]
    fn only_frequent_small_messages_of_one_thread_take_its_carrier() {
        let first_load = |len, micros: u64, threads: u64| {
            let start = Instant::now();
            let mut turn = Turn::new(256 << 10, start);
            (0..1_000).find_map(|index: u64| {
                turn.prefer(3 + (index % threads) as usize);
                turn.add(weight(len), start + Duration::from_micros(micros * index))
            })
        };
        assert_eq!(first_load(20, 1_000, 1), Some(Load::Frequent(3)));
        assert_eq!(first_load(1_024, 100, 1), Some(Load::Frequent(3)));
        assert_eq!(first_load(20, 1_000, 2), Some(Load::Light));
        assert_eq!(first_load(20, 5_000, 1), Some(Load::Light));
        assert_eq!(first_load(1_024, 10, 1), Some(Load::Heavy));
        assert_eq!(first_load(64 << 10, 5_000, 1), Some(Load::Heavy));
    }

    #[test]
    fn load_follows_rate_of_bytes_and_of_messages() {
        let micros = Duration::from_micros;
        assert_eq!(loads(1_024, micros(1_000)), [Load::Light; 9]);
        assert_eq!(loads(1_024, micros(100)), [Load::Heavy; 3]);
        assert_eq!(loads(20, micros(100)), [Load::Heavy]);
        assert_eq!(loads(8 << 20, micros(1_000_000)), [Load::Heavy; 999]);
        assert_eq!(loads(1 << 20, micros(1_000_000)), [Load::Light; 999]);
    }
}
