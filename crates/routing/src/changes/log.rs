//! The retained changes, packed into blocks that are stored under the id of their first change.
//!
//! A block is sealed once it has reached its size, and never changes again. Only whole blocks are
//! trimmed. A declare therefore costs an append to a buffer, and no write or deletion of its own.
//!
//! Memory: the open block, a few words per sealed block, and sealed blocks until they are written.

use super::format::{BLOCK_VERSION, split_block};
use super::{ChangeError, EntryChanges};
use bytes::Bytes;
use std::collections::VecDeque;
use std::ops::Range;
use warren_model::mutant;

/// The bounds of the history. All nodes must use the same, so only tests change them.
#[derive(Clone, Copy, Debug)]
pub struct LogLimits {
    /// The number of changes that are kept.
    pub changes: u64,
    /// The maximum size of all blocks.
    pub bytes: usize,
    /// A change whose objects are larger than this keeps only a summary.
    pub change_bytes: usize,
    /// The size at which a block is sealed.
    pub block_bytes: usize,
}

impl Default for LogLimits {
    fn default() -> Self {
        Self {
            changes: 100_000,
            bytes: 64 << 20,
            change_bytes: 8 << 20,
            block_bytes: 16 << 10,
        }
    }
}

/// The writer of the history.
#[derive(Clone, Debug, Default)]
pub struct ChangeLog {
    limits: LogLimits,
    sealed: VecDeque<Block>,
    sealed_bytes: usize,
    open: Vec<u8>,
    open_changes: u64,
    /// The id of the newest change. Ids are consecutive, and start at 1.
    newest: u64,
    /// The value of `newest` at the last write.
    written: u64,
    /// The stored blocks that have been trimmed since then, with their lengths.
    trimmed: Vec<(u64, usize)>,
}

#[derive(Clone, Debug)]
pub(super) struct Block {
    pub(super) ids: Range<u64>,
    len: usize,
    /// The contents, unless the store has them.
    pub(super) unwritten: Option<Bytes>,
}

/// The blocks of the history at one moment, from which a [`super::ChangeReader`] reads.
#[derive(Debug)]
pub struct LogView {
    pub(super) blocks: Vec<Block>,
    pub(super) retained: Range<u64>,
}

impl ChangeLog {
    /// Creates an empty history.
    pub fn new(limits: LogLimits) -> Self {
        Self {
            limits,
            ..Self::default()
        }
    }

    /// Loads the stored block that starts at change `first`. Call it in ascending order.
    ///
    /// # Errors
    /// If the block is malformed.
    pub fn restore(&mut self, first: u64, block: &[u8]) -> Result<(), ChangeError> {
        let end = split_block(block).and_then(|changes| first.checked_add(changes.len() as u64));
        let end = end
            .filter(|end| first > 0 && *end > first)
            .ok_or(ChangeError::Corrupt(first))?;
        (self.newest, self.written, self.open_changes) = (end - 1, end - 1, end - first);
        if block.len() < self.limits.block_bytes {
            self.open = block.to_vec();
        } else {
            self.seal(block.len(), None);
        }
        Ok(())
    }

    /// Takes the blocks to delete: the id of each one's first change, and its length.
    pub fn take_trimmed(&mut self) -> Vec<(u64, usize)> {
        std::mem::take(&mut self.trimmed)
    }

    /// Takes the blocks to store, by the id of their first change.
    pub fn take_writes(&mut self) -> Vec<(u64, Bytes)> {
        let mut writes = Vec::new();
        if mutant!(NewestChangesUnwritten) {
            self.written = self.newest;
        }
        if self.written < self.newest {
            writes.extend(
                self.open_block()
                    .and_then(|block| Some((block.ids.start, block.unwritten?))),
            );
        }
        let sealed = self.sealed.iter_mut().rev();
        writes.extend(sealed.map_while(|block| Some((block.ids.start, block.unwritten.take()?))));
        self.written = self.newest;
        writes
    }

    /// Returns the id of the newest change, or 0 if there is none.
    pub fn newest(&self) -> u64 {
        self.newest
    }

    /// Returns the current blocks. The store must have all writes that have been taken.
    pub fn view(&self) -> LogView {
        let blocks: Vec<_> = self
            .sealed
            .iter()
            .cloned()
            .chain(self.open_block())
            .collect();
        let first = blocks.first().map_or(1, |block| block.ids.start);
        LogView {
            blocks,
            retained: first.max(self.oldest_by_count())..self.newest + 1,
        }
    }

    /// Returns the bounds of the history.
    pub fn limits(&self) -> LogLimits {
        self.limits
    }

    /// Adds the changes of the next entry.
    pub fn append(&mut self, changes: &EntryChanges) {
        changes.iter().for_each(|change| self.push(change));
    }

    fn push(&mut self, change: &[u8]) {
        if self.open.is_empty() {
            self.open.push(BLOCK_VERSION);
        }
        self.open.extend_from_slice(change);
        self.newest += 1;
        self.open_changes += 1;
        if self.open.len() >= self.limits.block_bytes {
            let contents = std::mem::take(&mut self.open).into_boxed_slice();
            self.seal(contents.len(), Some(contents.into()));
        }
        self.trim();
    }

    fn seal(&mut self, len: usize, unwritten: Option<Bytes>) {
        let ids = self.open_ids();
        self.sealed.push_back(Block {
            ids,
            len,
            unwritten,
        });
        self.sealed_bytes += len;
        self.open_changes = 0;
    }

    fn trim(&mut self) {
        while let Some(oldest) = self.sealed.front()
            && (oldest.ids.end <= self.oldest_by_count()
                || self.sealed_bytes + self.open.len() > self.limits.bytes)
        {
            if oldest.ids.start <= self.written {
                self.trimmed.push((oldest.ids.start, oldest.len));
            }
            self.sealed_bytes -= oldest.len;
            self.sealed.pop_front();
        }
    }

    fn oldest_by_count(&self) -> u64 {
        self.newest.saturating_sub(self.limits.changes) + 1
    }

    fn open_ids(&self) -> Range<u64> {
        self.newest + 1 - self.open_changes..self.newest + 1
    }

    fn open_block(&self) -> Option<Block> {
        (self.open_changes > 0).then(|| Block {
            ids: self.open_ids(),
            len: self.open.len(),
            unwritten: Some(Bytes::copy_from_slice(&self.open)),
        })
    }
}
