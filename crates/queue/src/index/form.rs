//! The stored form of an index. Numbers are little endian.
//!
//! ```text
//! version 1   1 next (8) delivered (8) marks (4) { position (8) returns (4) }* extent*
//! version 2   2 next (8) delivered (8) marks (4) { position (8) mark (18) }*
//!               expiring (8) paused (1) has active (1) [consumer (28)] { extent traits }*
//! version 3   3 unused (8), then as version 2 from `next` on; only while `unused` is not 0
//! version 4   4, then as version 3 with pages (see `marks/form.rs`) for the marks and their number;
//!               from level 5 on, while there are marks
//! extent      first (8) entry (8) bytes (8) count (4) items at (4) block at (4) prefix (4)
//!               has gaps (1) [bits of those that are gone]
//! traits      arrived (8) body bytes (8) priorities (4) { is set (1) priority (1) }*
//! ```
//! An index stays at version 1 until an entry of level 3 has changed it: so long, a node of an
//! earlier release may be sent it, or be started on it.

use super::{Extent, Index, Location, Traits};
use crate::codec::{Read, put_consumer, put_u32, put_u64};
use crate::mark::Mark;
use crate::marks::Marks;
use warren_model::Level;

/// The entry of an extent that lies in the state store. No entry has this index.
const STORED: u64 = u64::MAX;

impl Index {
    /// The index as bytes, to be stored in a cluster of this level.
    pub fn encode(&self, level: Level) -> Vec<u8> {
        let is_paged = level >= Level::PAGED_MARKS && self.second_form && !self.marks.is_empty();
        let mut out = match self.unused_ms {
            unused_ms if is_paged => [&[4][..], &unused_ms.to_le_bytes()].concat(),
            0 => vec![1 + u8::from(self.second_form)],
            unused_ms => [&[3][..], &unused_ms.to_le_bytes()].concat(),
        };
        put_u64(&mut out, self.next);
        put_u64(&mut out, self.delivered_to);
        if is_paged {
            self.marks.encode(&mut out);
        } else {
            encode_marks(&self.marks, self.second_form, &mut out);
        }
        if self.second_form {
            put_u64(&mut out, self.expiring_to);
            out.extend([self.paused, self.active.is_some()].map(u8::from));
            if let Some(active) = self.active {
                put_consumer(&mut out, active);
            }
        }
        for extent in self.extents_from(0) {
            extent.encode(&mut out);
            if self.second_form {
                extent.traits.encode(&mut out);
            }
        }
        out
    }

    /// Reads back what [`Index::encode`] made. None if it is damaged.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut read = Read(bytes);
        let [version] = read.take()?;
        let (second_form, unused_ms) = match version {
            1 => (false, 0),
            2 => (true, 0),
            3 | 4 => (true, read.u64()?),
            _ => return None,
        };
        let mut index = Self {
            next: read.u64()?,
            delivered_to: read.u64()?,
            second_form,
            unused_ms,
            dirty: false,
            ..Self::default()
        };
        index.marks = if version == 4 {
            Marks::decode(&mut read)?
        } else {
            decode_marks(&mut read, second_form)?
        };
        if second_form {
            (index.expiring_to, index.paused) = (read.u64()?, read.flag()?);
            if read.flag()? {
                index.active = Some(read.consumer()?);
            }
        }
        while !read.0.is_empty() {
            let mut extent = Extent::decode(&mut read)?;
            if second_form {
                extent.traits = Traits::decode(&mut read, extent.count)?;
            }
            if index.extents.back().is_some_and(|e| e.end() > extent.first)
                || extent.end() > index.next
            {
                return None;
            }
            index.live += u64::from(extent.live);
            index.bytes = index.bytes.checked_add(extent.bytes)?;
            index.extents.push_back(extent);
        }
        Some(index)
    }
}

fn encode_marks(marks: &Marks, second_form: bool, out: &mut Vec<u8>) {
    put_u32(out, marks.count() as u32);
    for (position, mark) in marks.iter() {
        put_u64(out, position);
        if second_form {
            mark.encode(out);
        } else {
            put_u32(out, mark.returns);
        }
    }
}

fn decode_marks(read: &mut Read<'_>, second_form: bool) -> Option<Marks> {
    let mut marks = Marks::default();
    for _ in 0..read.u32()? {
        let (position, mark) = decode_mark(read, second_form)?;
        marks.insert(position, mark);
    }
    Some(marks)
}

fn decode_mark(read: &mut Read<'_>, second_form: bool) -> Option<(u64, Mark)> {
    let position = read.u64()?;
    if second_form {
        return Some((position, Mark::decode(read)?));
    }
    let mark = Mark {
        returns: read.u32()?,
        ..Mark::default()
    };
    Some((position, mark))
}

impl Extent {
    fn encode(&self, out: &mut Vec<u8>) {
        let (index, items_at, block_at) = match self.location {
            Location::Entry {
                index,
                items_at,
                block_at,
            } => (index, items_at, block_at),
            Location::Stored => (STORED, 0, 0),
        };
        for n in [self.first, index, self.bytes] {
            put_u64(out, n);
        }
        for n in [self.count, items_at, block_at, self.prefix] {
            put_u32(out, n);
        }
        out.push(u8::from(!self.gone.is_empty()));
        for word in &self.gone {
            put_u64(out, *word);
        }
    }

    fn decode(read: &mut Read<'_>) -> Option<Self> {
        let (first, index, bytes) = (read.u64()?, read.u64()?, read.u64()?);
        let (count, items_at, block_at, prefix) =
            (read.u32()?, read.u32()?, read.u32()?, read.u32()?);
        let words = usize::from(read.flag()?) * (count as usize).div_ceil(64);
        let gone = (0..words).map(|_| read.u64()).collect::<Option<_>>()?;
        let location = match index {
            STORED => Location::Stored,
            _ => Location::Entry {
                index,
                items_at,
                block_at,
            },
        };
        first.checked_add(u64::from(count))?;
        let mut extent = Self {
            prefix,
            gone,
            ..Self::new(first, count, bytes, location)
        };
        extent.live = if extent.gone.is_empty() {
            count.checked_sub(prefix)?
        } else {
            (prefix..count).filter(|n| extent.has(*n)).count() as u32
        };
        (extent.live > 0).then_some(extent)
    }
}

impl Traits {
    fn encode(&self, out: &mut Vec<u8>) {
        put_u64(out, self.arrived_ms);
        put_u64(out, self.body_bytes);
        put_u32(out, self.priorities.len() as u32);
        for priority in &self.priorities {
            out.extend([u8::from(priority.is_some()), priority.unwrap_or(0)]);
        }
    }

    fn decode(read: &mut Read<'_>, count: u32) -> Option<Self> {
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
