//! Invariant: in any interval t, across failovers, a queue delivers at most burst + rate × (t + 20 ms)
//! messages. In steady state, free consumers of a backlog get at least 95 % of the rate.
//!
//! The network can bunch deliveries, so a client knows only that each one happened between its request
//! and its arrival. The intervals therefore begin at requests, and end at arrivals.

use std::time::Duration;

/// How late a queue may take a token, and the resolution of its clock.
const LATENESS: Duration = Duration::from_millis(20 + 1);
/// How long other traffic between two nodes may hold up the last deliveries to a consumer.
const TRANSIT_MAX: Duration = Duration::from_secs(2);
/// The speed of the fastest simulated clock.
const DRIFT_MAX: f64 = 1.01;

/// The deliveries of one queue to a client that has one consumer or get at a time.
#[derive(Debug)]
pub(crate) struct DeliveryRates {
    per_second: u32,
    burst: u32,
    delivered: u32,
    /// The time of each request, and the deliveries that had arrived by then.
    requests: Vec<(Duration, u32)>,
}

impl DeliveryRates {
    pub(crate) const NAME: &str = "delivery-rate";

    pub(crate) fn new(per_second: u32, burst: u32) -> Self {
        Self {
            per_second,
            burst,
            delivered: 0,
            requests: Vec::new(),
        }
    }

    /// Records that the client is about to send a consume or a get.
    pub(crate) fn requested(&mut self, now: Duration) {
        self.requests.push((now, self.delivered));
    }

    /// Checks a delivery for the latest request. `jumps` is the sum of all forward jumps of clocks.
    pub(crate) fn delivered(&mut self, now: Duration, jumps: Duration) -> Result<(), String> {
        self.delivered += 1;
        for (since, before) in &self.requests {
            let (elapsed, count) = (now.saturating_sub(*since), self.delivered - before);
            let seconds = DRIFT_MAX * (elapsed + jumps + LATENESS).as_secs_f64();
            if f64::from(count) > f64::from(self.burst) + f64::from(self.per_second) * seconds {
                return Err(self.describe(count, elapsed));
            }
        }
        Ok(())
    }

    /// Checks the deliveries to the latest consumer, which has been free for `elapsed`. One may still be on
    /// its way.
    pub(crate) fn check_reached(&self, elapsed: Duration) -> Result<(), String> {
        let count = self.delivered - self.requests.last().map_or(0, |(_, before)| *before);
        let expected = (0.95 * f64::from(self.per_second) * elapsed.as_secs_f64()).floor();
        match f64::from(count + 1) < expected {
            true => Err(format!("only {}", self.describe(count, elapsed))),
            false => Ok(()),
        }
    }

    /// Returns whether a consumer that is measured for `period` may stop. One that is behind waits for the
    /// deliveries on their way, and must then have reached the rate over the longer time.
    pub(crate) fn has_measured(&self, elapsed: Duration, period: Duration) -> bool {
        elapsed >= period
            && (self.check_reached(elapsed).is_ok() || elapsed >= period + TRANSIT_MAX)
    }

    fn describe(&self, count: u32, elapsed: Duration) -> String {
        let (rate, burst) = (self.per_second, self.burst);
        format!("{count} deliveries in {elapsed:?}, at {rate} per second with a burst of {burst}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_allows_only_one_burst() {
        let (at, mut rates) = (Duration::from_secs, DeliveryRates::new(1, 2));
        rates.requested(at(0));
        rates.requested(at(60));
        let verdicts = [60, 60, 61, 61].map(|s| rates.delivered(at(s), at(0)).is_ok());
        assert_eq!(verdicts, [true, true, true, false]);
        assert!(rates.check_reached(at(5)).is_ok() && rates.check_reached(at(7)).is_err());
    }

    #[test]
    fn consumer_that_is_behind_is_measured_for_a_bounded_time_longer() {
        let (at, mut rates) = (Duration::from_secs, DeliveryRates::new(1, 9));
        rates.requested(at(0));
        let has_measured =
            |rates: &DeliveryRates| [3, 4, 6].map(|s| rates.has_measured(at(s), at(4)));
        assert_eq!(has_measured(&rates), [false, false, true]);
        for _ in 0..2 {
            rates.delivered(at(4), at(0)).unwrap();
        }
        assert_eq!(has_measured(&rates), [false, true, true]);
    }
}
