//! How much a replicated queue reads when it lacks a record.
//!
//! A queue goes through its messages in several places at once: it delivers, lets heads expire and
//! sends dead letters. Each such stream reads more the longer it lasts. A miss that continues none,
//! as with delays or deadlines in any order, reads its one record, and those that its work
//! names as the next.

use std::ops::Range;

/// Record bytes that a stream reads at once.
const READ_BYTES: Range<usize> = 16 << 10..1 << 20;
const STREAMS_MAX: usize = 4;
/// Positions that a stream may skip: those that are gone, or have another priority.
const GAP_MAX: u64 = 64;

#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    /// The position behind each stream's last read and the bytes asked for, the latest stream last.
    streams: Vec<(u64, usize)>,
}

impl ReadAhead {
    /// The bytes to read at a position; 0 for its record alone.
    pub(super) fn bytes_at(&self, position: u64) -> usize {
        let stream = self.continued_by(position);
        stream.map_or(0, |at| {
            (2 * self.streams[at].1).clamp(READ_BYTES.start, READ_BYTES.end)
        })
    }

    /// A read of so many bytes has brought the records of these positions.
    pub(super) fn record_read(&mut self, positions: Range<u64>, bytes: usize) {
        let oldest = (self.streams.len() == STREAMS_MAX).then_some(0);
        if let Some(at) = self.continued_by(positions.start).or(oldest) {
            self.streams.remove(at);
        }
        self.streams.push((positions.end, bytes));
    }

    /// The record before `end` has come along with a read, whose stream it may continue.
    pub(super) fn extend_to(&mut self, end: u64) {
        if let Some(at) = self.continued_by(end - 1) {
            self.streams[at].0 = end;
        }
    }

    fn continued_by(&self, position: u64) -> Option<usize> {
        let continues = |(end, _): &(u64, usize)| (*end..*end + GAP_MAX).contains(&position);
        self.streams.iter().rposition(continues)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_grow_independently_and_jump_reads_one_record() {
        let mut ahead = ReadAhead::default();
        let kib = [1, 900, 2, 901, 500, 10, 902, 9].map(|position| {
            let bytes = ahead.bytes_at(position);
            ahead.record_read(position..position + 1, bytes);
            bytes >> 10
        });
        assert_eq!(kib, [0, 0, 16, 16, 0, 32, 32, 0]);
    }
}
