//! The stored form of marks. Numbers are little endian.
//!
//! ```text
//! marks   pages (4) { number (8) marked (8) { 0 mark (18)* | 1 earliest (8) later by (4)* } }*
//! ```
//! A page takes the second way if it has only delays of publishes, which end within 49 days of each
//! other. Each checkpoint writes all marks of a queue as one value, so their size counts for a
//! node's memory and its start.

use super::{Marks, PAGE, Page};
use crate::codec::{Read, put_u32, put_u64};
use crate::mark::Mark;

impl Marks {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_u32(out, self.pages.len() as u32);
        for (number, page) in &self.pages {
            put_u64(out, *number);
            page.encode(out);
        }
    }

    /// None if they are damaged.
    pub(crate) fn decode(read: &mut Read<'_>) -> Option<Self> {
        let pages = (0..read.u32()?).map(|_| {
            let number = read.u64().filter(|number| *number <= u64::MAX / PAGE)?;
            Some((number, Page::decode(read)?))
        });
        let pages = pages.collect::<Option<_>>()?;
        Some(Self { pages })
    }
}

impl Page {
    fn encode(&self, out: &mut Vec<u8>) {
        put_u64(out, self.marked);
        let earliest = self.times.iter().copied().min().unwrap_or(0);
        let is_near = |at: &u64| at - earliest <= u32::MAX.into();
        let is_short = self.rests.is_empty() && self.times.iter().all(is_near);
        out.push(is_short.into());
        if !is_short {
            return (0..self.times.len()).for_each(|slot| self.mark(slot).encode(out));
        }
        put_u64(out, earliest);
        for at in &self.times {
            put_u32(out, (at - earliest) as u32);
        }
    }

    fn decode(read: &mut Read<'_>) -> Option<Self> {
        let marked = read.u64().filter(|marked| *marked != 0)?;
        let mut page = Self::default();
        if !read.flag()? {
            for position in (0..PAGE).filter(|position| marked >> position & 1 == 1) {
                page.insert(position, Mark::decode(read)?);
            }
            return Some(page);
        }
        let earliest = read.u64()?;
        page.marked = marked;
        page.times.reserve_exact(marked.count_ones() as usize);
        for _ in 0..marked.count_ones() {
            page.times.push(earliest.checked_add(read.u32()?.into())?);
        }
        Some(page)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mark::State;

    #[test]
    fn golden_pages_never_change() {
        let mut marks = Marks::default();
        for (position, at) in [(1, 7), (3, 5), (64, 1), (65, 1 << 33)] {
            marks.insert(position, Mark::default().standing(State::Delayed, at));
        }
        let golden = b"\x02\0\0\0\
            \0\0\0\0\0\0\0\0\x0a\0\0\0\0\0\0\0\x01\x05\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\
            \x01\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\0\
            \x01\0\x01\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\
            \x01\0\0\0\0\0\x02\0\0\0\0\0\0\0\0\0\0\0";
        let mut stored = Vec::new();
        marks.encode(&mut stored);
        assert_eq!(stored, golden);
        assert_eq!(Marks::decode(&mut Read(golden)), Some(marks));
        for end in 0..golden.len() {
            assert_eq!(Marks::decode(&mut Read(&golden[..end])), None);
        }
    }
}
