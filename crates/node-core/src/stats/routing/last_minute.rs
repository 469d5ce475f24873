//! An exchange's messages during the last minute, with which its chart starts. It needs no timer.

use std::time::Duration;
use tokio::time::Instant;

/// The length of one step of the series.
pub const RATE_STEP: Duration = Duration::from_secs(5);
/// The number of complete steps that are kept.
pub(crate) const STEPS: usize = 12;

#[derive(Debug)]
pub(crate) struct LastMinute {
    /// The start of the step in progress.
    step_start: Instant,
    /// The messages in and out per step, starting with the one in progress.
    counts: [[u32; 2]; STEPS + 1],
}

impl LastMinute {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            step_start: now,
            counts: Default::default(),
        }
    }

    #[inline]
    pub(crate) fn add(&mut self, messages: [u64; 2], now: Instant) {
        self.advance(now);
        for (count, more) in self.counts[0].iter_mut().zip(messages) {
            *count = count.saturating_add(u32::try_from(more).unwrap_or(u32::MAX));
        }
    }

    /// Returns the rates in and out during the complete steps, newest first.
    pub(crate) fn rates(&mut self, now: Instant) -> [[f32; 2]; STEPS] {
        self.advance(now);
        std::array::from_fn(|step| {
            self.counts[step + 1].map(|count| count as f32 / RATE_STEP.as_secs_f32())
        })
    }

    fn advance(&mut self, now: Instant) {
        let ended = (now - self.step_start).as_secs() / RATE_STEP.as_secs();
        if ended > 0 {
            self.step_start += Duration::from_secs(ended * RATE_STEP.as_secs());
            let shift = ended.min(self.counts.len() as u64) as usize;
            self.counts.rotate_right(shift);
            self.counts[..shift].fill([0; 2]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn burst_moves_through_the_series_and_leaves_it() {
        let start = Instant::now();
        let mut series = LastMinute::new(start);
        series.add([10, 20], start + RATE_STEP / 2);
        for step in 0..20 {
            let rates = series.rates(start + RATE_STEP * step);
            let position = rates.iter().position(|rates| *rates == [2.0, 4.0]);
            assert_eq!(
                position,
                (step as usize).checked_sub(1).filter(|at| *at < STEPS)
            );
        }
    }
}
