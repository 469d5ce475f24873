//! Fetches the records of a replicated or [paged](crate::queue::paging) queue that are not in its memory.
//!
//! [`Queue::lookup`] takes a record from the replica's cache of recent log entries, or registers it
//! as awaited, and the work that needs it stops. The leader then has it read from disk, calls
//! [`Queue::complete_read`] and ticks the queue, which resumes the work.
//!
//! A read fetches more than the awaited record. A scan in position order continues a
//! [stream](super::read_ahead). Any other work lists the positions that it needs next, which are read
//! as a [window](super::window). Both grow with their use, so few unneeded bytes are read.
//!
//! Work that cannot wait, such as a settlement, uses [`Queue::estimate`] instead.

use super::read_ahead::ReadAhead;
use crate::queue::{
    MessageInfo, Queue, QueueEnv, Record, RecordBuffer, RecordWindow, WINDOW_OVERHEAD,
};
use std::collections::BTreeSet;
use std::ops::Range;
use warren_model::metadata::RecordMetadata;

/// How long a queue without consumers keeps the records that it has read.
const CACHE_IDLE_MS: u64 = 1000;
/// The delay before an unreadable message is tried again.
pub(crate) const UNREADABLE_RETRY_MS: u64 = 1000;
/// A window includes the messages that become due or expire within this time.
pub(in crate::queue) const LOOKAHEAD_MS: u64 = CACHE_IDLE_MS / 2;
/// A window has at most this many times the records that were used since the previous one.
const WINDOW_GROWTH: u64 = 8;
/// Maximum windows per read. They share the queue's cache limit.
const WINDOWS_MAX: usize = 8;

/// Why a message lookup failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::queue) enum LookupMiss {
    /// The record must be read from disk. The queue is ticked when the read completes.
    Awaited,
    /// The message has been removed, or its record could not be read.
    Unavailable,
}

/// Records that a queue needs: about `bytes` of them, and at least the first.
#[derive(Clone, Debug)]
pub(crate) struct WantedRecords {
    pub(crate) positions: Range<u64>,
    pub(crate) bytes: usize,
}

/// The state of a queue's disk reads.
#[derive(Debug, Default)]
pub(in crate::queue) struct ReadState {
    ahead: ReadAhead,
    /// Positions at which work is waiting for a record.
    awaited: Vec<u64>,
    /// The positions that waiting work needs, in that order. Each list starts with an awaited one.
    windows: Vec<Vec<u64>>,
    /// The average memory of a record in the last read, or 0 before the first.
    record_bytes: u64,
    unreadable: BTreeSet<u64>,
    /// When the `unreadable` positions are tried again.
    retry_ms: u64,
    read_ms: u64,
    /// Whether records have arrived from disk since the last tick.
    is_fresh: bool,
}

impl ReadState {
    /// Whether any work waits for a read or a repair.
    pub(in crate::queue) fn is_waiting(&self) -> bool {
        !self.awaited.is_empty() || !self.unreadable.is_empty()
    }

    fn has_window_at(&self, position: u64) -> bool {
        self.windows
            .iter()
            .any(|positions| positions.first() == Some(&position))
    }
}

impl MessageInfo {
    #[inline(always)]
    pub(in crate::queue) fn from_record(position: u64, record: &Record<'_>) -> Self {
        Self {
            position,
            metadata: RecordMetadata::of(record.bytes()),
            arrived_ms: record.arrived_ms,
        }
    }
}

impl Queue {
    /// Looks up a message if its record is in memory.
    #[inline(always)]
    pub(in crate::queue) fn lookup_in_memory(&mut self, position: u64) -> Option<MessageInfo> {
        let record = self.records.get(position)?;
        Some(MessageInfo::from_record(position, &record))
    }

    /// Looks up a message. On success its record is in memory; otherwise a read may be scheduled.
    #[inline]
    pub(in crate::queue) fn lookup(
        &mut self,
        position: u64,
        context: &mut impl QueueEnv,
    ) -> Result<MessageInfo, LookupMiss> {
        self.lookup_in_memory(position)
            .or_else(|| self.lookup_recent(position, context))
            .ok_or_else(|| self.request_record(position, context))
    }

