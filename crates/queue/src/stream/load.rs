//! Gives a restored stream the offsets and the publishers of its original.

use super::{NAMES_MAX, StreamIndex};
use crate::types::FIRST_POSITION;
use crate::types::load::LoadedPublisher;

impl StreamIndex {
    /// Raises the offset of the next entry. Returns the number of positions that this takes.
    ///
    /// After the first entry, the skipped offsets become one lost entry at the end of a block. Readers
    /// pass it like the damage that caused it in the original stream.
    pub(crate) fn skip_to(&mut self, offset: u64) -> u64 {
        if offset <= self.next_offset() {
            return 0;
        }
        if self.end.at.position == FIRST_POSITION {
            self.start_at(offset);
            return 0;
        }
        self.end.at.position += 1;
        self.end.at.offset = offset;
        self.marks.push_back(self.end);
        1
    }

    /// Adds a publisher, unless there are too many.
    pub(crate) fn load_publisher(&mut self, publisher: LoadedPublisher) {
        let publishers = &mut self.tracking.publishers;
        if publishers.len() < NAMES_MAX {
            publishers.insert(publisher.reference, (publisher.sequence, publisher.offset));
        }
    }
}
