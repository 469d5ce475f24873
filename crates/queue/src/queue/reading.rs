//! How a replicated queue comes by the records that it does not have in memory.
//!
//! Flow: [`Queue::see`] takes a record from the newest entries, which its replica has in memory, or
//! notes that it is wanted. The work that needs it stops there. The leader has the disk read, calls
//! [`Queue::take_in`], and tends the queue, which goes on where it stopped.
//! Work that cannot stop, such as a settlement, makes do with [`Queue::estimate`].

use super::read_ahead::ReadAhead;
use super::{Context, Queue, Record, Records, Seen};
use std::collections::BTreeSet;
use std::ops::Range;
use warren_model::head::Head;

/// Record bytes that a queue keeps in memory for consumers that do not take them yet.
pub(super) const HOT_BYTES: u64 = 8 << 20;
/// How long a queue without consumers keeps the records that it has read.
const COOLING_MS: u64 = 1000;
/// How soon a message that could not be read is tried again.
pub(super) const UNREADABLE_PAUSE_MS: u64 = 1000;
/// Records out of order that are read along with a wanted one, at most.
const FOLLOWERS_MAX: usize = 256;

/// Why a message cannot be looked at.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Miss {
    /// Its record is wanted from the disk; the queue is tended when that is there.
    Awaited,
    /// It is gone, or the disk has failed to bring it.
    Lost,
}

/// Records that a queue wants: about `bytes` of them, and the first at least.
#[derive(Clone, Debug)]
pub(crate) struct Want {
    pub(crate) positions: Range<u64>,
    pub(crate) bytes: usize,
}

#[derive(Debug, Default)]
pub(super) struct Reading {
    ahead: ReadAhead,
    /// Records that some work has stopped at.
    awaited: Vec<u64>,
    /// Records out of order that this work will need next.
    followers: Vec<u64>,
    /// How many of those there may be. It grows with each read that continues no stream.
    followers_max: usize,
    unreadable: BTreeSet<u64>,
    /// When those are tried again.
    retry_ms: u64,
    read_ms: u64,
    /// Records have come from the disk, and the queue has not been tended since.
    is_fresh: bool,
}

impl Seen {
    #[inline(always)]
    pub(super) fn of(position: u64, record: &Record<'_>) -> Self {
        Self {
            position,
            head: Head::of(record.bytes()),
            arrived_ms: record.arrived_ms,
        }
    }
}

impl Queue {
    /// Looks at a message if its record is in memory.
    #[inline(always)]
    pub(super) fn see_in_memory(&mut self, position: u64) -> Option<Seen> {
        let record = self.records.get(position)?;
        Some(Seen::of(position, &record))
    }

    /// Looks at a message, whose record is in memory afterwards.
    #[inline]
    pub(super) fn see(&mut self, position: u64, context: &mut impl Context) -> Result<Seen, Miss> {
        self.see_in_memory(position)
            .or_else(|| self.see_recent(position, context))
            .ok_or_else(|| self.want(position, context))
    }

    /// Looks at a ready message, for work that goes on with those behind it.
    #[inline(always)]
    pub(super) fn see_in_line(
        &mut self,
        position: u64,
        context: &mut impl Context,
    ) -> Result<Seen, Miss> {
        if let Some(seen) = self.see_in_memory(position) {
            return Ok(seen);
        }
        self.fetch_in_line(position, context)
    }

    #[cold]
    fn fetch_in_line(&mut self, position: u64, context: &mut impl Context) -> Result<Seen, Miss> {
        self.see(position, context).inspect_err(|_| {
            self.want_next(position, |queue, count| {
                let next = queue.ready.behind(None, u64::MAX).take(count);
                next.map(|cursor| cursor.position).collect()
            });
        })
    }

    /// Looks at a message without waiting. If its record is on disk only, its size is an estimate,
    /// and its times are unknown.
    pub(super) fn estimate(
        &mut self,
        position: u64,
        context: &mut impl Context,
    ) -> Option<(Seen, Accuracy)> {
        let in_memory = self.see_in_memory(position);
        if let Some(seen) = in_memory.or_else(|| self.see_recent(position, context)) {
            return Some((seen, Accuracy::Exact));
        }
        Some((self.seen_in_index(position, context)?, Accuracy::Estimated))
    }

    pub(super) fn seen_in_index(&self, position: u64, context: &impl Context) -> Option<Seen> {
        let (head, arrived_ms) = context.indexed(position)?;
        Some(Seen {
            position,
            head,
            arrived_ms,
        })
    }

    fn see_recent(&mut self, position: u64, context: &mut impl Context) -> Option<Seen> {
        let want = self.want_at(position)?;
        let read = context.read(&want);
        read.end()?;
        if !self.is_fresh() {
            self.make_room();
        }
        self.merge(&want, read, context.now_ms());
        self.see_in_memory(position)
    }

    fn want(&mut self, position: u64, context: &impl Context) -> Miss {
        let Some(reading) = self.reading() else {
            return Miss::Lost;
        };
        if context.now_ms() >= reading.retry_ms {
            reading.unreadable.clear();
        }
        if reading.unreadable.contains(&position) || context.indexed(position).is_none() {
            return Miss::Lost;
        }
        if !reading.awaited.contains(&position) {
            reading.awaited.push(position);
        }
        Miss::Awaited
    }

