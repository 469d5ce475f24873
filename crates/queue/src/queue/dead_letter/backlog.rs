//! Bounds the dead letters that wait in a queue with a length limit. Dropping them would break the
//! at-least-once guarantee, so the queue slows or refuses its publishers instead.
//!
//! The backlog's *growth* is the admitted bytes less the forwarded bytes, since the backlog reached the
//! length limit. A burst of dead letters, as after a lower limit, is therefore no growth.
//!
//! | State | Publishes are |
//! |---|---|
//! | The growth exceeds [`GROWTH_ALLOWANCE`] | Accepted, but the leader holds their outcomes |
//! | The growth reaches [`GROWTH_MAX`] | Refused |
//! | A target refuses, and the backlog is at the limit | Refused |

use super::{DEAD_LETTER_OVERHEAD, DeadLetterState, WINDOW_BYTES};
use crate::queue::Queue;
use warren_model::QueueSettings;
use warren_model::queue_settings::DeadLetterStrategy;

/// The growth up to which publishers keep their speed. It exceeds the window, so the targets stay busy.
const GROWTH_ALLOWANCE: u64 = 4 * WINDOW_BYTES;
/// The growth from which publishes are refused. It has room for the windows of about 100 publishers.
const GROWTH_MAX: u64 = 128 << 20;
/// How long a refused dead letter is in flight before it counts as stuck.
const STUCK_MS: u64 = 1000;
/// The number of stuck dead letters that a queue holds even if its length limit is lower.
const STUCK_LETTERS_MIN: u64 = 1000;

/// Measures a queue's backlog of dead letters. All sizes include [`DEAD_LETTER_OVERHEAD`].
#[derive(Debug, Default)]
pub(super) struct BacklogMeter {
    growth: u64,
    forwarded_bytes: u64,
    /// The average size in the latest window. It stands for the dead letters that have not been read.
    average_bytes: u64,
}

/// How far the publishers of a queue are ahead of its dead-letter targets.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DeadLetterExcess {
    /// The growth beyond the allowance.
    pub(crate) bytes: u64,
    /// The total size of the dead letters that the queue has completed.
    pub(crate) forwarded_bytes: u64,
}

impl DeadLetterState {
    /// Takes the dead letters in flight as the sample for the size of all. There must be at least one.
    pub(super) fn sample_window(&mut self) {
        self.meter.average_bytes = self.in_flight_bytes / self.in_flight.len() as u64;
    }

    /// Whether the backlog has reached a length limit. Lower limits are raised to the given minimums.
    fn reaches_limit(&self, settings: &QueueSettings, count_min: u64, bytes_min: u64) -> bool {
        let count = self.dead_lettering;
        let bytes = count.saturating_mul(self.meter.average_bytes);
        let reaches = |value, max: Option<u64>, min| max.is_some_and(|max| value >= max.max(min));
        reaches(count, settings.length_max, count_min)
            || reaches(bytes, settings.bytes_max, bytes_min)
    }

    /// Returns the growth, which is 0 while the backlog is below the length limits.
    fn growth(&self, settings: &QueueSettings) -> u64 {
        u64::from(self.reaches_limit(settings, 1, 1)) * self.meter.growth
    }

    fn is_stuck(&self, now_ms: u64) -> bool {
        let oldest = self.in_flight.first_key_value();
        oldest.is_some_and(|(_, sent)| sent.is_refused && now_ms >= sent.sent_ms + STUCK_MS)
    }
}

impl Queue {
    /// Whether so many dead letters wait that the queue must refuse publishes.
    #[inline]
    pub(in crate::queue) fn is_full_of_dead_letters(&self, now_ms: u64) -> bool {
        let Some(dead) = &self.dead_letters else {
            return false;
        };
        dead.growth(&self.settings) >= GROWTH_MAX
            || (dead.reaches_limit(&self.settings, STUCK_LETTERS_MIN, WINDOW_BYTES)
                && dead.is_stuck(now_ms)
                && self.settings.strategy() != Some(DeadLetterStrategy::AtMostOnce))
    }

    /// Returns the excess if publishers must wait for it. They do not wait for a target that refuses.
    #[inline]
    pub(crate) fn dead_letter_excess(&self, now_ms: u64) -> Option<DeadLetterExcess> {
        let dead = self.dead_letters.as_ref()?;
        let bytes = dead.growth(&self.settings).saturating_sub(GROWTH_ALLOWANCE);
        (bytes > 0 && !dead.is_stuck(now_ms)).then_some(DeadLetterExcess {
            bytes,
            forwarded_bytes: dead.meter.forwarded_bytes,
        })
    }

    /// Adds a publish that the queue stores to the growth.
    #[inline]
    pub(in crate::queue) fn meter_admission(&mut self, record_bytes: usize) {
        if let Some(dead) = &mut self.dead_letters {
            dead.meter.growth = match dead.reaches_limit(&self.settings, 1, 1) {
                true => dead.meter.growth + record_bytes as u64 + u64::from(DEAD_LETTER_OVERHEAD),
                false => 0,
            };
        }
    }

    /// Subtracts a completed dead letter from the growth.
    pub(super) fn meter_completion(&mut self, cost: u32) {
        if let Some(dead) = &mut self.dead_letters {
            dead.meter.growth = dead.growth(&self.settings).saturating_sub(cost.into());
            dead.meter.forwarded_bytes += u64::from(cost);
        }
    }
}
