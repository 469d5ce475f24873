//! The stored format of a `DeliveryStateMap`. Integers are little endian, and field sizes in bytes
//! are given in parentheses.
//!
//! ```text
//! pages (4) { number (8) occupied (8) { 0 state (18)* | 1 earliest (8) offset (4)* } }*
//! ```
//!
//! A page uses the compact second encoding if it contains only publish delays that end within 49
//! days of each other.

use super::{DeliveryStateMap, PAGE_LEN, Page, bits_below};
use crate::codec::{ByteReader, put_u32, put_u64};
use crate::types::delivery_state::DeliveryState;
use std::ops::Range;

impl DeliveryStateMap {
    /// Encodes the states of these positions.
    pub(crate) fn encode(&self, positions: &Range<u64>, out: &mut Vec<u8>) {
        let pages = self.pages.range(positions.start / PAGE_LEN..);
        let pages = pages.take_while(|(number, _)| **number * PAGE_LEN < positions.end);
        let pages = pages.filter_map(|(number, page)| {
            let below = |end: u64| bits_below(end.saturating_sub(number * PAGE_LEN));
            let (start, end) = (below(positions.start), below(positions.end));
            (page.occupied & end & !start != 0).then_some((number, page, start, end))
        });
        put_u32(out, pages.clone().count() as u32);
        for (number, page, start, end) in pages {
            put_u64(out, *number);
            if page.occupied & (start | !end) == 0 {
                page.encode(out);
            } else {
                let mut part = page.clone();
                part.remove(0, start);
                part.remove(end, u64::MAX);
                part.encode(out);
            }
        }
    }

    /// Estimates the size of the encoded states before the position `end`. Takes O(pages).
    pub(crate) fn encoded_bytes_before(&self, end: u64) -> u64 {
        let pages = self.pages.range(..end.div_ceil(PAGE_LEN));
        let sizes = pages.map(|(_, page)| {
            let each = if page.fields.is_empty() && !page.is_wide {
                4
            } else {
                18
            };
            25 + page.times.len() as u64 * each
        });
        sizes.sum()
    }

    /// Returns `None` if the input is corrupt.
    pub(crate) fn decode(read: &mut ByteReader<'_>) -> Option<Self> {
        let pages = (0..read.u32()?).map(|_| {
            let number = read.u64().filter(|number| *number <= u64::MAX / PAGE_LEN)?;
            Some((number, Page::decode(read)?))
        });
        let pages = pages.collect::<Option<_>>()?;
        Some(Self { pages })
    }
}

impl Page {
    fn encode(&self, out: &mut Vec<u8>) {
        put_u64(out, self.occupied);
        let earliest = self.times.iter().copied().min().unwrap_or(0);
        let is_near = |at: &u64| at - earliest <= u32::MAX.into();
        let is_compact = self.fields.is_empty() && self.times.iter().all(is_near);
        out.push(is_compact.into());
        if !is_compact {
            return (0..self.times.len()).for_each(|slot| self.state(slot).encode(out));
        }
        put_u64(out, earliest);
        for at in &self.times {
            put_u32(out, (at - earliest) as u32);
        }
    }

    fn decode(read: &mut ByteReader<'_>) -> Option<Self> {
        let occupied = read.u64().filter(|occupied| *occupied != 0)?;
        let mut page = Self::default();
        if !read.flag()? {
            for position in (0..PAGE_LEN).filter(|position| occupied >> position & 1 == 1) {
                page.insert(position, DeliveryState::decode(read)?);
            }
            return Some(page);
        }
        let earliest = read.u64()?;
        page.occupied = occupied;
        page.times.reserve_exact(occupied.count_ones() as usize);
        for _ in 0..occupied.count_ones() {
            page.times.push(earliest.checked_add(read.u32()?.into())?);
        }
        Some(page)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::delivery_state::DeliveryPhase;

    #[test]
    fn pages_match_golden_bytes() {
        let mut states = DeliveryStateMap::default();
        for (position, at) in [(1, 7), (3, 5), (64, 1), (65, 1 << 33)] {
            states.insert(
                position,
                DeliveryState::default().with_phase(DeliveryPhase::Delayed, at),
            );
        }
        let golden = b"\x02\0\0\0\
            \0\0\0\0\0\0\0\0\x0a\0\0\0\0\0\0\0\x01\x05\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\
            \x01\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\0\
            \x01\0\x01\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\
            \x01\0\0\0\0\0\x02\0\0\0\0\0\0\0\0\0\0\0";
        let mut stored = Vec::new();
        states.encode(&(0..u64::MAX), &mut stored);
        assert_eq!(stored, golden);
        assert_eq!(
            DeliveryStateMap::decode(&mut ByteReader(golden)),
            Some(states)
        );
        for end in 0..golden.len() {
            assert_eq!(
                DeliveryStateMap::decode(&mut ByteReader(&golden[..end])),
                None
            );
        }
    }
}
