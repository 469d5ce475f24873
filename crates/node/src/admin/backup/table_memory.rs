//! Counts the memory that a coordinator needs for its copy of the routing table and for the rendered
//! definitions. Together they are larger than the table itself.

use super::BackupError;
use super::source::MEMORY_DIVISOR;
use crate::admin::Admin;
use crate::alarms::charge::{MemoryCharge, round_down};
use warren_queue::MemoryUse;

/// Estimates for names and arguments of ordinary length.
const BINDING_BYTES: u64 = 640;
const QUEUE_BYTES: u64 = 2048;

/// Charges the memory, unless that would take the node close to its watermark.
pub(super) fn reserve(admin: &Admin) -> Result<MemoryCharge, BackupError> {
    let bytes = {
        let table = admin.cluster.metadata().table().read();
        table.binding_count() as u64 * BINDING_BYTES + table.queue_count() as u64 * QUEUE_BYTES
    };
    let alarms = &admin.alarms;
    let budget = alarms.watermarks.memory_budget();
    let room = (budget - budget / 10).saturating_sub(alarms.queued_bytes());
    // A small table must not prevent a backup during a memory alarm.
    if bytes > room.max(budget / MEMORY_DIVISOR) {
        return Err(BackupError::TableMemory(bytes));
    }
    let mut charge = MemoryCharge::new(alarms.clone());
    charge.set(MemoryUse {
        required: round_down(bytes),
        reclaimable: 0,
    });
    Ok(charge)
}
