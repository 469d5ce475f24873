//! The coordinator's copy of the part of the routing table that a backup needs.
//!
//! Its memory is estimated from the stored records before the table is built. The estimate includes the
//! rendered definitions.

use super::source::MEMORY_DIVISOR;
use super::{BackupError, BackupScope, run_blocking};
use crate::admin::Admin;
use crate::alarms::charge::{MemoryCharge, round_down};
use bytes::Bytes;
use warren_queue::MemoryUse;
use warren_routing::{Table, is_binding_record, is_record_in_scope};

const BINDING_BYTES: u64 = 512;
const OTHER_RECORD_BYTES: u64 = 1792;
/// Names and arguments are in the records, in the table, and in text whose buffer grows by doubling.
const COPIES: u64 = 4;

pub(super) struct TableCopy {
    pub(super) table: Table,
    pub(super) charge: MemoryCharge,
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
            bytes_max: available_bytes(admin),
        });
        let (found, index) =
            (scan.await).map_err(|error| BackupError::Definitions(error.to_string()))?;
        // Another backup may have taken the room during the scan.
        if found.bytes > found.bytes_max.min(available_bytes(admin)) {
            return Err(BackupError::TableMemory(found.bytes));
        }
        let mut charge = MemoryCharge::new(admin.alarms.clone());
        charge.set(MemoryUse {
            required: round_down(found.bytes),
            reclaimable: 0,
        });
        let table = run_blocking(admin, move || {
            Table::restore(found.records.into_iter(), index)
        });
        let table = (table.await).map_err(|error| BackupError::Definitions(error.to_string()))?;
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

fn available_bytes(admin: &Admin) -> u64 {
    let budget = admin.alarms.watermarks.memory_budget();
    let room = (budget - budget / 10).saturating_sub(admin.alarms.queued_bytes());
    // A small table must not prevent a backup during a memory alarm.
    room.max(budget / MEMORY_DIVISOR)
}
