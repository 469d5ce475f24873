//! The state that the client threads and the fault scheduler share during a round: the current
//! phase and progress counters.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::history::Micros;

/// The phases of a round, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Phase {
    /// Clients publish and consume, and delay or requeue some deliveries.
    Load,
    /// Publishers stop, and consumers ack everything immediately.
    Drain,
    /// Clients close their connections.
    Close,
}

/// The round's shared state.
#[derive(Debug)]
pub struct RoundState {
    epoch: Instant,
    /// The run id, included in every message.
    pub run: u64,
    /// The round number, included in every message.
    pub round: u16,
    /// The queue names.
    pub queues: Vec<String>,
    /// Messages per second for each publisher.
    pub rate: f64,
    /// Publishers pause when more than this many confirmed messages have not been acked.
    pub backlog: u64,
    phase: AtomicU8,
    /// Number of messages published.
    pub published: AtomicU64,
    /// Number of publishes that await a confirm on open connections.
    pub unconfirmed: AtomicU64,
    /// Number of publishes confirmed.
    pub confirmed: AtomicU64,
    /// Number of deliveries acked.
    pub acked: AtomicU64,
    /// Number of confirmed messages that are no longer expected, because they were still missing
    /// when deliveries last stopped.
    pub written_off: AtomicU64,
    /// Number of deliveries.
    pub delivered: AtomicU64,
    /// Number of deliveries that are currently unacked.
    pub unacked: AtomicU64,
    /// Time of the latest delivery.
    pub last_delivery: AtomicU64,
    /// Number of connected clients.
    pub connected: AtomicU64,
}

impl RoundState {
    /// Creates the state for a new round.
    pub fn new(
        epoch: Instant,
        run: u64,
        round: u16,
        queues: Vec<String>,
        rate: f64,
        backlog: u64,
    ) -> Self {
        let zero = || AtomicU64::new(0);
        Self {
            epoch,
            run,
            round,
            queues,
            rate,
            backlog,
            phase: AtomicU8::new(Phase::Load as u8),
            published: zero(),
            unconfirmed: zero(),
            confirmed: zero(),
            acked: zero(),
            written_off: zero(),
            delivered: zero(),
            unacked: zero(),
            last_delivery: zero(),
            connected: zero(),
        }
    }

    /// Returns the time since the start of the run.
    pub fn now(&self) -> Micros {
        micros(self.epoch.elapsed())
    }

    /// Returns the current phase.
    pub fn phase(&self) -> Phase {
        match self.phase.load(Ordering::Relaxed) {
            0 => Phase::Load,
            1 => Phase::Drain,
            _ => Phase::Close,
        }
    }

    /// Switches all clients to `phase`.
    pub fn enter(&self, phase: Phase) {
        self.phase.store(phase as u8, Ordering::Relaxed);
    }

    /// Returns the approximate number of messages in the queues.
    pub fn estimated_backlog(&self) -> u64 {
        let gone = self.acked.load(Ordering::Relaxed) + self.written_off.load(Ordering::Relaxed);
        self.confirmed.load(Ordering::Relaxed).saturating_sub(gone)
    }

    /// Removes missing confirmed messages from the backlog estimate, so that they do not block
    /// publishers.
    pub fn write_off(&self) {
        self.written_off
            .fetch_add(self.estimated_backlog(), Ordering::Relaxed);
    }
}

/// Converts a duration to the history's time unit.
pub fn micros(duration: Duration) -> Micros {
    u64::try_from(duration.as_micros()).unwrap_or(Micros::MAX)
}

/// Adds to a counter.
pub fn add(counter: &AtomicU64, count: u64) {
    counter.fetch_add(count, Ordering::Relaxed);
}

/// Subtracts from a counter.
pub fn subtract(counter: &AtomicU64, count: u64) {
    counter.fetch_sub(count, Ordering::Relaxed);
}
