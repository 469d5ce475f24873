//! Writes zeros ahead of small frames, so that their syncs need not commit file system metadata.
//!
//! ext4 and XFS mark preallocated blocks as unwritten. The sync of a frame that enters such a block
//! must also commit the journal, which takes about as long as two more syncs. Zeros move that cost
//! to one sync per step. Large frames get no zeros, because writing everything twice would cost
//! more than the commits.
//!
//! Invariant: zeros are written only beyond the block in which the last frame ends, and within the
//! segment's size. They therefore change no frame and take no space, and recovery reads them like
//! preallocated blocks.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use crate::recover::ActiveSegment;

const BLOCK_BYTES: u64 = 4096;
/// The size of the largest frame that counts as small.
const SMALL_FRAME_BYTES: u64 = 16 << 10;
/// The number of consecutive small frames after which zeros are written.
const SMALL_FRAMES_MIN: u32 = 16;
const STEP_BYTES: usize = 128 << 10;
/// The magic numbers of ext4 and XFS. A copy-on-write file system gains nothing from zeros.
const OVERWRITING_FILE_SYSTEMS: [i128; 2] = [0xef53, 0x5846_5342];

static ZEROS: [u8; STEP_BYTES] = [0; STEP_BYTES];

/// The zeroed part of the active segment.
#[derive(Default)]
pub(super) struct Zeroing {
    segment: u32,
    /// The offset up to which the segment needs no more zeros.
    end: u64,
    small_frames: u32,
}

impl Zeroing {
    /// Counts a synced frame.
    pub(super) fn record_frame(&mut self, bytes: u64) {
        self.small_frames = match bytes <= SMALL_FRAME_BYTES {
            true => self.small_frames.saturating_add(1),
            false => 0,
        };
    }

    /// Writes zeros if the next small frame might otherwise enter an unwritten block. The next
    /// frame's sync covers them.
    pub(super) fn advance(&mut self, active: &ActiveSegment) {
        let (segment, frames_end) = (active.header.segment, active.segment_index.end);
        let Some(range) = self.next_range(segment, frames_end, active.bytes) else {
            return;
        };
        if !overwrites_in_place(&active.file) {
            self.end = active.bytes;
            return;
        }
        let zeros = &ZEROS[..(range.end - range.start) as usize];
        // Nothing depends on the zeros. If the disk has failed, the next frame reports it.
        if let Err(error) = active.file.write_all_at(zeros, range.start) {
            tracing::debug!(%error, "failed to write zeros to a log segment");
            self.end = active.bytes;
        }
    }

    fn next_range(&mut self, segment: u32, frames_end: u64, size: u64) -> Option<Range<u64>> {
        if std::mem::replace(&mut self.segment, segment) != segment {
            self.end = 0;
        }
        if self.small_frames < SMALL_FRAMES_MIN || frames_end + SMALL_FRAME_BYTES <= self.end {
            return None;
        }
        let start = self.end.max(frames_end.next_multiple_of(BLOCK_BYTES));
        self.end = size.min(start + STEP_BYTES as u64);
        (start < self.end).then_some(start..self.end)
    }
}

/// Tests write zeros on any file system.
fn overwrites_in_place(file: &File) -> bool {
    let is_listed = |kind| OVERWRITING_FILE_SYSTEMS.contains(&kind);
    cfg!(test) || rustix::fs::fstatfs(file).is_ok_and(|found| is_listed(i128::from(found.f_type)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = 1_000_000;

    /// Fills a segment with frames of these sizes. Returns the bytes of zeros, and the number of
    /// frames that end beyond them.
    fn fill(zeroing: &mut Zeroing, segment: u32, sizes: &[u64]) -> (u64, usize) {
        let (mut frames_end, mut zeros_end, mut zeros, mut uncovered) = (0, 0, 0, 0);
        for bytes in sizes.iter().cycle() {
            frames_end += bytes;
            if frames_end > SIZE {
                break;
            }
            uncovered += usize::from(frames_end > zeros_end);
            zeroing.record_frame(*bytes);
            if let Some(range) = zeroing.next_range(segment, frames_end, SIZE) {
                assert!(range.start >= frames_end.max(zeros_end) && range.end <= SIZE);
                assert!(range.start.is_multiple_of(BLOCK_BYTES));
                (zeros, zeros_end) = (zeros + range.end - range.start, range.end);
            }
        }
        (zeros, uncovered)
    }

    #[test]
    fn small_frames_of_every_segment_overwrite_zeros() {
        let mut zeroing = Zeroing::default();
        assert_eq!(fill(&mut zeroing, 1, &[1250]), (SIZE - 20_480, 16));
        let largest = SMALL_FRAME_BYTES;
        assert_eq!(fill(&mut zeroing, 2, &[largest]), (SIZE - largest, 1));
    }

    #[test]
    fn small_frames_between_large_ones_get_no_zeros() {
        let sizes = [100, 100, 100, SMALL_FRAME_BYTES + 1];
        assert_eq!(fill(&mut Zeroing::default(), 1, &sizes).0, 0);
    }
}
