//! The metadata group's state machine, driven by openraft: the routing table in memory, mirrored to
//! the node's state store.
//!
//! An entry's table changes, history, deduplication records and log id are stored in one atomic write,
//! which may cover several entries. The mirror may lag and need not be synced, because the synced
//! log replays anything missing. A snapshot writes the pending changes and syncs, and only entries
//! covered by a snapshot are purged from the log. A restart therefore syncs, loads the state, and
//! lets the group replay the rest. Changes of users and addresses are synced at once; see [`access_sync`].
//!
//! The store is written on the blocking pool. Entries are applied meanwhile, so a stalled store
//! delays neither heartbeats nor changes, until `BACKLOG_MAX` changes are waiting for it, or fewer
//! large ones. Large entries are applied there too; see [`entries`].
//!
//! Keys in [`Space::Table`]:
//! ```text
//! 'a' ..     proposal results (see `Dedup`)
//! 'd'        the checksum of all other records (see `checksum`)
//! 'g'        the marker of an unfinished installation of a snapshot (see `install`)
//! 'h' id [n] part n (4) of the history block that starts at this change (8); see `changes`
//! 'i'        version (1) archived [`LogIdRecord`]: the last applied entry
//! 'm'        version (1) archived [`MembershipRecord`]: the last applied membership
//! 'p' ..     proposers (see `Dedup`)
//! 't' key    a routing table record, as encoded by the `routing` crate
//! ```
//! Applying an entry updates the table and its version, then the mirror, and then calls the hooks,
//! the entry's responder and the observer of the applied index, in that order.

mod access_sync;
mod changes;
pub(crate) mod checksum;
mod digest_history;
mod entries;
pub(super) mod install;
pub(crate) mod offline;
mod pending_writes;
mod table_copy;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine, Snapshot};
use openraft::{OptionalSend, RaftSnapshotBuilder};
use parking_lot::Mutex;
use warren_model::{FeatureLevel, Incarnation, NodeId};
use warren_routing::changes::ChangeLog;
use warren_routing::{NodeRecord, Table, TableLoader};
use warren_storage::{Space, StateStore, StorageError};

use crate::metadata::MetadataHooks;
use crate::metadata::config::{Config, OpenError};
use crate::metadata::dedup::Dedup;
use crate::metadata::log_size::EntrySizes;
use crate::metadata::shared_table::SharedTable;
use crate::raft::blocking::BlockingPool;
use crate::raft::entry::{
    LogIdRecord, Malformed, MembershipRecord, decode_versioned, encode_versioned,
};
use crate::raft::log::RaftLog;
use crate::raft::snapshot_data::SnapshotData;
use crate::raft::{LogId, SnapshotMeta, StoredMembership, TypeConfig};
use crate::recovery::StateSample;
use checksum::RecordVerifier;
use digest_history::DigestHistory;
use pending_writes::{PendingWrites, WriteBatch};

/// Number of pending changes that triggers a write to the state store.
const CHANGES_MAX: usize = 512;
/// Number of pending changes at which applying waits for the state store.
const BACKLOG_MAX: usize = 1 << 17;
/// Sorts before `CHANGES`, so that a scan finds the marker before the blocks that it hides.
const STAGED: u8 = b'g';
const CHANGES: u8 = b'h';
const LOG_ID: u8 = b'i';
const MEMBERSHIP: u8 = b'm';
const TABLE: u8 = b't';

/// Callback that receives the last applied log id and whether this node is then in service. Called
/// after the hooks, once per batch of entries.
pub(crate) type AppliedObserver = Arc<dyn Fn(LogId, bool) + Send + Sync>;

/// The metadata group's state machine. Clones share their state.
#[derive(Clone)]
pub(crate) struct MetadataMachine {
    me: NodeId,
    /// The incarnation with which this process started.
    incarnation: Incarnation,
    /// The highest feature level that this node can decode.
    max_level: FeatureLevel,
    /// See [`Config::entry_records_max`].
    pub(super) entry_records_max: usize,
    table: Arc<SharedTable>,
    mirror: Arc<Mirror>,
    access_sync: Arc<access_sync::AccessSync>,
    entry_sizes: Arc<EntrySizes>,
    /// The source of the payloads that openraft has not read. Offline tools pass whole entries.
    pub(super) log: Option<RaftLog>,
    blocking: BlockingPool,
    hooks: Arc<dyn MetadataHooks>,
    observer: AppliedObserver,
    position: Arc<Mutex<AppliedState>>,
}

