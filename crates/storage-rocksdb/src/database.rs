//! The database of one folder: opening it, its column families, and reads and writes with typed errors.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use rocksdb::{ColumnFamily, ColumnFamilyDescriptor, DB, WriteBatch};
use warren_storage::{FirstCorruption, Space, StorageError, StorageLocation, key};

use crate::RocksSettings;
use crate::failure::to_storage_error;

/// RocksDB insists on a family of this name. It holds the layout's version.
const LAYOUT_FAMILY: &str = "default";
/// How keys and column families are laid out; in the database under [`key::LAYOUT`].
const LAYOUT: u8 = 1;

pub(crate) struct Database {
    db: DB,
    path: PathBuf,
    /// The first damage that a read has found.
    corruption: FirstCorruption,
}

/// Which column family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Family {
    Layout,
    State,
    Queue,
    Message,
}

/// Where a space's keys are. Data that changes at very different rates, or differs much in size, is
/// better compacted apart.
pub(crate) fn family_of(space: Space) -> Family {
    match space {
        Space::Table | Space::Node => Family::State,
        Space::Queue => Family::Queue,
        Space::Message => Family::Message,
    }
}

impl Family {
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
            operation: "create the data folder",
            detail: error.to_string(),
            remedy: "check the folder's parent and its permissions",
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
        // RocksDB has written what it replayed into synced files: a killed process leaves nothing that we serve but could lose.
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

    pub(crate) fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let found = self.db.get_pinned_cf(self.family(family)?, key);
        let found = found.map_err(|error| self.read_error("read a key", &error))?;
        Ok(found.map(|value| Bytes::copy_from_slice(&value)))
    }

    /// The error of a failed read; noted if it is damage.
    pub(crate) fn read_error(
        &self,
        operation: &'static str,
        error: &rocksdb::Error,
    ) -> StorageError {
        let error = to_storage_error(&self.path, operation, error);
        self.corruption.record(&error);
        error
    }

    /// The first damage that a read has found, if there was some.
    pub(crate) fn corruption(&self) -> Option<StorageError> {
        self.corruption.first()
    }

    fn check_layout(&self) -> Result<(), StorageError> {
        let Some(stored) = self.get(Family::Layout, key::LAYOUT)? else {
            let mut batch = WriteBatch::default();
            batch.put_cf(self.family(Family::Layout)?, key::LAYOUT, [LAYOUT]);
            self.write(batch, "mark the layout")?;
            return self.sync("mark the layout");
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
                detail: format!("layout mark {stored:?}"),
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
