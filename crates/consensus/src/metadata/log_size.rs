//! Limits the metadata log by size. openraft limits only the number of its entries.
//!
//! Once the applied entries exceed the limit, the oldest are purged down to half of it. The largest
//! entry does not count, so one large import forces no snapshot on a node that has missed it.
//!
//! Cost: two words per entry, and one pass over them after every `CHECK_BYTES` of entries.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use warren_storage::{LogStore, StorageError};

use super::Metadata;
use crate::raft::LogId;
use crate::raft::log::METADATA;

/// The limit is the free disk space divided by this, within the bounds below.
const FREE_SPACE_DIVISOR: u64 = 16;
const LIMIT_MIN: u64 = 8 << 20;
const LIMIT_MAX: u64 = 256 << 20;
const CHECK_BYTES: u64 = 1 << 20;
const PURGE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The sizes of the applied entries that may still be in the log.
#[derive(Default)]
pub(crate) struct EntrySizes {
    state: Mutex<SizeList>,
    check_due: Notify,
}

#[derive(Default)]
struct SizeList {
    /// The index and size of each entry, oldest first.
    entries: VecDeque<(u64, u64)>,
    unchecked_bytes: u64,
}

impl EntrySizes {
    /// Records the entries that earlier processes applied. Each counts with the log's average size,
    /// so that a start need not read them.
    pub(super) fn load(
        &self,
        log: &dyn LogStore,
        applied: Option<LogId>,
    ) -> Result<(), StorageError> {
        let bounds = log.bounds(METADATA)?;
        let average = log.entry_bytes(METADATA) / (bounds.last - bounds.purged_through).max(1);
        let end = applied.map_or(0, |id| id.index + 1).min(bounds.last);
        (bounds.purged_through..end).for_each(|index| self.record(index, average));
        Ok(())
    }

    pub(super) fn record(&self, index: u64, bytes: u64) {
        let mut state = self.state.lock();
        state.entries.push_back((index, bytes));
        state.unchecked_bytes += bytes;
        if state.unchecked_bytes >= CHECK_BYTES {
            state.unchecked_bytes = 0;
            self.check_due.notify_one();
        }
    }

    /// Forgets the `purged` entries. If the rest exceed `limit`, returns the last one to purge.
    fn purge_target(&self, purged: Option<u64>, limit: u64) -> Option<u64> {
        let entries = &mut self.state.lock().entries;
        entries.retain(|(index, _)| Some(*index) > purged);
        let newest_beyond = |allowed: u64| {
            let (mut total, mut largest) = (0, 0);
            entries.iter().rev().find_map(|&(index, bytes)| {
                (total, largest) = (total + bytes, bytes.max(largest));
                (total - largest > allowed).then_some(index)
            })
        };
        newest_beyond(limit).and_then(|_| newest_beyond(limit / 2))
    }
}

impl Metadata {
    /// Purges the log whenever it exceeds its limit, until the group stops.
    pub(super) async fn limit_log_size(&self) {
        let sizes = self.core.machine.entry_sizes();
        loop {
            sizes.check_due.notified().await;
            let disk = self.core.generations.storage().budget().status();
            let free = disk.map_or(u64::MAX, |disk| disk.volume.free.bytes);
            let limit = (free / FREE_SPACE_DIVISOR).clamp(LIMIT_MIN, LIMIT_MAX);
            let Some(target) = sizes.purge_target(self.status().purged_index, limit) else {
                continue;
            };
            // A leader postpones a purge until it has sent the entries. A target that kept moving
            // could stay ahead of a lagging follower forever.
            while self.status().purged_index < Some(target) {
                if let Err(error) = self.purge_through(target).await {
                    tracing::debug!(%error, "failed to purge the metadata log; retrying as it grows");
                    break;
                }
                tokio::time::sleep(PURGE_POLL_INTERVAL).await;
            }
        }
    }
}
