//! Pages a leader's unreplicated queues. The queue worker decides when memory is short, and performs
//! the [writes](write) and [reads](read). The leader selects the queues, and tracks the [files].
//!
//! Publishers can be faster than the disk. The worker then has the leader *hold* the outcomes of
//! batches for the longest queues, which fills the windows of their publishers and slows no other client.
//!
//! Invariants:
//! - At most one write and one read are in flight.
//! - A file is given up only while no read or write is in flight, because they may still use it.

mod files;
mod read;
mod write;

pub use read::{LostPages, PageRead, PageReadResult};
pub use write::{PageWrite, PageWriteResult};

use super::deletion::refusals::PendingOutcome;
use super::{QueueLeader, StepContext};
use crate::protocol::PublishItem;
use crate::queue::{PageFile, Queue};
use files::FileTable;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use warren_model::QueueId;

/// The longest that an outcome is held. It is far below the publishers' deadlines.
const HOLD_TIME_MAX: Duration = Duration::from_secs(2);
/// This many files of garbage cause no rewrite. A queue that is consumed in order stays below that.
const GARBAGE_FILES: u64 = 2;
/// A queue with less than this fraction of a long one is never paged. It would free about as much memory as
/// its index takes.
const SHORTEST_DIVISOR: u64 = 64;
/// Short queues are paged only while they hold as much as this many long ones. A few of them would
/// free too little, whatever else fills the memory.
const SHORT_TOTAL_FACTOR: u64 = 4;

/// The sizes by which a leader pages.
#[derive(Clone, Copy, Debug)]
pub struct PageSizes {
    /// A queue with this many bytes of records in memory is *long*. Shorter ones are paged only if there
    /// are many.
    pub backlog_bytes_min: u64,
    /// A file ends with the record that reaches this size.
    pub file_bytes: u64,
}

/// A leader's bookkeeping for paging.
#[derive(Debug)]
pub(super) struct Paging {
    sizes: PageSizes,
    /// The queues that are long enough to be paged, with the binary logarithm of their resident bytes.
    magnitudes: BTreeMap<QueueId, u32>,
    by_magnitude: BTreeSet<(u32, QueueId)>,
    /// The sum of those queues' resident bytes, each rounded down to a power of two.
    total_bytes: u64,
    /// Those of them that have no consumer.
    unconsumed: BTreeSet<QueueId>,
    files: FileTable,
    last_file: u64,
    is_writing: bool,
    is_holding: bool,
    /// Each outcome with the time at which it must be sent.
    held: VecDeque<(Duration, PendingOutcome)>,
}

impl Paging {
    /// Updates the bookkeeping after a queue has changed.
    #[inline]
    pub(super) fn track(&mut self, id: QueueId, queue: &mut Queue, now_ms: u64) {
        // Messages that wait only for a permit are as good as delivered, and must not expire during a read.
        let bytes = Some(queue.resident_bytes()).filter(|bytes| {
            *bytes >= self.sizes.backlog_bytes_min / SHORTEST_DIVISOR
                && !queue.is_ttl_clock_stopped(now_ms)
        });
        self.set_magnitude(id, bytes.and_then(u64::checked_ilog2));
        if bytes.is_some() && queue.counts().consumers == 0 {
            self.unconsumed.insert(id);
        } else {
            self.unconsumed.remove(&id);
        }
        for released in queue.take_released_pages() {
            self.files.release(released);
        }
    }

    /// Returns one of the longest queues, if it has about `bytes_min` in memory and is worth paging.
    fn longest(&self, bytes_min: u64) -> Option<QueueId> {
        let &(magnitude, id) = self.by_magnitude.last()?;
        let is_worthwhile = magnitude >= self.long_magnitude()
            || self.total_bytes >= SHORT_TOTAL_FACTOR * self.sizes.backlog_bytes_min;
        (is_worthwhile && magnitude >= bytes_min.max(1).ilog2()).then_some(id)
    }

    fn long_magnitude(&self) -> u32 {
        self.sizes.backlog_bytes_min.max(1).ilog2()
    }

    /// Returns whether a queue is long, or nobody consumes it and no other is longer.
    fn slows_publishers(&self, id: QueueId) -> bool {
        let both = self.magnitudes.get(&id).zip(self.by_magnitude.last());
        both.is_some_and(|(own, (longest, _))| {
            *own >= self.long_magnitude() || (own == longest && self.unconsumed.contains(&id))
        })
    }

