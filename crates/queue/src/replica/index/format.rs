//! The stored format of a queue's index, used in checkpoints and snapshots. Integers are little
//! endian, and field sizes in bytes are given in parentheses.
//!
//! ```text
//! version 1   1 next (8) delivered (8) states (4) { position (8) returns (4) }* extent*
//! version 2   2 next (8) delivered (8) states (4) { position (8) delivery state (18) }*
//!               expiring (8) paused (1) has active (1) [consumer (28)] { extent summary }*
//! version 3   3 unused (8), then as version 2 from `next` on; used only if `unused` is not 0
//! version 4   4, then as version 3, with the state count and list replaced by the pages of a
//!               `DeliveryStateMap`; used if there are delivery states
//! version 5   5 horizon, then an index of an earlier version; used only if the delivery horizon
//!               has a bound
//! version 6   6 keys, then an index of an earlier version; used only if the queue has keys
//! version 7   7 journal bytes (8) position (8), then an index of an earlier version, without the
//!               keys and the messages before the position; used only in
//!               checkpoints, if the index has a journal
//! version 8   8 dead-letter source, then an index of version 1 to 5; it follows the prefix 6 or 7,
//!               and is used only if the queue has had dead letters
//! version 9   9 load state, then an index of version 1 to 5; used only if a restore has used the
//!               queue
//! version 10  10 annotations, then an index of version 1 to 4; it follows all other prefixes, and is
//!               used only if a message has annotations
//! version 11  11 TTL history, then an index of version 1 to 5 or 10; it follows the prefixes 6 to 9
//! version 12  12, then an index of version 1 to 5 or 10; it follows the prefixes 6 to 9 and 11, and is
//!               used only if the queue is sealed
//! version 13  13 skipped positions (8), then an index of version 1 to 5 or 10; it follows the prefixes
//!               6 to 9, 11 and 12, and is used only if the queue delivers early
//! version 16  16 stream index, then an index of an earlier version; used only for streams
//! extent      first (8) entry (8) bytes (8) count (4) items at (4) block at (4) prefix (4)
//!               has gaps (1) [bitmap of removed messages]
//! summary     arrived (8) body bytes (8) priorities (4) { is set (1) priority (1) }*
//! ```
//!
//! An index stays at version 1 until it has something that only version 2 can store. The state lists of
//! versions 2 and 3 have entries only in data from before feature level 5.

use super::journal::Journal;
use super::{DeliveryHorizon, Extent, ExtentLocation, ExtentSummary, QueueIndex};
use crate::codec::{ByteReader, put_consumer, put_u32, put_u64};
use crate::stream::StreamIndex;
use crate::types::annotations::AnnotationMap;
use crate::types::dead_letter_source::DeadLetterSource;
use crate::types::delivery_state::DeliveryState;
use crate::types::delivery_state::DeliveryStateMap;
use crate::types::keys::KeyIndex;
use crate::types::load::LoadState;
use crate::types::ttl_history::TtlHistory;
use std::ops::Range;

/// The entry index that denotes an extent in the state store. No real entry has this index.
const STORED: u64 = u64::MAX;
/// The version that prefixes an index with its delivery horizon.
const WITH_HORIZON: u8 = 5;
/// The version that prefixes an index with the state of its stream.
const WITH_STREAM: u8 = 16;
/// The version that prefixes an index with its keys.
const WITH_KEYS: u8 = 6;
/// The version that prefixes an index with the extent of its journal.
const WITH_JOURNAL: u8 = 7;
/// The version that prefixes an index with the source of its dead letters.
const WITH_SOURCE: u8 = 8;
/// The version that prefixes an index with the state that a restore gave it.
const WITH_LOAD: u8 = 9;
/// The version that prefixes an index with the annotations of its messages.
const WITH_ANNOTATIONS: u8 = 10;
/// The version that prefixes an index with its TTL history.
const WITH_TTLS: u8 = 11;
/// The version that prefixes the index of a sealed queue.
const SEALED: u8 = 12;
/// The version that prefixes the index of a queue that delivers early.
const DELIVERS_EARLY: u8 = 13;

impl QueueIndex {
    /// Encodes the whole index.
    pub fn encode(&self) -> Vec<u8> {
        self.encode_without(0, None)
    }

    /// Like [`Self::encode`], but omits what a checkpoint stores in pages: the journal (see
    /// [`Self::take_journal_update`]), or the [pages](StreamIndex::pages_after) of a stream's index,
    /// which end at the position `paged_through`.
    pub fn encode_without_pages(&self, paged_through: u64) -> Vec<u8> {
        self.encode_without(paged_through, self.journal.as_deref())
    }

