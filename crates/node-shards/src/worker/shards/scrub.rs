//! The scrub: a background task that reads all stored messages now and then, so that damage to cold
//! data is repaired while another replica is still intact.
//!
//! A *pass* reads the Raft logs, each local chunk and the state store once, and reports the chunks
//! that fail to [`crate::worker::repair`]. Nothing records its progress. It starts at a different
//! chunk each time, so a node that restarts more often than a pass takes still covers all its data.
//!
//! Cost: one read at a time, within the configured rate. Between passes the task only sleeps.

use crate::worker::WorkerHandles;
use crate::worker::repair::RepairMessage;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;
use warren_model::ShardId;
use warren_shard_store::repair::StoredChunk;
use warren_storage::{ScrubPosition, Space};

/// The first pass waits at most this long, so that it does not compete with the node's start.
const FIRST_PASS_DELAY: Duration = Duration::from_secs(60);
/// The bytes that one step reads.
const STEP_BYTES: u64 = 1 << 20;
/// Even a small read costs the disk as much as this many bytes.
const STEP_COST_MIN: u64 = 64 << 10;

/// Runs passes until the node stops.
pub async fn run_scrub(handles: Weak<WorkerHandles>) -> Option<()> {
    let interval = handles.upgrade()?.cluster.settings().scrub_interval?;
    let mut next = Instant::now() + interval.min(FIRST_PASS_DELAY);
    loop {
        tokio::time::sleep_until(next).await;
        next = Instant::now() + interval;
        let handles = handles.upgrade()?;
        Scrub { handles }.run_pass().await?;
    }
}

/// One pass. Its methods return `None` once the node is stopping.
struct Scrub {
    handles: Arc<WorkerHandles>,
}

impl Scrub {
    async fn run_pass(&self) -> Option<()> {
        self.verify_logs().await?;
        for space in Space::ALL {
            self.verify_state(space).await?;
        }
        // Only a start reads the write-ahead log, and a quiet node could keep one for months. This
        // flush follows the scans, because any flush can start a compaction, which stops all writes
        // if it is the first to find damage.
        self.handles.storage.state().request_flush();
        self.verify_chunks().await?;
        self.handles.counters.repairs.count_scrub_pass();
        (!self.handles.cluster.local.is_stopping()).then_some(())
    }

    /// Reads all Raft logs. The log store itself lists the entries that fail, for their repair.
    async fn verify_logs(&self) -> Option<()> {
        let mut next = Some(ScrubPosition::default());
        while let Some(from) = next {
            let log = self.handles.storage.log();
            let read = move || {
                let scrubbed = log.scrub(from, STEP_BYTES as usize).unwrap_or_default();
                (scrubbed.bytes, scrubbed.next)
            };
            next = self.verify(read).await?;
        }
        Some(())
    }

    /// Reads one space of the state store. The engine itself records the corruption that it finds.
    async fn verify_state(&self, space: Space) -> Option<()> {
        let mut next = Some(Vec::new());
        while let Some(from) = next {
            let store = self.handles.storage.state();
            // Each step has its own scan, because an open one keeps obsolete files on the disk.
            let read = move || {
                // Each scan must read the disk, and not blocks that were cached since the last one.
                if from.is_empty() {
                    store.prepare_scrub();
                }
                let (scan, mut bytes) = (store.scan_range(space, &from, None), 0);
                for (key, value) in scan.into_iter().flatten().map_while(Result::ok) {
                    if bytes >= STEP_BYTES {
                        return (bytes, Some(key.to_vec()));
                    }
                    bytes += (key.len() + value.len()) as u64;
                }
                (bytes, None)
            };
            next = self.verify(read).await?;
        }
        Some(())
    }

    async fn verify_chunks(&self) -> Option<()> {
        let mut shards = self.handles.shards.shards();
        let turn = self.handles.cluster.clock.now_ms() as usize;
        let (first_shard, turn) = (turn % shards.len().max(1), turn / shards.len().max(1));
        shards.rotate_left(first_shard);
        for shard in shards {
            let (reply, listed) = oneshot::channel();
            self.handles
                .workers
                .send_repair(shard, RepairMessage::ListChunks(reply));
            let mut chunks = listed.await.unwrap_or_default();
            let first_chunk = turn % chunks.len().max(1);
            chunks.rotate_left(first_chunk);
            for chunk in chunks {
                self.verify_chunk(shard, chunk).await?;
            }
        }
        Some(())
    }

    async fn verify_chunk(&self, shard: ShardId, chunk: StoredChunk) -> Option<()> {
        for start in (0..chunk.bytes()).step_by(STEP_BYTES as usize) {
            let (chunk, range) = (chunk.clone(), start..chunk.bytes().min(start + STEP_BYTES));
            let read = move || match chunk.verify(range.clone()) {
                Ok(()) => (range.end - range.start, Ok(())),
                Err(error) => (0, Err(error)),
            };
            // The worker ignores the report if the chunk has been deleted since it was listed.
            if let Err(error) = self.verify(read).await? {
                self.handles.workers.report_read_error(shard, &error);
                break;
            }
        }
        Some(())
    }

    /// Runs one step on a blocking thread, and waits as the rate limit requires. `read` returns the
    /// bytes that it has read, and a result for the caller.
    async fn verify<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> (u64, T) + Send + 'static,
    ) -> Option<T> {
        let (cluster, started) = (&self.handles.cluster, Instant::now());
        let (bytes, result) = self.handles.run_blocking(read).await?;
        self.handles.counters.repairs.count_scrubbed(bytes);
        let rate = cluster.settings().scrub_bytes_per_second;
        if let Some(micros) = (bytes.max(STEP_COST_MIN) * 1_000_000).checked_div(rate) {
            tokio::time::sleep_until(started + Duration::from_micros(micros)).await;
        }
        (!cluster.local.is_stopping()).then_some(result)
    }
}
