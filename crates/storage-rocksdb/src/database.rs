//! A wrapper around the RocksDB database: opens it, checks its layout version, and converts the
//! errors of reads and writes to `StorageError`.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use parking_lot::Mutex;
use rocksdb::{Cache, ColumnFamily, ColumnFamilyDescriptor, DB, LiveFile, WriteBatch};
use warren_storage::{FirstCorruption, Space, StorageError, StorageLocation, key};

use crate::compaction::starts_paused;
use crate::error::{corrupt_files, io_error, to_read_error, to_storage_error};
use crate::manifest::ManifestMark;
use crate::watermark::SyncWatermark;
use crate::{RocksSettings, damage_marker, record_types, verify};

/// The column family that RocksDB requires. It holds the layout version.
const LAYOUT_FAMILY: &str = "default";
/// The version of the layout of keys and column families, stored under [`key::LAYOUT`].
const LAYOUT: u8 = 1;
/// The key of the last sync's number, in the layout's column family.
const SYNC_NUMBER_KEY: &[u8] = b"sync";

pub(crate) struct Database {
    db: DB,
    path: PathBuf,
    block_cache: Cache,
    block_cache_bytes: usize,
    /// Whether automatic compactions were paused when the database was opened.
    pub(crate) started_paused: bool,
    /// The first corruption that a read or a compaction has detected. Nothing is compacted after it.
    corruption: FirstCorruption,
    watermark: SyncWatermark,
    /// Held during a sync, so that the numbers reach the watermark in order.
    last_sync: Mutex<LastSync>,
    /// The mark that the watermark file holds, once this process has written one.
    manifest_mark: Mutex<ManifestMark>,
}

#[derive(Default)]
struct LastSync {
    number: u64,
    /// RocksDB's sequence number for as long as nothing else is written.
    idle_sequence: Option<u64>,
}

/// Identifies a column family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Family {
    Layout,
    State,
    Queue,
    Message,
}

/// Returns the column family of a space. Data that differs greatly in size or rate of change is
/// compacted more efficiently in separate families.
pub(crate) fn family_of(space: Space) -> Family {
    match space {
        Space::Table | Space::Node => Family::State,
        Space::Queue => Family::Queue,
        Space::Message => Family::Message,
    }
}

impl Family {
    pub(crate) const ALL: [Family; 4] = [
        Family::Layout,
        Family::State,
        Family::Queue,
        Family::Message,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Family::Layout => LAYOUT_FAMILY,
            Family::State => "state",
            Family::Queue => "queue",
            Family::Message => "message",
        }
    }
}

impl Database {
    pub(crate) fn open(path: &Path, settings: &RocksSettings) -> Result<Database, StorageError> {
        record_types::normalize(path)
            .map_err(|error| io_error(path, "check the write-ahead log", &error))?;
        let watermark = SyncWatermark::open(path)
            .map_err(|error| io_error(path, "open the sync watermark file", &error))?;
        verify::check_before_open(path, &watermark)?;
        let block_cache = Cache::new_lru_cache(settings.block_cache_bytes);
        let [layout, state, queue, message] = settings.families(&block_cache);
        let started_paused = starts_paused(path);
        let mut families = [
            (Family::Layout, layout),
            (Family::State, state),
            (Family::Queue, queue),
            (Family::Message, message),
        ];
        let corruption = FirstCorruption::default();
        if let Some(recorded) = damage_marker::read(path)? {
            corruption.record(&recorded);
        }
        let started_paused = started_paused || corruption.first().is_some();
        for (_, options) in &mut families {
            options.set_disable_auto_compactions(started_paused);
        }
        let families =
            families.map(|(family, options)| ColumnFamilyDescriptor::new(family.name(), options));
        let db = DB::open_cf_descriptors(&settings.database(), path, families)
            .map_err(|error| to_read_error(path, "open the database", &error))?;
        verify::check_table_files(path, &db)?;
        let database = Database {
            db,
            block_cache,
            block_cache_bytes: settings.block_cache_bytes,
            watermark,
            started_paused,
            last_sync: Mutex::default(),
            manifest_mark: Mutex::default(),
            corruption,
            path: path.to_owned(),
        };
        database.check_watermark()?;
        database.check_layout()?;
        database.mark_manifest();
        // RocksDB has flushed the replayed writes to synced files, so all data served from now on
        // is durable, even after a kill.
        Ok(database)
    }

    pub(crate) fn raw(&self) -> &DB {
        &self.db
    }

