//! openraft's log and vote storage, implemented on the node's log store. The metadata group uses
//! log 0, and shard `n` uses log `n + 1`.
//!
//! openraft numbers entries from 0 and the log store from 1, so Raft index `i` is store index
//! `base + i + 1`. The base is 0 unless a shard's log was cleared and restarted, since store
//! indexes never decrease. The vote, the last purged log id and the base are kept as small
//! per-group records.
//!
//! The log store provides ordering and durability. Vote writes are awaited. Appended entries are
//! readable immediately, and a callback reports when they are on disk.
//!
//! Cost: an entry is encoded once when appended and decoded on each read. The store's tail cache
//! makes reading recent entries cheap. openraft's other reads run on the blocking pool.

mod damage;
mod offline;
mod records;
mod storage;
#[cfg(test)]
mod tests;
pub(crate) mod verify;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use openraft::entry::RaftEntry;
use openraft::storage::RaftLogStorage;
use tokio::sync::{Semaphore, oneshot};
use warren_model::{NodeId, ShardId};
use warren_storage::{LogEntry, LogStore, StorageError, StorageLocation};

use super::leadership::election_gate::LastLogId;
use super::leadership::heartbeat_ack::HeartbeatAcker;
use crate::raft::blocking::BlockingPool;
use crate::raft::entry::{LogIdRecord, Malformed, decode_entry, decode_log_id, encode_entry};
use crate::raft::position::RaftPosition;
use crate::raft::{Entry, EntryPayload, LeaderId, LogId, Membership};
use damage::Workarounds;
pub(crate) use damage::{OpenFailure, ReplicationStall};
use records::{BASE, CLEARED, LAST_CLEARED, PURGED, VOTE};

/// The metadata group's log number in the log store.
pub(crate) const METADATA: u64 = 0;

/// Decides, just before an entry that this leader proposed is stored, whether its payload is still
/// wanted.
///
/// Entries received from other nodes are never checked, even if this node originally proposed them.
/// With five voters, two may hold such an entry while another leader overwrites it here. If one of
/// the two leads next, the entry is committed and must come back intact.
pub(crate) trait AppendGate: Send + Sync + 'static {
    /// Whether this node's proposals in `term` are stored in full. Once this is false, they are
    /// stored without their payloads.
    fn allows_term(&self, term: u64) -> bool;

    /// Whether the proposal with this sequence number is the next to be stored. It then counts as
    /// stored. Any other proposal is stored without its payload.
    fn take_if_next(&self, sequence: u64) -> bool;
}

/// Returns the number of a shard's log in the log store.
pub(crate) fn group_of(shard: ShardId) -> u64 {
    u64::from(shard.0) + 1
}

/// Whether a shard's log has entries.
pub(crate) fn has_entries(store: &dyn LogStore, shard: ShardId) -> Result<bool, StorageError> {
    Ok(!store.bounds(group_of(shard))?.is_empty())
}

/// Whether the node stopped while it was removing the shard's state and log.
pub(crate) fn is_being_cleared(store: &dyn LogStore, shard: ShardId) -> Result<bool, StorageError> {
    let through = store.get_record(group_of(shard), CLEARED)?;
    Ok(through.is_some_and(|through| !through.is_empty()))
}

/// One group's Raft log and vote.
#[derive(Clone)]
pub(crate) struct RaftLog {
    store: Arc<dyn LogStore>,
    group: u64,
    /// Offset of store indexes from Raft indexes; see the module documentation.
    base: u64,
    /// Maximum bytes per read, which also limits the size of an append.
    read_bytes_max: usize,
    gate: Option<Arc<dyn AppendGate>>,
    acker: Arc<HeartbeatAcker>,
    blocking: BlockingPool,
    /// The store's entries up to this index are known to be durable.
    synced: Arc<AtomicU64>,
    last_id: LastLogId,
    workarounds: Arc<Workarounds>,
    /// Limits the concurrent reads of committed entries from the disk. Shards share it.
    replay_reads: Arc<Semaphore>,
}

