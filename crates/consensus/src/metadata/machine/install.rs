//! Replaces the stored state by a received snapshot, without writing the routing history at once.
//!
//! History blocks that the store already has stay in place. Blocks after its newest change are
//! *staged* in small writes, behind a marker that hides them from a start. One atomic write then
//! replaces everything else and removes the marker. A crash thus leaves the old state or the new one.
//!
//! ```text
//! 'g'   the key of the first block that may be staged
//! ```
//!
//! The checksum covers the marker and the staged blocks, like any other record.

use bytes::Bytes;
use warren_storage::{DiskSpace, Reservation, Space, StateStore, StorageError, Write};

use super::changes::block_key;
use super::{CHANGES, MetadataMachine, STAGED, checksum};
use crate::raft::snapshot_data::ReceivedRecords;

/// The size at which staged blocks are written.
pub(crate) const BATCH_BYTES: u64 = 1 << 20;
const MARKER: Bytes = Bytes::from_static(&[STAGED]);
const HISTORY_END: Bytes = Bytes::from_static(&[CHANGES + 1]);
const SPACE_END: Bytes = Bytes::from_static(&[u8::MAX]);

type Record = (Bytes, Bytes);

impl MetadataMachine {
    /// Returns the size of the blocks that installing `records` would stage.
    pub(crate) fn bytes_to_stage(&self, records: &[Record]) -> u64 {
        let keys = self.first_staged_key()..HISTORY_END;
        let staged = records.iter().filter(|(key, _)| keys.contains(key));
        staged.map(|(_, block)| block.len() as u64).sum()
    }

    /// Durably replaces the stored state. No entry may be applied meanwhile.
    pub(super) async fn store_snapshot(&self, received: ReceivedRecords) -> std::io::Result<()> {
        let first_staged = self.first_staged_key();
        // This leaves no pending change that a later write could add to the snapshot's records.
        self.with_current_store(move |store| {
            let ReceivedRecords { records, mut space } = received;
            let keys = first_staged..HISTORY_END;
            let (staged, rest) = records.into_iter().partition(|(key, _)| keys.contains(key));
            stage(store, &keys.start, staged, &mut space)?;
            store.write(Space::Table, final_writes(store, keys.start, rest))?;
            // Sync first, because openraft purges the log up to this snapshot next.
            store.sync()
        })
        .await
    }

    /// Deletes the blocks of an interrupted installation. Call it before the group runs.
    pub(crate) fn discard_staged(&self) -> Result<(), StorageError> {
        let store = &*self.mirror.store;
        let Some(first) = store.get(Space::Table, &MARKER)? else {
            return Ok(());
        };
        let writes = vec![
            Write::Delete(MARKER),
            Write::DeleteRange(first, HISTORY_END),
        ];
        checksum::write(store, writes)
    }

    fn first_staged_key(&self) -> Bytes {
        block_key(self.position.lock().history.newest() + 1).into()
    }
}

fn stage(
    store: &dyn StateStore,
    first_staged: &Bytes,
    blocks: Vec<Record>,
    space: &mut Reservation,
) -> Result<(), StorageError> {
    let mut blocks = blocks.into_iter().peekable();
    while blocks.peek().is_some() {
        let (mut writes, mut bytes) = (vec![Write::Put(MARKER, first_staged.clone())], 0);
        while let Some((key, block)) = blocks.next_if(|_| bytes < BATCH_BYTES) {
            bytes += block.len() as u64;
            writes.push(Write::Put(key, block));
        }
        checksum::write(store, writes)?;
        space.shrink(DiskSpace::bytes(bytes));
    }
    Ok(())
}

/// Returns the writes that leave only `records` and the staged blocks in the store.
fn final_writes(
    store: &dyn StateStore,
    first_staged: Bytes,
    mut records: Vec<Record>,
) -> Vec<Write> {
    // A block that cannot be read is written again.
    let is_stored = |(key, block): &&Record| {
        *key < first_staged
            && matches!(store.get(Space::Table, key), Ok(Some(stored)) if stored == block)
    };
    let start = records.partition_point(|(key, _)| key.first() < Some(&CHANGES));
    let end = start + records[start..].iter().take_while(is_stored).count();
    let first_key = records.get(start).map_or(&first_staged, |(key, _)| key);
    let first_kept = first_key.min(&first_staged).clone();
    // Changes have consecutive ids, so the store has no other block between the ones that stay.
    let after_kept = match records[start..end].last() {
        Some((key, _)) => [&key[..], &[0]].concat().into(),
        None => first_kept.clone(),
    };
    let mut writes = vec![
        Write::DeleteRange(Bytes::new(), first_kept),
        Write::DeleteRange(after_kept, first_staged),
        Write::DeleteRange(HISTORY_END, SPACE_END),
    ];
    records.drain(start..end);
    writes.extend(
        records
            .into_iter()
            .map(|(key, value)| Write::Put(key, value)),
    );
    writes
}

#[cfg(test)]
mod tests {
    use warren_storage::Storage;
    use warren_storage::memory::Disk;

    use super::*;

    fn records(text: &'static str) -> Vec<Record> {
        let record = |word: &'static str| (word[..2].into(), word[2..].into());
        text.split(' ').map(record).collect()
    }

    #[test]
    fn final_write_leaves_exactly_the_snapshot_and_skips_stored_blocks() {
        for (snapshot, puts) in [
            ("a2 h1x h3x h5x h7x t2", 2),
            ("a2 h3x h5longer h7x t2", 3),
            ("a2 h1x h3other h4x h7x t2", 4),
            ("a2 h1x h7x t2", 2),
            ("a2 h7x t2", 2),
        ] {
            let store = Disk::new().open().state();
            let old = records("a1 g_ h1x h3x h5x h7x t1").into_iter();
            let old = old.map(|(key, value)| Write::Put(key, value));
            store.write(Space::Table, old.collect()).unwrap();
            let mut rest = records(snapshot);
            rest.retain(|(key, _)| key != "h7");
            let writes = final_writes(&*store, "h6".into(), rest);
            let is_put = |write: &&Write| matches!(write, Write::Put(..));
            assert_eq!(writes.iter().filter(is_put).count(), puts, "{snapshot}");
            store.write(Space::Table, writes).unwrap();
            let stored = store.scan(Space::Table).unwrap().map(Result::unwrap);
            assert_eq!(Vec::from_iter(stored), records(snapshot));
        }
    }
}