    pub(crate) fn family(&self, family: Family) -> Result<&ColumnFamily, StorageError> {
        let name = family.name();
        let missing = || corrupt_files(&self.path, format!("column family {name} is missing"));
        self.db.cf_handle(name).ok_or_else(missing)
    }

    /// An atomic write, durable after the next [`Database::sync`].
    pub(crate) fn write(
        &self,
        batch: WriteBatch,
        operation: &'static str,
    ) -> Result<(), StorageError> {
        self.db
            .write(batch)
            .map_err(|error| self.write_error(operation, &error))
    }

    /// Syncs the write-ahead log, and with it everything written before.
    pub(crate) fn sync(&self, operation: &'static str) -> Result<(), StorageError> {
        let mut last = self.last_sync.lock();
        let sequence = self.db.latest_sequence_number();
        if last.idle_sequence == Some(sequence) {
            return Ok(());
        }
        last.number += 1;
        let mut batch = WriteBatch::default();
        let family = self.family(Family::Layout)?;
        batch.put_cf(family, SYNC_NUMBER_KEY, last.number.to_le_bytes());
        self.write(batch, operation)?;
        self.db
            .flush_wal(true)
            .map_err(|error| self.write_error(operation, &error))?;
        self.set_watermark(last.number)?;
        last.idle_sequence = Some(sequence + 1);
        self.mark_manifest();
        Ok(())
    }

    /// Records how far the manifest is durable. A failure only leaves an earlier mark, by which the
    /// next start verifies less.
    pub(crate) fn mark_manifest(&self) {
        let mut mark = self.manifest_mark.lock();
        let marked = mark.advance(&self.path).and_then(|advanced| {
            if let Some(advanced) = advanced {
                self.watermark.set_manifest(advanced)?;
                *mark = advanced;
            }
            Ok(())
        });
        if let Err(error) = marked {
            tracing::debug!(%error, "failed to record the size of the manifest");
        }
    }

    fn set_watermark(&self, number: u64) -> Result<(), StorageError> {
        let set = self.watermark.set(number);
        set.map_err(|error| io_error(&self.path, "write the sync watermark file", &error))
    }

    /// Flushes all write buffers, which frees the write-ahead log.
    pub(crate) fn flush(&self) -> Result<(), StorageError> {
        Family::ALL.into_iter().try_for_each(|family| {
            let flushed = self.db.flush_cf(self.family(family)?);
            flushed.map_err(|error| self.write_error("flush the state", &error))
        })?;
        self.mark_manifest();
        Ok(())
    }

    /// Returns the size of all write buffers.
    pub(crate) fn buffered_bytes(&self) -> Result<u64, StorageError> {
        let size = |family| self.property(family, "rocksdb.cur-size-all-mem-tables");
        Family::ALL.into_iter().map(size).sum()
    }

    /// Returns the size of a column family's table files.
    pub(crate) fn table_bytes(&self, family: Family) -> Result<u64, StorageError> {
        self.property(family, "rocksdb.live-sst-files-size")
    }

    pub(crate) fn table_files(&self) -> Result<Vec<LiveFile>, StorageError> {
        let files = self.db.live_files();
        files.map_err(|error| to_storage_error(&self.path, "list the table files", &error))
    }

    /// Sets whether RocksDB starts compactions by itself. A running one continues.
    pub(crate) fn set_automatic_compaction(&self, is_enabled: bool) {
        let option = [("disable_auto_compactions", &*(!is_enabled).to_string())];
        for family in Family::ALL {
            // The option takes effect even if a full disk keeps RocksDB from recording it in a file.
            if let Ok(family) = self.family(family)
                && let Err(error) = self.db.set_options_cf(family, &option)
            {
                tracing::debug!(%error, is_enabled, "failed to record whether compactions are enabled");
            }
        }
    }

    pub(crate) fn property(&self, family: Family, name: &str) -> Result<u64, StorageError> {
        let value = self.db.property_int_value_cf(self.family(family)?, name);
        let value =
            value.map_err(|error| to_storage_error(&self.path, "read a property", &error))?;
        Ok(value.unwrap_or(0))
    }

    /// Sets whether compactions copy live message bodies out of their blob files.
    pub(crate) fn set_blob_collection(&self, enabled: bool) -> Result<(), StorageError> {
        let option = [("enable_blob_garbage_collection", &*enabled.to_string())];
        let set = self
            .db
            .set_options_cf(self.family(Family::Message)?, &option);
        set.map_err(|error| to_storage_error(&self.path, "set an option", &error))
    }

