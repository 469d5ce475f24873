//! The disk alarm, and the limits of the node's [disk budget](warren_storage::DiskBudget).
//!
//! The alarm compares the watermark with the space that is left for new messages: the free space,
//! less a released reserve, the space that is reserved for growth, the messages in flight, and the
//! bytes that shards have yet to move out of their logs. It is also raised when few inodes are free.
//!
//! A passive node frees its pending bytes at once, although its replicas fall
//! behind. It therefore *holds* its alarm for a while, and for as long as one of them has no room to
//! catch up. The alarm would otherwise flap.
//!
//! There are three more thresholds. Streams stop growing within a margin above the watermark, and the disk's large
//! [holders](super::holders) leave a reserve above that margin. Below the watermark, a disk is
//! *exhausted* once only the minimum is left that the node needs to keep running. The messages that the broker
//! itself publishes then stop too, because they can multiply data.

use super::Alarms;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use warren_admission::{BlockedShards, DiskHeadroom, DiskRoom};
use warren_model::ShardId;
use warren_storage::{BudgetLimits, BudgetStatus};

const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(20);
const CHECK_INTERVAL_MAX: Duration = Duration::from_millis(500);
/// The assumed maximum write rate. The disk is checked before it could reach the watermark.
const BYTES_PER_MS: u64 = 1 << 20;
/// The margin of streams equals the watermark, within these bounds.
const STREAM_MARGIN_BYTES_MIN: u64 = 32 << 20;
const STREAM_MARGIN_BYTES_MAX: u64 = 1 << 30;
/// How long an alarm is held. A leader repeats a refused snapshot well within this time.
const HOLD_TIME: Duration = Duration::from_secs(8);

/// The shortages of disk space within the last [`HOLD_TIME`].
#[derive(Debug, Default)]
pub(super) struct RecentShortages {
    /// When the hold of the alarm was last renewed.
    held_at: Option<Instant>,
    /// When each local replica last refused a snapshot.
    refused_at: BTreeMap<ShardId, Instant>,
}

impl RecentShortages {
    fn expire(&mut self, now: Instant) {
        self.held_at.take_if(|at| now - *at >= HOLD_TIME);
        self.refused_at.retain(|_, at| now - *at < HOLD_TIME);
    }

    fn record_refusal(&mut self, shard: ShardId, now: Instant) {
        self.expire(now);
        self.refused_at.insert(shard, now);
        self.held_at = self.held_at.map(|_| now);
    }
}

impl Alarms {
    /// Returns the free bytes on the data volume, if they can be determined.
    pub fn free_disk_bytes(&self) -> Option<u64> {
        Some(self.disk_status()?.volume.free.bytes)
    }

    /// Measures the data volume. Returns `None` if its free space is unknown.
    pub fn disk_status(&self) -> Option<BudgetStatus> {
        self.storage.budget().status()
    }

    /// Records that a voter on this node has no room to catch up.
    pub fn record_lack_of_room(&self, shard: ShardId) {
        self.shortages.lock().record_refusal(shard, Instant::now());
    }

    /// Records that a replica on this node has installed a snapshot.
    pub fn record_catch_up(&self, shard: ShardId) {
        self.shortages.lock().refused_at.remove(&shard);
    }

    /// Returns the shards whose local replicas have recently had no room to catch up.
    pub fn shards_without_room(&self) -> Vec<u16> {
        let shortages = self.shortages.lock();
        shortages.refused_at.keys().map(|shard| shard.0).collect()
    }

    /// Returns the configured watermark, if an operator has replaced it at run time.
    pub fn overridden_disk_limit(&self) -> Option<u64> {
        let configured = self.cluster.settings().disk_free_limit_bytes;
        (configured != self.disk_free_limit()).then_some(configured)
    }

    /// Returns whether every shard does without this node's full disk.
    pub fn is_own_disk_unneeded(&self) -> bool {
        let needing = self.resources.borrow().shards_needing_own_disk();
        needing.is_some_and(|shards| shards.is_empty())
    }

    /// Returns the free bytes above the disk watermark that streams leave to queues.
    fn stream_margin(&self) -> u64 {
        self.disk_free_limit()
            .clamp(STREAM_MARGIN_BYTES_MIN, STREAM_MARGIN_BYTES_MAX)
    }

    /// Passes the current watermark on to the disk budget.
    pub(super) fn update_budget_limits(&self) {
        self.storage.budget().set_limits(BudgetLimits {
            floor: 2 * self.cluster.settings().logs.chunk_bytes(),
            watermark: self.disk_free_limit(),
            stream_margin: self.stream_margin(),
        });
    }
}

/// Records that a worker's unwritten bytes changed from `before` to `after`.
pub fn account_unwritten(alarms: &Alarms, before: u64, after: u64) {
    alarms.storage.budget().update_planned(before, after);
    if after > before {
        check_disk(alarms);
    }
}

