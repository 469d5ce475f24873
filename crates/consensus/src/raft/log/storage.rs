//! Implements openraft's `RaftLogReader` and `RaftLogStorage` traits for `RaftLog`.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::vec::IntoIter;

use futures::Stream;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use tokio::time::Instant;
use warren_memory::pools::REPLAY_READ_BYTES;
use warren_model::mutant;
use warren_model::ring::RecoveryEpoch;
use warren_storage::{LogEntry, StorageError, StorageLocation};

use super::RaftLog;
use super::records::{PURGED, VOTE};
use crate::raft::entry::{
    LogIdRecord, Malformed, VoteRecord, decode_entry, encode_entry, encode_versioned,
};
use crate::raft::{Entry, EntryPayload, LogId, Payload, TypeConfig, Vote};

/// How often a read that waits for the repair of an entry checks for it.
const REPAIR_POLL_INTERVAL: Duration = Duration::from_millis(50);

impl RaftLog {
    /// Reads entries from the store's cache, or else on the blocking pool.
    async fn read(&self, from: u64, until: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let (first, end) = (self.base + from + 1, (self.base + 1).saturating_add(until));
        let stored = match self.store.read_cached(self.group, first, end, bytes_max) {
            Some(cached) => cached,
            None => {
                let (store, group) = (Arc::clone(&self.store), self.group);
                let read = move || store.read(group, first, end, bytes_max);
                self.blocking.run(read).await.and_then(|read| read)
            }
        };
        self.decode(&stored.map_err(io::Error::other)?)
    }

    fn decode(&self, stored: &[LogEntry]) -> io::Result<Vec<Entry>> {
        stored
            .iter()
            .map(|entry| {
                decode_entry(entry.index - self.base - 1, &entry.bytes).map_err(Malformed::io)
            })
            .collect()
    }

    /// Like `read`, but stops before a damaged entry. Returns `None` if the first one is damaged.
    async fn read_before_damage(
        &self,
        from: u64,
        mut until: u64,
        bytes_max: usize,
    ) -> io::Result<Option<Vec<Entry>>> {
        // A repair may complete between a failed read and the search for its cause.
        let mut may_retry = true;
        loop {
            let error = match self.read(from, until, bytes_max).await {
                Ok(entries) => return Ok(Some(entries)),
                Err(error) => error,
            };
            match self.damaged_run_from(from).filter(|run| run.start < until) {
                Some(run) if run.start == from => return Ok(None),
                Some(run) => until = run.start,
                None if std::mem::take(&mut may_retry) => {}
                None => return Err(error),
            }
        }
    }

    /// Reads the next entries to be applied. Waits while the first is damaged.
    async fn read_when_repaired(&self, from: u64, until: u64) -> io::Result<Vec<Entry>> {
        loop {
            let turn = self.replay_reads.acquire().await;
            if let Some(entries) = self
                .read_before_damage(from, until, REPLAY_READ_BYTES)
                .await?
            {
                return Ok(entries);
            }
            drop(turn);
            loop {
                tokio::time::sleep(REPAIR_POLL_INTERVAL).await;
                if self.workarounds.is_stopped.load(Ordering::Acquire) {
                    return Err(io::Error::other(StorageError::Closed));
                }
                if self
                    .damaged_run_from(from)
                    .is_none_or(|run| run.start != from)
                {
                    break;
                }
            }
        }
    }

    /// Records a purge, and starts it.
    ///
    /// The store keeps writes in order, so the purge is not durable before its record. Neither is
    /// awaited, because openraft would do nothing else in the meantime, not even heartbeats. Entries
    /// left by a crash are purged when the log is opened, and a failed store reports its error at
    /// the next write.
    pub(super) fn start_purge(&self, through: LogId) -> io::Result<()> {
        let record =
            encode_versioned(&LogIdRecord::from(through), PURGED).map_err(Malformed::io)?;
        self.store
            .put_record(self.group, PURGED, record.into(), Box::new(drop));
        let through = self.base + through.index + 1;
        self.store.purge(self.group, through, Box::new(drop));
        Ok(())
    }

