//! Lets the batches of a busy publisher grow, by holding new publishes while many are in flight.
//!
//! A client with a confirm window sends as many messages as were just confirmed. Each shard confirms
//! separately, and the new messages are divided among all shards again. The batches therefore shrink
//! until their entries, appends and syncs take all CPU time. TCP calls this the silly window
//! syndrome, and the remedy is the same: publishes are sent once they are a fair share of those in
//! flight.
//!
//! Publishes are held only while the publisher has had batches in flight without a pause, and has
//! them for several shards. A connection that waits for each confirm, or for all confirms of a
//! moderate burst, is never delayed. Neither are settlements, nor publishes to non-replicated queues.
//! All channels of a busy connection are delayed alike, because they share its batches.
//!
//! Invariant: a held publish is sent within [`HOLD_MAX`], and by any [`Publisher::flush`].

use crate::publish::{BatchTarget, Publisher};
use std::ops::Add;
use std::time::Duration;
use tokio::time::Instant;

/// The longest time for which a publish is held. It limits how much a slow shard delays the others.
const HOLD_MAX: Duration = Duration::from_millis(25);
/// Publishes are sent once they reach those in flight divided by this, so that a client's window
/// travels in about three parts.
const IN_FLIGHT_DIVISOR: usize = 2;
/// A publisher is busy after this many times `Settings::coalescing_items_min` outcomes without a
/// pause.
const BUSY_FACTOR: usize = 16;
/// An older batch waits for a leader or a disk, and is no sign of load.
pub(in crate::publish) const STALLED_AFTER: Duration = Duration::from_secs(1);

/// The size of some batches for shards.
#[derive(Clone, Copy, Default, Debug)]
pub(in crate::publish) struct BatchLoad {
    pub(in crate::publish) shards: usize,
    pub(in crate::publish) items: usize,
    pub(in crate::publish) bytes: usize,
}

impl Add for BatchLoad {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            shards: self.shards + other.shards,
            items: self.items + other.items,
            bytes: self.bytes + other.bytes,
        }
    }
}

/// The recent progress of a publisher, and its held publishes.
#[derive(Default)]
pub(in crate::publish) struct Coalescing {
    /// The items that were completed since the publisher last had no unfinished item.
    completed_items: usize,
    deadline: Option<Instant>,
    held_bytes: usize,
}

impl Coalescing {
    /// Counts the items of a batch's outcome. `unfinished` is the number that remain.
    pub(super) fn record_outcome(&mut self, items: usize, unfinished: usize) {
        self.completed_items = match unfinished {
            0 => 0,
            _ => self.completed_items.saturating_add(items),
        };
    }

    /// Records that all held publishes were sent.
    pub(in crate::publish) fn release(&mut self) {
        (self.deadline, self.held_bytes) = (None, 0);
    }

    /// Returns when the held publishes must be sent.
    pub(in crate::publish) fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    pub(in crate::publish) fn held_bytes(&self) -> usize {
        self.held_bytes
    }
}

impl Publisher {
    /// Like [`Self::flush`], but may hold the publishes for shards. The caller must call it again
    /// after outcomes, and at [`Self::next_deadline`].
    pub(crate) fn flush_or_hold(&mut self) {
        if !self.try_hold() {
            return self.flush();
        }
        for index in 0..self.outgoing.len() {
            if matches!(self.outgoing[index].target, BatchTarget::Worker(_)) {
                self.flush_one(index);
            }
        }
        self.report_memory();
    }

    fn try_hold(&mut self) -> bool {
        let items_min = self.handles.cluster.settings().coalescing_items_min;
        if self.coalescing.completed_items < items_min * BUSY_FACTOR || self.is_memory_scarce {
            return false;
        }
        let Some(held) = self.holdable_load() else {
            return false;
        };
        let now = Instant::now();
        let deadline = self.coalescing.deadline.unwrap_or(now + HOLD_MAX);
        let in_flight = self.load_in_flight(now);
        let should_hold = now < deadline
            && in_flight.shards > 1
            && in_flight.items >= items_min
            && held.items * IN_FLIGHT_DIVISOR < in_flight.items
            && held.bytes * IN_FLIGHT_DIVISOR < in_flight.bytes;
        if should_hold {
            self.coalescing.deadline = Some(deadline);
            self.coalescing.held_bytes = held.bytes;
        }
        should_hold
    }

    /// Returns the size of the next batches for shards, unless they are empty or have a settlement,
    /// for which a consumer's next delivery may be waiting.
    fn holdable_load(&self) -> Option<BatchLoad> {
        let mut load = BatchLoad::default();
        for batch in &self.outgoing {
            if matches!(batch.target, BatchTarget::Shard(_)) {
                if !batch.settled.is_empty() {
                    return None;
                }
                load.items += batch.items.len();
                load.bytes += batch.block.len();
            }
        }
        (load.items > 0).then_some(load)
    }
}
