//! The disk alarm, and the disk space that background writes may use.
//!
//! The alarm compares the watermark with the space that is left for new messages: the free space,
//! less the bytes that shards have yet to move out of their logs, and less a released reserve.

use super::Alarms;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(20);
const CHECK_INTERVAL_MAX: Duration = Duration::from_millis(500);
/// The assumed maximum write rate. The disk is checked before it could reach the watermark.
const BYTES_PER_MS: u64 = 1 << 20;

/// The writes that the disk's free space does not reflect yet.
#[derive(Debug, Default)]
pub(crate) struct PendingWrites {
    /// Bytes that shards plan to move out of their logs.
    unwritten: AtomicU64,
    /// Bytes that running jobs may write.
    claimed: AtomicU64,
}

/// The data that a job may enlarge, by writing more than it frees.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Growth {
    /// The job may go below the watermark, as long as it leaves room for the log.
    None,
    /// The job must stay above the watermark.
    Queues,
    /// The job must also leave the margin at which streams are refused.
    Streams,
}

/// Disk space that is set aside for a running job until this value is dropped.
pub(crate) struct SpaceClaim {
    alarms: Arc<Alarms>,
    bytes: u64,
}

impl Drop for SpaceClaim {
    fn drop(&mut self) {
        let pending = &self.alarms.watermarks.pending_writes;
        pending.claimed.fetch_sub(self.bytes, SeqCst);
    }
}

/// Claims space for a job that writes `bytes`, or returns `None` if the disk is too full.
pub(crate) fn claim(alarms: &Arc<Alarms>, bytes: u64, growth: Growth) -> Option<SpaceClaim> {
    let claimed = alarms
        .watermarks
        .pending_writes
        .claimed
        .fetch_add(bytes, SeqCst)
        + bytes;
    let claim = SpaceClaim {
        alarms: alarms.clone(),
        bytes,
    };
    let mut needed = claimed + 2 * alarms.cluster.settings().logs.chunk_bytes();
    if growth == Growth::Streams {
        needed += alarms.stream_margin();
    }
    if growth != Growth::None {
        let kept = alarms.watermarks.disk_free_limit();
        needed = kept.saturating_add(needed + alarms.storage.released_reserve_bytes());
    }
    free_bytes(alarms)
        .is_none_or(|free| free >= needed)
        .then_some(claim)
}

/// Records that a worker's unwritten bytes changed from `before` to `after`.
pub(crate) fn account_unwritten(alarms: &Alarms, before: u64, after: u64) {
    let unwritten = &alarms.watermarks.pending_writes.unwritten;
    unwritten.fetch_add(after.wrapping_sub(before), SeqCst);
    if after > before {
        check_disk(alarms);
    }
}

/// Checks free disk space periodically until the node stops.
pub(crate) async fn watch_disk(alarms: Arc<Alarms>) {
    while alarms.cluster.local.config.free_disk.is_some() && !alarms.cluster.local.is_stopping() {
        let headroom = check_disk(&alarms).unwrap_or(u64::MAX);
        let interval = Duration::from_millis(headroom / BYTES_PER_MS);
        tokio::time::sleep(interval.clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX)).await;
    }
}

/// Raises or clears the disk alarm. Returns the available bytes above the next threshold, or `None`
/// if the alarm is raised or the free space is unknown.
pub(super) fn check_disk(alarms: &Alarms) -> Option<u64> {
    let free = free_bytes(alarms)?;
    let reserve = alarms.storage.released_reserve_bytes();
    let mut headroom = None;
    alarms.set_low(|low| {
        let unwritten = alarms.watermarks.pending_writes.unwritten.load(SeqCst);
        let limit = alarms.watermarks.disk_free_limit();
        headroom = free.saturating_sub(unwritten + reserve).checked_sub(limit);
        let was_low = std::mem::replace(&mut low.disk, headroom.is_none());
        let config = &alarms.cluster.local.config;
        match (was_low, low.disk) {
            (false, true) => tracing::warn!(
                node = config.name,
                data_dir = config.files.data_dir,
                free_bytes = free,
                pending_bytes = unwritten + reserve,
                limit_bytes = limit,
                "disk alarm raised: free space is below limits.disk_free_bytes_min; free up disk space, or consume or purge queued messages"
            ),
            (true, false) => tracing::info!(node = config.name, free_bytes = free, limit_bytes = limit, "disk alarm cleared"),
            (false, false) | (true, true) => {}
        }
    });
    alarms.check_stream_space(headroom)
}

fn free_bytes(alarms: &Alarms) -> Option<u64> {
    alarms.cluster.local.config.free_disk.as_ref()?.free_bytes()
}
