//! Keeps a group running although entries of its log are unreadable. [`crate::repair`] replaces them.
//!
//! openraft stops a group at the first failed read, so no such failure may reach it:
//! - When it opens a log, openraft reads some applied entries to find where the terms change. If
//!   one of them is damaged, all are *hidden*: the log reports them to openraft as purged.
//! - It searches the other entries for memberships, so the group does not open while one of those is
//!   known to be damaged.
//! - Applying waits until the entry is repaired, and replication pauses before it.
//!
//! All indexes here are Raft indexes.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use openraft::storage::RaftLogStorage;
use parking_lot::Mutex;
use warren_model::NodeId;
use warren_storage::{LogDamage, LogEntry};

use super::RaftLog;
use super::records::{BASE, CLEARED};
use crate::raft::entry::{Malformed, decode_entry, encode_entry};
use crate::raft::{Entry, LeaderId, LogId};

/// Maximum bytes per read while searching for damage.
const SEARCH_BYTES: usize = 4 << 20;

/// The state that the clones of a log share in order to work around its damage.
#[derive(Default)]
pub(super) struct Workarounds {
    /// The entry that openraft takes for the last purged one, although the store still has it.
    pub(super) hidden: Mutex<Option<LogId>>,
    /// Whether the entries after the hidden ones are concealed too.
    pub(super) is_suspended: AtomicBool,
    /// Whether the group has stopped, so that no read waits for a repair any more.
    pub(super) is_stopped: AtomicBool,
    pub(super) stall: Arc<ReplicationStall>,
}

/// The damaged entry at which replication last had to pause.
#[derive(Default)]
pub(crate) struct ReplicationStall(
    /// The entry's index plus one, or 0.
    AtomicU64,
);

impl ReplicationStall {
    /// Records whether the entry at `index` was unreadable.
    pub(super) fn update(&self, index: u64, is_stalled: bool) {
        if is_stalled {
            self.0.store(index + 1, Ordering::Relaxed);
        } else if self.is_at(index) {
            self.0.store(0, Ordering::Relaxed);
        }
    }

    pub(crate) fn is_at(&self, index: u64) -> bool {
        self.0.load(Ordering::Relaxed) == index + 1
    }
}

/// The reason why [`RaftLog::open_around_damage`] failed.
pub(crate) enum OpenFailure {
    /// The entry with this index is damaged, and has yet to be applied.
    Damaged(u64),
    Other(String),
}

impl RaftLog {
    /// Calls `build`, which opens openraft on this log, and repeats that if it has come across
    /// damage. `applied` is the last entry that the stored state includes.
    pub(crate) async fn open_around_damage<T, E: ToString, F: Future<Output = Result<T, E>>>(
        &self,
        applied: Option<LogId>,
        mut build: impl FnMut() -> F,
    ) -> Result<T, OpenFailure> {
        let other = |error: io::Error| OpenFailure::Other(error.to_string());
        let next = applied.map_or(0, |id| id.index + 1);
        loop {
            let known = self.damaged_runs();
            if let Some(run) = known.iter().find(|run| run.end > next) {
                // Find the rest now, so that one repair suffices.
                let search = self.run_blocking(move |log| log.search_for_damage(next));
                search.await.map_err(other)?;
                return Err(OpenFailure::Damaged(run.start.max(next)));
            }
            if let Some(applied) = applied.filter(|_| !known.is_empty()) {
                self.hide_through(applied).await.map_err(other)?;
            }
            match build().await {
                Ok(built) => return Ok(built),
                Err(_) if self.damaged_runs() != known => {}
                Err(error) => return Err(OpenFailure::Other(error.to_string())),
            }
        }
    }

    async fn hide_through(&self, applied: LogId) -> io::Result<()> {
        if self.indexes()?.end <= applied.index {
            // The state came from a snapshot, and the log must continue after it.
            return self.clone().purge(applied).await;
        }
        *self.workarounds.hidden.lock() = Some(applied);
        Ok(())
    }

    /// Makes the log appear to be empty after `applied`. The group must then store no entry.
    pub(crate) fn suspend(&self, applied: Option<LogId>) {
        *self.workarounds.hidden.lock() = applied;
        self.workarounds.is_suspended.store(true, Ordering::Release);
    }

    pub(crate) fn is_suspended(&self) -> bool {
        self.workarounds.is_suspended.load(Ordering::Acquire)
    }

