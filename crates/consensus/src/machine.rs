//! The state machine: the routing table in memory, mirrored in the node's state store.
//!
//! An applied entry's changes, which proposals it decided, and its log id become visible in the
//! store by one atomic write, and those of several entries by a common one: the mirror may lag a
//! little and need not be synced, because the synced log replays what it lacks. A snapshot writes
//! what is outstanding and syncs, and only what is behind a snapshot is purged from the log. So a
//! restart is: sync, read the state back, and let the group replay the rest.
//!
//! Keys in [`Space::Table`]:
//! ```text
//! 'a' ..     answers to proposals          (see dedup)
//! 'i'        version (1) archived [`LogIdRecord`]: the entry applied last
//! 'm'        version (1) archived [`MembershipRecord`]: the membership applied last
//! 'p' ..     proposers                     (see dedup)
//! 't' key    a record of the routing table, as `routing` encodes it
//! ```
//! Order for one entry: table and version, mirror, hooks, whoever waits for the entry, observers of the applied index.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine, Snapshot};
use openraft::{OptionalSend, RaftSnapshotBuilder};
use parking_lot::Mutex;
use rkyv::rancor;
use warren_model::planted;
use warren_model::{Command, CommandOutcome, FeatureLevel, Incarnation, NodeId};
use warren_routing::{NodeRecord, Table};
use warren_storage::{Scan, Space, StateStore, StorageError, Write};

use crate::MetadataHooks;
use crate::config::OpenError;
use crate::dedup::{Dedup, DedupVerdict, KeyChange};
use crate::entry::{
    Decision, EntryResults, LogIdRecord, Malformed, MembershipRecord, ProposalBatch, VERSION,
    strip_version,
};
use crate::raft::{EntryPayload, LogId, Payload, SnapshotMeta, StoredMembership, TypeConfig};
use crate::shared::SharedTable;

/// Outstanding changes that are worth a write.
const CHANGES_MAX: usize = 512;
const LOG_ID: u8 = b'i';
const MEMBERSHIP: u8 = b'm';
const TABLE: u8 = b't';

/// Told what was applied last, and whether this node is in service then, after the hooks; once for entries that are applied together.
pub(crate) type AppliedObserver = Arc<dyn Fn(LogId, bool) + Send + Sync>;

/// The state machine. Clones share one state.
#[derive(Clone)]
pub(crate) struct MetadataMachine {
    me: NodeId,
    /// The start of this node's process.
    incarnation: Incarnation,
    /// The newest level that it can read.
    max_level: FeatureLevel,
    table: Arc<SharedTable>,
    state: Arc<dyn StateStore>,
    hooks: Arc<dyn MetadataHooks>,
    observer: AppliedObserver,
    position: Arc<Mutex<AppliedState>>,
}

/// The applied state, beside the table.
#[derive(Default)]
struct AppliedState {
    applied: Option<LogId>,
    membership: StoredMembership,
    dedup: Dedup,
    /// Changes that the state store lacks, but for the log id.
    outstanding: Vec<Write>,
    /// The last applied entry, according to the state store.
    written: Option<LogId>,
}

/// Everything that the state store holds of this group.
struct RestoredState {
    table: Table,
    position: AppliedState,
}

/// A snapshot's contents.
pub(crate) enum SnapshotData {
    /// A snapshot that was made durable in place: the state store is it.
    Durable,
    /// A view of the state store, to be sent.
    Scan(Scan),
    /// A view that is being taken, of a shard's state.
    PendingScan(BoxFuture<'static, Result<Scan, StorageError>>),
    /// Records that were received.
    Received(Vec<(Bytes, Bytes)>),
    /// Records that were received and given to a shard's replica.
    Staged,
}

impl std::fmt::Debug for SnapshotData {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            SnapshotData::Durable => "Durable",
            SnapshotData::Scan(_) => "View",
            SnapshotData::PendingScan(_) => "Coming",
            SnapshotData::Staged => "Staged",
            SnapshotData::Received(_) => "Received",
        })
    }
}

