//! Reads a window of records that a queue needs next, wherever they are in its backlog.
//!
//! The leader only locates the records. The reading thread visits each log entry and each chunk
//! once, and copies the records into one block.
//!
//! Cost: memory for the window and one entry, however many entries it draws on.

use super::{BYTES_MAX, DiskReadResult, LOOKUP_COST, RecordSource, RecordStorage};
use crate::format::entry::record_at;
use crate::format::stored;
use crate::leader::LeaderEnv;
use crate::queue::{RecordWindow, WINDOW_OVERHEAD, WindowBuilder};
use crate::replica::index::{Extent, ExtentLocation, QueueIndex};
use bytes::Bytes;
use std::collections::BTreeMap;
use warren_model::QueueId;

/// The most log that one window draws on, which bounds how long other queues wait for their reads.
const ENTRY_BYTES_MAX: u64 = 96 << 20;
/// An entry counts as wasted at most this many times per read. That already makes the worker move
/// its messages to the store.
const REREADS_MAX: u64 = 16;

/// The locations of a window's records.
#[derive(Debug, Default)]
pub(super) struct WindowRead {
    /// The positions in the store, in the order in which they are needed.
    stored: Vec<u64>,
    entries: BTreeMap<u64, EntryPart>,
    records: usize,
    /// The estimated record bytes.
    bytes: usize,
    /// The record bytes at which the read stops, in case that estimate is far too low.
    bytes_max: usize,
    /// Whether the queue needs its messages out of position order.
    is_scattered: bool,
}

/// A window's records in one log entry.
#[derive(Debug, Default)]
struct EntryPart {
    /// The entry, if it is in memory.
    cached: Option<Bytes>,
    records: Vec<EntryRecord>,
    /// The live messages of each extent that has one of the records, by its first position.
    extents: BTreeMap<u64, u32>,
}

#[derive(Debug)]
struct EntryRecord {
    position: u64,
    arrived_ms: u64,
    items_at: u32,
    block_at: u32,
    n: u32,
}

impl WindowRead {
    /// Locates the first of `positions`, until their records take about `bytes_max` of memory.
    pub(super) fn new(
        (index, env): (&QueueIndex, &dyn LeaderEnv),
        positions: &[u64],
        bytes_max: usize,
        is_scattered: bool,
    ) -> Self {
        let mut read = Self {
            bytes_max: 2 * bytes_max,
            is_scattered,
            ..Self::default()
        };
        let (mut entry_bytes, mut last) = (0, None);
        for &position in positions {
            if read.cost() >= bytes_max || entry_bytes >= ENTRY_BYTES_MAX {
                break;
            }
            let Some((extent, n)) = find_near(index, position, &mut last) else {
                continue;
            };
            read.records += 1;
            read.bytes += extent.record_bytes_of(1) as usize;
            let ExtentLocation::Entry {
                index,
                items_at,
                block_at,
            } = extent.location
            else {
                read.stored.push(position);
                continue;
            };
            let part = read.entries.entry(index).or_insert_with(|| EntryPart {
                cached: env.recent_entry(index).cloned(),
                ..EntryPart::default()
            });
            if part.extents.insert(extent.first, extent.live()).is_none() {
                entry_bytes += LOOKUP_COST as u64 + extent.record_bytes_of(extent.count.into());
            }
            part.records.push(EntryRecord {
                position,
                arrived_ms: extent.summary.arrived_ms,
                items_at,
                block_at,
                n,
            });
        }
        read
    }

    /// Returns the estimated memory of the window.
    pub(super) fn cost(&self) -> usize {
        self.bytes + self.records * WINDOW_OVERHEAD
    }

    /// Reads the records that are readable, and adds the bytes read to `cost`. While that is within
    /// the read's budget, entries are kept in `result` for other queues.
    pub(super) fn perform(
        self,
        queue: QueueId,
        disk: &mut impl RecordStorage,
        (result, cost): (&mut DiskReadResult, &mut usize),
    ) -> RecordWindow {
        let mut window = WindowBuilder::with_capacity(self.records, self.bytes + self.bytes / 8);
        let mut add = |position, value: &[u8]| {
            let (record, arrived_ms) = stored::split(value);
            window.push(position, record, arrived_ms);
        };
        disk.read_stored(queue, &self.stored, self.bytes_max as u64, &mut add);
        *cost += window.bytes();
        for (index, part) in self.entries {
            if window.bytes() >= self.bytes_max {
                break;
            }
            let source = RecordSource::Entry(index);
            let in_memory = part.cached.as_ref().or(result.get(source)).cloned();
            let entry = in_memory.or_else(|| {
                let entry = disk.read(source)?;
                if *cost < BYTES_MAX {
                    result.read.insert(source, Some(entry.clone()));
                }
                *cost += LOOKUP_COST + entry.len();
                if self.is_scattered {
                    result.reread_bytes += part.rereads() * entry.len() as u64;
                }
                Some(entry)
            });
            if let Some(entry) = entry {
                part.copy_records(&entry, &mut window, self.bytes_max);
            }
        }
        window.finish()
    }
}

impl EntryPart {
    /// Estimates how many more windows will need the entry.
    fn rereads(&self) -> u64 {
        let is_next = |pair: &[EntryRecord]| pair[0].position + 1 == pair[1].position;
        if self.records.len() > 1 && self.records.windows(2).all(is_next) {
            // The next window takes the rest.
            return 0;
        }
        let live: u64 = self.extents.values().copied().map(u64::from).sum();
        (live / self.records.len() as u64).clamp(1, 1 + REREADS_MAX) - 1
    }

    fn copy_records(&self, entry: &[u8], window: &mut WindowBuilder, bytes_max: usize) {
        for record in &self.records {
            if window.bytes() < bytes_max
                && let Some((start, len)) =
                    record_at(entry, record.items_at, record.block_at, record.n)
            {
                let bytes = &entry[start as usize..][..len as usize];
                window.push(record.position, bytes, record.arrived_ms);
            }
        }
    }
}

/// Like [`QueueIndex::find`], but first tries `last`, the extent that the previous call found.
#[inline]
pub(super) fn find_near<'a>(
    index: &'a QueueIndex,
    position: u64,
    last: &mut Option<&'a Extent>,
) -> Option<(&'a Extent, u32)> {
    let extent = match last.filter(|extent| (extent.first..extent.end()).contains(&position)) {
        Some(extent) => extent,
        None => *last.insert(index.find(position)?.0),
    };
    let n = (position - extent.first) as u32;
    extent.is_live(n).then_some((extent, n))
}
