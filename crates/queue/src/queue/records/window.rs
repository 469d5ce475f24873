//! Holds records that were read together because a queue needs them next, although their positions
//! are scattered over its backlog.
//!
//! A window is assembled on the thread that reads it, and is immutable apart from its bookkeeping.
//! Its block is freed with its last record.
//!
//! Cost: O(log records) per lookup, and O(1) for the record that was found last or its successor.

use crate::queue::Record;
use bytes::Bytes;
use std::ops::Range;

/// The memory of a record in a window, besides its bytes.
pub(crate) const WINDOW_OVERHEAD: usize = size_of::<u64>() + size_of::<Slot>();

#[derive(Clone, Copy, Debug)]
struct Slot {
    offset: u32,
    len: u32,
    arrived_ms: u64,
    state: SlotState,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SlotState {
    Unused,
    Used,
    Released,
}

/// Collects the records of a window, in any order.
#[derive(Debug, Default)]
pub(crate) struct WindowBuilder {
    block: Vec<u8>,
    slots: Vec<(u64, Slot)>,
}

impl WindowBuilder {
    pub(crate) fn with_capacity(records: usize, bytes: usize) -> Self {
        Self {
            block: Vec::with_capacity(bytes),
            slots: Vec::with_capacity(records),
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.block.len()
    }

    pub(crate) fn push(&mut self, position: u64, record: &[u8], arrived_ms: u64) {
        let slot = Slot {
            offset: self.block.len() as u32,
            len: record.len() as u32,
            arrived_ms,
            state: SlotState::Unused,
        };
        self.slots.push((position, slot));
        self.block.extend_from_slice(record);
    }

    pub(crate) fn finish(mut self) -> RecordWindow {
        self.slots.sort_unstable_by_key(|(position, _)| *position);
        self.slots.dedup_by_key(|(position, _)| *position);
        self.block.shrink_to_fit();
        let (positions, slots): (Vec<u64>, Vec<Slot>) = self.slots.into_iter().unzip();
        RecordWindow {
            block: self.block.into(),
            bytes: slots.iter().map(|slot| u64::from(slot.len)).sum(),
            len: slots.len(),
            unused: slots.len(),
            positions,
            slots,
            hint: 0,
        }
    }
}

/// Records by position.
#[derive(Clone, Debug)]
pub(crate) struct RecordWindow {
    block: Bytes,
    /// Ascending, and parallel to `slots`.
    positions: Vec<u64>,
    slots: Vec<Slot>,
    /// The bytes and number of the records that have not been released.
    bytes: u64,
    len: usize,
    /// The number of records that have been neither used nor released.
    unused: usize,
    /// The slot that was found last.
    hint: usize,
}

impl RecordWindow {
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(in crate::queue) fn unused(&self) -> usize {
        self.unused
    }

    /// Returns the memory that the window keeps alive.
    pub(in crate::queue) fn pinned_bytes(&self) -> u64 {
        (self.block.len() + self.slots.len() * WINDOW_OVERHEAD) as u64
    }

    /// Returns the positions of all records that were read, ascending.
    pub(crate) fn positions(&self) -> &[u64] {
        &self.positions
    }

    /// Returns the slot of a record that has not been released.
    #[inline]
    pub(in crate::queue) fn find(&mut self, position: u64) -> Option<usize> {
        let at = self.seek(position);
        let is_present = self.positions.get(at) == Some(&position);
        (is_present && self.slots[at].state != SlotState::Released).then_some(at)
    }

    /// Returns the first slot at or after `position`.
    #[inline]
    fn seek(&mut self, position: u64) -> usize {
        let is_first = |at: usize| {
            self.positions.get(at).is_none_or(|own| *own >= position)
                && (at == 0
                    || self
                        .positions
                        .get(at - 1)
                        .is_some_and(|own| *own < position))
        };
        let near = [self.hint, self.hint + 1]
            .into_iter()
            .find(|at| is_first(*at));
        self.hint = near.unwrap_or_else(|| self.positions.partition_point(|own| *own < position));
        self.hint
    }

    /// Returns the record in a slot, and whether this is its first use.
    #[inline]
    pub(super) fn use_slot(&mut self, at: usize) -> (Record<'_>, bool) {
        let slot = &mut self.slots[at];
        let is_first = std::mem::replace(&mut slot.state, SlotState::Used) == SlotState::Unused;
        self.unused -= usize::from(is_first);
        let record = Record {
            block: &self.block,
            offset: slot.offset,
            len: slot.len,
            arrived_ms: slot.arrived_ms,
        };
        (record, is_first)
    }

    #[inline]
    fn release_slot(&mut self, at: usize) {
        let slot = &mut self.slots[at];
        let before = std::mem::replace(&mut slot.state, SlotState::Released);
        if before != SlotState::Released {
            self.unused -= usize::from(before == SlotState::Unused);
            self.len -= 1;
            self.bytes -= u64::from(slot.len);
        }
    }

    pub(in crate::queue) fn release_run(&mut self, run: &Range<u64>) {
        let mut at = self.seek(run.start);
        while self.positions.get(at).is_some_and(|at| *at < run.end) {
            self.release_slot(at);
            at += 1;
        }
    }

    /// Releases the records at the positions that `is_live` rejects.
    pub(crate) fn retain(&mut self, mut is_live: impl FnMut(u64) -> bool) {
        for at in 0..self.positions.len() {
            if !is_live(self.positions[at]) {
                self.release_slot(at);
            }
        }
    }
}
