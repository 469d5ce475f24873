//! Appends instants to a new chain. It buffers one head and one part.

use super::instant_file::{Hash, InstantFile, NO_PREDECESSOR};
use super::{ChainId, FileKind, FilePath, InstantName, RepositoryError, Store};

/// An instant's state comes first, so an extraction's first pass rarely needs more than this.
const HEAD_BYTES: usize = if cfg!(test) { 8 } else { 1 << 20 };
const PART_BYTES: usize = if cfg!(test) { 16 } else { 16 << 20 };
/// Fetching a file takes about as long as transferring this many bytes.
const FILE_WEIGHT_MIN: u64 = 256 << 10;
/// The weight of increments that any chain may have.
const SPARE_WEIGHT: u64 = 1 << 30;

/// The only writer of a chain.
#[derive(Debug)]
pub struct ChainWriter {
    id: ChainId,
    instants: usize,
    last_checksum: Hash,
    /// The cost of reading the first instant, and all later ones.
    full_weight: u64,
    increments_weight: u64,
    /// Never reused, because a write that has timed out may still take effect.
    next_part: u32,
    draft: Draft,
}

/// The instant that is being written.
#[derive(Debug, Default)]
struct Draft {
    first_part: u32,
    file: InstantFile,
    part: Vec<u8>,
    parts_bytes: u64,
    parts_weight: u64,
}

/// An instant whose parts are stored. Once [`ChainWriter::commit`] has been tried, the chain can
/// continue only with this instant.
#[derive(Debug)]
pub struct FinishedInstant {
    path: FilePath,
    checksum: Hash,
    bytes: Vec<u8>,
}

impl ChainWriter {
    /// Begins a chain. `id` must never have been used.
    pub fn new(id: ChainId) -> Self {
        Self {
            id,
            instants: 0,
            last_checksum: NO_PREDECESSOR,
            full_weight: 0,
            increments_weight: 0,
            next_part: 0,
            draft: Draft::default(),
        }
    }

    /// Returns the chain's id.
    pub fn id(&self) -> &ChainId {
        &self.id
    }

    /// Returns the number of committed instants.
    pub fn instants(&self) -> usize {
        self.instants
    }

    /// Whether the chain takes much longer to read than a new one with `live_bytes` would.
    pub fn has_outgrown(&self, live_bytes: u64) -> bool {
        let limit = live_bytes.saturating_mul(2).saturating_add(SPARE_WEIGHT);
        // Without the first condition, large definitions would start one chain after another.
        self.increments_weight > SPARE_WEIGHT && self.full_weight + self.increments_weight > limit
    }

    /// Adds bytes to the next instant. After an error, call [`Self::abandon`].
    pub fn write(&mut self, store: &dyn Store, mut bytes: &[u8]) -> Result<(), RepositoryError> {
        fill(&mut self.draft.file.head, HEAD_BYTES, &mut bytes);
        while !bytes.is_empty() {
            fill(&mut self.draft.part, PART_BYTES, &mut bytes);
            if self.draft.part.len() == PART_BYTES {
                self.store_part(store)?;
            }
        }
        Ok(())
    }

    /// Stores the last part of the next instant. After an error, call [`Self::abandon`].
    pub fn finish(
        &mut self,
        store: &dyn Store,
        time_ms: u64,
        is_complete: bool,
    ) -> Result<FinishedInstant, RepositoryError> {
        if !self.draft.part.is_empty() {
            self.store_part(store)?;
        }
        let path = self.id.file(FileKind::Instant(InstantName {
            sequence: self.instants,
            time_ms,
            is_complete,
            bytes: self.draft.file.encoded_bytes() + self.draft.parts_bytes,
            first_part: self.draft.first_part,
            part_count: self.next_part - self.draft.first_part,
        }));
        self.draft.file.predecessor = self.last_checksum;
        let (checksum, bytes) = self.draft.file.encode(&path);
        Ok(FinishedInstant {
            path,
            checksum,
            bytes,
        })
    }

    /// Makes an instant part of the chain. After an error, repeat the call: the file may exist.
    pub fn commit(
        &mut self,
        store: &dyn Store,
        instant: &FinishedInstant,
    ) -> Result<(), RepositoryError> {
        store.put(&instant.path, &instant.bytes)?;
        let weight = self.draft.parts_weight + weight(&instant.bytes);
        match self.instants {
            0 => self.full_weight = weight,
            _ => self.increments_weight += weight,
        }
        self.instants += 1;
        self.last_checksum = instant.checksum;
        self.begin_draft();
        Ok(())
    }

    /// Gives up the instant that is being written. Parts that cannot be deleted now expire with the
    /// chain.
    pub fn abandon(&mut self, store: &dyn Store) {
        let _ = (self.draft.first_part..self.next_part)
            .try_for_each(|number| store.delete(&self.id.file(FileKind::Part(number))));
        self.begin_draft();
    }

    fn begin_draft(&mut self) {
        self.draft = Draft {
            first_part: self.next_part,
            ..Draft::default()
        };
    }

    fn store_part(&mut self, store: &dyn Store) -> Result<(), RepositoryError> {
        let (path, draft) = (
            self.id.file(FileKind::Part(self.next_part)),
            &mut self.draft,
        );
        self.next_part += 1;
        store.put(&path, &draft.part)?;
        draft
            .file
            .part_hashes
            .push(blake3::hash(&draft.part).into());
        draft.parts_bytes += draft.part.len() as u64;
        draft.parts_weight += weight(&draft.part);
        draft.part.clear();
        Ok(())
    }
}

/// Moves the first of `bytes` to `buffer`, until that has `size` bytes.
fn fill(buffer: &mut Vec<u8>, size: usize, bytes: &mut &[u8]) {
    let (taken, rest) = bytes.split_at(bytes.len().min(size - buffer.len()));
    buffer.extend_from_slice(taken);
    *bytes = rest;
}

fn weight(file: &[u8]) -> u64 {
    FILE_WEIGHT_MIN.max(file.len() as u64)
}