impl RaftLog {
    /// Returns the metadata group's log.
    pub(crate) fn new(
        store: Arc<dyn LogStore>,
        acker: Arc<HeartbeatAcker>,
        blocking: BlockingPool,
    ) -> Self {
        Self {
            store,
            group: METADATA,
            base: 0,
            read_bytes_max: 4 << 20,
            gate: None,
            acker,
            blocking,
            synced: Arc::default(),
            last_id: LastLogId::default(),
            workarounds: Arc::default(),
            replay_reads: Arc::new(Semaphore::new(1)),
        }
    }

    /// Opens a shard's log and finishes any interrupted clearing. The small read limit makes large
    /// entries travel one at a time, so they are not copied into a batch.
    pub(crate) async fn open_shard(
        store: Arc<dyn LogStore>,
        shard: ShardId,
        gate: Arc<dyn AppendGate>,
        acker: Arc<HeartbeatAcker>,
        blocking: BlockingPool,
        replay_reads: Arc<Semaphore>,
    ) -> io::Result<Self> {
        let mut log = Self {
            group: group_of(shard),
            read_bytes_max: 256 << 10,
            gate: Some(gate),
            replay_reads,
            ..Self::new(store, acker, blocking)
        };
        if let Some(through) = log.number(CLEARED)? {
            log.finish_clearing(through).await?;
        }
        log.base = log.number(BASE)?.unwrap_or(0);
        Ok(log)
    }

    /// Opens any group's log for reading, whether or not the group is running. The caller must not
    /// write through it.
    pub(crate) fn open_read_only(
        store: Arc<dyn LogStore>,
        group: u64,
        acker: Arc<HeartbeatAcker>,
        blocking: BlockingPool,
    ) -> io::Result<Self> {
        let mut log = Self::new(store, acker, blocking);
        log.group = group;
        log.base = log.number(BASE)?.unwrap_or(0);
        Ok(log)
    }

    /// Returns a handle to the id of the last entry, which is current once openraft has opened the
    /// log.
    pub(crate) fn last_id(&self) -> LastLogId {
        Arc::clone(&self.last_id)
    }

    /// Returns the number of this log in the log store.
    pub(crate) fn group(&self) -> u64 {
        self.group
    }

    /// Returns the vote and the last log id. Entries that are being cleared do not count.
    pub(crate) fn position(&self) -> io::Result<RaftPosition> {
        self.position_with(|| self.last(self.purged()?))
    }

    /// Like [`Self::position`], but unreadable entries at the end of the log do not count either.
    pub(crate) fn intact_position(&self) -> io::Result<RaftPosition> {
        self.position_with(|| {
            self.last(self.purged()?)
                .or_else(|_| self.last_intact_before(u64::MAX))
        })
    }

    fn position_with(
        &self,
        last: impl FnOnce() -> io::Result<Option<LogId>>,
    ) -> io::Result<RaftPosition> {
        let vote = self.vote()?.map(|vote| vote.leader_id);
        let last = match self.number(CLEARED)? {
            Some(_) => None,
            None => last()?,
        };
        Ok(RaftPosition {
            vote: vote.map_or((0, NodeId(0)), |vote| (vote.term, vote.node_id)),
            last: last.map(Into::into),
        })
    }

    /// Returns the id of the last entry, or `purged` if no entry follows it.
    fn last(&self, purged: Option<LogId>) -> io::Result<Option<LogId>> {
        let bounds = self.store.bounds(self.group).map_err(io::Error::other)?;
        let last_is_purged = purged.is_some_and(|id| bounds.last <= self.base + id.index + 1);
        if bounds.is_empty() || last_is_purged {
            return Ok(purged);
        }
        let last = self
            .store
            .read(self.group, bounds.last, bounds.last + 1, 1)
            .map_err(io::Error::other)?;
        let Some(last) = last.first() else {
            return Err(Malformed::new(
                "log",
                format!("last entry (store index {}) is missing", bounds.last),
            )
            .io());
        };
        let last = decode_log_id(last.index - self.base - 1, &last.bytes).map_err(Malformed::io)?;
        Ok(Some(last))
    }

    /// Whether nothing has ever been stored for this group.
    pub(crate) fn is_pristine(&self) -> Result<bool, StorageError> {
        Ok(self.store.get_record(self.group, VOTE)?.is_none()
            && self.store.bounds(self.group)?.last == 0)
    }

