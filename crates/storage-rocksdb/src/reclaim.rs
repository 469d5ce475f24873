//! The thread `warren-reclaim`, which returns disk space even when the node is idle, and maintains
//! the disk reserve.
//!
//! RocksDB frees deleted data only when later writes cause a flush and a compaction. This thread
//! starts both for the key ranges that were deleted. It also starts the log's compaction passes.
//!
//! Cost: compactions take at most a fifth of the time. Blob files are rewritten only when half of
//! their bytes are dead, and only if the disk has room for the rest.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rocksdb::{BottommostLevelCompaction, CompactOptions};
use warren_storage::{Space, StorageError, Write, key};

use crate::database::{Database, Family, family_of};
use crate::engine::SharedEngine;
use crate::reserve::free_bytes;

/// The interval between checks of the free space, when it is low and when it is not.
const CHECK_INTERVALS: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));
/// Free space below which it is checked frequently.
const LOW_BYTES: u64 = 1 << 30;
/// The pause after a compaction, as a multiple of its duration.
const PAUSE_FACTOR: u32 = 4;
/// Deleted ranges are merged if their keys share this many bytes: the space and the shard.
const PREFIX_BYTES: usize = 3;
/// Bytes written to RocksDB that justify a flush, which frees its write-ahead log.
const FLUSH_BYTES: u64 = 4 << 20;
/// Free space that a compaction must leave.
const MARGIN_BYTES: u64 = 4 << 20;

/// The changes to RocksDB since space was last reclaimed.
#[derive(Default)]
pub(crate) struct Garbage {
    /// For each key prefix of the message space, the bounds of the deleted keys.
    deleted: BTreeMap<Vec<u8>, (Vec<u8>, Vec<u8>)>,
    written_bytes: u64,
}

impl Garbage {
    /// Records a completed write.
    pub(crate) fn record(&mut self, batches: &[(Space, Vec<Write>)], bytes: usize) {
        self.written_bytes += bytes as u64;
        let messages = batches
            .iter()
            .filter(|(space, _)| family_of(*space) == Family::Message);
        for (space, writes) in messages {
            let stored = |key: &[u8]| key::state(*space, key);
            for write in writes {
                match write {
                    Write::Put(..) => {}
                    Write::Delete(key) => self.add(stored(key), [&stored(key)[..], &[0]].concat()),
                    Write::DeleteRange(from, until) => self.add(stored(from), stored(until)),
                    Write::DeleteAll => self.add_space(*space),
                }
            }
        }
    }

    /// Marks a whole space as possibly holding deleted data.
    pub(crate) fn add_space(&mut self, space: Space) {
        self.add(key::state(space, &[]), key::state_end(space).to_vec());
    }

    fn add(&mut self, from: Vec<u8>, until: Vec<u8>) {
        if from >= until {
            return;
        }
        let prefix = from[..from.len().min(PREFIX_BYTES)].to_vec();
        let (from, until) = match self.deleted.remove(&prefix) {
            Some(known) => (known.0.min(from), known.1.max(until)),
            None => (from, until),
        };
        self.deleted.insert(prefix, (from, until));
    }
}

/// A handle to the thread.
pub(crate) struct Reclaimer {
    stop: Sender<()>,
    thread: JoinHandle<()>,
}

impl Reclaimer {
    pub(crate) fn start(engine: Arc<SharedEngine>, interval: Duration) -> std::io::Result<Self> {
        let (stop, stopped) = channel();
        let thread = thread::Builder::new()
            .name("warren-reclaim".to_owned())
            .spawn(move || run(&engine, interval, &stopped))?;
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

fn run(engine: &SharedEngine, interval: Duration, stopped: &Receiver<()>) {
    // A compaction can take minutes, so it gets a thread of its own and never delays the reserve.
    thread::scope(|scope| {
        let mut compaction: Option<thread::ScopedJoinHandle<'_, Instant>> = None;
        let (mut next_pass, mut next_compaction) = (Instant::now() + interval, Instant::now());
        loop {
            let free = free_bytes(&engine.path).unwrap_or(u64::MAX);
            // One large write can fail although some space is free. The restart then needs the
            // reserve.
            let is_full = matches!(engine.log.stopped(), Some(StorageError::Full { .. }));
            engine.reserve.adjust(if is_full { 0 } else { free });
            let now = Instant::now();
            if let Some(finished) = compaction.take_if(|running| running.is_finished()) {
                next_compaction = finished.join().unwrap_or(now);
            }
            if now >= next_pass {
                next_pass = now + interval;
                engine.log.compact();
                if compaction.is_none() && now >= next_compaction && has_garbage(engine) {
                    let builder = thread::Builder::new().name("warren-compact".to_owned());
                    // If no thread can be started, the next pass tries again.
                    compaction = builder
                        .spawn_scoped(scope, || reclaim_and_pause(engine))
                        .ok();
                }
            }
            let (when_low, otherwise) = CHECK_INTERVALS;
            let wait = if free < LOW_BYTES {
                when_low
            } else {
                otherwise
            };
            if stopped.recv_timeout(wait.min(interval)) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
    });
}

fn has_garbage(engine: &SharedEngine) -> bool {
    let garbage = engine.garbage.lock();
    !garbage.deleted.is_empty() || garbage.written_bytes >= FLUSH_BYTES
}

/// Reclaims space and returns the earliest time for the next attempt.
fn reclaim_and_pause(engine: &SharedEngine) -> Instant {
    let started = Instant::now();
    let reclaimed = (engine.writable()).and_then(|database| reclaim(engine, &database));
    if let Err(error) = reclaimed
        && engine.writable().is_ok()
    {
        tracing::warn!(%error, "failed to reclaim disk space from the state store");
    }
    Instant::now() + started.elapsed() * PAUSE_FACTOR
}

fn reclaim(engine: &SharedEngine, database: &Database) -> Result<(), StorageError> {
    // Running out of space in a flush or compaction would stop the engine.
    let has_room =
        |bytes: u64| free_bytes(&engine.path).is_none_or(|free| free > bytes + MARGIN_BYTES);
    if !has_room(database.buffered_bytes()?) {
        return Ok(());
    }
    let garbage = std::mem::take(&mut *engine.garbage.lock());
    database.flush()?;
    let (raw, family) = (database.raw(), database.family(Family::Message)?);
    let property = |name| database.property(Family::Message, name);
    let mut options = CompactOptions::default();
    options.set_exclusive_manual_compaction(false);
    let has_deletions = !garbage.deleted.is_empty();
    for (from, until) in garbage.deleted.into_values() {
        let deleted = raw.get_approximate_sizes_cf(family, &[rocksdb::Range::new(&from, &until)]);
        let tables = property("rocksdb.live-sst-files-size")?;
        if has_room(tables.saturating_sub(deleted.iter().sum())) {
            raw.compact_range_cf_opt(family, Some(&from), Some(&until), &options);
        } else {
            engine.garbage.lock().add(from, until);
        }
    }
    let blobs = property("rocksdb.live-blob-file-size")?;
    let live = blobs.saturating_sub(property("rocksdb.live-blob-file-garbage-size")?);
    if !has_deletions || live * 2 >= blobs {
        return Ok(());
    }
    if !has_room(live + property("rocksdb.live-sst-files-size")?) {
        engine.garbage.lock().add_space(Space::Message);
        return Ok(());
    }
    database.set_blob_collection(true)?;
    options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
    raw.compact_range_cf_opt(family, None::<&[u8]>, None::<&[u8]>, &options);
    database.set_blob_collection(false)
}
