//! Reads and rewrites the log of a group that is not running, for [`crate::offline`] and for
//! recovery epochs. Reads block on the disk.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::entry::RaftEntry;
use warren_model::NodeId;
use warren_model::ring::RecoveryEpoch;
use warren_storage::{LogEntry, LogStore};

use super::RaftLog;
use super::records::{CLEARED, LAST_CLEARED, PURGED, VOTE};
use crate::raft::blocking::BlockingPool;
use crate::raft::entry::{LogIdRecord, Malformed, VoteRecord, decode_entry, encode_entry};
use crate::raft::leadership::heartbeat_ack::HeartbeatAcker;
use crate::raft::{Entry, EntryPayload, LeaderId, LogId, Membership, Vote};

impl RaftLog {
    /// Opens the log of a group that is not running.
    pub(crate) fn open_offline(store: Arc<dyn LogStore>, group: u64) -> io::Result<Self> {
        let acker = Arc::new(HeartbeatAcker::new(Duration::ZERO, Arc::default()));
        Self::open_read_only(store, group, acker, BlockingPool::Threads)
    }

    /// Opens a log whose records may be unreadable. It can only be discarded.
    pub(crate) fn open_for_discarding(store: Arc<dyn LogStore>, group: u64) -> Self {
        let acker = Arc::new(HeartbeatAcker::new(Duration::ZERO, Arc::default()));
        let log = Self::new(store, acker, BlockingPool::Threads);
        Self { group, ..log }
    }

    pub(crate) fn with_blocking_pool(self, blocking: BlockingPool) -> Self {
        Self { blocking, ..self }
    }

    /// Passes every entry after `applied` to `apply`, whether or not it is known to be committed.
    /// Returns the id of the last entry that the state then includes.
    pub(crate) fn replay(
        &self,
        applied: Option<LogId>,
        mut apply: impl FnMut(Entry) -> io::Result<()>,
    ) -> io::Result<Option<LogId>> {
        // A node that stopped just after installing a snapshot still has the log from before it.
        let end = self.last(self.purged()?)?.max(applied);
        let until = end.map_or(0, |id| id.index + 1);
        let mut next = applied.map_or(0, |id| id.index + 1);
        while next < until {
            let (from, to) = (self.base + next + 1, self.base + until + 1);
            let stored = self.store.read(self.group, from, to, self.read_bytes_max);
            let stored = stored.map_err(io::Error::other)?;
            if stored.first().is_none_or(|first| first.index != from) {
                return Err(Malformed::new("log", format!("entry {next} is missing")).io());
            }
            for entry in stored {
                apply(decode_entry(next, &entry.bytes).map_err(Malformed::io)?)?;
                next += 1;
            }
        }
        Ok(end)
    }

    /// Removes all entries without reading any. `delete_state` runs once the intent is durable.
    pub(crate) async fn discard(
        &self,
        delete_state: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        let through = self.begin_discarding().await?;
        delete_state()?;
        self.finish_clearing(through).await
    }

    /// Like [`Self::begin_clearing`], but reads no entry and does not remember the last one.
    pub(crate) async fn begin_discarding(&self) -> io::Result<u64> {
        let bounds = self.store.bounds(self.group).map_err(io::Error::other)?;
        self.put_number(CLEARED, Some(bounds.last)).await?;
        Ok(bounds.last)
    }

    /// Removes the entries from `from` on, and remembers that the log may have reached `last`.
    pub(crate) async fn discard_from(&self, from: u64, last: Option<LogId>) -> io::Result<()> {
        debug_assert!(
            last.is_some_and(|last| last.index + 1 >= self.indexes().map_or(0, |all| all.end)),
            "a replica must remember the end of the entries that it discards"
        );
        self.raise_last_cleared(last).await?;
        self.durable(|done| {
            self.store
                .truncate_after(self.group, self.base + from, done)
        })
        .await
    }

    /// Like [`Self::skip_to`], but lowers neither record unless it is unreadable.
    pub(crate) async fn assume_held(&self, id: LogId) -> io::Result<()> {
        let earlier = self.last_cleared().ok().flatten();
        let highest = earlier.map_or(id, |earlier| earlier.max(id));
        self.put(LAST_CLEARED, &LogIdRecord::from(highest)).await?;
        self.raise_vote(*id.committed_leader_id()).await
    }

    /// Appends entries of another replica that directly follow the last one.
    pub(crate) async fn extend(&self, entries: &[Entry]) -> io::Result<()> {
        let Some(last) = entries.last() else {
            return Ok(());
        };
        debug_assert_eq!(
            entries[0].log_id.index,
            self.indexes()?.end,
            "adopted entries must directly follow the log"
        );
        // No entry of a log may be from a later leader than its vote.
        self.raise_vote(*last.log_id.committed_leader_id()).await?;
        let entries = self.to_stored(entries)?;
        self.durable(|done| self.store.append(self.group, entries, done))
            .await
    }

    /// Votes for `leader`, unless the stored vote is readable and at least as high.
    async fn raise_vote(&self, leader: LeaderId) -> io::Result<()> {
        if self.voted_for().is_ok_and(|voted| voted >= leader) {
            return Ok(());
        }
        let vote = Vote::new(leader.term, leader.node_id);
        self.put(VOTE, &VoteRecord::from(vote)).await
    }

    /// Makes an empty log behave as if it had held `id`, and had voted in its term.
    pub(crate) async fn skip_to(&self, id: LogId) -> io::Result<()> {
        self.put(LAST_CLEARED, &LogIdRecord::from(id)).await?;
        let leader = id.committed_leader_id();
        let vote = Vote::new(leader.term, leader.node_id);
        self.put(VOTE, &VoteRecord::from(vote)).await
    }

    /// Returns the recovery epoch of the stored vote.
    pub(crate) fn epoch(&self) -> io::Result<RecoveryEpoch> {
        let term = self.vote()?.map_or(0, |vote| vote.leader_id.term);
        Ok(RecoveryEpoch::of_term(term))
    }

    /// Makes the log continue after `applied`, if it ends before it. Returns its last log id.
    pub(crate) async fn align_with(&self, applied: Option<LogId>) -> io::Result<Option<LogId>> {
        let last = self.last(self.purged()?)?;
        let Some(applied) = applied.filter(|applied| Some(*applied) > last) else {
            return Ok(last);
        };
        let through = self.base + applied.index + 1;
        self.durable(|done| self.store.truncate_after(self.group, through, done))
            .await?;
        self.put(PURGED, &LogIdRecord::from(applied)).await?;
        self.durable(|done| self.store.purge(self.group, through, done))
            .await?;
        Ok(Some(applied))
    }

    /// Persists a vote for `me` in a term after the stored vote's and after `last`.
    pub(crate) async fn begin_term(&self, me: NodeId, last: Option<LogId>) -> io::Result<LeaderId> {
        let voted = self.vote()?.map_or(0, |vote| vote.leader_id.term);
        let written = last.map_or(0, |id| id.committed_leader_id().term);
        let vote = Vote::new(voted.max(written) + 1, me);
        self.put(VOTE, &VoteRecord::from(vote)).await?;
        Ok(vote.leader_id)
    }

    /// Appends a membership entry, which takes effect without being committed.
    pub(crate) async fn append_membership(
        &self,
        id: LogId,
        membership: Membership,
    ) -> io::Result<()> {
        let entry = Entry::new(id, EntryPayload::Membership(membership));
        let stored = LogEntry {
            index: self.base + id.index + 1,
            bytes: encode_entry(&entry).map_err(Malformed::io)?,
        };
        self.durable(|done| self.store.append(self.group, vec![stored], done))
            .await
    }
}