/// The copy of the applied state in the state store.
struct Mirror {
    store: Arc<dyn StateStore>,
    /// The first failure. No write may follow it, because the failed changes would be missing.
    ///
    /// The lock is held throughout a write, which keeps writes in order. Only the blocking pool may
    /// take it, and before `MetadataMachine::position`.
    failure: Mutex<Option<StorageError>>,
    /// Whether a background write is running.
    is_busy: AtomicBool,
    has_failed: AtomicBool,
    /// Whether the store has the cluster id, or a sync for it has been started.
    has_cluster: AtomicBool,
    /// Limits the queries of the routing history.
    readers: Arc<tokio::sync::Semaphore>,
}

/// The applied state other than the table.
#[derive(Default)]
struct AppliedState {
    applied: Option<LogId>,
    membership: StoredMembership,
    dedup: Dedup,
    digests: DigestHistory,
    history: ChangeLog,
    /// Changes not yet written to the state store, excluding the log id and the history.
    pending: PendingWrites,
    /// The last applied entry whose changes have been passed to the state store.
    written: Option<LogId>,
}

/// The group's state as loaded from the state store or a snapshot.
struct RestoredState {
    table: Table,
    position: AppliedState,
}

/// Returns whether the stored routing table has a cluster id. If so, the node will never propose
/// [`Config::first_commands`]. Other records prove nothing, because the group stores some before it
/// has an id.
pub fn has_stored_cluster(state: &dyn StateStore) -> Result<bool, StorageError> {
    let key = [vec![TABLE], Table::cluster_record_key()].concat();
    Ok(state.get(Space::Table, &key)?.is_some())
}

impl MetadataMachine {
    /// Loads the state machine and its table from the state store.
    pub(crate) fn open(
        me: NodeId,
        incarnation: Incarnation,
        max_level: FeatureLevel,
        (state, blocking): (Arc<dyn StateStore>, BlockingPool),
        hooks: Arc<dyn MetadataHooks>,
        observer: AppliedObserver,
    ) -> Result<Self, OpenError> {
        // After a process crash, unsynced writes may be visible without being durable.
        state.sync()?;
        let restored = restore(
            state
                .scan(Space::Table)?
                .map(|record| record.map_err(OpenError::from)),
        )?;
        let access_sync = Arc::new(access_sync::AccessSync::new(&restored.table));
        let has_cluster = AtomicBool::new(restored.table.cluster().is_some());
        Ok(Self {
            me,
            incarnation,
            max_level,
            entry_records_max: Config::ENTRY_RECORDS_MAX,
            table: Arc::new(SharedTable::new(restored.table)),
            mirror: Arc::new(Mirror {
                store: state,
                failure: Mutex::default(),
                is_busy: AtomicBool::new(false),
                has_failed: AtomicBool::new(false),
                has_cluster,
                readers: Arc::new(tokio::sync::Semaphore::new(changes::READERS_MAX)),
            }),
            access_sync,
            entry_sizes: Arc::default(),
            log: None,
            blocking,
            hooks,
            observer,
            position: Arc::new(Mutex::new(restored.position)),
        })
    }

    pub(crate) fn table(&self) -> &Arc<SharedTable> {
        &self.table
    }

    pub(super) fn entry_sizes(&self) -> &EntrySizes {
        &self.entry_sizes
    }

    pub(crate) fn hooks(&self) -> &dyn MetadataHooks {
        &*self.hooks
    }

    /// Writes pending changes, so that the next start has less to replay.
    pub(crate) async fn flush(&self) -> io::Result<()> {
        self.with_current_store(|_| Ok(())).await
    }