    /// Writes the group's initial membership entry. It is identical on all bootstrap members, so
    /// the logs match whichever is elected.
    pub(crate) async fn bootstrap(&self, membership: Membership) -> io::Result<()> {
        let no_leader = LeaderId {
            term: 0,
            node_id: NodeId(0),
        };
        let entry = Entry::new(
            LogId::new(no_leader, 0),
            EntryPayload::Membership(membership),
        );
        let stored = LogEntry {
            index: self.base + 1,
            bytes: encode_entry(&entry).map_err(Malformed::io)?,
        };
        self.durable(|done| self.store.append(self.group, vec![stored], done))
            .await
    }

    /// Records that this replica may have held the entries up to `last`.
    pub(crate) async fn raise_last_cleared(&self, last: Option<LogId>) -> io::Result<()> {
        match last.max(self.last_cleared()?) {
            Some(highest) => self.put(LAST_CLEARED, &LogIdRecord::from(highest)).await,
            None => Ok(()),
        }
    }

    /// Persists the intent to clear the log, and returns the store index to pass to
    /// [`Self::finish_clearing`]. If the node stops first, clearing is finished when the log is
    /// next opened.
    ///
    /// The vote and the last log id ([`Self::last_cleared`]) are kept, because other nodes may
    /// still rely on them.
    pub(crate) async fn begin_clearing(&self) -> io::Result<u64> {
        let last = match self.clone().get_log_state().await {
            Ok(state) => state.last_log_id,
            // The group has been running, so the id is known even if the entry is damaged.
            Err(error) => Some((*self.last_id.lock()).ok_or(error)?),
        };
        self.raise_last_cleared(last).await?;
        let last = self
            .store
            .bounds(self.group)
            .map_err(io::Error::other)?
            .last;
        self.put_number(CLEARED, Some(last)).await?;
        Ok(last)
    }

    /// Removes all entries up to store index `through`.
    pub(crate) async fn finish_clearing(&self, through: u64) -> io::Result<()> {
        self.durable(|done| self.store.purge(self.group, through, done))
            .await?;
        self.put_number(PURGED, None).await?;
        self.put_number(BASE, Some(through)).await?;
        self.put_number(CLEARED, None).await
    }

    /// Returns the payload of the entry at `index`, or `None` if the entry is not in the log. Blank
    /// and membership entries have an empty payload.
    pub(crate) fn payload(&self, index: u64) -> Result<Option<Bytes>, StorageError> {
        let at = self.base + index + 1;
        let stored = self.store.read(self.group, at, at + 1, 1)?;
        let Some(stored) = stored.first() else {
            return Ok(None);
        };
        let malformed = |error: Malformed| StorageError::Corrupt {
            detail: error.to_string(),
            location: StorageLocation::LogEntry {
                group: self.group,
                index: at,
            },
        };
        match decode_entry(index, &stored.bytes)
            .map_err(malformed)?
            .payload
        {
            EntryPayload::Normal(payload) => Ok(Some(payload.into_bytes())),
            EntryPayload::Blank | EntryPayload::Membership(_) => Ok(Some(Bytes::new())),
        }
    }

    /// Waits until the appended entries up to `index` are durable.
    pub(crate) async fn sync_through(&self, index: u64) -> io::Result<()> {
        if self.synced.load(Ordering::Acquire) > self.base + index {
            return Ok(());
        }
        self.sync().await
    }

    /// Waits until all earlier writes are durable.
    pub(crate) async fn sync(&self) -> io::Result<()> {
        self.durable(|done| self.store.append(self.group, Vec::new(), done))
            .await
    }

    /// Starts a write and waits until it is durable.
    async fn durable(&self, call: impl FnOnce(warren_storage::WriteCallback)) -> io::Result<()> {
        let (done, receiver) = oneshot::channel();
        call(Box::new(move |result| drop(done.send(result))));
        match receiver.await {
            Ok(result) => result.map_err(io::Error::other),
            Err(_) => Err(io::Error::other(StorageError::Closed)),
        }
    }
}
