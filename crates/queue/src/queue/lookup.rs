//! Fetches the records of a replicated queue that are not in its memory.
//!
//! [`Queue::lookup`] takes a record from the replica's cache of recent log entries, or registers it
//! as awaited, and the work that needs it stops. The leader then has it read from disk, calls
//! [`Queue::complete_read`] and ticks the queue, which resumes the work.
//!
//! Work that cannot wait, such as a settlement, uses [`Queue::estimate`] instead.

use super::read_ahead::ReadAhead;
use super::{MessageInfo, Queue, QueueEnv, Record, RecordBuffer};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use warren_model::QueueSettings;
use warren_model::metadata::RecordMetadata;

/// How long a queue without consumers keeps the records that it has read.
const CACHE_IDLE_MS: u64 = 1000;
/// The delay before an unreadable message is tried again.
pub(super) const UNREADABLE_RETRY_MS: u64 = 1000;
/// Maximum non-sequential records read together with an awaited one.
const HINTS_MAX: usize = 2048;
/// Maximum positions that a read searches for messages of one priority.
const PRIORITY_SCAN_MAX: u64 = 1 << 17;

/// Why a message lookup failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LookupMiss {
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
    /// The only priority that is needed soon, with the settings that define it. Without this, a
    /// queue would read all of its stored messages once for each priority.
    pub(crate) priority: Option<(i16, Arc<QueueSettings>)>,
}

/// The state of a queue's disk reads.
#[derive(Debug, Default)]
pub(super) struct ReadState {
    ahead: ReadAhead,
    /// Positions at which work is waiting for a record.
    awaited: Vec<u64>,
    /// Position and priority of the last miss in delivery order, if the queue has priorities.
    in_order: Option<(u64, i16)>,
    /// Non-sequential positions that the waiting work will need next.
    hints: Vec<u64>,
    /// The current limit of `hints`. It grows with each read that continues no stream.
    hints_max: usize,
    unreadable: BTreeSet<u64>,
    /// When the `unreadable` positions are tried again.
    retry_ms: u64,
    read_ms: u64,
    /// Whether records have arrived from disk since the last tick.
    is_fresh: bool,
}