    /// On the blocking pool, writes the pending changes and calls `then` before any later write.
    async fn with_current_store<T: Send + 'static>(
        &self,
        then: impl FnOnce(&dyn StateStore) -> Result<T, StorageError> + Send + 'static,
    ) -> io::Result<T> {
        let (mirror, position) = (Arc::clone(&self.mirror), Arc::clone(&self.position));
        let write = move || {
            let mut failure = mirror.failure.lock();
            if let Some(error) = &*failure {
                return Err(io::Error::other(error.clone()));
            }
            let writes = position.lock().take_writes().map_err(Malformed::io)?;
            let written = writes.map_or(Ok(()), |writes| writes.write(&*mirror.store));
            written
                .and_then(|()| then(&*mirror.store))
                .map_err(|error| {
                    *failure = Some(error.clone());
                    mirror.has_failed.store(true, Ordering::Release);
                    io::Error::other(error)
                })
        };
        self.blocking.run(write).await.map_err(io::Error::other)?
    }

    /// Starts a background write if enough changes are pending. Waits only if the store is too far
    /// behind, or to report its failure.
    async fn write_if_due(&self) -> io::Result<()> {
        let pending = self.position.lock().pending.backlog();
        if pending >= BACKLOG_MAX || self.mirror.has_failed.load(Ordering::Acquire) {
            return self.flush().await;
        }
        if pending >= CHANGES_MAX && !self.mirror.is_busy.swap(true, Ordering::AcqRel) {
            let machine = self.clone();
            drop(tokio::spawn(async move {
                if let Err(error) = machine.flush().await {
                    tracing::debug!(%error, "failed to write the applied state; the next entry stops the group");
                }
                machine.mirror.is_busy.store(false, Ordering::Release);
            }));
        }
        Ok(())
    }

    /// Starts a sync when the table first has a cluster id. A node needs that id for its hello
    /// before it replays its log, or it would link to members of any cluster.
    fn persist_cluster_id(&self) {
        let has_cluster = &self.mirror.has_cluster;
        if has_cluster.load(Ordering::Acquire) || self.table.read().cluster().is_none() {
            return;
        }
        has_cluster.store(true, Ordering::Release);
        let machine = self.clone();
        drop(tokio::spawn(async move {
            if let Err(error) = machine.with_current_store(|store| store.sync()).await {
                tracing::debug!(%error, "failed to persist the cluster id; the next entry stops the group");
            }
        }));
    }

    /// Returns the last applied membership.
    pub(crate) fn membership(&self) -> crate::raft::Membership {
        self.position.lock().membership.membership().clone()
    }

    /// Returns the id of the last applied entry.
    pub(crate) fn applied(&self) -> Option<LogId> {
        self.position.lock().applied
    }

    /// Returns the table's digest after the last applied entry.
    pub(crate) fn newest_digest(&self) -> Option<StateSample> {
        self.position.lock().digests.newest()
    }

    /// Returns the table's digest after the entry at `index`, if that was applied recently.
    pub(crate) fn digest_at(&self, index: u64) -> Option<StateSample> {
        self.position.lock().digests.at(index)
    }

    /// Whether the cluster is bootstrapped at a served level, and lists this process as up. Until then
    /// there are no users to log in, and this node's queues have no location.
    ///
    /// An earlier incarnation that is still listed as up does not count. A renewed incarnation
    /// does, since it is higher.
    pub(crate) fn in_service(&self) -> bool {
        let table = self.table.read();
        let is_up = |record: &NodeRecord| record.up && record.incarnation >= self.incarnation;
        table.cluster().is_some()
            && self.table.has_served_level()
            && table.node(self.me).is_some_and(is_up)
    }

    fn observe(&self, id: LogId) {
        (self.observer)(id, self.in_service());
    }

    /// Reports the last applied entry to the observer, once its changes of access are durable.
    async fn observe_applied(&self) {
        self.persist_cluster_id();
        self.sync_access_changes().await;
        if let Some(id) = self.applied() {
            self.observe(id);
        }
    }
}

impl AppliedState {
    /// Takes the pending changes and the applied log id, for one atomic write.
    fn take_writes(&mut self) -> Result<Option<WriteBatch>, Malformed> {
        let Some(id) = self.applied.filter(|_| self.applied != self.written) else {
            return Ok(None);
        };
        self.pending
            .set(vec![LOG_ID], Some(archive_log_id(id)?.into()));
        for (key, part) in changes::take_writes(&mut self.history) {
            self.pending.set(key, part);
        }
        self.written = Some(id);
        Ok(Some(self.pending.take()))
    }

    fn meta(&self) -> SnapshotMeta {
        SnapshotMeta {
            last_log_id: self.applied,
            last_membership: self.membership.clone(),
        }
    }
}

fn archive_log_id(id: LogId) -> Result<Vec<u8>, Malformed> {
    encode_versioned(&LogIdRecord::from(id), "log id")
}

fn archive_membership(record: &MembershipRecord) -> Result<Vec<u8>, Malformed> {
    encode_versioned(record, "membership")
}