    /// Purges the hidden entries up to `through`, which openraft would not do again.
    pub(crate) async fn purge_hidden(&self, through: u64) -> io::Result<()> {
        let Some(hidden) = *self.workarounds.hidden.lock() else {
            return Ok(());
        };
        let last = match through < hidden.index {
            true => self.run_blocking(move |log| log.infer_id(through)).await?,
            false => Some(hidden),
        };
        // The lock keeps this purge from following a later one of openraft.
        let hidden = self.workarounds.hidden.lock();
        match last {
            Some(last) if hidden.is_some() && self.purged()? < Some(last) => self.start_purge(last),
            Some(_) | None => Ok(()),
        }
    }

    /// Ends the reads that wait for a repair. Call it before openraft is shut down.
    pub(crate) fn stop_waiting(&self) {
        self.workarounds.is_stopped.store(true, Ordering::Release);
    }

    pub(crate) fn replication_stall(&self) -> Arc<ReplicationStall> {
        Arc::clone(&self.workarounds.stall)
    }

    /// Returns the store's record of this log's damage.
    pub(crate) fn damage(&self) -> Option<LogDamage> {
        let mut all = self.store.damage().into_iter();
        all.find(|damage| damage.group == self.group)
    }

    pub(crate) fn damaged_runs(&self) -> Vec<Range<u64>> {
        let damage = self.damage();
        damage.map_or_else(Vec::new, |damage| self.runs_of(&damage))
    }

    pub(crate) fn runs_of(&self, damage: &LogDamage) -> Vec<Range<u64>> {
        let runs = damage.runs.iter().map(|run| self.raft_indexes(run.clone()));
        runs.filter(|run| !run.is_empty()).collect()
    }

    /// Returns the first run of damaged entries that ends after `from`, clipped to it.
    pub(crate) fn damaged_run_from(&self, from: u64) -> Option<Range<u64>> {
        let run = self.damaged_runs().into_iter().find(|run| run.end > from)?;
        Some(run.start.max(from)..run.end)
    }

    /// Returns the indexes of the stored entries, including the hidden ones.
    pub(crate) fn indexes(&self) -> io::Result<Range<u64>> {
        let bounds = self.store.bounds(self.group).map_err(io::Error::other)?;
        Ok(self.raft_indexes(bounds.first()..bounds.next()))
    }

    fn raft_indexes(&self, stored: Range<u64>) -> Range<u64> {
        stored.start.saturating_sub(self.base + 1)..stored.end.saturating_sub(self.base + 1)
    }

    /// Whether the log has been cleared since this handle was opened, or is being cleared. Its
    /// indexes then mean nothing.
    pub(crate) fn was_cleared(&self) -> io::Result<bool> {
        Ok(self.number(CLEARED)?.is_some() || self.number(BASE)?.unwrap_or(0) != self.base)
    }

    /// Returns an id that is at least that of the last entry, even if that is unreadable.
    pub(crate) fn last_id_bound(&self) -> io::Result<Option<LogId>> {
        if let Ok(last) = self.last(self.purged()?) {
            return Ok(last);
        }
        let (leader, last) = (self.voted_for()?, self.indexes()?.end.checked_sub(1));
        Ok(last.map(|index| LogId::new(leader, index)))
    }

    /// Returns the stored vote's candidate. No entry of the log is from a later leader.
    pub(crate) fn voted_for(&self) -> io::Result<LeaderId> {
        let (term, node_id) = (0, NodeId(0));
        let vote = self.vote()?;
        Ok(vote.map_or(LeaderId { term, node_id }, |vote| vote.leader_id))
    }

    /// Writes `entries` in place of the damaged ones, unless the log was truncated after `damage`
    /// was listed.
    pub(crate) async fn replace(&self, damage: &LogDamage, entries: &[Entry]) -> io::Result<()> {
        let entries = self.to_stored(entries)?;
        self.durable(|done| self.store.repair(damage, entries, done))
            .await
    }

    pub(super) fn to_stored(&self, entries: &[Entry]) -> io::Result<Vec<LogEntry>> {
        let encode = |entry: &Entry| {
            Ok(LogEntry {
                index: self.base + entry.log_id.index + 1,
                bytes: encode_entry(entry).map_err(Malformed::io)?,
            })
        };
        entries.iter().map(encode).collect()
    }