    /// Looks up a ready message for work that proceeds in delivery order. On a miss, the following
    /// messages are read too.
    #[inline(always)]
    pub(in crate::queue) fn lookup_in_order(
        &mut self,
        position: u64,
        context: &mut impl QueueEnv,
    ) -> Result<MessageInfo, LookupMiss> {
        if let Some(info) = self.lookup_in_memory(position) {
            return Ok(info);
        }
        self.fetch_in_order(position, context)
    }

    #[cold]
    fn fetch_in_order(
        &mut self,
        position: u64,
        context: &mut impl QueueEnv,
    ) -> Result<MessageInfo, LookupMiss> {
        self.lookup(position, context).inspect_err(|_| {
            let soon = (context.now_ms() + LOOKAHEAD_MS, u64::MAX);
            self.hint_next(position, |queue, count| {
                let due_soon = queue.delayed.range(..=soon).map(|(_, position)| *position);
                let next = queue.ready.iter_from_head(position).chain(due_soon);
                next.take(count).collect()
            });
        })
    }

    /// Looks up a message without waiting. If its record is only on disk, its size is an estimate
    /// and its TTL and delay are unknown.
    pub(in crate::queue) fn estimate(
        &mut self,
        position: u64,
        context: &mut impl QueueEnv,
    ) -> Option<(MessageInfo, SizeAccuracy)> {
        let in_memory = self.lookup_in_memory(position);
        if let Some(info) = in_memory.or_else(|| self.lookup_recent(position, context)) {
            return Some((info, SizeAccuracy::Exact));
        }
        Some((
            self.lookup_in_index(position, context)?,
            SizeAccuracy::Estimated,
        ))
    }

    pub(in crate::queue) fn lookup_in_index(
        &self,
        position: u64,
        context: &impl QueueEnv,
    ) -> Option<MessageInfo> {
        if let Some(info) = self.lookup_early(position) {
            return Some(info);
        }
        let (metadata, arrived_ms) = match &self.pages {
            Some(pages) => pages.estimate(position)?,
            None => context.estimate_from_index(position)?,
        };
        Some(MessageInfo {
            position,
            metadata,
            arrived_ms,
        })
    }

    fn lookup_recent(&mut self, position: u64, context: &mut impl QueueEnv) -> Option<MessageInfo> {
        if let Some(record) = self.early_record(position) {
            let mut read = RecordBuffer::default();
            read.push(position, &record);
            self.records.merge(read);
            return self.lookup_in_memory(position);
        }
        let want = self.want_at(position)?;
        let read = context.read(&want);
        read.end()?;
        if !self.is_fresh() {
            self.evict_if_full();
        }
        self.merge(&want, read, context.now_ms());
        self.lookup_in_memory(position)
    }

    fn request_record(&mut self, position: u64, context: &impl QueueEnv) -> LookupMiss {
        let is_live = self.lookup_in_index(position, context).is_some();
        let Some(reading) = self.read_state_mut() else {
            return LookupMiss::Unavailable;
        };
        if context.now_ms() >= reading.retry_ms {
            reading.unreadable.clear();
        }
        if reading.unreadable.contains(&position) || !is_live {
            return LookupMiss::Unavailable;
        }
        if !reading.awaited.contains(&position) {
            reading.awaited.push(position);
        }
        LookupMiss::Awaited
    }

    /// Requests a window for work that is waiting at `awaited`, unless it continues a stream. `next`
    /// returns up to the given number of positions that the work will need afterwards.
    pub(in crate::queue) fn hint_next(
        &mut self,
        awaited: u64,
        next: impl FnOnce(&mut Self, usize) -> Vec<u64>,
    ) {
        let Some(reading) = self.read_state().filter(|reading| {
            let is_random = reading.record_bytes > 0 && reading.ahead.bytes_at(awaited) == 0;
            (is_random || self.is_scattered() || self.is_paged())
                && reading.windows.len() < WINDOWS_MAX
                && reading.awaited.contains(&awaited)
                && !reading.has_window_at(awaited)
        }) else {
            return;
        };
        // The first read shows how large the records are.
        let fitting = self
            .cache_limit
            .bytes()
            .checked_div(reading.record_bytes)
            .unwrap_or(0);
        let count = fitting.min(WINDOW_GROWTH * self.records.window_uses().max(1));
        let mut positions = next(self, count as usize);
        positions.retain(|at| *at != awaited && !self.records.contains(*at));
        positions.insert(0, awaited);
        if let Some(reading) = self.read_state_mut() {
            reading.windows.push(positions);
        }
    }

