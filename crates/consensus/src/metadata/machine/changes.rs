//! Stores the blocks of the routing history next to the table, and reads them on the blocking pool.
//!
//! A block is stored in parts, of which only the last is shorter than [`PART_BYTES`]. The engine reads
//! a value whenever it looks for a neighbouring key, so one of several MiB would slow every write.

use std::sync::Arc;

use bytes::Bytes;
use warren_routing::changes::{ChangeError, ChangeLog, ChangeReader, LogView};
use warren_storage::{Space, StateStore, StorageError};

use super::{CHANGES, MetadataMachine};
use crate::raft::entry::Malformed;

/// Maximum number of concurrent queries. Each takes a thread, and memory for its result.
pub(super) const READERS_MAX: usize = 2;
const PART_BYTES: usize = 32 << 10;

/// Returns the key of a block's first part.
pub(super) fn block_key(first: u64) -> Vec<u8> {
    [&[CHANGES][..], &first.to_be_bytes()].concat()
}

fn part_key(first: u64, part: usize) -> Vec<u8> {
    let mut key = block_key(first);
    if part > 0 {
        key.extend((part as u32).to_be_bytes());
    }
    key
}

/// Returns the keys and values that store a block.
pub(super) fn parts((first, mut block): (u64, Bytes)) -> impl Iterator<Item = (Vec<u8>, Bytes)> {
    (0..=block.len() / PART_BYTES).map(move |part| {
        (
            part_key(first, part),
            block.split_to(block.len().min(PART_BYTES)),
        )
    })
}

/// Takes the parts to delete, which have no value, and then those to store.
pub(super) fn take_writes(log: &mut ChangeLog) -> impl Iterator<Item = (Vec<u8>, Option<Bytes>)> {
    let deletes = log.take_trimmed().into_iter().flat_map(|(first, len)| {
        (0..=len / PART_BYTES).map(move |part| (part_key(first, part), None))
    });
    let puts = log.take_writes().into_iter().flat_map(parts);
    deletes.chain(puts.map(|(key, part)| (key, Some(part))))
}

/// Rebuilds a history from its stored parts, which must be added in the order of their keys.
#[derive(Default)]
pub(super) struct HistoryLoader {
    log: ChangeLog,
    block: Vec<u8>,
    /// Reported last, so that the checksum detects a lost part first, as damage that peers can repair.
    failure: Option<ChangeError>,
}

impl HistoryLoader {
    pub(super) fn add(&mut self, key: &[u8], part: &[u8]) {
        self.block.extend_from_slice(part);
        if part.len() < PART_BYTES {
            // No block starts at 0, so a truncated key fails too.
            let first = key[1..]
                .first_chunk()
                .copied()
                .map_or(0, u64::from_be_bytes);
            if let Err(error) = self.log.restore(first, &self.block) {
                self.failure.get_or_insert(error);
            }
            self.block.clear();
        }
    }

    pub(super) fn finish(self) -> Result<ChangeLog, Malformed> {
        match self.failure {
            Some(error) => Err(Malformed::new("routing history", error)),
            None => Ok(self.log),
        }
    }
}

/// Returns `None` if the block has been trimmed.
fn read_block(store: &dyn StateStore, first: u64) -> Result<Option<Bytes>, StorageError> {
    let mut block = Vec::new();
    while let Some(part) = store.get(Space::Table, &part_key(first, block.len() / PART_BYTES))? {
        block.extend_from_slice(&part);
        if part.len() < PART_BYTES {
            return Ok(Some(block.into()));
        }
    }
    Ok(None)
}

/// Runs `query` on the blocks of `view`.
pub(super) fn read<T>(
    store: &dyn StateStore,
    view: LogView,
    query: impl FnOnce(&mut ChangeReader<'_>) -> T,
) -> T {
    let load = |first| read_block(store, first).map_err(store_error);
    query(&mut ChangeReader::new(view, &load))
}

fn store_error(error: impl std::error::Error + Send + Sync + 'static) -> ChangeError {
    ChangeError::Store(Box::new(error))
}

impl MetadataMachine {
    /// Runs `query` on the history as of the last applied entry. Applying continues meanwhile.
    pub(crate) async fn read_changes<T: Send + 'static>(
        &self,
        query: impl FnOnce(&mut ChangeReader<'_>) -> Result<T, ChangeError> + Send + 'static,
    ) -> Result<T, ChangeError> {
        let (mirror, position) = (Arc::clone(&self.mirror), Arc::clone(&self.position));
        let permit = Arc::clone(&mirror.readers).acquire_owned().await;
        let run = move || {
            // The query continues if its caller gives up, so it keeps the permit.
            let _permit = permit;
            // During a write, its blocks are neither in memory nor in the store.
            let view = match &*mirror.failure.lock() {
                Some(error) => return Err(store_error(error.clone())),
                None => position.lock().history.view(),
            };
            read(&*mirror.store, view, query)
        };
        self.blocking.run(run).await.map_err(store_error)?
    }
}

#[cfg(test)]
mod tests {
    use warren_storage::memory::Disk;
    use warren_storage::{Storage, Write};

    use super::*;

    #[test]
    fn block_is_stored_in_small_parts_and_read_whole() {
        for len in [1, PART_BYTES - 1, PART_BYTES, 3 * PART_BYTES + 1] {
            let store = Disk::new().open().state();
            let block: Bytes = (0..len).map(|at| (at % 251) as u8).collect();
            for (key, part) in parts((7, block.clone())) {
                assert!(part.len() <= PART_BYTES);
                assert_eq!(read_block(&*store, 7), Ok(None));
                store
                    .write(Space::Table, vec![Write::Put(key.into(), part)])
                    .unwrap();
            }
            assert_eq!(read_block(&*store, 7), Ok(Some(block)));
        }
    }

    #[test]
    fn keys_match_golden_bytes() {
        assert_eq!(part_key(7, 0), b"h\0\0\0\0\0\0\0\x07");
        assert_eq!(part_key(7, 2), b"h\0\0\0\0\0\0\0\x07\0\0\0\x02");
    }
}
