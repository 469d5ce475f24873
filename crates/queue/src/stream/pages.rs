//! Divides a stream's marks into *pages*, which a checkpoint stores apart from the index and never
//! rewrites. The index record keeps the first mark, which a trim can change, and the newest ones.
//!
//! ```text
//! page  mark*
//! ```

use super::StreamIndex;
use super::index::Mark;
use crate::codec::ByteReader;

const MARKS_PER_PAGE: usize = 32;

impl StreamIndex {
    /// Returns the full pages of the marks after the position `paged_through`, each with the
    /// position of its last mark.
    pub fn pages_after(&self, paged_through: u64) -> impl Iterator<Item = (u64, Vec<u8>)> {
        let ends = self.first_unpaged(paged_through) + MARKS_PER_PAGE..=self.marks.len();
        ends.step_by(MARKS_PER_PAGE).map(|end| {
            let mut page = Vec::new();
            self.marks
                .range(end - MARKS_PER_PAGE..end)
                .for_each(|mark| mark.encode(&mut page));
            (self.marks[end - 1].at.position, page)
        })
    }

    /// Returns the index of the first mark that is neither the stream's first nor in a page.
    pub(super) fn first_unpaged(&self, paged_through: u64) -> usize {
        self.marks
            .partition_point(|mark| mark.at.position <= paged_through)
            .max(1)
    }

    /// Inserts the marks of the concatenated `pages` into a decoded index. Returns `None` if they
    /// are malformed.
    pub(crate) fn restore_pages(&mut self, pages: &[u8]) -> Option<()> {
        let (mut read, mut newest) = (ByteReader(pages), self.marks.split_off(1));
        while !read.0.is_empty() {
            let mark = Mark::decode(&mut read)?;
            // The oldest page may have been trimmed in part.
            if mark.at.position > self.first_position() {
                self.marks.push_back(mark);
            }
        }
        self.marks.append(&mut newest);
        self.is_valid().then_some(())
    }
}