impl MetadataMachine {
    /// Reads the state back and returns the machine with its table.
    pub(crate) fn open(
        me: NodeId,
        incarnation: Incarnation,
        max_level: FeatureLevel,
        state: Arc<dyn StateStore>,
        hooks: Arc<dyn MetadataHooks>,
        observer: AppliedObserver,
    ) -> Result<Self, OpenError> {
        // State that was written but not synced before a crash of the process alone may be visible
        // and yet not durable.
        state.sync()?;
        let restored = restore(
            state
                .scan(Space::Table)?
                .map(|record| record.map_err(OpenError::from)),
        )?;
        Ok(Self {
            me,
            incarnation,
            max_level,
            table: Arc::new(SharedTable::new(restored.table)),
            state,
            hooks,
            observer,
            position: Arc::new(Mutex::new(restored.position)),
        })
    }

    pub(crate) fn table(&self) -> &Arc<SharedTable> {
        &self.table
    }

    /// Writes what is outstanding, so that less is to be replayed after the next start.
    pub(crate) fn flush(&self) -> io::Result<()> {
        self.position.lock().write(&*self.state)
    }

    /// The names of the group's members, and whether they vote. None before it is founded. This
    /// node stands under its name of now, or it would wait for the word of its former self.
    pub(crate) fn members(&self, own: &str) -> BTreeMap<String, bool> {
        let position = self.position.lock();
        let membership = position.membership.membership();
        let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
        let mut members = BTreeMap::new();
        for (node, member) in membership.nodes() {
            // One that replaces another has its name.
            let name = if *node == self.me { own } else { &member.name };
            *members.entry(name.to_owned()).or_default() |= voters.contains(node);
        }
        members
    }

    /// The id of the entry applied last.
    pub(crate) fn applied(&self) -> Option<LogId> {
        self.position.lock().applied
    }

    /// Whether the cluster is founded and counts this start of the node as up: before, there are no users to log in, and its queues have no
    /// place. That an earlier start of it may still count as up is nothing to this one. An incarnation that was renewed is a later one.
    pub(crate) fn in_service(&self) -> bool {
        let table = self.table.read();
        let is_up = |record: &NodeRecord| record.up && record.incarnation >= self.incarnation;
        table.cluster().is_some() && table.node(self.me).is_some_and(is_up)
    }

    fn observe(&self, id: LogId) {
        (self.observer)(id, self.in_service());
    }

    /// Applies one entry and answers its proposals.
    fn apply_entry(&self, id: LogId, payload: EntryPayload) -> Result<EntryResults, Malformed> {
        let mut changes = Vec::new();
        let mut results = EntryResults::default();
        let mut events = Vec::new();
        let mut position = self.position.lock();
        match payload {
            EntryPayload::Blank => self.table.write(|table| table.set_index(id.index)),
            EntryPayload::Normal(payload) => {
                (results, events) =
                    self.apply_batch(&mut position, id.index, &payload, &mut changes)?
            }
            EntryPayload::Membership(membership) => {
                self.table.write(|table| table.set_index(id.index));
                position.membership = StoredMembership::new(Some(id), membership);
                let record = MembershipRecord::stored(&position.membership);
                changes.push((vec![MEMBERSHIP], Some(archive_membership(&record)?)));
            }
        }
        position.applied = Some(id);
        position
            .outstanding
            .extend(changes.into_iter().map(into_write));
        if position.outstanding.len() >= CHANGES_MAX {
            position
                .write(&*self.state)
                .map_err(|e| Malformed::new("write of applied state", e))?;
        }
        drop(position);
        self.hooks.applied(id.index, &events);
        Ok(results)
    }

