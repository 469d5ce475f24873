//! Pages a worker's in-memory queues: decides when and which, and runs the I/O on blocking threads.
//!
//! All thresholds are shares of the memory that raises the alarm:
//!
//! | Messages take | The worker |
//! |---|---|
//! | 50 % | Pages queues that take about 5 % |
//! | Up to 70 % | Pages ever shorter queues, so the node's longest go first on whichever worker they are |
//! | 80 % | Also slows the publishers to those queues, while it is writing |
//!
//! Paging stops one margin before streams do, so it makes none refuse a publish. Beyond that, or beyond its configured limit, the
//! records stay in memory, and the memory alarm applies.

use super::{QueueGroup, Worker, WorkerHandles, WorkerMessage};
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use warren_memory::{Charge, Ledger, Pool};
use warren_node_core::config::PagingLimits;
use warren_queue::leader::{
    PageFile, PageRead, PageReadError, PageReadResult, PageSizes, PageStorage, PageWrite,
    PageWriteResult, QueueLeader,
};
use warren_storage::{ChunkId, DiskSpace, Purpose, StorageError};

/// The time between a write that found no room or failed, and the next one.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The minimum time between two warnings that paging has stopped.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The state of a worker's writes.
#[derive(Debug, Default)]
pub(super) struct PageWrites {
    /// Set while a write is in flight, to whether it frees memory.
    in_flight: Option<bool>,
    /// The earliest times of the next write and the next warning, on the monotonic clock.
    retry_at: Duration,
    warn_at: Duration,
}

/// The result of a worker's I/O on its page files.
pub enum PagingMessage {
    Written(PageWriteResult, Option<PagingStop>),
    Read(PageReadResult, Charge),
}

/// Why a page file was not written.
#[derive(Debug, thiserror::Error)]
pub enum PagingStop {
    #[error("the page files have reached limits.paging_bytes_max")]
    Limit,
    #[error("free disk space is close to limits.disk_free_bytes_min")]
    NoSpace,
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// The paging that the node's memory use requires.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Pressure {
    /// The size from which queues are paged, if any are.
    backlog_bytes_min: Option<u64>,
    slows_publishers: bool,
}

impl Pressure {
    fn of(memory: &Ledger, limits: PagingLimits) -> Self {
        let limit = memory
            .message_limit()
            .min(limits.memory_bytes_max.saturating_mul(2));
        let (used, tenth) = (memory.message_bytes(), limit / 10);
        Self {
            backlog_bytes_min: (used >= 5 * tenth).then(|| (7 * tenth).saturating_sub(used) / 4),
            slows_publishers: used >= 8 * tenth,
        }
    }
}

/// Returns a worker's leader for its in-memory queues.
pub(super) fn memory_leader(limits: PagingLimits) -> QueueLeader {
    if limits.bytes_max == 0 {
        return QueueLeader::default();
    }
    QueueLeader::with_paging(PageSizes {
        backlog_bytes_min: limits.backlog_bytes_min,
        file_bytes: limits.file_bytes,
    })
}

impl Worker {
    /// Starts the next write and read, and deletes unused files. Call it after the leader has ended its
    /// iteration and its memory has been reported. Returns the delay until it must be called again.
    pub(super) fn continue_paging(&mut self) -> Option<Duration> {
        let pressure = Pressure::of(
            &self.handles.alarms.memory,
            self.handles.cluster.settings().paging,
        );
        let retry_in = self.page_writes.retry_at.checked_sub(self.now.monotonic);
        let retry_in = retry_in.filter(|delay| !delay.is_zero());
        let was_freeing = self.page_writes.in_flight == Some(true);
        let (mut unused, mut write, mut read, mut releases) = (Vec::new(), None, None, false);
        self.with_leader(QueueGroup::Memory, |leader, context| {
            unused = leader.take_unused_page_files();
            if retry_in.is_none() {
                let bytes_min = pressure.backlog_bytes_min;
                write = bytes_min.and_then(|bytes_min| leader.next_page_write(bytes_min, context));
            }
            let is_freeing = was_freeing || write.is_some();
            releases = leader.hold_publishers(pressure.slows_publishers && is_freeing);
            if retry_in.is_none() && write.is_none() {
                write = leader.next_page_rewrite();
            }
            read = leader.next_page_read();
        });
        if !unused.is_empty() {
            let files = self.page_files();
            self.handles
                .cluster
                .local
                .spawn_blocking(move || files.remove(&unused));
        }
        if let Some(write) = write {
            self.begin_page_write(write);
        }
        if let Some(read) = read {
            self.begin_page_read(read);
        }
        releases.then_some(Duration::ZERO).or(retry_in)
    }

    fn begin_page_write(&mut self, write: PageWrite) {
        self.page_writes.in_flight = Some(!write.is_rewrite());
        let (mut source, files) = (self.page_files(), self.page_files());
        let mut charge = self.handles.alarms.memory.charge(Pool::Caches);
        charge.set(write.file.bytes);
        self.handles.cluster.local.spawn_blocking(move || {
            let (number, is_rewrite, mut stop) = (write.file.number, write.is_rewrite(), None);
            let result = write.perform(&mut source, |contents| {
                stop = files.write(number, contents, is_rewrite).err();
                stop.is_none()
            });
            drop(charge);
            files.report(PagingMessage::Written(result, stop));
        });
    }

