//! openraft's log and vote on the node's log store: the metadata group's as group 0, a shard's as group 1 + its number.
//!
//! openraft counts entries from 0, the log store from 1: entry `i` here is entry `base + i + 1` there. The base is 0 but where a
//! shard's log was cleared and begun anew, since the store never counts backwards. The vote, the id of the last purged entry and
//! the base are small records of the group. Order and durability are the log store's: votes are awaited, appends report through
//! their callback when they are on disk and are readable before.
//! Cost: entries are encoded once when appended and decoded when read; the store's tail cache makes reads of the newest cheap.

mod records;
mod storage;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use openraft::entry::RaftEntry;
use openraft::storage::RaftLogStorage;
use tokio::sync::oneshot;
use warren_model::{NodeId, ShardId};
use warren_storage::{LogEntry, LogStore, StorageError, StorageLocation};

use crate::editions::floors::RaftPosition;
use crate::entry::{LogIdRecord, Malformed, decode_entry, decode_log_id, encode_entry};
use crate::following::HeartbeatAcker;
use crate::raft::{Entry, EntryPayload, LeaderId, LogId, Membership};
use records::{BASE, CLEARED, LAST_CLEARED, PURGED, VOTE};

/// The metadata group's number in the log store. A shard's is one more than its own.
pub(crate) const METADATA: u64 = 0;

/// Decides, when what this node proposes as leader is about to be stored, whether it is still
/// wanted.
///
/// Nobody asks about entries that others send, those that this node once proposed among them: of
/// five voters two may have such an entry while another leader's takes its place here, and if one
/// of them leads next, it is committed and comes back.
pub(crate) trait AppendGate: Send + Sync + 'static {
    /// False: what this node proposes in this term is stored without its payload from now on.
    fn allows_term(&self, term: u64) -> bool;
}

/// The number of a shard's log.
pub(crate) fn group_of(shard: ShardId) -> u64 {
    u64::from(shard.0) + 1
}

/// Whether a shard's log has entries.
pub(crate) fn has_entries(store: &dyn LogStore, shard: ShardId) -> Result<bool, StorageError> {
    Ok(!store.bounds(group_of(shard))?.is_empty())
}

/// Whether a shard's log was about to be removed, and its state before it, when the node stopped.
pub(crate) fn is_being_cleared(store: &dyn LogStore, shard: ShardId) -> Result<bool, StorageError> {
    let through = store.get_record(group_of(shard), CLEARED)?;
    Ok(through.is_some_and(|through| !through.is_empty()))
}

/// A group's log.
#[derive(Clone)]
pub(crate) struct RaftLog {
    store: Arc<dyn LogStore>,
    group: u64,
    /// See the module.
    base: u64,
    /// Bytes of entries that are read, and so sent, at once.
    read_bytes_max: usize,
    gate: Option<Arc<dyn AppendGate>>,
    acker: Arc<HeartbeatAcker>,
    /// The store's entries up to this index are known to be durable.
    synced: Arc<AtomicU64>,
}

impl RaftLog {
    /// The metadata group's.
    pub(crate) fn new(store: Arc<dyn LogStore>, acker: Arc<HeartbeatAcker>) -> Self {
        Self {
            store,
            group: METADATA,
            base: 0,
            read_bytes_max: 4 << 20,
            gate: None,
            acker,
            synced: Arc::default(),
        }
    }

    /// A shard's. Large entries are read and sent one by one, so that none is copied into a batch.
    pub(crate) async fn open_shard(
        store: Arc<dyn LogStore>,
        shard: ShardId,
        gate: Arc<dyn AppendGate>,
        acker: Arc<HeartbeatAcker>,
    ) -> io::Result<Self> {
        let mut log = Self {
            store,
            group: group_of(shard),
            base: 0,
            read_bytes_max: 256 << 10,
            gate: Some(gate),
            acker,
            synced: Arc::default(),
        };
        if let Some(through) = log.number(CLEARED)? {
            log.finish_clearing(through).await?;
        }
        log.base = log.number(BASE)?.unwrap_or(0);
        Ok(log)
    }

