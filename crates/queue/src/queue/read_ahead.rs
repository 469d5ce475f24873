//! How much a replicated queue reads when it lacks a record.
//!
//! A queue goes through its messages in several places at once: it delivers, lets heads expire and
//! sends dead letters. Each such stream reads more the longer it lasts. A miss that continues none,
//! as with delays or deadlines in any order, reads its one record.

use std::ops::Range;

/// Record bytes that a stream reads at once.
const BYTES: Range<usize> = 16 << 10..1 << 20;
const STREAMS_MAX: usize = 4;
/// Positions that a stream may skip: those that are gone, or have another priority.
const GAP_MAX: u64 = 64;

#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    /// The position behind each stream's last read and the bytes asked for, the latest stream last.
    streams: Vec<(u64, usize)>,
}

impl ReadAhead {
    /// Whether it has been told of a read.
    pub(super) fn has_read(&self) -> bool {
        !self.streams.is_empty()
    }

    /// The bytes to read at a position; 0 for its record alone. Answer with [`Self::ended`].
    pub(super) fn begin(&mut self, position: u64) -> usize {
        let continues = |(end, _): &(u64, usize)| (*end..*end + GAP_MAX).contains(&position);
        match self.streams.iter().rposition(continues) {
            Some(at) => (2 * self.streams.remove(at).1).clamp(BYTES.start, BYTES.end),
            None => 0,
        }
    }

    /// A read of so many bytes has brought the records before `end`.
    pub(super) fn ended(&mut self, end: u64, bytes: usize) {
        if self.streams.len() == STREAMS_MAX {
            self.streams.remove(0);
        }
        self.streams.push((end, bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_grow_side_by_side_and_a_jump_reads_one_record() {
        let mut ahead = ReadAhead::default();
        let kib = [1, 900, 2, 901, 500, 10, 902, 9].map(|position| {
            let bytes = ahead.begin(position);
            ahead.ended(position + 1, bytes);
            bytes >> 10
        });
        assert_eq!(kib, [0, 0, 16, 16, 0, 32, 32, 0]);
    }
}