    /// Whether the queue may need its messages in another order than that of their positions. The
    /// store then keeps them in that order, so even a scan by position reads no stream from disk.
    pub(crate) fn is_scattered(&self) -> bool {
        self.has_priorities
            || self.has_delays
            || (self.settings.exact_expiry && self.expiry.message_ttl_end > 0)
    }

    fn read_state_mut(&mut self) -> Option<&mut ReadState> {
        let can_read = self.has_records_on_disk();
        can_read.then(|| &mut **self.reading.get_or_insert_default())
    }

    fn read_state(&self) -> Option<&ReadState> {
        self.reading.as_deref()
    }

    fn want_at(&self, position: u64) -> Option<WantedRecords> {
        self.replicated.as_ref()?;
        let ahead = self.read_state().map_or(0, |r| r.ahead.bytes_at(position));
        Some(WantedRecords {
            positions: position..self.records.next_chunk(position).min(self.next),
            bytes: ahead.min(self.cache_limit.bytes() as usize / 8),
        })
    }

    /// Returns the positions at which work is waiting for the disk.
    #[inline]
    pub(crate) fn awaited(&self) -> &[u64] {
        self.read_state().map_or(&[], |reading| &reading.awaited)
    }

    /// Whether the next message to deliver could not be read, and waits for a repair.
    pub(crate) fn is_head_unreadable(&self) -> bool {
        if self.is_grouped() {
            return self.search_awaits_repair();
        }
        self.ready
            .first()
            .is_some_and(|head| self.is_unreadable(head))
    }

    /// Whether a message could not be read, and waits for a repair.
    pub(in crate::queue) fn is_unreadable(&self, position: u64) -> bool {
        self.read_state()
            .is_some_and(|reading| reading.unreadable.contains(&position))
    }

    /// Whether a message could not be read, and no lookup will try again yet.
    pub(in crate::queue) fn awaits_retry(&self, position: u64, now_ms: u64) -> bool {
        self.is_unreadable(position) && self.unreadable_retry_ms(now_ms).is_some()
    }

    /// Makes the next lookups read the unreadable messages again. Returns whether there are any.
    pub(crate) fn forget_unreadable(&mut self) -> bool {
        let reading = self.reading.as_mut();
        reading.is_some_and(|reading| !std::mem::take(&mut reading.unreadable).is_empty())
    }

    /// Returns when the unreadable messages are tried again, if that is in the future.
    pub(in crate::queue) fn unreadable_retry_ms(&self, now_ms: u64) -> Option<u64> {
        let reading = self.read_state()?;
        (!reading.unreadable.is_empty() && reading.retry_ms > now_ms).then_some(reading.retry_ms)
    }

    pub(in crate::queue) fn is_fresh(&self) -> bool {
        self.read_state().is_some_and(|reading| reading.is_fresh)
    }

    /// Returns the records that the next read should fetch for this queue, apart from its windows.
    pub(crate) fn wants(&self) -> impl Iterator<Item = WantedRecords> {
        self.read_state().into_iter().flat_map(|reading| {
            let awaited = reading
                .awaited
                .iter()
                .filter(|at| !reading.has_window_at(**at));
            awaited.filter_map(|&at| match self.is_scattered() {
                true => Some(WantedRecords::single(at)),
                false => self.want_at(at),
            })
        })
    }

    /// Returns the positions of each window that the next read should fetch, and its size limit.
    pub(crate) fn wanted_windows(&self) -> impl Iterator<Item = (&[u64], usize)> {
        let windows = self.read_state().map_or(&[][..], |r| &r.windows);
        let bytes = self.cache_limit.bytes() as usize / windows.len().max(1);
        windows.iter().map(move |positions| (&positions[..], bytes))
    }