    pub(crate) fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let found = self.db.get_pinned_cf(self.family(family)?, key);
        let found = found.map_err(|error| self.read_error("read a key", &error))?;
        Ok(found.map(|value| Bytes::copy_from_slice(&value)))
    }

    /// Empties the block cache, except for the blocks that are in use.
    pub(crate) fn evict_blocks(&self) {
        // RocksDB's C interface has no other way to evict, and no read that bypasses the cache.
        let mut cache = self.block_cache.clone();
        cache.set_capacity(0);
        cache.set_capacity(self.block_cache_bytes);
    }

    /// Converts the error of a failed read, and records it if it indicates corruption.
    pub(crate) fn read_error(
        &self,
        operation: &'static str,
        error: &rocksdb::Error,
    ) -> StorageError {
        let error = to_read_error(&self.path, operation, error);
        self.corruption.record(&error);
        error
    }

    /// Converts the error of a failed write. RocksDB reports the failure of a compaction in this way.
    fn write_error(&self, operation: &'static str, error: &rocksdb::Error) -> StorageError {
        let converted = to_storage_error(&self.path, operation, error);
        if matches!(converted, StorageError::Corrupt { .. }) {
            damage_marker::write(&self.path, error.as_ref());
            self.corruption.record(&converted);
        }
        converted
    }

    /// Returns the first corruption that a read or a compaction has detected, if any.
    pub(crate) fn corruption(&self) -> Option<StorageError> {
        self.corruption.first()
    }

    /// Fails if RocksDB's recovery has dropped synced writes.
    fn check_watermark(&self) -> Result<(), StorageError> {
        let synced = self
            .watermark
            .get()
            .map_err(|error| io_error(&self.path, "read the sync watermark file", &error))?;
        let stored = self.get(Family::Layout, SYNC_NUMBER_KEY)?;
        let stored = stored.and_then(|stored| <[u8; 8]>::try_from(&stored[..]).ok());
        let recovered = stored.map_or(0, u64::from_le_bytes);
        if recovered < synced {
            let detail = format!(
                "sync {synced} of the state completed, but the write-ahead log is readable only up to sync {recovered}"
            );
            return Err(corrupt_files(&self.path, detail));
        }
        self.last_sync.lock().number = recovered;
        // This write allocates the file's space before the disk can fill up.
        self.set_watermark(synced)
    }

    fn check_layout(&self) -> Result<(), StorageError> {
        let Some(stored) = self.get(Family::Layout, key::LAYOUT)? else {
            let mut batch = WriteBatch::default();
            batch.put_cf(self.family(Family::Layout)?, key::LAYOUT, [LAYOUT]);
            self.write(batch, "store the layout version")?;
            return self.sync("store the layout version");
        };
        let location = StorageLocation::Files {
            path: self.path.clone(),
        };
        match stored[..] {
            [LAYOUT] => Ok(()),
            [version] if version > LAYOUT => Err(StorageError::NewerFormat {
                location,
                version,
                supported: LAYOUT,
            }),
            _ => Err(StorageError::Corrupt {
                detail: format!("invalid layout version {stored:?}"),
                location,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_family_writes_the_released_table_format() {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::open(dir.path(), &RocksSettings::default()).unwrap();
        for family in Family::ALL {
            let handle = database.family(family).unwrap();
            database.db.put_cf(handle, "key", "value").unwrap();
        }
        database.flush().unwrap();
        let files = database.db.live_files().unwrap();
        for family in Family::ALL {
            let is_own = |file: &&LiveFile| file.column_family_name == family.name();
            let name = &files.iter().find(is_own).unwrap().name;
            let bytes = std::fs::read(dir.path().join(name.trim_start_matches('/'))).unwrap();
            // A table ends with its format (4 bytes) and a magic number (8 bytes).
            let footer: &[u8; 12] = bytes.last_chunk().unwrap();
            assert_eq!(footer[..4], 7u32.to_le_bytes(), "{family:?}");
        }
    }

    #[test]
    fn newer_layout_version_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::open(dir.path(), &RocksSettings::default()).unwrap();
        database
            .db
            .put_cf(
                database.family(Family::Layout).unwrap(),
                key::LAYOUT,
                [LAYOUT + 1],
            )
            .unwrap();
        drop(database);
        let error = Database::open(dir.path(), &RocksSettings::default())
            .err()
            .unwrap();
        assert!(
            matches!(
                error,
                StorageError::NewerFormat {
                    version: 2,
                    supported: LAYOUT,
                    ..
                }
            ),
            "{error}"
        );
    }
}