    fn encode_without(&self, paged_through: u64, journal: Option<&Journal>) -> Vec<u8> {
        let mut out = Vec::new();
        if let Some(stream) = &self.stream {
            out.push(WITH_STREAM);
            stream.encode(&mut out, paged_through);
        }
        if let Some(journal) = journal {
            out.push(WITH_JOURNAL);
            put_u64(&mut out, journal.stored_bytes);
            put_u64(&mut out, journal.end);
        } else if let Some(keys) = &self.keys {
            out.push(WITH_KEYS);
            keys.encode(&mut out);
        }
        if let Some(source) = &self.dead_letter_source {
            out.push(WITH_SOURCE);
            source.encode(&mut out);
        }
        if let Some(load) = &self.load {
            out.push(WITH_LOAD);
            load.encode(&mut out);
        }
        if let Some(ttls) = &self.ttls {
            out.push(WITH_TTLS);
            ttls.encode(&mut out);
        }
        if self.sealed {
            out.push(SEALED);
        }
        if self.delivers_early {
            out.push(DELIVERS_EARLY);
            put_u64(&mut out, self.skipped);
        }
        if !self.horizon.is_unbounded() {
            out.push(WITH_HORIZON);
            self.horizon.encode(&mut out);
        }
        let from = journal.map_or(0, |journal| journal.end);
        self.encode_messages(from..u64::MAX, &mut out);
        out
    }

    /// Appends an index of version 1 to 4 or 10 with the messages at `positions`, which must not
    /// divide an extent.
    pub(super) fn encode_messages(&self, positions: Range<u64>, out: &mut Vec<u8>) {
        if self.annotations.range(positions.clone()).next().is_some() {
            out.push(WITH_ANNOTATIONS);
            self.annotations.encode(positions.clone(), out);
        }
        let is_paged = self.needs_v2 && !self.states.is_empty();
        out.extend(match self.unused_ms {
            unused_ms if is_paged => [&[4][..], &unused_ms.to_le_bytes()].concat(),
            0 => vec![1 + u8::from(self.needs_v2)],
            unused_ms => [&[3][..], &unused_ms.to_le_bytes()].concat(),
        });
        put_u64(out, self.next);
        put_u64(out, self.delivered_to);
        if is_paged {
            self.states.encode(&positions, out);
        } else {
            encode_states(&self.states, &positions, out);
        }
        if self.needs_v2 {
            put_u64(out, self.expiring_to);
            out.extend([self.paused, self.active.is_some()].map(u8::from));
            if let Some(active) = self.active {
                put_consumer(out, active);
            }
        }
        let extents = self.extents_from(positions.start);
        for extent in extents.take_while(|extent| extent.first < positions.end) {
            extent.encode(out);
            if self.needs_v2 {
                extent.summary.encode(out);
            }
        }
    }

    /// Decodes the output of [`Self::encode_without_pages`] together with the concatenated pages.
    pub fn decode_with_pages(bytes: &[u8], pages: &[u8]) -> Option<Self> {
        if let [WITH_JOURNAL, rest @ ..] = bytes {
            let mut read = ByteReader(rest);
            read.u64().filter(|bytes| *bytes == pages.len() as u64)?;
            let end = read.u64()?;
            return Self::decode(read.0)?.with_journal(end, pages);
        }
        let mut index = Self::decode(bytes)?;
        if !pages.is_empty() {
            index.stream.as_mut()?.restore_pages(pages)?;
        }
        Some(index)
    }

    /// Decodes the output of [`QueueIndex::encode`]. Returns `None` if it is corrupt.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut read = ByteReader(bytes);
        let mut stream = None;
        if let [WITH_STREAM, rest @ ..] = bytes {
            read = ByteReader(rest);
            stream = Some(Box::new(StreamIndex::decode(&mut read)?));
        }
        let (keys, version) = match read.take()? {
            [WITH_KEYS] => (Some(Box::new(KeyIndex::decode(&mut read)?)), read.take()?),
            version => (None, version),
        };
        let (source, version) = match version {
            [WITH_SOURCE] => (Some(DeadLetterSource::decode(&mut read)?), read.take()?),
            version => (None, version),
        };
        let (load, version) = match version {
            [WITH_LOAD] => (Some(Box::new(LoadState::decode(&mut read)?)), read.take()?),
            version => (None, version),
        };
        let (ttls, version) = match version {
            [WITH_TTLS] => (Some(TtlHistory::decode(&mut read)?), read.take()?),
            version => (None, version),
        };
        let (sealed, version) = match version {
            [SEALED] => (true, read.take()?),
            version => (false, version),
        };
        let (skipped, version) = match version {
            [DELIVERS_EARLY] => (Some(read.u64()?), read.take()?),
            version => (None, version),
        };
        let (horizon, version) = match version {
            [WITH_HORIZON] => (DeliveryHorizon::decode(&mut read)?, read.take()?),
            version => (DeliveryHorizon::default(), version),
        };
        let (annotations, [version]) = match version {
            [WITH_ANNOTATIONS] => (AnnotationMap::decode(&mut read)?, read.take()?),
            version => (AnnotationMap::default(), version),
        };
        let (is_v2, unused_ms) = match version {
            1 => (false, 0),
            2 => (true, 0),
            3 | 4 => (true, read.u64()?),
            _ => return None,
        };
        let mut index = Self {
            next: read.u64()?,
            delivered_to: read.u64()?,
            horizon,
            ttls,
            sealed,
            delivers_early: skipped.is_some(),
            skipped: skipped.unwrap_or(0),
            annotations,
            stream,
            keys,
            load,
            dead_letter_source: source.map(Into::into),
            needs_v2: is_v2,
            unused_ms,
            dirty: false,
            ..Self::default()
        };
        index.states = if version == 4 {
            DeliveryStateMap::decode(&mut read)?
        } else {
            decode_states(&mut read, is_v2)?
        };
        if is_v2 {
            (index.expiring_to, index.paused) = (read.u64()?, read.flag()?);
            if read.flag()? {
                index.active = Some(read.consumer()?);
            }
        }
        while !read.0.is_empty() {
            let mut extent = Extent::decode(&mut read)?;
            if is_v2 {
                extent.summary = ExtentSummary::decode(&mut read, extent.count)?;
            }
            if index.extents.back().is_some_and(|e| e.end() > extent.first)
                || extent.end() > index.next
            {
                return None;
            }
            index.live += u64::from(extent.live);
            index.position_sum = index.position_sum.wrapping_add(extent.position_sum());
            index.bytes = index.bytes.checked_add(extent.bytes)?;
            index.extents.push_back(extent);
        }
        index.extents.shrink_to_fit();
        Some(index)
    }
}