/// Verifies stored records, and rebuilds the table and the applied state from them.
fn restore(
    records: impl Iterator<Item = Result<(Bytes, Bytes), OpenError>>,
) -> Result<RestoredState, OpenError> {
    let mut position = AppliedState::default();
    let mut table = TableLoader::default();
    let mut verifier = RecordVerifier::default();
    let (mut history, mut first_staged) = (changes::HistoryLoader::default(), None);
    for record in records {
        let (key, value) = record?;
        verifier.add(&key, &value)?;
        // The blocks of an unfinished installation are discarded before the first write.
        let is_staged = |first: &Bytes| key.first() == Some(&CHANGES) && key >= *first;
        if key.first() == Some(&STAGED) {
            first_staged = Some(value);
            continue;
        } else if key == checksum::KEY || first_staged.as_ref().is_some_and(is_staged) {
            continue;
        }
        position.pending.add_stored(&key, &value);
        match key.first() {
            Some(&LOG_ID) => {
                let id: LogIdRecord = decode_versioned(&value, "log id")?;
                position.applied = Some(id.into());
            }
            Some(&MEMBERSHIP) => {
                let record: MembershipRecord = decode_versioned(&value, "membership")?;
                position.membership = record.into_stored()?;
            }
            Some(&CHANGES) => history.add(&key, &value),
            Some(&TABLE) => table.add(&key[1..], &value),
            Some(_) if Dedup::is_key(&key) => position.dedup.restore(&key, &value)?,
            Some(_) | None => {
                return Err(Malformed::new("applied state", format!("unknown key {key:?}")).into());
            }
        }
    }
    verifier.check_sum()?;
    position.history = history.finish()?;
    position.written = position.applied;
    let index = position.applied.map_or(0, |id| id.index);
    let table = table
        .finish(index)
        .map_err(|e| OpenError::Table(e.to_string()))?;
    verifier.check_presence(table.level())?;
    if let Some(id) = position.applied {
        position
            .digests
            .record(id, &table, position.history.newest());
    }
    Ok(RestoredState { table, position })
}

impl RaftStateMachine<TypeConfig> for MetadataMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let position = self.position.lock();
        Ok((position.applied, position.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let (mut has_applied, mut chunk) = (false, Vec::new().into_iter());
        while let Some((mut entry, responder)) = entries.try_next().await? {
            if let Some(log) = &self.log {
                entry = log.load(entry, &mut chunk).await?;
            }
            if has_applied {
                // A node that catches up applies many entries, and must send its heartbeats meanwhile.
                tokio::task::yield_now().await;
            }
            let results = self
                .apply_entry(entry.log_id, entry.payload, has_applied)
                .await?;
            if let Some(responder) = responder {
                self.sync_access_changes().await;
                responder.send(results);
            }
            has_applied = true;
            self.write_if_due().await?;
        }
        if has_applied {
            self.observe_applied().await;
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder {
            machine: self.clone(),
            meta: self.position.lock().meta(),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> Result<(), io::Error> {
        let SnapshotData::Received(received) = snapshot else {
            return Ok(());
        };
        let decoded = self
            .blocking
            .run(move || (restore(received.records.iter().cloned().map(Ok)), received));
        let (restored, received) = decoded.await.map_err(io::Error::other)?;
        let mut restored = restored.map_err(io::Error::other)?;
        restored.position.digests.mark_received();
        if restored.position.applied != meta.last_log_id {
            let reason = format!(
                "contents end at {:?}, expected {:?}",
                restored.position.applied, meta.last_log_id
            );
            return Err(Malformed::new("snapshot", reason).io());
        }
        self.store_snapshot(received).await?;
        *self.position.lock() = restored.position;
        // The next move is compared with the snapshot's addresses, which are now the stored ones.
        self.access_sync.update_addresses(&restored.table);
        let (index, is_sweeping) = (restored.table.index(), restored.table.has_hidden_objects());
        tracing::info!(
            index,
            is_sweeping,
            "received a snapshot of the routing table"
        );
        self.hooks.replacing(&restored.table);
        let replaced = self.table.replace(restored.table);
        if let Some(id) = meta.last_log_id {
            self.hooks.replaced(id.index);
            self.observe(id);
        }
        // Freeing a large table would delay the heartbeats.
        let freed = self.blocking.run(move || drop(replaced));
        freed.await.map_err(io::Error::other)
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<crate::raft::Snapshot<SnapshotData>>, io::Error> {
        // The scan matches `meta`, because openraft applies no entry during this call.
        let meta = self.position.lock().meta();
        if meta.last_log_id.is_none() {
            return Ok(None);
        }
        let scan = self
            .with_current_store(|store| store.scan(Space::Table))
            .await?;
        Ok(Some(Snapshot {
            meta,
            snapshot: SnapshotData::Scan(scan),
        }))
    }
}

/// Builds a snapshot by syncing the state that was applied when the builder was created.
pub(crate) struct SnapshotBuilder {
    machine: MetadataMachine,
    meta: SnapshotMeta,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<crate::raft::Snapshot<SnapshotData>, io::Error> {
        self.machine
            .with_current_store(|store| store.sync())
            .await?;
        Ok(Snapshot {
            meta: self.meta.clone(),
            snapshot: SnapshotData::Durable,
        })
    }
}
