//! A wrapper around the RocksDB database: opens it, checks its layout version, and converts the
//! errors of reads and writes to `StorageError`.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use rocksdb::{ColumnFamily, ColumnFamilyDescriptor, DB, WriteBatch};
use warren_storage::{FirstCorruption, Space, StorageError, StorageLocation, key};

use crate::RocksSettings;
use crate::error::to_storage_error;

/// The column family that RocksDB requires. It holds the layout version.
const LAYOUT_FAMILY: &str = "default";
/// The version of the layout of keys and column families, stored under [`key::LAYOUT`].
const LAYOUT: u8 = 1;

pub(crate) struct Database {
    db: DB,
    path: PathBuf,
    /// The first corruption that a read has detected.
    corruption: FirstCorruption,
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
    const ALL: [Family; 4] = [
        Family::Layout,
        Family::State,
        Family::Queue,
        Family::Message,
    ];

    fn name(self) -> &'static str {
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
        std::fs::create_dir_all(path).map_err(|error| StorageError::Io {
            path: path.to_owned(),
            operation: "create the data directory",
            detail: error.to_string(),
            remedy: "check that the parent directory exists and is writable",
        })?;
        let [state, queue, message] = settings.families();
        let families = [
            (Family::Layout, rocksdb::Options::default()),
            (Family::State, state),
            (Family::Queue, queue),
            (Family::Message, message),
        ];
        let families =
            families.map(|(family, options)| ColumnFamilyDescriptor::new(family.name(), options));
        let db = DB::open_cf_descriptors(&settings.database(), path, families)
            .map_err(|error| to_storage_error(path, "open the database", &error))?;
        let database = Database {
            db,
            corruption: FirstCorruption::default(),
            path: path.to_owned(),
        };
        database.check_layout()?;
        // RocksDB has flushed the replayed writes to synced files, so all data served from now on
        // is durable, even after a kill.
        Ok(database)
    }

    pub(crate) fn raw(&self) -> &DB {
        &self.db
    }

    pub(crate) fn family(&self, family: Family) -> Result<&ColumnFamily, StorageError> {
        let name = family.name();
        self.db
            .cf_handle(name)
            .ok_or_else(|| StorageError::Corrupt {
                detail: format!("column family {name} is missing"),
                location: StorageLocation::Files {
                    path: self.path.clone(),
                },
            })
    }

    /// An atomic write, durable after the next [`Database::sync`].
    pub(crate) fn write(
        &self,
        batch: WriteBatch,
        operation: &'static str,
    ) -> Result<(), StorageError> {
        self.db
            .write(batch)
            .map_err(|error| to_storage_error(&self.path, operation, &error))
    }

    /// Syncs the write-ahead log, and with it everything written before.
    pub(crate) fn sync(&self, operation: &'static str) -> Result<(), StorageError> {
        self.db
            .flush_wal(true)
            .map_err(|error| to_storage_error(&self.path, operation, &error))
    }

    /// Flushes all write buffers, which frees the write-ahead log.
    pub(crate) fn flush(&self) -> Result<(), StorageError> {
        Family::ALL.into_iter().try_for_each(|family| {
            let flushed = self.db.flush_cf(self.family(family)?);
            flushed.map_err(|error| to_storage_error(&self.path, "flush the state", &error))
        })
    }

    /// Returns the size of all write buffers.
    pub(crate) fn buffered_bytes(&self) -> Result<u64, StorageError> {
        let size = |family| self.property(family, "rocksdb.cur-size-all-mem-tables");
        Family::ALL.into_iter().map(size).sum()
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

    /// Converts the error of a failed read, and records it if it indicates corruption.
    pub(crate) fn read_error(
        &self,
        operation: &'static str,
        error: &rocksdb::Error,
    ) -> StorageError {
        let error = to_storage_error(&self.path, operation, error);
        self.corruption.record(&error);
        error
    }

    /// Returns the first corruption that a read has detected, if any.
    pub(crate) fn corruption(&self) -> Option<StorageError> {
        self.corruption.first()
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