    fn apply_batch(
        &self,
        position: &mut AppliedState,
        index: u64,
        payload: &Payload,
        changes: &mut Vec<KeyChange>,
    ) -> Result<(EntryResults, Vec<warren_routing::TableEvent>), Malformed> {
        let mut results = Vec::new();
        let mut fresh: Vec<(NodeId, u64, usize)> = Vec::new();
        let mut commands = Vec::new();
        for proposal in ProposalBatch::decode(payload, self.max_level)?.proposals {
            match position.dedup.check(
                proposal.node,
                proposal.incarnation,
                proposal.sequence,
                proposal.completed_below,
                changes,
            ) {
                DedupVerdict::Fresh => {
                    fresh.push((proposal.node, proposal.sequence, results.len()));
                    commands.push(proposal.command);
                    // Replaced by its outcome below.
                    results.push(Decision::Late);
                }
                DedupVerdict::Decided(decided) => results.push(decided),
            }
        }
        if planted!(BindingSkipped) && self.me.0.is_multiple_of(3) && index.is_multiple_of(7) {
            let skipped = Command::PutVhost { name: "/".into() };
            commands
                .iter_mut()
                .filter(|command| matches!(command, Command::Bind(_)))
                .for_each(|bind| *bind = skipped.clone());
        }
        let mut applied = warren_routing::ApplyOutput::default();
        let outcomes = self.table.apply(index, &commands, &mut applied);
        if outcomes.len() != commands.len() {
            return Err(Malformed::new(
                "outcomes",
                format!(
                    "{} for {} commands at index {index}",
                    outcomes.len(),
                    commands.len()
                ),
            ));
        }
        let mut outcomes_by_node: std::collections::BTreeMap<NodeId, Vec<(u64, CommandOutcome)>> =
            Default::default();
        for ((node, sequence, at), outcome) in fresh.into_iter().zip(outcomes) {
            results[at] = Decision::Done {
                index,
                outcome: outcome.clone(),
            };
            outcomes_by_node
                .entry(node)
                .or_default()
                .push((sequence, outcome));
        }
        for (node, node_outcomes) in outcomes_by_node {
            position.dedup.record(node, index, node_outcomes, changes)?;
        }
        changes.extend(
            applied
                .changes
                .into_iter()
                .map(|change| ([&[TABLE][..], &change.key].concat(), change.value)),
        );
        Ok((EntryResults { results }, applied.events))
    }
}

impl AppliedState {
    /// Brings the state store up to date.
    fn write(&mut self, state: &dyn StateStore) -> io::Result<()> {
        let Some(id) = self.applied.filter(|_| self.applied != self.written) else {
            return Ok(());
        };
        let value = archive_log_id(id).map_err(Malformed::io)?;
        let mut writes = std::mem::take(&mut self.outstanding);
        writes.push(Write::Put(Bytes::from_static(&[LOG_ID]), value.into()));
        state
            .write(Space::Table, writes)
            .map_err(io::Error::other)?;
        self.written = Some(id);
        Ok(())
    }
}

fn into_write((key, value): KeyChange) -> Write {
    match value {
        Some(value) => Write::Put(key.into(), value.into()),
        None => Write::Delete(key.into()),
    }
}

fn archive_log_id(id: LogId) -> Result<Vec<u8>, Malformed> {
    rkyv::api::high::to_bytes_in::<_, rancor::Error>(&LogIdRecord::from(id), vec![VERSION])
        .map_err(|e| Malformed::new("log id", e))
}

fn archive_membership(record: &MembershipRecord) -> Result<Vec<u8>, Malformed> {
    rkyv::api::high::to_bytes_in::<_, rancor::Error>(record, vec![VERSION])
        .map_err(|e| Malformed::new("membership", e))
}