    /// Runs `work`, which may use the methods below, on the blocking pool.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> io::Result<T> {
        let log = self.clone();
        let result = self.blocking.run(move || work(&log)).await;
        result.map_err(io::Error::other)
    }

    /// Reads consecutive entries from the start of `indexes`, up to the first unreadable one.
    pub(crate) fn read_intact(&self, indexes: Range<u64>, bytes_max: usize) -> Vec<Entry> {
        let Range { start, end } = indexes;
        let read = |end: u64| {
            let stored_at = |index: u64| index.saturating_add(self.base + 1);
            self.store
                .read(self.group, stored_at(start), stored_at(end), bytes_max)
        };
        let stored = read(end).or_else(|error| {
            let damaged = self.damaged_run_from(start).map_or(end, |run| run.start);
            // An entry that has failed once may be readable now, or be cached.
            match damaged.max(start.saturating_add(1)) {
                intact_until if intact_until < end => read(intact_until),
                _ => Err(error),
            }
        });
        let decode = |(stored, index): (LogEntry, u64)| {
            let is_next = stored.index == self.base + index + 1;
            decode_entry(index, &stored.bytes).ok().filter(|_| is_next)
        };
        let stored = stored.unwrap_or_default().into_iter();
        stored.zip(start..end).map_while(decode).collect()
    }

    /// Returns the id of a readable entry, or of the last purged one.
    pub(crate) fn id_at(&self, index: u64) -> Option<LogId> {
        let entry = self.read_intact(index..index.saturating_add(1), 1).pop();
        let purged = || self.purged().ok()?.filter(|purged| purged.index == index);
        entry.map(|entry| entry.log_id).or_else(purged)
    }

    /// Like [`Self::id_at`], but also succeeds for a damaged entry between two of one leader.
    fn infer_id(&self, index: u64) -> Option<LogId> {
        let before = self.last_intact_before(index + 1).ok()??;
        let leader = *before.committed_leader_id();
        let continues = |after: LogId| *after.committed_leader_id() == leader;
        let is_known =
            before.index == index || self.first_intact(index..u64::MAX).is_some_and(continues);
        (is_known && before.index <= index).then(|| LogId::new(leader, index))
    }

    /// Returns the id of the first readable entry in `indexes`.
    pub(crate) fn first_intact(&self, indexes: Range<u64>) -> Option<LogId> {
        let (stored, known) = (self.indexes().ok()?, self.damaged_runs());
        let indexes = indexes.start.max(stored.start)..indexes.end.min(stored.end);
        let mut candidates = indexes.filter(|index| !is_in(&known, *index));
        candidates.find_map(|index| self.id_at(index))
    }

    /// Returns the id of the last readable entry before `until`, or else of the last purged one.
    pub(super) fn last_intact_before(&self, until: u64) -> io::Result<Option<LogId>> {
        let (stored, known) = (self.indexes()?, self.damaged_runs());
        let indexes = stored.start..stored.end.min(until);
        let mut candidates = indexes.rev().filter(|index| !is_in(&known, *index));
        let last = candidates.find_map(|index| self.id_at(index));
        Ok(last.max(self.purged()?))
    }

    /// Reads all entries from `from` on, so that the store knows which of them are damaged.
    pub(crate) fn search_for_damage(&self, from: u64) {
        self.for_each_intact(from, drop);
    }

    /// Passes the readable entries from `from` on to `each`, in order.
    pub(crate) fn for_each_intact(&self, from: u64, mut each: impl FnMut(Entry)) {
        let stored = self.indexes().unwrap_or_default();
        let mut next = from.max(stored.start);
        while next < stored.end {
            let entries = self.read_intact(next..stored.end, SEARCH_BYTES);
            let last = entries.last().map(|last| last.log_id.index);
            entries.into_iter().for_each(&mut each);
            next = match last {
                Some(last) => last + 1,
                None => match self.damaged_run_from(next) {
                    Some(run) if run.start == next => run.end,
                    Some(_) | None => next + 1,
                },
            };
        }
    }
}

/// Whether one of the ascending `runs` contains `index`.
fn is_in(runs: &[Range<u64>], index: u64) -> bool {
    let run = runs.get(runs.partition_point(|run| run.end <= index));
    run.is_some_and(|run| run.contains(&index))
}