impl MessageInfo {
    #[inline(always)]
    pub(super) fn from_record(position: u64, record: &Record<'_>) -> Self {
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
    pub(super) fn lookup_in_memory(&mut self, position: u64) -> Option<MessageInfo> {
        let record = self.records.get(position)?;
        Some(MessageInfo::from_record(position, &record))
    }

    /// Looks up a message. On success its record is in memory; otherwise a read may be scheduled.
    #[inline]
    pub(super) fn lookup(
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
    pub(super) fn lookup_in_order(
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
        if self.has_priorities
            && let Some((metadata, _)) = context.estimate_from_index(position)
            && let priority = self.settings.priority(metadata.priority)
            && let Some(reading) = self.read_state_mut()
        {
            reading.in_order = Some((position, priority));
        }
        self.lookup(position, context).inspect_err(|_| {
            self.hint_next(position, |queue, count| {
                let next = queue.ready.iter_after(None, u64::MAX).take(count);
                next.map(|cursor| cursor.position).collect()
            });
        })
    }

    /// Looks up a message without waiting. If its record is only on disk, its size is an estimate
    /// and its TTL and delay are unknown.
    pub(super) fn estimate(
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

    pub(super) fn lookup_in_index(
        &self,
        position: u64,
        context: &impl QueueEnv,
    ) -> Option<MessageInfo> {
        let (metadata, arrived_ms) = context.estimate_from_index(position)?;
        Some(MessageInfo {
            position,
            metadata,
            arrived_ms,
        })
    }

    fn lookup_recent(&mut self, position: u64, context: &mut impl QueueEnv) -> Option<MessageInfo> {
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
        let Some(reading) = self.read_state_mut() else {
            return LookupMiss::Unavailable;
        };
        if context.now_ms() >= reading.retry_ms {
            reading.unreadable.clear();
        }
        if reading.unreadable.contains(&position) || context.estimate_from_index(position).is_none()
        {
            return LookupMiss::Unavailable;
        }
        if !reading.awaited.contains(&position) {
            reading.awaited.push(position);
        }
        LookupMiss::Awaited
    }

    /// Adds read hints for work that is waiting at `awaited`. `next` returns up to the given number
    /// of positions that the work will need afterwards.
    pub(super) fn hint_next(
        &mut self,
        awaited: u64,
        next: impl FnOnce(&mut Self, usize) -> Vec<u64>,
    ) {
        let Some(reading) = self.read_state_mut().filter(|reading| {
            reading.hints.is_empty()
                && reading.awaited.contains(&awaited)
                && reading.ahead.bytes_at(awaited) == 0
        }) else {
            return;
        };
        let count = reading.hints_max;
        let mut hints = next(self, count);
        hints.retain(|at| *at != awaited && self.records.get(*at).is_none());
        if let Some(reading) = self.read_state_mut() {
            reading.hints = hints;
        }
    }

    fn read_state_mut(&mut self) -> Option<&mut ReadState> {
        let replicated = self.replicated.as_mut()?;
        Some(replicated.reading.get_or_insert_default())
    }

    fn read_state(&self) -> Option<&ReadState> {
        self.replicated.as_ref()?.reading.as_deref()
    }

    fn want_at(&self, position: u64) -> Option<WantedRecords> {
        self.replicated.as_ref()?;
        let ahead = self.read_state().map_or(0, |r| r.ahead.bytes_at(position));
        let in_order = self.read_state().and_then(|reading| reading.in_order);
        let in_order = in_order.filter(|(at, _)| *at == position);
        let end = in_order.map_or(self.next, |_| self.next.min(position + PRIORITY_SCAN_MAX));
        Some(WantedRecords {
            positions: position..self.records.next_chunk(position).min(end),
            priority: in_order.map(|(_, priority)| (priority, self.settings.clone())),
            bytes: ahead.min(self.cache_limit.bytes() as usize / 8),
        })
    }

    /// Returns the positions at which work is waiting for the disk.
    #[inline]
    pub(crate) fn awaited(&self) -> &[u64] {
        self.read_state().map_or(&[], |reading| &reading.awaited)
    }

    pub(super) fn is_fresh(&self) -> bool {
        self.read_state().is_some_and(|reading| reading.is_fresh)
    }

    /// Returns the records that the next read should fetch for this queue.
    pub(crate) fn wants(&self) -> impl Iterator<Item = WantedRecords> {
        self.read_state().into_iter().flat_map(|reading| {
            let awaited = reading.awaited.iter().filter_map(|at| self.want_at(*at));
            awaited.chain(reading.hints.iter().map(|at| WantedRecords::single(*at)))
        })
    }

    /// Takes the records of a completed read from `context` and returns the bytes used. Records
    /// that are still missing are requested again on the next tick.
    pub(crate) fn complete_read(
        &mut self,
        has_failed: impl Fn(u64) -> bool,
        context: &mut impl QueueEnv,
    ) -> u64 {
        self.evict_if_full();
        let Some(reading) = self.read_state_mut() else {
            return 0;
        };
        let awaited = std::mem::take(&mut reading.awaited);
        let hints = std::mem::take(&mut reading.hints);
        if awaited.iter().any(|at| reading.ahead.bytes_at(*at) == 0) {
            reading.hints_max = (4 * reading.hints_max).clamp(2, HINTS_MAX);
        }
        for position in awaited.iter().filter(|at| has_failed(**at)) {
            if reading.unreadable.is_empty() {
                reading.retry_ms = context.now_ms() + UNREADABLE_RETRY_MS;
            }
            reading.unreadable.insert(*position);
        }
        (reading.read_ms, reading.is_fresh) = (context.now_ms(), true);
        let mut taken = 0;
        for position in awaited {
            if self.records.get(position).is_none()
                && let Some(want) = self.want_at(position)
            {
                let read = context.read(&want);
                taken += read.bytes();
                self.merge(&want, read, context.now_ms());
            }
        }
        for position in hints {
            if self.records.get(position).is_none() {
                let read = context.read(&WantedRecords::single(position));
                taken += read.bytes();
                self.records.merge(read);
                if let Some(reading) = self.read_state_mut() {
                    reading.ahead.extend_to(position + 1);
                }
            }
        }
        self.cache_oldest();
        taken
    }

    fn evict_if_full(&mut self) {
        if self.records.bytes() > 2 * self.cache_limit.bytes() || self.records.is_fragmented() {
            self.records = RecordBuffer::default();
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
    pub(super) fn evict_idle_records(&mut self, now_ms: u64) -> Option<u64> {
        let reading = &mut self.replicated.as_mut()?.reading;
        let read_ms = reading.as_mut().map_or(0, |reading| {
            reading.is_fresh = false;
            reading.read_ms
        });
        let is_wanted = self.consumers.len() > 0 && self.ready.len() + self.unacked > 0;
        if is_wanted || self.records.bytes() == 0 || !self.awaited().is_empty() {
            return None;
        }
        if now_ms < read_ms + CACHE_IDLE_MS {
            return Some(read_ms + CACHE_IDLE_MS);
        }
        self.cache_oldest();
        self.records = RecordBuffer::default();
        self.replicated.as_mut()?.reading = None;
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
pub(super) enum SizeAccuracy {
    Exact,
    Estimated,
}

impl WantedRecords {
    fn single(position: u64) -> Self {
        Self {
            positions: position..position + 1,
            bytes: 0,
            priority: None,
        }
    }
}
