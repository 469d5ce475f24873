//! The coordinator's copy of the part of the routing table that a backup needs.
//!
//! Its memory is estimated from the stored records before the table is built. The estimate includes the
//! rendered definitions.

use super::{BackupError, BackupScope, run_blocking};
use crate::admin::Admin;
use bytes::Bytes;
use warren_memory::{Charge, Pool, round_down};
use warren_routing::{Table, is_binding_record, is_record_in_scope};

const BINDING_BYTES: u64 = 512;
const OTHER_RECORD_BYTES: u64 = 1792;
/// Names and arguments are in the records, in the table, and in text whose buffer grows by doubling.
const COPIES: u64 = 4;

pub(super) struct TableCopy {
    pub(super) table: Table,
    pub(super) charge: Charge,
}

/// Collects the records of a scope. Beyond `bytes_max`, it only counts them.
struct ScopedRecords {
    scope: BackupScope,
    records: Vec<(Vec<u8>, Vec<u8>)>,
    bytes: u64,
    bytes_max: u64,
}

impl TableCopy {
    /// Copies the table, unless that would take the node close to its memory watermark.
    pub(super) async fn new(admin: &Admin, scope: &BackupScope) -> Result<Self, BackupError> {
        let scan = admin.cluster.metadata().scan_table(ScopedRecords {
            scope: scope.clone(),
            records: Vec::new(),
            bytes: 0,
            bytes_max: admin.alarms.memory.limit(Pool::Backups),
        });
        let (found, index) = scan
            .await
            .map_err(|error| BackupError::Definitions(error.to_string()))?;
        let mut charge = admin.alarms.memory.charge(Pool::Backups);
        if found.bytes > found.bytes_max || !charge.try_set(round_down(found.bytes)) {
            return Err(BackupError::TableMemory(found.bytes));
        }
        let table = run_blocking(admin, move || {
            Table::restore(found.records.into_iter(), index)
        });
        let table = table
            .await
            .map_err(|error| BackupError::Definitions(error.to_string()))?;
        Ok(Self { table, charge })
    }
}

impl Extend<(Bytes, Bytes)> for ScopedRecords {
    fn extend<I: IntoIterator<Item = (Bytes, Bytes)>>(&mut self, records: I) {
        let (vhost, queue) = self.scope.names();
        for (key, value) in records {
            if vhost.is_some_and(|vhost| !is_record_in_scope(&key, &value, vhost, queue)) {
                continue;
            }
            let overhead = match is_binding_record(&key) {
                true => BINDING_BYTES,
                false => OTHER_RECORD_BYTES,
            };
            self.bytes += overhead + COPIES * (key.len() + value.len()) as u64;
            if self.bytes <= self.bytes_max {
                self.records.push((key.to_vec(), value.to_vec()));
            }
        }
    }
}
