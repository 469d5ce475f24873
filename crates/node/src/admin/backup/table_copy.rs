//! The coordinator's copy of the part of the routing table that a backup needs.
//!
//! Its memory is estimated from the stored records before the table is built. The estimate includes the
//! rendered definitions.

use super::{BackupError, BackupScope, run_blocking};
use crate::admin::Admin;
use bytes::Bytes;
use warren_memory::{Charge, Pool, round_down};
use warren_routing::{Table, is_binding_record, is_record_in_scope, is_record_of_queue};
use warren_shard_store::backup::{SelectedKind, SelectedQueue};

const BINDING_BYTES: u64 = 512;
const OTHER_RECORD_BYTES: u64 = 1792;
/// Names and arguments are in the records, in the table, and in text whose buffer grows by doubling.
const COPIES: u64 = 4;

pub(super) struct TableCopy {
    pub(super) table: Table,
    pub(super) charge: Charge,
    /// The durable queues with an empty name, which release 1.0.0 accepted. The table omits them, because
    /// a restore would refuse its definitions.
    pub(super) nameless: Vec<SelectedQueue>,
}

/// Collects the records of a scope. Beyond `bytes_max`, it only counts them.
struct ScopedRecords {
    scope: BackupScope,
    omits_nameless: bool,
    records: Vec<(Vec<u8>, Vec<u8>)>,
    bytes: u64,
    bytes_max: u64,
}

impl TableCopy {
    /// Copies the table, unless that would take the node close to its memory watermark.
    pub(super) async fn new(admin: &Admin, scope: &BackupScope) -> Result<Self, BackupError> {
        let nameless = nameless_queues(&admin.cluster.metadata().table().read(), scope);
        let scan = admin.cluster.metadata().scan_table(ScopedRecords {
            scope: scope.clone(),
            omits_nameless: !nameless.is_empty(),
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
        Ok(Self {
            table,
            charge,
            nameless,
        })
    }
}

fn nameless_queues(table: &Table, scope: &BackupScope) -> Vec<SelectedQueue> {
    let (only, queue) = scope.names();
    let is_selected = |vhost: &&str| queue.is_none() && only.is_none_or(|only| only == *vhost);
    let queues = table
        .vhosts()
        .filter(is_selected)
        .filter_map(|vhost| table.queue(vhost, ""));
    let durable = queues
        .filter(|queue| queue.durable)
        .map(|queue| SelectedQueue {
            id: queue.id.0,
            vhost: queue.vhost.to_owned(),
            name: String::new(),
            kind: SelectedKind::Queue,
        });
    durable.collect()
}

impl Extend<(Bytes, Bytes)> for ScopedRecords {
    fn extend<I: IntoIterator<Item = (Bytes, Bytes)>>(&mut self, records: I) {
        let (vhost, queue) = self.scope.names();
        for (key, value) in records {
            if vhost.is_some_and(|vhost| !is_record_in_scope(&key, &value, vhost, queue))
                || (self.omits_nameless && is_record_of_queue(&key, &value, ""))
            {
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
