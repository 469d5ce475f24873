//! The thread `warren-reclaim`, which returns disk space even when the node is idle. It also
//! maintains the disk reserve, and the reservations for RocksDB's flushes and compactions.
//!
//! RocksDB frees deleted data only when later writes cause a flush and a compaction. This thread
//! starts both once there is [garbage](crate::garbage). It also starts the log's compaction passes.
//!
//! Cost: compactions take at most a fifth of the time. Blob files are rewritten only when half of
//! their bytes are dead, and only if the disk has room for the rest.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle, ScopedJoinHandle};
use std::time::{Duration, Instant};

use rocksdb::{BottommostLevelCompaction, CompactOptions};
use warren_storage::{BudgetStatus, DiskSpace, Purpose, Space, StorageError};

use crate::compaction::{CompactionGate, ManualCompaction};
use crate::database::{Database, Family};
use crate::engine::SharedEngine;
use crate::volume::AMPLE_SPACE;

/// The interval between checks of the free space, when it is low and when it is not.
const CHECK_INTERVALS: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));
/// The pause after a compaction, as a multiple of its duration.
const PAUSE_FACTOR: u32 = 4;
/// The passes for which a reserve that was released for some work stays released, so that the work
/// finds the space when it tries again.
const RELEASED_PASSES: u32 = 3;
/// The passes between two probes of a quota. Writes to the state store wait for a probe.
const PROBE_PASSES: u32 = 15;
/// The passes after which the garbage of an earlier process counts, unless space is short. Its size is
/// unknown, and a node that is catching up should not also rewrite its whole queue space.
const STARTUP_PASSES: u32 = 60;
/// Bytes written to RocksDB that justify a flush, which frees its write-ahead log.
const FLUSH_BYTES: u64 = 4 << 20;
/// The free space that a flush needs besides the size of the write buffers. It creates a table file
/// and a write-ahead log for each column family.
const FLUSH_MARGIN: DiskSpace = DiskSpace {
    bytes: 4 << 20,
    files: 2 * Family::ALL.len() as u64,
};

/// A handle to the thread.
pub(crate) struct Reclaimer {
    stop: Sender<()>,
    thread: JoinHandle<()>,
}

impl Reclaimer {
    pub(crate) fn start(
        engine: Arc<SharedEngine>,
        gate: CompactionGate,
        interval: Duration,
    ) -> std::io::Result<Self> {
        let (stop, stopped) = channel();
        let thread = thread::Builder::new()
            .name("warren-reclaim".to_owned())
            .spawn(move || run(&engine, gate, interval, &stopped))?;
        Ok(Self { stop, thread })
    }

    /// Waits for the thread to end. Cancel RocksDB's background work first, or this waits for a
    /// running compaction.
    pub(crate) fn stop(self) {
        drop(self.stop);
        if self.thread.join().is_err() {
            tracing::error!("the thread that reclaims disk space panicked");
        }
    }
}