/// Checks free disk space periodically until the node stops.
pub async fn watch_disk(alarms: Arc<Alarms>) {
    while !alarms.cluster.local.is_stopping() {
        alarms.refresh_majorities();
        let headroom = check_disk(&alarms).unwrap_or(u64::MAX);
        let interval = Duration::from_millis(headroom / BYTES_PER_MS);
        // An aligned sleep may be longer than its period, so it needs a margin.
        if interval >= CHECK_INTERVAL_MAX * 2 {
            let schedule = &alarms.cluster.local.schedule;
            schedule.sleep_aligned(CHECK_INTERVAL_MAX).await;
        } else {
            tokio::time::sleep(interval.clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX)).await;
        }
    }
}

/// Raises or clears the disk alarm. Returns the available bytes above the next threshold, or `None`
/// if there is none left. A volume that cannot be measured counts as unlimited.
pub fn check_disk(alarms: &Alarms) -> Option<u64> {
    let mut shortages = alarms.shortages.lock();
    let (now, is_overridden) = (Instant::now(), alarms.overridden_disk_limit().is_some());
    shortages.expire(now);
    // An operator who lowers the limit expects the alarm to end at once.
    shortages.held_at.take_if(|_| is_overridden);
    let status = alarms.disk_status();
    let headroom = status.map_or(Some(u64::MAX), |status| status.publisher_headroom());
    let for_streams = status.map_or(Some(u64::MAX), |status| status.stream_headroom());
    let (before, budget) = (alarms.own(), alarms.storage.budget());
    let is_exhausted =
        status.is_some_and(|status| budget.check_exhaustion(&status, before.is_exhausted));
    let has_alarm = headroom.is_none() || shortages.held_at.is_some();
    match (before.has_disk_alarm, has_alarm, status) {
        (false, true, Some(status)) => log_alarm(alarms, &status),
        (true, false, _) => tracing::info!(
            node = alarms.cluster.local.config.name,
            free_bytes = status.map(|status| status.volume.free.bytes),
            limit_bytes = alarms.disk_free_limit(),
            "disk alarm cleared"
        ),
        (false, false, _) | (true, true, _) | (false, true, None) => {}
    }
    let disk = DiskHeadroom {
        bytes: headroom.unwrap_or(0),
        stream_margin: alarms.stream_margin(),
    };
    let holders = alarms.select_disk_holders(disk, before.is_within_reserve);
    alarms.update_own(|own| {
        own.is_within_reserve = holders.is_some();
        own.disk_holders = holders.unwrap_or_default();
        own.is_short_for_streams = for_streams.is_none();
        own.has_disk_alarm = has_alarm;
        own.room = DiskRoom {
            is_full: headroom.is_none(),
            is_overridden,
            shards_without_room: shortages.refused_at.keys().copied().collect(),
        };
        own.is_exhausted = is_exhausted;
    });
    if headroom.is_none() && alarms.is_own_disk_unneeded() {
        shortages.held_at = Some(now);
    }
    if for_streams.is_none() != before.is_short_for_streams {
        log_stream_space(alarms, for_streams.is_none());
    }
    match (before.is_exhausted, is_exhausted) {
        (false, true) => tracing::warn!(
            "dead letters for durable queues wait for disk space unless a majority of replicas has room; free up disk space, or consume or purge queued messages"
        ),
        (true, false) => tracing::info!("dead letters have enough disk space again"),
        (false, false) | (true, true) => {}
    }
    let until_exhausted = status
        .filter(|_| !is_exhausted)
        .map(|status| status.bytes_until_exhausted());
    let next = for_streams.or(headroom).or(until_exhausted);
    let reserve = disk.above_reserve().filter(|_| alarms.memory.is_shared());
    reserve.into_iter().chain(next).min()
}

fn log_stream_space(alarms: &Alarms, is_short: bool) {
    let margin_bytes = alarms.stream_margin();
    if !is_short {
        tracing::info!("streams have enough disk space again");
    } else if *alarms.resources().without_stream_space() == BlockedShards::None {
        tracing::warn!(
            margin_bytes,
            "free disk space is close to limits.disk_free_bytes_min; streams continue while a majority of their replicas has room"
        );
    } else {
        tracing::warn!(
            margin_bytes,
            "refusing publishes to streams: free disk space is close to limits.disk_free_bytes_min; free up disk space, or shorten the streams' retention"
        );
    }
}

fn log_alarm(alarms: &Alarms, status: &BudgetStatus) {
    let config = &alarms.cluster.local.config;
    let (free, pending, limit) = (status.volume.free, status.pending(), status.watermark());
    if (free - pending).bytes < limit.bytes {
        tracing::warn!(
            node = config.name,
            data_dir = config.files.data_dir,
            free_bytes = free.bytes,
            pending_bytes = pending.bytes,
            limit_bytes = limit.bytes,
            "disk alarm raised: free space is below limits.disk_free_bytes_min; free up disk space, or consume or purge queued messages"
        );
    } else {
        tracing::warn!(
            node = config.name,
            data_dir = config.files.data_dir,
            free_inodes = free.files,
            needed_inodes = (pending + limit).files,
            "disk alarm raised: too few inodes are free; delete unrelated files from the volume, or consume or purge queued messages"
        );
    }
}
