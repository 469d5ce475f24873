//! Takes a reader past messages that were quarantined because no replica had an intact copy.
//!
//! A scan counts offsets as it goes, and a lost sub-entry batch took its number of offsets with it.
//! So a scan ends before a gap, and the next one counts back from the end of the gap's block, whose
//! offset the index knows. That is exact unless a later gap in the same block has lost a batch too.
//! The entries between the two then get higher offsets than they had, so a reader that resumes from
//! a stored offset may repeat some but skips none.
//!
//! Cost: nothing for a stream without gaps, and otherwise one more scan of a block for each gap.

use super::{Goal, Part, ReadSource, StreamRead, StreamStorage};
use crate::stream::{PackedEntries, StreamCursor, StreamResponse};
use std::ops::Range;

/// Consecutive lost entries within one block.
#[derive(Debug)]
pub(super) struct Gap {
    pub(super) positions: Range<u64>,
    /// The entries of the block that follow the gap and are not lost.
    rest: Vec<Part>,
    block_end: StreamCursor,
}

impl ReadSource<'_> {
    /// Returns the first gap that starts within `positions`.
    pub(super) fn first_gap(&self, positions: Range<u64>) -> Option<Gap> {
        let (index, stream) = (self.index, self.stream);
        if index.live() == index.next() - stream.first_position() {
            return None;
        }
        let start = positions.clone().find(|at| index.find(*at).is_none())?;
        let blocks = stream
            .marks
            .partition_point(|mark| mark.at.position <= start);
        let block_end = stream.block_end(blocks.checked_sub(1)?).at;
        let mut rest: Vec<Part> = Vec::new();
        for position in start..block_end.position {
            match (index.find(position), rest.last_mut()) {
                (None, _) => {}
                (Some((extent, _)), Some(last))
                    if (last.first, last.positions.end) == (extent.first, position) =>
                {
                    last.positions.end += 1;
                }
                (Some((extent, _)), _) => rest.push(self.part(extent, position..position + 1)),
            }
        }
        let end = rest.first().map(|part| part.positions.start);
        Some(Gap {
            positions: start..end.unwrap_or(block_end.position),
            rest,
            block_end,
        })
    }
}

impl StreamRead {
    /// Returns the response of a scan that has found nothing before a gap. Returns `None` if the
    /// scan is not at a gap, or if the rest of the block cannot be read.
    pub(super) fn pass_gap(mut self, disk: &mut dyn StreamStorage) -> Option<StreamResponse> {
        let at = self.batch.next;
        let gap = self
            .gap
            .take()
            .filter(|gap| gap.positions.start == at.position)?;
        if matches!(self.goal, Goal::Timestamp(_)) {
            // The wanted entry may have been lost, so the reader starts at the gap.
            return Some(StreamResponse::Number(Some(at.offset.max(self.offset))));
        }
        let lengths = gap
            .rest
            .iter()
            .map(|part| part.positions.end - part.positions.start);
        let intact: u64 = lengths.sum();
        // No entry reaches this goal, so the scan only counts entries and offsets.
        (self.goal, self.parts) = (Goal::Timestamp(u64::MAX), gap.rest);
        self.scan(disk, &mut PackedEntries::default());
        if self.batch.next.position - at.position != intact {
            return None;
        }
        let lost_later = gap.block_end.position - gap.positions.end - intact;
        let offsets_later = self.batch.next.offset - at.offset + lost_later;
        self.batch.next = StreamCursor {
            position: gap.positions.end,
            offset: gap.block_end.offset.checked_sub(offsets_later)?,
            time_ms: at.time_ms,
        };
        Some(StreamResponse::Batch(self.batch))
    }
}