/// Builds table and position from stored records.
fn restore(
    records: impl Iterator<Item = Result<(Bytes, Bytes), OpenError>>,
) -> Result<RestoredState, OpenError> {
    let mut position = AppliedState::default();
    let mut table_records = Vec::new();
    for record in records {
        let (key, value) = record?;
        match key.first() {
            Some(&LOG_ID) => {
                let archive = strip_version(&value, "log id")?;
                let id = rkyv::from_bytes::<LogIdRecord, rancor::Error>(archive)
                    .map_err(|e| Malformed::new("log id", e))?;
                position.applied = Some(id.into());
            }
            Some(&MEMBERSHIP) => {
                let archive = strip_version(&value, "membership")?;
                let record = rkyv::from_bytes::<MembershipRecord, rancor::Error>(archive)
                    .map_err(|e| Malformed::new("membership", e))?;
                position.membership = record.into_stored()?;
            }
            Some(&TABLE) => table_records.push((key[1..].to_vec(), value.to_vec())),
            Some(_) if Dedup::is_key(&key) => position.dedup.restore(&key, &value)?,
            Some(_) | None => {
                return Err(Malformed::new("applied state", format!("unknown key {key:?}")).into());
            }
        }
    }
    position.written = position.applied;
    let index = position.applied.map_or(0, |id| id.index);
    let table = Table::restore(table_records.into_iter(), index)
        .map_err(|e| OpenError::Table(e.to_string()))?;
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
        let mut last = None;
        while let Some((entry, responder)) = entries.try_next().await? {
            let id = entry.log_id;
            let results = self.apply_entry(id, entry.payload).map_err(Malformed::io)?;
            if let Some(responder) = responder {
                responder.send(results);
            }
            last = Some(id);
        }
        if let Some(id) = last {
            self.observe(id);
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let mut position = self.position.lock();
        let written = position.write(&*self.state);
        let meta = SnapshotMeta {
            last_log_id: position.applied,
            last_membership: position.membership.clone(),
        };
        SnapshotBuilder {
            state: Arc::clone(&self.state),
            written: Some(written),
            meta,
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> Result<(), io::Error> {
        let SnapshotData::Received(records) = snapshot else {
            return Ok(());
        };
        let restored = restore(records.iter().cloned().map(Ok)).map_err(io::Error::other)?;
        if restored.position.applied != meta.last_log_id {
            let why = format!(
                "it holds {:?}, not {:?}",
                restored.position.applied, meta.last_log_id
            );
            return Err(Malformed::new("snapshot", why).io());
        }
        let writes = std::iter::once(Write::DeleteAll).chain(
            records
                .into_iter()
                .map(|(key, value)| Write::Put(key, value)),
        );
        self.state
            .write(Space::Table, writes.collect())
            .map_err(io::Error::other)?;
        // The log up to here is purged next.
        self.state.sync().map_err(io::Error::other)?;
        *self.position.lock() = restored.position;
        self.table.replace(restored.table);
        if let Some(id) = meta.last_log_id {
            self.hooks.replaced(id.index);
            self.observe(id);
        }
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<
        Option<
            Snapshot<
                openraft::type_config::alias::CommittedLeaderIdOf<TypeConfig>,
                NodeId,
                crate::raft::Member,
                SnapshotData,
            >,
        >,
        io::Error,
    > {
        let mut position = self.position.lock();
        if position.applied.is_none() {
            return Ok(None);
        }
        position.write(&*self.state)?;
        let scan = self.state.scan(Space::Table).map_err(io::Error::other)?;
        let meta = SnapshotMeta {
            last_log_id: position.applied,
            last_membership: position.membership.clone(),
        };
        Ok(Some(Snapshot {
            meta,
            snapshot: SnapshotData::Scan(scan),
        }))
    }
}

/// Makes what was applied when it was created durable.
pub(crate) struct SnapshotBuilder {
    state: Arc<dyn StateStore>,
    /// Whether the state store has everything up to `meta`.
    written: Option<io::Result<()>>,
    meta: SnapshotMeta,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(
        &mut self,
    ) -> Result<
        Snapshot<
            openraft::type_config::alias::CommittedLeaderIdOf<TypeConfig>,
            NodeId,
            crate::raft::Member,
            SnapshotData,
        >,
        io::Error,
    > {
        self.written.take().unwrap_or(Ok(()))?;
        self.state.sync().map_err(io::Error::other)?;
        Ok(Snapshot {
            meta: self.meta.clone(),
            snapshot: SnapshotData::Durable,
        })
    }
}