    /// Returns the next committed entries, with their payloads only if those are in memory anyway.
    async fn read_deferring(&self, from: u64, until: u64) -> io::Result<Vec<Entry>> {
        let (first, end) = (self.base + from + 1, (self.base + 1).saturating_add(until));
        if let Some(Ok(cached)) = self
            .store
            .read_cached(self.group, first, end, REPLAY_READ_BYTES)
            && cached.first().is_some_and(|entry| entry.index == first)
        {
            return self.decode(&cached);
        }
        let mut entries = self.read_committed(from, until).await?;
        let until = from + entries.len() as u64;
        for entry in &mut entries {
            if let EntryPayload::Normal(payload) = &mut entry.payload {
                *payload = Payload::deferred(until);
            }
        }
        Ok(entries)
    }

    /// Returns a committed entry with its payload. `chunk` keeps the following ones between calls.
    pub(crate) async fn load(
        &self,
        entry: Entry,
        chunk: &mut IntoIter<Entry>,
    ) -> io::Result<Entry> {
        let EntryPayload::Normal(Payload {
            deferred_until: Some(until),
            ..
        }) = entry.payload
        else {
            return Ok(entry);
        };
        if let Some(loaded) = chunk.find(|loaded| loaded.log_id == entry.log_id) {
            return Ok(loaded);
        }
        *chunk = self
            .read_committed(entry.log_id.index, until)
            .await?
            .into_iter();
        let loaded = chunk.next().filter(|loaded| loaded.log_id == entry.log_id);
        loaded.ok_or_else(|| Malformed::new("log", "a committed entry has changed").io())
    }

    /// Reads the next chunk of committed entries, and fails if the first is missing. openraft
    /// itself would skip missing entries and count them as applied.
    async fn read_committed(&self, from: u64, until: u64) -> io::Result<Vec<Entry>> {
        if mutant!(MissingPassedOver) {
            return self.read_when_repaired(from, until).await;
        }
        let entries = self.read_when_repaired(from, until).await?;
        let first = entries.first().map(|first| first.log_id.index);
        if first == Some(from) {
            return Ok(entries);
        }
        // After a failed write, such as on a full disk, the store rejects appends. Their entries
        // are missing too, so report that failure instead of corruption.
        self.sync().await?;
        Err(io::Error::other(StorageError::Corrupt {
            detail: "committed entry is missing".to_owned(),
            location: StorageLocation::LogEntry {
                group: self.group,
                index: self.base + from + 1,
            },
        }))
    }

    /// Encodes an entry for storage. A newly proposed entry loses its payload if the gate rejects
    /// its term, or if it is out of sequence.
    fn encode_for_storage(&self, mut entry: Entry) -> Result<LogEntry, Malformed> {
        let term = entry.log_id.committed_leader_id().term;
        let is_rejected = || {
            self.gate
                .as_ref()
                .is_some_and(|gate| !gate.allows_term(term))
        };
        if mutant!(GateOnSentEntries)
            && matches!(entry.payload, EntryPayload::Normal(_))
            && is_rejected()
        {
            entry.payload = EntryPayload::Blank;
        }
        if let EntryPayload::Normal(payload) = &entry.payload
            && payload.is_new()
            && let Some(gate) = &self.gate
            && (is_rejected() || !gate.take_if_next(payload.sequence()))
        {
            entry.payload = EntryPayload::Blank;
        }
        Ok(LogEntry {
            index: self.base + entry.log_id.index + 1,
            bytes: encode_entry(&entry)?,
        })
    }
}

/// Converts a range to its first index and the index after its last.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(from) => *from,
        Bound::Excluded(before) => before + 1,
        Bound::Unbounded => 0,
    };
    let until = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(until) => *until,
        Bound::Unbounded => u64::MAX,
    };
    (from, until)
}

