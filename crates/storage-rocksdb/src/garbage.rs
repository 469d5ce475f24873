//! Tracks the data that was deleted from RocksDB, and that only a compaction can free.

use std::collections::BTreeMap;

use rocksdb::{Range, ReadOptions};
use warren_storage::{Space, StorageError, Write, key};

use crate::database::{Database, Family, family_of};

/// Deleted ranges are merged if their keys share this many bytes: the space and the shard.
const PREFIX_BYTES: usize = 3;
/// Deleted bytes of the queue space that justify a compaction, on a disk that is short of space and
/// on any other.
const QUEUE_BYTES_MIN: (u64, u64) = (64 << 10, 1 << 20);

/// The changes to RocksDB since space was last reclaimed.
#[derive(Default)]
pub(crate) struct Garbage {
    /// For each key prefix of the message space, the bounds of the deleted keys.
    pub(crate) deleted: BTreeMap<Vec<u8>, (Vec<u8>, Vec<u8>)>,
    /// An estimate of the bytes deleted from the queue space, which holds the inline chunks.
    pub(crate) queue_bytes: u64,
    /// The most that an earlier process may have deleted from the queue space.
    inherited_queue_bytes: u64,
    pub(crate) written_bytes: u64,
    /// Whether the write-ahead log is due to be replaced, however small it is.
    pub(crate) is_flush_requested: bool,
}

impl Garbage {
    /// Returns the garbage that an earlier process may have left.
    pub(crate) fn at_start(database: &Database) -> Result<Self, StorageError> {
        let mut garbage = Self {
            inherited_queue_bytes: database.table_bytes(Family::Queue)?,
            ..Self::default()
        };
        if database.table_bytes(Family::Message)? > 0 {
            garbage.add_space(Space::Message);
        }
        Ok(garbage)
    }

    /// Begins to count the garbage that an earlier process may have left in the queue space.
    pub(crate) fn count_inherited(&mut self) {
        self.queue_bytes += std::mem::take(&mut self.inherited_queue_bytes);
    }

    /// Records a completed write of `bytes` bytes, which deleted `queue_bytes` from the queue space.
    pub(crate) fn record(
        &mut self,
        batches: &[(Space, Vec<Write>)],
        bytes: usize,
        queue_bytes: u64,
    ) {
        self.queue_bytes += queue_bytes;
        self.written_bytes += bytes as u64;
        for write in writes_to(batches, Family::Message) {
            let stored = |key: &[u8]| key::state(Space::Message, key);
            match write {
                Write::Put(..) => {}
                Write::Delete(key) => self.add(stored(key), [&stored(key)[..], &[0]].concat()),
                Write::DeleteRange(from, until) => self.add(stored(from), stored(until)),
                Write::DeleteAll => self.add_space(Space::Message),
            }
        }
    }

    /// Returns whether to compact the queue space, whose table files hold `table_bytes`. Unless the
    /// disk is short of space, a compaction must free as much as it copies.
    pub(crate) fn justifies_queue_compaction(&self, table_bytes: u64, is_short: bool) -> bool {
        let (when_short, otherwise) = QUEUE_BYTES_MIN;
        if is_short {
            self.queue_bytes >= when_short
        } else {
            self.queue_bytes >= otherwise.max(table_bytes / 2)
        }
    }

    /// Marks a whole space as possibly holding deleted messages.
    pub(crate) fn add_space(&mut self, space: Space) {
        self.add(key::state(space, &[]), key::state_end(space).to_vec());
    }

    pub(crate) fn add(&mut self, from: Vec<u8>, until: Vec<u8>) {
        if from >= until {
            return;
        }
        let prefix = from[..from.len().min(PREFIX_BYTES)].to_vec();
        let (from, until) = match self.deleted.remove(&prefix) {
            Some(known) => (known.0.min(from), known.1.max(until)),
            None => (from, until),
        };
        self.deleted.insert(prefix, (from, until));
    }
}

/// Estimates the bytes that `batches` will delete from the queue space. It reads each deleted value
/// once, because RocksDB cannot estimate the size of a single key. A failed read counts as nothing.
pub(crate) fn deleted_queue_bytes(database: &Database, batches: &[(Space, Vec<Write>)]) -> u64 {
    let Ok(family) = database.family(Family::Queue) else {
        return 0;
    };
    let stored = |key: &[u8]| key::state(Space::Queue, key);
    let size = |write: &Write| match write {
        Write::Delete(key) => {
            let mut options = ReadOptions::default();
            options.fill_cache(false);
            let value = database
                .raw()
                .get_pinned_cf_opt(family, stored(key), &options);
            value
                .ok()
                .flatten()
                .map_or(0, |value| (key.len() + value.len()) as u64)
        }
        Write::DeleteRange(from, until) if from < until => {
            let (from, until) = (stored(from), stored(until));
            let sizes = database
                .raw()
                .get_approximate_sizes_cf(family, &[Range::new(&from, &until)]);
            sizes.into_iter().sum()
        }
        Write::Put(..) | Write::DeleteRange(..) => 0,
        Write::DeleteAll => database.table_bytes(Family::Queue).unwrap_or(0),
    };
    writes_to(batches, Family::Queue).map(size).sum()
}

fn writes_to(batches: &[(Space, Vec<Write>)], family: Family) -> impl Iterator<Item = &Write> {
    batches
        .iter()
        .filter(move |(space, _)| family_of(*space) == family)
        .flat_map(|(_, writes)| writes)
}
