//! Chooses how much to read ahead when a replicated queue needs a record from disk.
//!
//! A queue scans its messages at several positions at once, for delivery, expiry and
//! dead-lettering. Each scan is a *stream* whose read size doubles while it stays sequential. A
//! miss that continues no stream, as with out-of-order delays or deadlines, reads only its own
//! record and the [window](super::window) that the caller names as needed next.

use std::ops::Range;

/// The range of record bytes that a stream reads at once.
const READ_BYTES: Range<usize> = 16 << 10..1 << 20;
const STREAMS_MAX: usize = 4;
/// How many positions a stream may skip, because they were removed or have another priority.
const GAP_MAX: u64 = 64;

#[derive(Debug, Default)]
pub(in crate::queue) struct ReadAhead {
    /// End position and requested size of each stream's last read, most recent stream last.
    streams: Vec<(u64, usize)>,
}

impl ReadAhead {
    /// Returns the bytes to read at `position`, or 0 to read only that record.
    pub(super) fn bytes_at(&self, position: u64) -> usize {
        let stream = self.continued_by(position);
        stream.map_or(0, |at| {
            (2 * self.streams[at].1).clamp(READ_BYTES.start, READ_BYTES.end)
        })
    }

    /// Records that a read of `bytes` returned the records at `positions`.
    pub(super) fn record_read(&mut self, positions: Range<u64>, bytes: usize) {
        let oldest = (self.streams.len() == STREAMS_MAX).then_some(0);
        if let Some(at) = self.continued_by(positions.start).or(oldest) {
            self.streams.remove(at);
        }
        self.streams.push((positions.end, bytes));
    }

    /// Advances a stream to `end` if the record before `end`, fetched as part of another read,
    /// continues it.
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