    /// Takes the records of a completed read from `windows` and `context`, and returns the bytes
    /// used. Records that are still missing are requested again on the next tick.
    pub(crate) fn complete_read(
        &mut self,
        windows: Vec<RecordWindow>,
        has_failed: impl Fn(u64) -> bool,
        context: &mut impl QueueEnv,
    ) -> u64 {
        self.evict_if_full();
        let Some(reading) = self.read_state_mut() else {
            return 0;
        };
        let awaited = std::mem::take(&mut reading.awaited);
        reading.windows = Vec::new();
        reading.record_bytes = reading.record_bytes.max(WINDOW_OVERHEAD as u64);
        for position in awaited.iter().filter(|at| has_failed(**at)) {
            if reading.unreadable.is_empty() {
                reading.retry_ms = context.now_ms() + UNREADABLE_RETRY_MS;
            }
            reading.unreadable.insert(*position);
        }
        (reading.read_ms, reading.is_fresh) = (context.now_ms(), true);
        let mut taken = self.add_windows(windows, &awaited);
        for position in awaited {
            if !self.records.contains(position)
                && let Some(want) = self.want_at(position)
            {
                let read = context.read(&want);
                taken += read.bytes();
                self.merge(&want, read, context.now_ms());
            }
        }
        self.cache_oldest();
        taken
    }

    /// Caches the windows that were read, and returns their record bytes.
    fn add_windows(&mut self, mut windows: Vec<RecordWindow>, awaited: &[u64]) -> u64 {
        windows.retain(|window| !window.is_empty());
        let records: usize = windows.iter().map(|window| window.positions().len()).sum();
        let bytes: u64 = windows.iter().map(RecordWindow::bytes).sum();
        let has_streams = !self.is_scattered() && !self.is_paged();
        let Some(reading) = self.read_state_mut().filter(|_| records > 0) else {
            return 0;
        };
        reading.record_bytes = bytes / records as u64 + WINDOW_OVERHEAD as u64;
        // Work that turns out to be sequential continues as a stream.
        for window in windows.iter().filter(|_| has_streams) {
            for &position in window.positions() {
                if awaited.contains(&position) {
                    reading.ahead.record_read(position..position + 1, 0);
                } else {
                    reading.ahead.extend_to(position + 1);
                }
            }
        }
        let limit = self.cache_limit.bytes();
        self.records.add_windows(windows, limit + limit / 4);
        bytes
    }

    fn evict_if_full(&mut self) {
        if self.cached_bytes() > 2 * self.cache_limit.bytes()
            || (self.replicated.is_some() && self.records.is_fragmented())
        {
            self.evict_cache();
        }
    }

    /// Returns the bytes of the records in memory that are also on disk.
    fn cached_bytes(&self) -> u64 {
        match self.replicated {
            Some(_) => self.records.bytes(),
            None => self.records.bytes() - self.resident_bytes(),
        }
    }

    pub(super) fn evict_cache(&mut self) {
        match self.replicated {
            Some(_) => self.records = RecordBuffer::default(),
            None => self.records.clear_windows(),
        }
    }

    fn merge(&mut self, want: &WantedRecords, read: RecordBuffer, now_ms: u64) {
        if let Some(end) = read.end()
            && let Some(reading) = self.read_state_mut()
        {
            reading
                .ahead
                .record_read(want.positions.start..end, want.bytes);
            reading.read_ms = now_ms;
            self.records.merge(read);
        }
    }

    /// Evicts cached records that are no longer needed, at the end of [`Queue::tick`]. Returns when
    /// to try again if it is too early.
    pub(in crate::queue) fn evict_idle_records(&mut self, now_ms: u64) -> Option<u64> {
        let read_ms = self.reading.as_mut().map_or(0, |reading| {
            reading.is_fresh = false;
            reading.read_ms
        });
        let is_wanted = self.consumers.len() > 0 && self.ready.len() + self.unacked > 0;
        if is_wanted || self.cached_bytes() == 0 || !self.awaited().is_empty() {
            return None;
        }
        if now_ms < read_ms + CACHE_IDLE_MS {
            return Some(read_ms + CACHE_IDLE_MS);
        }
        self.cache_oldest();
        self.evict_cache();
        self.reading = None;
        None
    }

    /// Releases the records of messages whose removal has been applied, since a read may have
    /// reloaded them.
    pub(crate) fn removal_applied(&mut self, positions: Range<u64>) {
        if self.settings.keeps_last_values {
            self.forget_replaced_values(positions.clone());
        }
        if self.read_state().is_some() {
            self.records.release_run(positions);
        }
    }
}

/// Whether a message's size comes from its record or from its extent's average.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::queue) enum SizeAccuracy {
    Exact,
    Estimated,
}

impl WantedRecords {
    fn single(position: u64) -> Self {
        Self {
            positions: position..position + 1,
            bytes: 0,
        }
    }
}
