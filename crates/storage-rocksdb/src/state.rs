//! The `StateStore` implementation: unsynced atomic writes on the calling thread, point reads, and
//! snapshot scans. A failed write or sync also stops the Raft logs.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use rocksdb::{ReadOptions, WriteBatch};
use warren_storage::{DiskSpace, Scan, Space, StateStore, StorageError, Write, key};

use crate::database::{Database, Family, family_of};
use crate::engine::SharedEngine;
use crate::garbage::deleted_queue_bytes;
use crate::scan;

impl StateStore for SharedEngine {
    fn write_spaces(&self, batches: Vec<(Space, Vec<Write>)>) -> Result<(), StorageError> {
        let database = self.writable()?;
        let mut batch = WriteBatch::default();
        for (space, writes) in &batches {
            for write in writes {
                add_to(&database, &mut batch, *space, write)?;
            }
        }
        let bytes = batch.size_in_bytes();
        if batches.iter().any(|(space, _)| *space == Space::Table) {
            self.throttle.wait(bytes);
        }
        // The batch goes to the write-ahead log now, and to a table file with the next flush.
        let space = DiskSpace::bytes(bytes as u64);
        let _reservation = self.budget.reserve_essential(space);
        self.unflushed.lock().grow(space);
        let deleted_bytes = deleted_queue_bytes(&database, &batches);
        let _no_probe = self.reserve.exclude_probe();
        database
            .write(batch, "write the state")
            .inspect_err(|error| self.log.stop(error))?;
        self.garbage.lock().record(&batches, bytes, deleted_bytes);
        self.state_writes.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.database()?
            .get(family_of(space), &key::state(space, key))
    }

    fn scan_range(
        &self,
        space: Space,
        from: &[u8],
        until: Option<&[u8]>,
    ) -> Result<Scan, StorageError> {
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(key::state(space, from));
        options.set_iterate_upper_bound(match until {
            Some(until) => key::state(space, until),
            None => key::state_end(space).to_vec(),
        });
        // A scan reads each block once, so it must not evict the working set from the block cache.
        options.fill_cache(false);
        scan::start(self.database()?, family_of(space), options)
    }

    fn prepare_scrub(&self) {
        if let Ok(database) = self.database() {
            database.evict_blocks();
            // The database records the corruption that a scan finds.
            let layout = scan::start(database, Family::Layout, ReadOptions::default());
            layout.into_iter().flatten().for_each(drop);
        }
    }

    fn request_flush(&self) {
        self.garbage.lock().is_flush_requested = true;
    }

    fn sync(&self) -> Result<(), StorageError> {
        let database = self.writable()?;
        let _no_probe = self.reserve.exclude_probe();
        database
            .sync("sync the state")
            .inspect_err(|error| self.log.stop(error))
    }
}

fn add_to(
    database: &Database,
    batch: &mut WriteBatch,
    space: Space,
    write: &Write,
) -> Result<(), StorageError> {
    let state = database.family(family_of(space))?;
    match write {
        Write::Put(key, value) => batch.put_cf(state, key::state(space, key), value),
        Write::Delete(key) => batch.delete_cf(state, key::state(space, key)),
        Write::DeleteRange(from, until) if from < until => {
            batch.delete_range_cf(state, key::state(space, from), key::state(space, until));
        }
        // The range is empty, and RocksDB would refuse one that ends before it begins.
        Write::DeleteRange(..) => {}
        Write::DeleteAll => {
            batch.delete_range_cf(
                state,
                key::state(space, &[]),
                key::state_end(space).to_vec(),
            );
        }
    }
    Ok(())
}
