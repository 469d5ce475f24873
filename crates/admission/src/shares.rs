//! Decides which virtual hosts wait for a shortage of one node, so that the others can continue.
//!
//! A virtual host is a *large holder* if it has a quarter as much as the largest, or if it has grown by as
//! much during the shortage as there is room left. A second greedy tenant therefore gets half of the room,
//! and a third one a quarter. Once no memory is left to grow into, only those that barely grow continue.
//!
//! Cost: a review takes a few passes over the virtual hosts that hold anything.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The bytes that each virtual host holds of one resource.
pub type Holdings = BTreeMap<Arc<str>, u64>;
/// The large holders of a resource, each with the bytes that it had when it became one.
pub type Holders = BTreeMap<Arc<str>, u64>;

/// A holder is large from this fraction of the largest holding.
const LARGEST_DIVISOR: u64 = 4;
/// A holder of less than this fraction of the alarm's threshold is never large.
const MEMORY_SHARE_DIVISOR: u64 = 256;
/// The reserve of a disk begins this many stream margins above its alarm.
const RESERVE_MARGINS: u64 = 3;
/// A holder of fewer bytes on disk, or in consumers, is never large.
const SHARE_BYTES_MIN: u64 = 1 << 20;

/// The state of a node's memory during its alarm.
#[derive(Clone, Copy, Debug)]
pub struct MemoryShortage {
    /// The bytes that count towards the alarm.
    pub used: u64,
    /// The value of `used` that raises the alarm.
    pub threshold: u64,
    /// The room that is left under the node's ceiling.
    pub below_ceiling: u64,
    /// The bytes by which the pools exceed that ceiling.
    pub above_ceiling: u64,
    /// The growth that the small holders get even if the large ones have passed the ceiling. All wait once the
    /// pools exceed it by twice as much.
    pub reserve_min: u64,
}

/// The state of a node's disk.
#[derive(Clone, Copy, Debug)]
pub struct DiskHeadroom {
    /// The bytes that publishers may add before the disk alarm.
    pub bytes: u64,
    /// The part of those in which streams are refused.
    pub stream_margin: u64,
}

impl DiskHeadroom {
    /// Returns whether only the reserve is left. It is twice the margin of streams, and lies above that,
    /// so that the streams of small holders continue too.
    pub fn is_within_reserve(self, was_within: bool) -> bool {
        let hysteresis = self.stream_margin / 2 * u64::from(was_within);
        self.bytes < RESERVE_MARGINS * self.stream_margin + hysteresis
    }

    /// Returns the bytes that publishers may add before the reserve, unless it has begun.
    pub fn above_reserve(self) -> Option<u64> {
        (self.bytes).checked_sub(RESERVE_MARGINS * self.stream_margin)
    }

    /// Returns whether the reserve is so close that the holdings must be current.
    pub fn is_near_reserve(self) -> bool {
        self.bytes < 4 * RESERVE_MARGINS * self.stream_margin
    }
}

/// The holders of one resource since the beginning of a shortage. The default precedes a shortage.
#[derive(Debug, Default)]
pub struct Shares {
    large: Holders,
    /// The large holders that have caused the shortage. What they still add was in flight by then.
    causes: BTreeSet<Arc<str>>,
    /// The least that each virtual host has held during the shortage. `None` before its first review.
    lows: Option<Holdings>,
    is_exhausted: bool,
}

impl Shares {
    /// Returns the large holders of memory, and the room that the others have left. Returns `None` if the
    /// alarm must block all virtual hosts, because none of them owns the memory or it is far above the ceiling.
    pub fn review_memory(
        &mut self,
        held: &Holdings,
        memory: MemoryShortage,
    ) -> Option<(Holders, u64)> {
        if held.values().sum::<u64>() < memory.used / 4 {
            *self = Self::default();
            return None;
        }
        self.update_lows(held);
        let later = held.keys().filter(|vhost| !self.causes.contains(*vhost));
        let grown: u64 = later.map(|vhost| self.growth(held, vhost)).sum();
        let until_stop = (2 * memory.reserve_min).saturating_sub(memory.above_ceiling);
        let reserve = memory.reserve_min.saturating_sub(grown).min(until_stop);
        let room = memory.below_ceiling.max(reserve);
        self.select(held, room, memory.threshold / MEMORY_SHARE_DIVISOR);
        // Greedy tenants can use up the room together, which must not block one that only passes messages on.
        let hysteresis = memory.reserve_min / 8 * u64::from(self.is_exhausted);
        self.is_exhausted = memory.below_ceiling.max(until_stop) <= hysteresis;
        (!self.is_exhausted && !self.large.is_empty()).then(|| (self.large.clone(), room))
    }

    /// Returns the large holders of a disk that is [within its reserve](DiskHeadroom::is_within_reserve).
    pub fn review_disk(&mut self, held: &Holdings, disk: DiskHeadroom) -> Holders {
        self.update_lows(held);
        // Other programs may have filled the disk. Blocking a small holder would then save nothing.
        let share_min = SHARE_BYTES_MIN.max(disk.bytes / 2);
        self.select(
            held,
            disk.bytes.saturating_sub(disk.stream_margin),
            share_min,
        );
        self.large.clone()
    }

    fn update_lows(&mut self, held: &Holdings) {
        if let Some(lows) = &mut self.lows {
            lows.retain(|vhost, low| {
                *low = held.get(vhost).map_or(0, |bytes| *bytes.min(low));
                *low > 0
            });
        }
    }

    fn growth(&self, held: &Holdings, vhost: &str) -> u64 {
        let low = |lows: &Holdings| lows.get(vhost).copied().unwrap_or(0);
        (self.lows.as_ref()).map_or(0, |lows| held[vhost] - low(lows))
    }

    fn select(&mut self, held: &Holdings, room: u64, share_min: u64) {
        let largest = held.values().copied().max().unwrap_or(0);
        let large = held.iter().filter_map(|(vhost, &bytes)| {
            let before = self.large.get(vhost).copied();
            let reaches = |value: u64, limit: u64| {
                let limit = limit.max(share_min).max(1);
                value >= limit - limit / 4 * u64::from(before.is_some())
            };
            (reaches(bytes, largest / LARGEST_DIVISOR) || reaches(self.growth(held, vhost), room))
                .then(|| (vhost.clone(), before.unwrap_or(bytes)))
        });
        self.large = large.collect();
        self.causes.retain(|vhost| self.large.contains_key(vhost));
        if self.lows.is_none() {
            self.lows = Some(held.clone());
            self.causes = self.large.keys().cloned().collect();
        }
    }
}

/// The memory that a node has for its clients' consumers.
#[derive(Clone, Copy, Debug)]
pub struct ConsumerMemory {
    /// The memory of all consumers.
    pub used: u64,
    /// The memory that they may have now.
    pub limit: u64,
}

impl ConsumerMemory {
    /// Returns whether the consumers of a virtual host, which take `held` bytes, have such a large share
    /// that it may add none to a queue that has one. The share shrinks as the others exceed the limit.
    pub fn is_large_share(self, held: u64) -> bool {
        self.used.checked_sub(self.limit).is_some_and(|excess| {
            held >= SHARE_BYTES_MIN.max((self.limit / 8).saturating_sub(excess / 2))
        })
    }
}

#[cfg(test)]
mod tests;
