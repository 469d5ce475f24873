//! [`MemoryCharge`], through which an owner of memory keeps it counted.
//!
//! All memory that grows with clients or data belongs to one of two classes ([`MemoryUse`]):
//! - *Required* memory is released when consumers receive or settle messages. It raises the alarm.
//! - *Reclaimable* memory is released by the node itself. It never blocks publishers, but its owner
//!   must shrink it while [memory is scarce](Alarms::is_memory_scarce). An owner that may be idle
//!   then uses [`super::evictable`] instead.

use super::Alarms;
use std::sync::Arc;
use warren_queue::MemoryUse;

/// Small amounts change with every message. Rounding them down keeps busy threads from contending for
/// the node's totals.
const GRANULE_BYTES: u64 = 16 << 10;

/// One owner's part of the node's memory. Dropping it releases that part.
pub(crate) struct MemoryCharge {
    alarms: Arc<Alarms>,
    reported: MemoryUse,
}

impl MemoryCharge {
    pub(crate) fn new(alarms: Arc<Alarms>) -> Self {
        Self {
            alarms,
            reported: MemoryUse::default(),
        }
    }

    /// Replaces the owner's memory use.
    #[inline]
    pub(crate) fn set(&mut self, mut memory: MemoryUse) {
        memory.reclaimable = round_down(memory.reclaimable);
        let before = std::mem::replace(&mut self.reported, memory);
        self.alarms.account(before, memory);
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        self.set(MemoryUse::default());
    }
}

/// Rounds an amount that is added to a total of the node.
pub(crate) fn round_down(bytes: u64) -> u64 {
    bytes - bytes % GRANULE_BYTES
}