    #[inline]
    fn set_magnitude(&mut self, id: QueueId, magnitude: Option<u32>) {
        let before = match magnitude {
            Some(magnitude) => self.magnitudes.insert(id, magnitude),
            None => self.magnitudes.remove(&id),
        };
        if before != magnitude {
            if let Some(before) = before {
                self.by_magnitude.remove(&(before, id));
                self.total_bytes -= 1 << before;
            }
            if let Some(now) = magnitude {
                self.by_magnitude.insert((now, id));
                self.total_bytes += 1 << now;
            }
        }
    }

    /// Gives up the files of a queue that is dropped.
    pub(super) fn forget(&mut self, id: QueueId, queue: &Queue) {
        self.set_magnitude(id, None);
        self.unconsumed.remove(&id);
        for released in queue.remaining_pages() {
            self.files.release(released);
        }
    }

    /// Holds the outcome of a batch if its publisher must slow down, and otherwise returns it.
    pub(super) fn hold(
        &mut self,
        items: &[PublishItem],
        outcome: PendingOutcome,
        now: Duration,
    ) -> Option<PendingOutcome> {
        if !self.is_holding || !items.iter().any(|item| self.slows_publishers(item.queue)) {
            return Some(outcome);
        }
        self.held.push_back((now + HOLD_TIME_MAX, outcome));
        None
    }

    /// Returns when the oldest held outcome must be sent.
    pub(super) fn deadline(&self) -> Option<Duration> {
        self.held.front().map(|(due, _)| *due)
    }
}

impl QueueLeader {
    /// Creates a leader for unreplicated queues that can be paged.
    pub fn with_paging(sizes: PageSizes) -> Self {
        let paging = Paging {
            sizes,
            magnitudes: BTreeMap::new(),
            by_magnitude: BTreeSet::new(),
            total_bytes: 0,
            unconsumed: BTreeSet::new(),
            files: FileTable::default(),
            last_file: 0,
            is_writing: false,
            is_holding: false,
            held: VecDeque::new(),
        };
        Self {
            paging: Some(Box::new(paging)),
            ..Self::default()
        }
    }

    /// Sets whether the publishers to the longest queues must wait for the disk. Returns whether outcomes need
    /// no longer wait, which the next [`Self::end_iteration`] sends.
    pub fn hold_publishers(&mut self, is_holding: bool) -> bool {
        self.paging.as_mut().is_some_and(|paging| {
            paging.is_holding = is_holding;
            !is_holding && !paging.held.is_empty()
        })
    }

    pub(super) fn send_held_outcomes(&mut self, step: &mut StepContext<'_>) {
        let now = step.now.monotonic;
        while let Some(paging) = &mut self.paging
            && let is_holding = paging.is_holding
            && let Some((_, outcome)) = paging
                .held
                .pop_front_if(|held| !is_holding || held.0 <= now)
        {
            self.send_or_hold(outcome, step);
        }
    }

    /// Returns the page files that the worker must delete.
    pub fn take_unused_page_files(&mut self) -> Vec<PageFile> {
        match &mut self.paging {
            Some(paging) if !paging.is_writing && !self.reads.is_in_flight() => {
                paging.files.take_unused()
            }
            Some(_) | None => Vec::new(),
        }
    }

    /// Returns the size of each virtual host's page files.
    pub fn page_file_bytes(&self) -> impl Iterator<Item = (&Arc<str>, u64)> {
        self.paging
            .iter()
            .flat_map(|paging| paging.files.vhost_bytes())
    }

    /// Runs `act` on a queue, which may be deleted, and resumes the queue's work.
    fn with_paged_queue<R>(
        &mut self,
        id: QueueId,
        step: &mut StepContext<'_>,
        act: impl FnOnce(&mut super::ServedQueue, &mut super::QueueContext<'_>) -> R,
    ) -> Option<R> {
        let Some(deleted) = self.deleted_queues.get_mut(&id) else {
            return self.with_queue(id, step, act);
        };
        let result = act(
            &mut deleted.served,
            &mut super::QueueContext::new(id, 0, step),
        );
        self.flush_dead_letters(id, step);
        Some(result)
    }
}