impl RaftLogReader<TypeConfig> for RaftLog {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let (mut from, until) = bounds(&range);
        let mut entries: Vec<Entry> = Vec::new();
        while from < until {
            let more = self.read(from, until, self.read_bytes_max).await?;
            let Some(last) = more.last() else { break };
            from = last.log_id.index + 1;
            entries.extend(more);
        }
        Ok(entries)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        let entries = self
            .read_before_damage(start, end, self.read_bytes_max)
            .await?;
        self.workarounds.stall.update(start, entries.is_none());
        let mut entries = entries.unwrap_or_default();
        // The first entries may have been purged during the read. The rest would not follow the
        // append's previous log id, whereas openraft sends an empty result as a heartbeat.
        if entries
            .first()
            .is_some_and(|first| first.log_id.index != start)
        {
            entries.clear();
        }
        Ok(entries)
    }

    /// openraft collects this whole stream before it applies anything, and the replay after a start may
    /// not fit in memory. State machines therefore [load](RaftLog::load) the payloads that are on disk.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let ((mut from, until), mut entries) = (bounds(&range), Vec::new());
        while from < until {
            match self.read_deferring(from, until).await {
                Ok(chunk) => {
                    from = chunk.last().map_or(until, |last| last.log_id.index + 1);
                    entries.extend(chunk.into_iter().map(Ok));
                }
                Err(error) => {
                    entries.push(Err(error));
                    break;
                }
            }
        }
        futures::stream::iter(entries)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        self.vote()
    }
}

impl RaftLogStorage<TypeConfig> for RaftLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let purged = self.purged()?;
        let bounds = self.store.bounds(self.group).map_err(io::Error::other)?;
        let stored_at = |id: LogId| self.base + id.index + 1;
        // The purge is recorded before it is carried out. Complete it if a crash came in between.
        if let Some(purged) = purged
            && bounds.purged_through < stored_at(purged)
        {
            self.durable(|done| self.store.purge(self.group, stored_at(purged), done))
                .await?;
        }
        let purged = purged.max(*self.workarounds.hidden.lock());
        let last_log_id = match self.is_suspended() {
            true => purged,
            false => self.run_blocking(move |log| log.last(purged)).await??,
        };
        *self.last_id.lock() = last_log_id;
        Ok(LogState {
            last_purged_log_id: purged,
            last_log_id,
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        if cfg!(debug_assertions)
            && let Ok(Some(stored)) = self.vote()
        {
            let (before, after) = (stored.leader_id.term, vote.leader_id.term);
            assert!(before <= after, "vote {vote} must not follow {stored}");
            assert_eq!(
                RecoveryEpoch::of_term(before),
                RecoveryEpoch::of_term(after),
                "a running replica must stay in its recovery epoch"
            );
        }
        self.acker.before_vote(vote.leader_id).await;
        if mutant!(VoteNotPersisted) {
            self.acker.after_vote(vote, std::time::Duration::ZERO);
            return Ok(());
        }
        let began = Instant::now();
        self.put(VOTE, &VoteRecord::from(*vote)).await?;
        self.acker.after_vote(vote, began.elapsed());
        Ok(())
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        debug_assert!(!self.is_suspended(), "a suspended log must store no entry");
        let entries: Vec<LogEntry> = entries
            .into_iter()
            .inspect(|entry| *self.last_id.lock() = Some(entry.log_id))
            .map(|entry| self.encode_for_storage(entry))
            .collect::<Result<_, Malformed>>()
            .map_err(Malformed::io)?;
        if mutant!(ConfirmBeforeSync) {
            self.store.append(self.group, entries, Box::new(drop));
            callback.io_completed(Ok(()));
            return Ok(());
        }
        let (synced, last) = (self.synced.clone(), entries.last().map_or(0, |e| e.index));
        let done = move |result: Result<(), StorageError>| {
            if result.is_ok() {
                synced.fetch_max(last, Ordering::AcqRel);
            }
            callback.io_completed(result.map_err(io::Error::other));
        };
        self.store.append(self.group, entries, Box::new(done));
        Ok(())
    }

    async fn truncate_after(&mut self, last_kept: Option<LogId>) -> Result<(), io::Error> {
        if mutant!(TruncationForgotten) && self.gate.is_none() {
            return Ok(());
        }
        *self.last_id.lock() = last_kept;
        let last_kept = self.base + last_kept.map_or(0, |id| id.index + 1);
        self.durable(|done| self.store.truncate_after(self.group, last_kept, done))
            .await?;
        self.synced.fetch_min(last_kept, Ordering::AcqRel);
        Ok(())
    }

    async fn purge(&mut self, through: LogId) -> Result<(), io::Error> {
        {
            // An installed snapshot may reach beyond the log.
            let mut last_id = self.last_id.lock();
            *last_id = Some(through).max(*last_id);
        }
        *self.workarounds.hidden.lock() = None;
        self.start_purge(through)
    }
}