    /// Any group's, whether that runs or not. Nothing must be written through it.
    pub(crate) fn open_read_only(
        store: Arc<dyn LogStore>,
        group: u64,
        acker: Arc<HeartbeatAcker>,
    ) -> io::Result<Self> {
        let mut log = Self::new(store, acker);
        log.group = group;
        log.base = log.number(BASE)?.unwrap_or(0);
        Ok(log)
    }

    /// How far vote and entries go. Entries that are being cleared away do not count.
    pub(crate) fn position(&self) -> io::Result<RaftPosition> {
        let vote = self.vote()?.map(|vote| vote.leader_id);
        let last = match self.number(CLEARED)? {
            Some(_) => None,
            None => self.last(self.purged()?)?,
        };
        Ok(RaftPosition {
            vote: vote.map_or((0, NodeId(0)), |vote| (vote.term, vote.node_id)),
            last: last.map(Into::into),
        })
    }

    /// The id of the last entry; that of the last purged one if there is none behind it.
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
                format!("its last entry, {} in the store, is missing", bounds.last),
            )
            .io());
        };
        let last = decode_log_id(last.index - self.base - 1, &last.bytes).map_err(Malformed::io)?;
        Ok(Some(last))
    }

    /// Whether nothing was ever stored here.
    pub(crate) fn is_pristine(&self) -> Result<bool, StorageError> {
        Ok(self.store.get_record(self.group, VOTE)?.is_none()
            && self.store.bounds(self.group)?.last == 0)
    }

    /// Writes the entry that a group begins with. It is the same on all founders, so that it matches whoever is elected.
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

    /// Writes down that all entries go, to be followed by [`Self::finish_clearing`] up to the index that this returns, if need be after a restart. The vote stays, and
    /// so does how far they went ([`Self::last_cleared`]): what was promised once is promised for ever.
    pub(crate) async fn begin_clearing(&self) -> io::Result<u64> {
        let last = self.clone().get_log_state().await?.last_log_id;
        if let Some(last_cleared) = last.max(self.last_cleared()?) {
            self.put(LAST_CLEARED, &LogIdRecord::from(last_cleared))
                .await?;
        }
        let last = self
            .store
            .bounds(self.group)
            .map_err(io::Error::other)?
            .last;
        self.put_number(CLEARED, Some(last)).await?;
        Ok(last)
    }

    /// Removes all entries, up to this index of the store.
    pub(crate) async fn finish_clearing(&self, through: u64) -> io::Result<()> {
        self.durable(|done| self.store.purge(self.group, through, done))
            .await?;
        self.put_number(PURGED, None).await?;
        self.put_number(BASE, Some(through)).await?;
        self.put_number(CLEARED, None).await
    }

    /// The payload of one entry, if the entry is there; empty if it has none.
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

    /// Waits until the entries up to this one, which were appended, are durable.
    pub(crate) async fn sync_through(&self, index: u64) -> io::Result<()> {
        if self.synced.load(Ordering::Acquire) > self.base + index {
            return Ok(());
        }
        self.sync().await
    }

    /// Waits until all that was written is durable.
    pub(crate) async fn sync(&self) -> io::Result<()> {
        self.durable(|done| self.store.append(self.group, Vec::new(), done))
            .await
    }

    /// Runs a writing call and waits until it is durable.
    async fn durable(&self, call: impl FnOnce(warren_storage::WriteCallback)) -> io::Result<()> {
        let (done, receiver) = oneshot::channel();
        call(Box::new(move |result| drop(done.send(result))));
        match receiver.await {
            Ok(result) => result.map_err(io::Error::other),
            Err(_) => Err(io::Error::other(StorageError::Closed)),
        }
    }
}