fn run(
    engine: &SharedEngine,
    mut gate: CompactionGate,
    interval: Duration,
    stopped: &Receiver<()>,
) {
    // A compaction can take minutes, so it gets a thread of its own and never delays the reserve.
    thread::scope(|scope| {
        let mut compaction: Option<ScopedJoinHandle<'_, Instant>> = None;
        let started = Instant::now();
        let (mut next_pass, mut next_compaction) = (started + interval, started);
        let (mut released_until, mut next_probe, mut is_first) = (started, next_pass, true);
        loop {
            if let Err(error) = engine.check_in_place() {
                return engine.log.stop(&error);
            }
            let (status, now) = (engine.budget.status(), Instant::now());
            let shortfall = engine.budget.take_shortfall();
            if shortfall.is_some() {
                released_until = now + interval * RELEASED_PASSES;
            }
            let is_pass = now >= next_pass;
            adjust_reserve(engine, status, shortfall, now >= released_until);
            if let Some(finished) = compaction.take_if(|running| running.is_finished()) {
                next_compaction = finished.join().unwrap_or(now);
            }
            let is_short = status.is_some_and(|status| status.stream_headroom().is_none());
            if is_short || now >= started + interval * STARTUP_PASSES {
                engine.garbage.lock().count_inherited();
            }
            // A burst can fill the write-ahead log between two passes, and that takes the whole reserve.
            let is_burst = is_short && engine.garbage.lock().written_bytes >= 2 * FLUSH_BYTES;
            let is_due = (is_pass || is_burst) && compaction.is_none() && now >= next_compaction;
            let work = is_due.then(|| Work::find(engine, is_short)).flatten();
            let manual = match (&compaction, work) {
                (Some(_), _) => ManualCompaction::Running,
                (None, Some(work)) if work.compacts() => ManualCompaction::Due,
                (None, _) => ManualCompaction::Idle,
            };
            let may_resume_idle = std::mem::take(&mut is_first) || is_pass;
            if let Err(error) = update_reservations(engine, &mut gate, manual, may_resume_idle) {
                tracing::debug!(%error, "failed to reserve disk space for the state store");
            }
            if let Some(work) = work {
                let is_reserved = gate.is_open();
                let builder = thread::Builder::new().name("warren-compact".to_owned());
                // If no thread can be started, the next pass tries again.
                compaction = builder
                    .spawn_scoped(scope, move || reclaim_and_pause(engine, work, is_reserved))
                    .ok();
            }
            if is_pass {
                next_pass = now + interval;
                engine.log.compact();
            }
            let is_idle = || {
                engine
                    .writable()
                    .and_then(|database| gate.is_idle(&database))
            };
            if is_short
                && now >= next_probe
                && compaction.is_none()
                && engine.reserve.probe_quota(|| is_idle().unwrap_or(true))
            {
                next_probe = now + interval * PROBE_PASSES;
            }
            let (when_low, otherwise) = CHECK_INTERVALS;
            let is_low = status.is_some_and(|status| !status.volume.free.covers(AMPLE_SPACE));
            engine.throttle.set(is_low && gate.is_behind());
            let wait = if is_low { when_low } else { otherwise };
            if stopped.recv_timeout(wait.min(interval)) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
    });
}

fn adjust_reserve(
    engine: &SharedEngine,
    status: Option<BudgetStatus>,
    shortfall: Option<DiskSpace>,
    may_restore: bool,
) {
    // One large write can fail although some space is free. The restart then needs the reserve.
    if matches!(engine.log.stopped(), Some(StorageError::Full { .. })) {
        return engine.reserve.release();
    }
    if let Some(status) = status {
        engine
            .reserve
            .release_if_needed(status.volume.free, shortfall);
    }
    if may_restore {
        engine.reserve.restore(&engine.budget);
    }
}

fn update_reservations(
    engine: &SharedEngine,
    gate: &mut CompactionGate,
    manual: ManualCompaction,
    may_resume_idle: bool,
) -> Result<(), StorageError> {
    let Ok(database) = engine.writable() else {
        return Ok(());
    };
    let buffered = DiskSpace::bytes(database.buffered_bytes()?);
    engine.unflushed.lock().resize(buffered);
    gate.update(&database, manual, may_resume_idle)
}

/// The compactions that follow a flush.
#[derive(Clone, Copy)]
struct Work {
    compacts_queues: bool,
    compacts_messages: bool,
}

impl Work {
    /// Returns `None` if not even a flush is worthwhile.
    fn find(engine: &SharedEngine, is_short: bool) -> Option<Self> {
        let table_bytes = engine.writable().ok()?.table_bytes(Family::Queue).ok()?;
        let garbage = engine.garbage.lock();
        let work = Self {
            compacts_queues: garbage.justifies_queue_compaction(table_bytes, is_short),
            compacts_messages: !garbage.deleted.is_empty(),
        };
        let flushes = garbage.is_flush_requested || garbage.written_bytes >= FLUSH_BYTES;
        (work.compacts() || flushes).then_some(work)
    }

    fn compacts(self) -> bool {
        self.compacts_queues || self.compacts_messages
    }
}

/// Reclaims space and returns the earliest time for the next attempt.
fn reclaim_and_pause(engine: &SharedEngine, work: Work, is_reserved: bool) -> Instant {
    let started = Instant::now();
    let reclaimed = engine
        .writable()
        .and_then(|database| reclaim(engine, &database, work, is_reserved));
    if let Err(error) = reclaimed
        && engine.writable().is_ok()
    {
        tracing::warn!(%error, "failed to reclaim disk space from the state store");
    }
    Instant::now() + started.elapsed() * PAUSE_FACTOR
}

/// Flushes and compacts. `is_reserved` says whether the gate holds the space for a compaction.
fn reclaim(
    engine: &SharedEngine,
    database: &Database,
    work: Work,
    is_reserved: bool,
) -> Result<(), StorageError> {
    // Other writers leave the room for a flush, but another program may have taken it.
    let needed = DiskSpace::bytes(database.buffered_bytes()?) + FLUSH_MARGIN;
    if engine
        .budget
        .status()
        .is_some_and(|status| !status.volume.free.covers(needed))
    {
        return Ok(());
    }
    let compacts_queues = work.compacts_queues && is_reserved;
    let mut garbage = engine.garbage.lock();
    let deleted = std::mem::take(&mut garbage.deleted);
    garbage.written_bytes = 0;
    garbage.is_flush_requested = false;
    if compacts_queues {
        garbage.queue_bytes = 0;
    }
    drop(garbage);
    database.flush()?;
    if database.corruption().is_some() {
        // A compaction that reads the damaged file would stop all writes.
        return Ok(());
    }
    if compacts_queues {
        let (family, all) = (database.family(Family::Queue)?, None::<&[u8]>);
        database
            .raw()
            .compact_range_cf_opt(family, all, all, &compact_options());
    }
    if deleted.is_empty() {
        return Ok(());
    }
    compact_messages(engine, database, deleted.into_values(), is_reserved)
}

/// Compacts the deleted ranges of the message space, and then its blob files if half of them is dead.
fn compact_messages(
    engine: &SharedEngine,
    database: &Database,
    ranges: impl Iterator<Item = (Vec<u8>, Vec<u8>)>,
    is_reserved: bool,
) -> Result<(), StorageError> {
    let (raw, family) = (database.raw(), database.family(Family::Message)?);
    let property = |name| database.property(Family::Message, name);
    let reserve = |bytes| {
        engine
            .budget
            .try_reserve(DiskSpace::file(bytes), Purpose::Reclaim)
    };
    let mut options = compact_options();
    for (from, until) in ranges {
        let deleted = raw.get_approximate_sizes_cf(family, &[rocksdb::Range::new(&from, &until)]);
        let kept = database
            .table_bytes(Family::Message)?
            .saturating_sub(deleted.iter().sum());
        let reservation = if is_reserved { None } else { reserve(kept) };
        if is_reserved || reservation.is_some() {
            raw.compact_range_cf_opt(family, Some(&from), Some(&until), &options);
        } else {
            engine.garbage.lock().add(from, until);
        }
    }
    let blobs = property("rocksdb.live-blob-file-size")?;
    let live = blobs.saturating_sub(property("rocksdb.live-blob-file-garbage-size")?);
    if live * 2 >= blobs {
        return Ok(());
    }
    let Some(_reservation) = reserve(live + database.table_bytes(Family::Message)?) else {
        engine.garbage.lock().add_space(Space::Message);
        return Ok(());
    };
    database.set_blob_collection(true)?;
    options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
    raw.compact_range_cf_opt(family, None::<&[u8]>, None::<&[u8]>, &options);
    database.set_blob_collection(false)
}

fn compact_options() -> CompactOptions {
    let mut options = CompactOptions::default();
    options.set_exclusive_manual_compaction(false);
    options
}
