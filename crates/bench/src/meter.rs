//! State shared by a load's threads: the clock, the phase, and counters that each thread writes
//! once per read or write.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The shared state. The counters order nothing, so all accesses are relaxed.
#[derive(Debug)]
pub struct Meter {
    start: Instant,
    /// When everybody gives up.
    pub deadline: Instant,
    stop_producers: AtomicBool,
    stop_consumers: AtomicBool,
    recording: AtomicBool,
    /// Messages written, by producer.
    pub published: Vec<AtomicU64>,
    /// Messages answered for, by producer.
    pub settled: Vec<AtomicU64>,
    /// Deliveries, by consumer.
    pub received: Vec<AtomicU64>,
    /// Deliveries that are certainly no repetition, by consumer.
    pub distinct: Vec<AtomicU64>,
}

/// The sums at one moment.
#[derive(Clone, Copy, Debug)]
pub struct MeterSample {
    /// When.
    pub at: Instant,
    /// Messages written.
    pub published: u64,
    /// Messages answered for.
    pub settled: u64,
    /// Deliveries.
    pub received: u64,
}

impl Meter {
    /// Starts the clock; `longest` is when everybody gives up.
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
            settled: zeros(producers),
            received: zeros(consumers),
            distinct: zeros(consumers),
        }
    }

    /// Since the start.
    pub fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    /// Microseconds since the start, modulo 2³².
    pub fn now_us(&self) -> u32 {
        self.elapsed().as_micros() as u32
    }

    /// Whether everybody gives up.
    pub fn is_past_deadline(&self) -> bool {
        Instant::now() >= self.deadline
    }

    /// Producers end.
    pub fn stop_publishing(&self) {
        self.stop_producers.store(true, Ordering::Relaxed);
    }

    /// Whether producers end.
    pub fn publishing_stopped(&self) -> bool {
        self.stop_producers.load(Ordering::Relaxed)
    }

    /// Consumers end.
    pub fn stop_consuming(&self) {
        self.stop_consumers.store(true, Ordering::Relaxed);
    }

    /// Whether consumers end.
    pub fn consuming_stopped(&self) -> bool {
        self.stop_consumers.load(Ordering::Relaxed)
    }

    /// Latencies count from now on, or no longer.
    pub fn set_recording(&self, on: bool) {
        self.recording.store(on, Ordering::Relaxed);
    }

    /// Whether latencies count.
    pub fn is_recording(&self) -> bool {
        self.recording.load(Ordering::Relaxed)
    }

    /// The sums now.
    pub fn sample(&self) -> MeterSample {
        MeterSample {
            at: Instant::now(),
            published: sum(&self.published),
            settled: sum(&self.settled),
            received: sum(&self.received),
        }
    }
}

/// The sum of some counters.
pub fn sum(counters: &[AtomicU64]) -> u64 {
    counters
        .iter()
        .map(|counter| counter.load(Ordering::Relaxed))
        .sum()
}
