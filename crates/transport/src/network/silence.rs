//! [`Silence`], the one measure of how long nothing has arrived from a peer.
//!
//! quinn only counts datagrams, so one task samples that count on the runtime that receives them. Each
//! step adds at most the time for which that task meant to sleep. A pause of this process, or a stall of
//! that runtime, is therefore not blamed on the peer.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The silence of one connection. It is never overestimated, and underestimated by at most one step.
pub(crate) struct Silence(Mutex<Sample>);

struct Sample {
    at: Instant,
    datagrams: u64,
    silence: Duration,
    /// The most time after `at` that counts.
    step: Duration,
}

impl Silence {
    /// Starts measuring a connection that has received this many datagrams.
    pub(crate) fn new(datagrams: u64) -> Self {
        let (at, silence, step) = (Instant::now(), Duration::ZERO, Duration::ZERO);
        Self(Mutex::new(Sample {
            at,
            datagrams,
            silence,
            step,
        }))
    }

    /// Sleeps for `step`, and counts that time. Only the sampling task calls this.
    pub(crate) async fn listen(&self, step: Duration) {
        {
            let mut sample = self.0.lock();
            (sample.silence, sample.at, sample.step) = (sample.current(), Instant::now(), step);
        }
        sleep(step).await;
    }

    /// Returns the silence, given the connection's current count. Any thread may call this.
    pub(crate) fn measure(&self, datagrams: u64) -> Duration {
        let mut sample = self.0.lock();
        if datagrams > sample.datagrams {
            (sample.datagrams, sample.at, sample.silence) =
                (datagrams, Instant::now(), Duration::ZERO);
        }
        sample.current()
    }
}

impl Sample {
    fn current(&self) -> Duration {
        self.silence + self.at.elapsed().min(self.step)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    const STEP: Duration = Duration::from_millis(200);

    #[tokio::test(start_paused = true)]
    async fn silence_grows_until_a_datagram_arrives() {
        let silence = Silence::new(7);
        for (datagrams, steps) in [(7, 1), (7, 2), (8, 0), (8, 1), (7, 2)] {
            silence.listen(STEP).await;
            assert_eq!(silence.measure(datagrams), STEP * steps);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn local_pause_counts_as_one_step() {
        let silence = Silence::new(0);
        silence.listen(STEP).await;
        for _ in 0..10 {
            advance(STEP).await;
            assert_eq!(silence.measure(0), STEP);
        }
        silence.listen(STEP).await;
        assert_eq!(silence.measure(0), STEP * 2);
    }
}
