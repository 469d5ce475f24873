//! Reads many stored messages of one queue at once, at any positions.
//! The crate's [terms](crate#terms) define sections.
//!
//! Each chunk is visited once, and neighbouring values are read together. If the chunk is in the
//! order in which the queue needs its messages, its share of a batch is therefore one piece of its
//! list, one of its offsets and one of its values. Draining a backlog merges its chunks.
//!
//! Cost in any other order: the chunk's list, and two blocks per message, but no more than the chunk.

use super::{GAP_BYTES_MAX, MessageReader};
use crate::chunk::{ChunkSummary, ListCursors, Run, Section};
use bytes::Bytes;
use std::iter::once;
use std::ops::Range;
use warren_model::QueueId;

/// Neighbouring ranges are read together up to this size.
const JOINED_BYTES_MAX: u64 = 1 << 20;
/// The entries that a search from a cursor may skip, beyond one for each wanted message.
const SKIPPED_MAX: u32 = 32;
/// The number of failed lookups after which a batch skips the rest of a chunk.
const FAILURES_MAX: u32 = 128;

/// Reads a range of a chunk, or returns `None` if that fails.
type ReadRange<'a> = dyn FnMut(Range<u64>) -> Option<Bytes> + 'a;

/// A message that a batch wants.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wanted {
    pub(crate) position: u64,
    /// Its place in the order in which the messages are needed.
    pub(crate) turn: usize,
}

impl MessageReader {
    /// Passes the values at `positions` to `each`, in any order, until they reach `bytes_max`.
    /// `positions` is in the order in which the messages are needed.
    ///
    /// Messages that are deleted or unreadable are left out. [`Self::get`] distinguishes the two.
    pub fn get_many(
        &mut self,
        queue: QueueId,
        positions: &[u64],
        mut bytes_max: u64,
        each: &mut dyn FnMut(u64, &[u8]),
    ) {
        let turns = positions.iter().enumerate();
        let mut wanted: Vec<Wanted> = turns
            .map(|(turn, &position)| Wanted { position, turn })
            .collect();
        wanted.sort_unstable_by_key(|wanted| wanted.position);
        wanted.dedup_by_key(|wanted| wanted.position);
        let mut rest = &wanted[..];
        while let Some(first) = rest.first().filter(|_| bytes_max > 0) {
            let chunk = self.catalog.read().find(queue, first.position).cloned();
            let section = chunk.as_ref().and_then(|chunk| chunk.section(queue));
            let end = section.map_or(0, |section| section.positions.end);
            let count = rest.partition_point(|wanted| wanted.position < end);
            let (within, later) = rest.split_at(count.max(1));
            rest = later;
            if let Some((chunk, section)) = chunk.as_deref().zip(section) {
                let mut read = |range| {
                    self.generation
                        .read_chunk(chunk.number, &chunk.known_file, range)
                        .ok()?
                };
                let section = (chunk, section);
                if read_section(section, within, &mut bytes_max, &mut read, each).is_some() {
                    continue;
                }
            }
            // The messages have keys of their own, or their chunk is damaged or has been replaced.
            let mut failures = 0;
            for wanted in within {
                let Ok(Some(value)) = self.get(queue, wanted.position) else {
                    failures += 1;
                    if failures == FAILURES_MAX {
                        break;
                    }
                    continue;
                };
                each(wanted.position, &value);
                bytes_max = bytes_max.saturating_sub(value.len() as u64);
                if bytes_max == 0 {
                    break;
                }
            }
        }
    }
}

/// Passes the values of `wanted`, which is sorted by position, to `each` while `bytes_left` lasts.
/// Returns `None` if a read fails or the chunk is malformed.
pub(crate) fn read_section(
    (chunk, section): (&ChunkSummary, &Section),
    wanted: &[Wanted],
    bytes_left: &mut u64,
    read: &mut ReadRange<'_>,
    each: &mut dyn FnMut(u64, &[u8]),
) -> Option<()> {
    let mut found = if let Some(cursors) = &section.cursors {
        find_in_list((chunk, section), cursors, wanted, read)?
    } else {
        let runs = Run::decode_all(&read(chunk.runs_of(section))?);
        let value = |wanted: &Wanted| Some((Run::find(&runs, wanted.position)?, wanted.position));
        wanted.iter().filter_map(value).collect()
    };
    found.sort_unstable();
    let offsets = found.iter().map(|(value, _)| chunk.offsets_of(*value));
    let offsets: Vec<Range<u64>> = offsets.collect::<Option<_>>()?;
    let mut values = Vec::with_capacity(found.len());
    read_ranges(&offsets, read, |_, bytes| {
        values.push(chunk.value_range(bytes));
    })?;
    let mut values: Vec<Range<u64>> = values.into_iter().collect::<Option<_>>()?;
    values.retain(|value| {
        let fits = *bytes_left > 0;
        *bytes_left = bytes_left.saturating_sub(value.end - value.start);
        fits
    });
    read_ranges(&values, read, |n, value| each(found[n].1, value))
}

/// Returns the value number and position of each wanted message that a section's list has.
///
/// A scan usually continues where an earlier batch ended, so the search starts at the section's
/// cursors. Only if that fails does it read the whole list.
fn find_in_list(
    (chunk, section): (&ChunkSummary, &Section),
    cursors: &ListCursors,
    wanted: &[Wanted],
    read: &mut ReadRange<'_>,
) -> Option<Vec<(u32, u64)>> {
    let (starts, near) = (cursors.get(), 2 * wanted.len() as u32 + SKIPPED_MAX);
    let pieces = starts.map(|cursor| cursor..cursor.saturating_add(near).min(section.messages));
    let mut found = Vec::with_capacity(wanted.len());
    for (attempt, piece) in pieces
        .into_iter()
        .chain(once(0..section.messages))
        .enumerate()
    {
        if piece.is_empty() {
            continue;
        }
        let entries = read(chunk.entries_of(section, &piece))?;
        // The turn of the message that is needed last, and the entry that follows it.
        let mut last = (0, piece.start);
        found.clear();
        for (entry, (position, value)) in piece.zip(section.decode_entries(&entries)) {
            if let Ok(at) = wanted.binary_search_by_key(&position, |wanted| wanted.position) {
                found.push((value, position));
                last = last.max((wanted[at].turn, entry + 1));
                if found.len() == wanted.len() {
                    cursors.set([last.1, starts[usize::from(attempt == 0)]]);
                    return Some(found);
                }
            }
        }
    }
    Some(found)
}

/// Passes the number and contents of each range to `each`. Ranges that follow each other closely
/// share a read.
fn read_ranges(
    ranges: &[Range<u64>],
    read: &mut ReadRange<'_>,
    mut each: impl FnMut(usize, &[u8]),
) -> Option<()> {
    let mut next = 0;
    while let Some(mut joined) = ranges.get(next).cloned() {
        let first = next;
        next += 1;
        while let Some(range) = ranges.get(next)
            && (joined.start..=joined.end + GAP_BYTES_MAX).contains(&range.start)
            && range.end - joined.start <= JOINED_BYTES_MAX
        {
            joined.end = joined.end.max(range.end);
            next += 1;
        }
        let bytes = read(joined.clone())?;
        for (n, range) in (first..).zip(&ranges[first..next]) {
            let within = (range.start - joined.start) as usize..(range.end - joined.start) as usize;
            each(n, bytes.get(within)?);
        }
    }
    Some(())
}