    fn begin_page_read(&self, read: PageRead) {
        let (bytes, mut files) = (read.bytes, self.page_files());
        self.run_read(bytes, move |charge| {
            let result = read.perform(&mut files);
            files.report(PagingMessage::Read(result, charge));
        });
    }

    pub(super) fn handle_paging_message(&mut self, message: PagingMessage) {
        match message {
            PagingMessage::Written(result, stop) => {
                let (writes, now) = (&mut self.page_writes, self.now.monotonic);
                writes.in_flight = None;
                if !result.is_written() {
                    writes.retry_at = now + RETRY_DELAY;
                }
                if let Some(cause) = stop.filter(|_| now >= writes.warn_at) {
                    writes.warn_at = now + WARNING_INTERVAL;
                    tracing::warn!(%cause, "failed to page an in-memory queue to disk; its messages count towards the memory alarm");
                }
                self.with_leader(QueueGroup::Memory, |leader, context| {
                    leader.complete_page_write(result, context);
                });
            }
            PagingMessage::Read(result, _charge) => self.with_leader(QueueGroup::Memory, |leader, context| {
                for lost in leader.complete_page_read(result, context) {
                    tracing::error!(
                        vhost = &*lost.definition.vhost,
                        queue = &*lost.definition.name,
                        messages = lost.messages,
                        "dropping messages of an in-memory queue: their page file is damaged or missing; check the disk"
                    );
                }
            }),
        }
    }

    fn page_files(&self) -> PageFiles {
        PageFiles {
            handles: self.handles.clone(),
            worker: self.index,
            has_logged: false,
        }
    }
}

/// One worker's page files. The methods block on the disk.
struct PageFiles {
    handles: Arc<WorkerHandles>,
    worker: u8,
    /// Whether a failed read has been logged. One damaged file can fail thousands.
    has_logged: bool,
}

impl PageFiles {
    fn write(&self, number: u64, contents: Bytes, is_rewrite: bool) -> Result<(), PagingStop> {
        let (counters, bytes) = (&self.handles.counters, contents.len() as u64);
        let bytes_max = match is_rewrite {
            true => u64::MAX,
            false => self.handles.cluster.settings().paging.bytes_max,
        };
        let grown = |used: u64| Some(used + bytes).filter(|used| *used <= bytes_max);
        let counted = counters.paged_bytes.try_update(Relaxed, Relaxed, grown);
        counted.map_err(|_| PagingStop::Limit)?;
        let purpose = if is_rewrite {
            Purpose::Reclaim
        } else {
            Purpose::Streams
        };
        let storage = &self.handles.storage;
        let has_room = storage.budget().status().is_none_or(|disk| {
            is_rewrite || disk.available(purpose).bytes >= bytes + disk.limits().stream_margin
        });
        let reserve = || {
            storage
                .budget()
                .try_reserve(DiskSpace::file(bytes), purpose)
        };
        let written = has_room
            .then(reserve)
            .flatten()
            .ok_or(PagingStop::NoSpace)
            .and_then(|_reservation| {
                let id = ChunkId::page_file(self.worker, number);
                Ok(storage.state().put_chunk(id, contents)?)
            });
        match written {
            Ok(()) => counters.paged_bytes_total.fetch_add(bytes, Relaxed),
            Err(_) => counters.paged_bytes.fetch_sub(bytes, Relaxed),
        };
        written
    }

    fn remove(&self, files: &[PageFile]) {
        let store = self.handles.storage.state();
        for file in files {
            match store.remove_chunk(ChunkId::page_file(self.worker, file.number)) {
                Ok(()) | Err(StorageError::Closed) => {}
                Err(error) => tracing::warn!(%error, "failed to remove a page file"),
            }
            self.handles
                .counters
                .paged_bytes
                .fetch_sub(file.bytes, Relaxed);
        }
    }

    fn report(&self, message: PagingMessage) {
        // The worker ends only when the node stops.
        let _ = self
            .handles
            .workers
            .send(self.worker, WorkerMessage::Paging(Box::new(message)));
    }
}

impl PageStorage for PageFiles {
    fn read(&mut self, number: u64, range: Range<u64>) -> Result<Bytes, PageReadError> {
        let id = ChunkId::page_file(self.worker, number);
        match self.handles.storage.state().read_chunk(id, range) {
            Ok(Some(bytes)) => Ok(bytes),
            Ok(None) | Err(StorageError::Corrupt { .. }) => Err(PageReadError::Lost),
            Err(error) => {
                if !std::mem::replace(&mut self.has_logged, true) {
                    tracing::error!(%error, "failed to read {id}; its queue waits");
                }
                Err(PageReadError::Failed)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_memory::Amount;

    #[test]
    fn shorter_queues_are_paged_as_the_alarm_approaches() {
        const MIB: u64 = 1 << 20;
        let memory = Ledger::new(4000 * MIB, Amount::Bytes(1000 * MIB), MIB);
        let mut queues = memory.charge(Pool::Queues);
        for (used, backlog_min, slows_publishers) in [
            (499, None, false),
            (500, Some(50), false),
            (660, Some(10), false),
            (799, Some(0), false),
            (800, Some(0), true),
        ] {
            queues.set(used * MIB);
            let expected = Pressure {
                backlog_bytes_min: backlog_min.map(|mib| mib * MIB),
                slows_publishers,
            };
            assert_eq!(Pressure::of(&memory, PagingLimits::default()), expected);
        }
    }
}