    /// Work has stopped at a record, and `next` names so many that it will need after that one.
    pub(super) fn want_next(
        &mut self,
        awaited: u64,
        next: impl FnOnce(&mut Self, usize) -> Vec<u64>,
    ) {
        let Some(reading) = self.reading().filter(|reading| {
            reading.followers.is_empty()
                && reading.awaited.contains(&awaited)
                && reading.ahead.bytes_at(awaited) == 0
        }) else {
            return;
        };
        let count = reading.followers_max;
        let mut followers = next(self, count);
        followers.retain(|at| *at != awaited && self.records.get(*at).is_none());
        if let Some(reading) = self.reading() {
            reading.followers = followers;
        }
    }

    fn reading(&mut self) -> Option<&mut Reading> {
        let replicated = self.replicated.as_mut()?;
        Some(replicated.reading.get_or_insert_default())
    }

    fn has_read(&self) -> Option<&Reading> {
        self.replicated.as_ref()?.reading.as_deref()
    }

    fn want_at(&self, position: u64) -> Option<Want> {
        self.replicated.as_ref()?;
        Some(Want {
            positions: position..self.records.next_chunk(position).min(self.next),
            bytes: self.has_read().map_or(0, |r| r.ahead.bytes_at(position)),
        })
    }

    /// The positions at which some of its work waits for the disk.
    #[inline]
    pub(crate) fn awaited(&self) -> &[u64] {
        self.has_read().map_or(&[], |reading| &reading.awaited)
    }

    pub(super) fn is_fresh(&self) -> bool {
        self.has_read().is_some_and(|reading| reading.is_fresh)
    }

    /// The records to read for it.
    pub(crate) fn wants(&self) -> impl Iterator<Item = Want> {
        self.has_read().into_iter().flat_map(|reading| {
            let awaited = reading.awaited.iter().filter_map(|at| self.want_at(*at));
            awaited.chain(reading.followers.iter().map(|at| Want::single(*at)))
        })
    }

    /// The context has records from the disk now. Returns the bytes that the queue took of them.
    /// Whatever it still lacks, it wants again when it is tended.
    pub(crate) fn take_in(
        &mut self,
        has_failed: impl Fn(u64) -> bool,
        context: &mut impl Context,
    ) -> u64 {
        self.make_room();
        let Some(reading) = self.reading() else {
            return 0;
        };
        let awaited = std::mem::take(&mut reading.awaited);
        let followers = std::mem::take(&mut reading.followers);
        if awaited.iter().any(|at| reading.ahead.bytes_at(*at) == 0) {
            reading.followers_max = (4 * reading.followers_max).clamp(2, FOLLOWERS_MAX);
        }
        for position in awaited.iter().filter(|at| has_failed(**at)) {
            if reading.unreadable.is_empty() {
                reading.retry_ms = context.now_ms() + UNREADABLE_PAUSE_MS;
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
        for position in followers {
            if self.records.get(position).is_none() {
                let read = context.read(&Want::single(position));
                taken += read.bytes();
                self.records.merge(read);
                if let Some(reading) = self.reading() {
                    reading.ahead.extend_to(position + 1);
                }
            }
        }
        self.note_oldest();
        taken
    }

    fn make_room(&mut self) {
        if self.records.bytes() > 2 * HOT_BYTES || self.records.is_fragmented() {
            self.records = Records::default();
        }
    }

    fn merge(&mut self, want: &Want, read: Records, now_ms: u64) {
        if let Some(end) = read.end()
            && let Some(reading) = self.reading()
        {
            reading.ahead.note(want.positions.start..end, want.bytes);
            reading.read_ms = now_ms;
            self.records.merge(read);
        }
    }

    /// Ends a call of [`Queue::tend`]: lets go of records that nobody wants. Returns when it will,
    /// if it has not.
    pub(super) fn cool(&mut self, now_ms: u64) -> Option<u64> {
        let reading = &mut self.replicated.as_mut()?.reading;
        let read_ms = reading.as_mut().map_or(0, |reading| {
            reading.is_fresh = false;
            reading.read_ms
        });
        let is_wanted = self.consumers.len() > 0 && self.ready.len() + self.unacked > 0;
        if is_wanted || self.records.bytes() == 0 || !self.awaited().is_empty() {
            return None;
        }
        if now_ms < read_ms + COOLING_MS {
            return Some(read_ms + COOLING_MS);
        }
        self.note_oldest();
        self.records = Records::default();
        self.replicated.as_mut()?.reading = None;
        None
    }

    /// The log has applied that these messages are gone. A read may have brought them back in.
    pub(crate) fn removed(&mut self, positions: Range<u64>) {
        if self.has_read().is_some() {
            self.records.release_run(positions);
        }
    }
}

/// Whether a message's size is that of its record, or the average of its neighbours.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Accuracy {
    Exact,
    Estimated,
}

impl Want {
    fn single(position: u64) -> Self {
        Self {
            positions: position..position + 1,
            bytes: 0,
        }
    }
}