/// Appends the list of version 1. Later versions store their states in pages, and have an empty list.
fn encode_states(states: &DeliveryStateMap, within: &Range<u64>, out: &mut Vec<u8>) {
    let states = || states.iter().filter(|(at, _)| within.contains(at));
    put_u32(out, states().count() as u32);
    for (position, state) in states() {
        put_u64(out, position);
        put_u32(out, state.returns);
    }
}

fn decode_states(read: &mut ByteReader<'_>, is_v2: bool) -> Option<DeliveryStateMap> {
    let mut states = DeliveryStateMap::default();
    for _ in 0..read.u32()? {
        let (position, state) = decode_state(read, is_v2)?;
        states.insert(position, state);
    }
    Some(states)
}

fn decode_state(read: &mut ByteReader<'_>, is_v2: bool) -> Option<(u64, DeliveryState)> {
    let position = read.u64()?;
    if is_v2 {
        return Some((position, DeliveryState::decode(read)?));
    }
    let state = DeliveryState {
        returns: read.u32()?,
        ..DeliveryState::default()
    };
    Some((position, state))
}

impl Extent {
    /// Returns the size of the extent's encoding, with its summary.
    pub(super) fn encoded_bytes(&self) -> u64 {
        (61 + 8 * self.removed.len() + 2 * self.summary.priorities.len()) as u64
    }

    fn encode(&self, out: &mut Vec<u8>) {
        let (index, items_at, block_at) = match self.location {
            ExtentLocation::Entry {
                index,
                items_at,
                block_at,
            } => (index, items_at, block_at),
            ExtentLocation::Stored => (STORED, 0, 0),
        };
        for n in [self.first, index, self.bytes] {
            put_u64(out, n);
        }
        for n in [self.count, items_at, block_at, self.prefix] {
            put_u32(out, n);
        }
        out.push(u8::from(!self.removed.is_empty()));
        for word in &self.removed {
            put_u64(out, *word);
        }
    }

    fn decode(read: &mut ByteReader<'_>) -> Option<Self> {
        let (first, index, bytes) = (read.u64()?, read.u64()?, read.u64()?);
        let (count, items_at, block_at, prefix) =
            (read.u32()?, read.u32()?, read.u32()?, read.u32()?);
        let words = usize::from(read.flag()?) * (count as usize).div_ceil(64);
        let removed = (0..words).map(|_| read.u64()).collect::<Option<_>>()?;
        let location = match index {
            STORED => ExtentLocation::Stored,
            _ => ExtentLocation::Entry {
                index,
                items_at,
                block_at,
            },
        };
        first.checked_add(u64::from(count))?;
        let mut extent = Self {
            prefix,
            removed,
            ..Self::new(first, count, bytes, location)
        };
        extent.live = if extent.removed.is_empty() {
            count.checked_sub(prefix)?
        } else {
            (prefix..count).filter(|n| extent.is_live(*n)).count() as u32
        };
        (extent.live > 0).then_some(extent)
    }
}

impl ExtentSummary {
    fn encode(&self, out: &mut Vec<u8>) {
        put_u64(out, self.arrived_ms);
        put_u64(out, self.body_bytes);
        put_u32(out, self.priorities.len() as u32);
        for priority in &self.priorities {
            out.extend([u8::from(priority.is_some()), priority.unwrap_or(0)]);
        }
    }

    fn decode(read: &mut ByteReader<'_>, count: u32) -> Option<Self> {
        let (arrived_ms, body_bytes) = (read.u64()?, read.u64()?);
        let listed = read.u32().filter(|listed| *listed <= count)?;
        let priorities = (0..listed).map(|_| {
            let (is_set, [priority]) = (read.flag()?, read.take()?);
            Some(is_set.then_some(priority))
        });
        Some(Self {
            arrived_ms,
            body_bytes,
            priorities: priorities.collect::<Option<_>>()?,
        })
    }
}
