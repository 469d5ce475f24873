//! State shared by the threads of a load test: the clock, the stop flags and per-thread counters.
//! Each thread updates its counters once per socket read or write.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Shared state of a load test. The atomics synchronize no other data, so all accesses are relaxed.
#[derive(Debug)]
pub struct Meter {
    start: Instant,
    /// Time at which all threads stop waiting for the broker.
    pub deadline: Instant,
    stop_producers: AtomicBool,
    stop_consumers: AtomicBool,
    recording: AtomicBool,
    /// Messages written, per producer.
    pub published: Vec<AtomicU64>,
    /// Messages acked, per producer.
    pub confirmed: Vec<AtomicU64>,
    /// Deliveries received, per consumer.
    pub received: Vec<AtomicU64>,
    /// Lower bound on the distinct deliveries, per consumer.
    pub distinct: Vec<AtomicU64>,
}

/// Counter totals at one point in time.
#[derive(Clone, Copy, Debug)]
pub struct MeterSample {
    /// Time of the sample.
    pub at: Instant,
    /// Messages written.
    pub published: u64,
    /// Messages acked.
    pub confirmed: u64,
    /// Deliveries received.
    pub received: u64,
}

impl Meter {
    /// Starts the clock and sets the deadline to `time_limit` from now.
    pub fn start(producers: usize, consumers: usize, time_limit: Duration) -> Self {
        let zeros = |count| (0..count).map(|_| AtomicU64::new(0)).collect();
        let start = Instant::now();
        Self {
            start,
            deadline: start + time_limit,
            stop_producers: AtomicBool::new(false),
            stop_consumers: AtomicBool::new(false),
            recording: AtomicBool::new(false),
            published: zeros(producers),
            confirmed: zeros(producers),
            received: zeros(consumers),
            distinct: zeros(consumers),
        }
    }

    /// Returns the time since the start.
    pub fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    /// Returns the microseconds since the start, modulo 2³².
    pub fn now_us(&self) -> u32 {
        self.elapsed().as_micros() as u32
    }

    /// Returns whether the deadline has passed.
    pub fn is_past_deadline(&self) -> bool {
        Instant::now() >= self.deadline
    }

    /// Signals the producers to stop.
    pub fn stop_publishing(&self) {
        self.stop_producers.store(true, Ordering::Relaxed);
    }

    /// Returns whether the producers should stop.
    pub fn publishing_stopped(&self) -> bool {
        self.stop_producers.load(Ordering::Relaxed)
    }

    /// Signals the consumers to stop.
    pub fn stop_consuming(&self) {
        self.stop_consumers.store(true, Ordering::Relaxed);
    }

    /// Returns whether the consumers should stop.
    pub fn consuming_stopped(&self) -> bool {
        self.stop_consumers.load(Ordering::Relaxed)
    }

    /// Enables or disables latency recording.
    pub fn set_recording(&self, on: bool) {
        self.recording.store(on, Ordering::Relaxed);
    }

    /// Returns whether latencies are being recorded.
    pub fn is_recording(&self) -> bool {
        self.recording.load(Ordering::Relaxed)
    }

    /// Returns the current totals.
    pub fn sample(&self) -> MeterSample {
        MeterSample {
            at: Instant::now(),
            published: sum(&self.published),
            confirmed: sum(&self.confirmed),
            received: sum(&self.received),
        }
    }
}

/// Sums per-thread counters.
pub fn sum(counters: &[AtomicU64]) -> u64 {
    counters
        .iter()
        .map(|counter| counter.load(Ordering::Relaxed))
        .sum()
}
