//! The receiver's side of a snapshot transfer: what the replica keeps, frees and reserves. It does no
//! I/O, and returns the disk work as [`StagingTask`]s.
//!
//! 1. The leader offers the set of its removed messages. If disk space may become short, the replica
//!    prunes its state, so that ordinary reclamation frees them. It moves the rest of its log to chunks.
//! 2. It reports its [base](super::base): those chunks, and any that an interrupted transfer staged.
//! 3. The snapshot announces its size. The replica reserves all of it or refuses, so that concurrent
//!    transfers cannot fill the disk and all stay incomplete.
//! 4. The installation combines the current chunks with the staged ones.
//!
//! Invariants:
//! - From step 2 on, no message moves to a chunk, because the snapshot may bring it too. Chunks are
//!   still deleted and rewritten.
//! - Chunks lack the messages that were dead at some entry. They serve no snapshot before that entry.

use super::base::SnapshotBase;
use super::staging::{SnapshotChunks, StagingTask, received_chunk};
use super::{Record, SnapshotSize};
use crate::checkpoint::state_keys;
use crate::chunk::ChunkSummary;
use crate::{Generation, ShardLogLimits, ShardReplica};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use warren_queue::removed::RemovedSet;
use warren_storage::{
    DiskBudget, DiskSpace, Purpose, Reservation, Space, StorageError, StorageLocation,
};

/// A replica is not pruned while the disk has room for this many like it. Several may be catching up.
const AMPLE_ROOM_FACTOR: u64 = 16;

/// A replica's progress towards its next generation.
#[derive(Debug, Default)]
pub struct IncomingSnapshot {
    /// The applied index of the offered snapshot, or 0 if the sender made no offer.
    offered: u64,
    reported: Option<SnapshotBase>,
    transfer: Option<Transfer>,
    staged: StagedChunks,
    /// Whether the next generation may have any data.
    has_written: bool,
    has_failed: Arc<AtomicBool>,
}

/// The snapshot whose records are arriving.
#[derive(Debug, Default)]
struct Transfer {
    applied: u64,
    /// The entry through which the sender's state is pruned, or 0.
    pruned_through: u64,
    /// Whether the records have shown which chunks the snapshot builds on.
    has_base: bool,
    /// The space for the rest of the snapshot, if it has announced its size.
    reservation: Option<Reservation>,
    received_bytes: u64,
    /// The received bytes up to which parts may go below the watermark, if the size was announced.
    admitted_bytes: Option<u64>,
}

/// The chunks in the next generation, which outlive a transfer.
#[derive(Debug, Default)]
struct StagedChunks {
    by_order: BTreeMap<u64, ChunkSummary>,
    /// The earliest entry whose live messages they are known to have.
    valid_from: u64,
    /// Whether they continue the chunks of the current generation.
    extend_current: bool,
    /// Whether they continue messages under keys, which no later transfer can keep.
    extend_keyed: bool,
}

/// The reason why a replica does not take a part of a snapshot. Its sender starts again.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SnapshotRefusal {
    /// Part of the snapshot is missing.
    #[error("incomplete shard snapshot")]
    Incomplete,
    /// A record or the offer cannot be decoded.
    #[error("malformed shard snapshot")]
    Malformed,
    /// The snapshot's base is not the one that the replica reported.
    #[error("the base of the shard snapshot is out of date")]
    OutdatedBase,
    /// The disk budget has no room for the snapshot.
    #[error("no disk space for {bytes} bytes of a shard snapshot")]
    NoSpace {
        /// The space that was requested.
        bytes: u64,
    },
}

/// Only the sender sees this error, and restarts the transfer.
impl From<SnapshotRefusal> for StorageError {
    fn from(refusal: SnapshotRefusal) -> Self {
        Self::Corrupt {
            detail: refusal.to_string(),
            location: StorageLocation::State {
                space: Space::Queue,
            },
        }
    }
}

impl ShardReplica {
    /// Ends any transfer, and starts the work after which [`Self::report_base`] succeeds. The log
    /// holds `log_bytes` on disk.
    pub fn prepare_for_snapshot(
        &mut self,
        offer: Option<&RemovedSet>,
        log_bytes: u64,
        limits: ShardLogLimits,
        budget: &DiskBudget,
    ) -> StagingTask {
        let room = budget
            .status()
            .map(|disk| disk.available(Purpose::Growth).bytes);
        // A removal may be half of a move, whose other half only the snapshot brings. Until then a
        // forced recovery would lose the message, so prune only if the space is needed.
        let own_bytes = self.store.catalog.read().bytes() + log_bytes;
        let has_ample_room = self.refused_snapshots == 0
            && room.is_some_and(|room| room / AMPLE_ROOM_FACTOR >= own_bytes);
        if !has_ample_room && offer.is_some_and(|removed| self.state.prune(removed)) {
            self.tick(log_bytes, limits);
            self.store.plan.request_checkpoint();
        }
        let is_outdated = |offer: &RemovedSet| offer.applied() < self.chunks_valid_from();
        let is_unusable = offer.is_some_and(is_outdated)
            || self.incoming.staged.extend_keyed
            || self.incoming.has_failed.load(Ordering::Acquire);
        let task = if is_unusable {
            self.incoming.discard()
        } else {
            self.incoming.end_transfer(offer)
        };
        self.incoming.offered = offer.map_or(0, RemovedSet::applied);
        if self.can_keep_chunks() {
            // The log keeps its copy for a while, which must not raise the disk alarm.
            self.plan_moves_of_whole_log(room.unwrap_or(u64::MAX), limits);
        }
        task
    }

    /// Describes the messages that the snapshot may omit, or returns `None` while messages are moving
    /// to chunks. Call it after [`Self::next_job`].
    pub fn report_base(&mut self) -> Option<Bytes> {
        if !self.try_end_moves() {
            return None;
        }
        if self.incoming.staged.by_order.is_empty() {
            self.incoming.staged = StagedChunks {
                extend_current: self.can_keep_chunks(),
                ..StagedChunks::default()
            };
        }
        let mut base = SnapshotBase::default();
        let chunks = self.snapshot_chunks();
        for (order, chunk) in &chunks.kept {
            base.add(*order, chunk);
        }
        for chunk in &chunks.staged {
            base.add(chunk.number, chunk);
        }
        Some(self.incoming.reported.insert(base).encode())
    }

    /// Takes a part of a snapshot. After a refusal, the caller must
    /// [discard](IncomingSnapshot::discard) the snapshot. If `is_passive` is set, the replica has a disk alarm
    /// that blocks no publisher, so small snapshots would follow each other until its disk is full.
    pub fn receive_part(
        &mut self,
        records: Vec<Record>,
        is_first: bool,
        is_passive: bool,
        limits: ShardLogLimits,
        budget: &DiskBudget,
    ) -> Result<StagingTask, SnapshotRefusal> {
        if self.incoming.has_failed.load(Ordering::Acquire) {
            return Err(SnapshotRefusal::Incomplete);
        }
        if is_first {
            self.incoming.transfer = Transfer::starting_with(&records);
        }
        let mut transfer = self
            .incoming
            .transfer
            .take()
            .ok_or(SnapshotRefusal::Incomplete)?;
        let mut task = self.incoming.task();
        task.deletes_records = is_first;
        for (key, value) in &records {
            match key.split_first() {
                Some((&(state_keys::APPLIED | state_keys::SESSIONS | state_keys::REFUSALS), _)) => {
                }
                Some((&state_keys::PRUNED, _)) => {
                    transfer.pruned_through = index_in(value).ok_or(SnapshotRefusal::Malformed)?;
                }
                Some((&state_keys::BASE, _)) => {
                    task.deleted_chunks = self.accept_base(value, transfer.applied)?;
                    transfer.has_base = true;
                }
                Some((&state_keys::SIZE, _)) => {
                    transfer.reserve_all(value, is_passive, limits, budget)?
                }
                Some(_) | None => self
                    .incoming
                    .add_data(&mut transfer, key, value, &mut task)?,
            }
            transfer.received_bytes += value.len() as u64;
        }
        let space = records.iter().map(|record| space_of(record, limits)).sum();
        let replaced_bytes = self.store.catalog.read().bytes() + limits.log_bytes_max;
        task.reservation = Some(transfer.reserve_part(space, replaced_bytes, budget)?);
        task.records = records;
        (self.incoming.transfer, self.incoming.has_written) = (Some(transfer), true);
        Ok(task)
    }

    /// Ends a complete transfer and returns the snapshot's chunks. No job starts after this.
    pub fn begin_installation(&mut self) -> Option<SnapshotChunks> {
        let transfer = self.incoming.transfer.take()?;
        // A snapshot without any queue has no record that could show its base.
        let chunks = transfer.has_base.then(|| self.snapshot_chunks());
        (self.incoming, self.store.is_being_replaced) = (IncomingSnapshot::default(), true);
        Some(chunks.unwrap_or_default())
    }

    /// Whether the log has brought the replica as far as the snapshot in transfer would.
    ///
    /// Earlier entries do not count: a heartbeat may commit them during the transfer, and the Raft
    /// group stops if the installation then fails.
    pub fn has_obsolete_snapshot(&self) -> bool {
        let transfer = self.incoming.transfer.as_ref();
        transfer.is_some_and(|transfer| transfer.applied <= self.state.applied())
    }

    /// Whether the offered snapshot can build on the current chunks. They do not if some messages are
    /// under keys, because a base cannot express that.
    fn can_keep_chunks(&self) -> bool {
        self.store.keyed.is_empty()
            && Generation::can_be_inherited(self.generation)
            && self.state.pruned_through().unwrap_or(0) <= self.incoming.offered
    }

    /// Returns the earliest snapshot that can build on the staged chunks and those that they extend.
    fn chunks_valid_from(&self) -> u64 {
        let staged = &self.incoming.staged;
        let pruned = self
            .state
            .pruned_through()
            .filter(|_| staged.extend_current);
        staged.valid_from.max(pruned.unwrap_or(0))
    }

    fn snapshot_chunks(&self) -> SnapshotChunks {
        let (staged, catalog) = (&self.incoming.staged, self.store.catalog.read());
        let current = catalog.chunks().filter(|_| staged.extend_current);
        SnapshotChunks {
            kept: current
                .map(|(order, chunk)| (order, chunk.clone()))
                .collect(),
            staged: staged.by_order.values().cloned().collect(),
        }
    }

    /// Checks a snapshot's base. Returns the chunks that another transfer has staged beyond it.
    fn accept_base(&mut self, base: &[u8], applied: u64) -> Result<Vec<u64>, SnapshotRefusal> {
        let reported =
            self.incoming.reported.as_ref().filter(|reported| {
                reported.encode() == base && self.chunks_valid_from() <= applied
            });
        let next_order = reported.ok_or(SnapshotRefusal::OutdatedBase)?.next_order;
        let beyond = self.incoming.staged.by_order.split_off(&next_order);
        Ok(beyond.into_keys().collect())
    }
}

impl IncomingSnapshot {
    /// Whether messages must stay in the log.
    pub(crate) fn holds_moves(&self) -> bool {
        self.reported.is_some() || self.transfer.is_some() || !self.staged.by_order.is_empty()
    }

    /// Returns the chunks in the next generation. The newest may not be written yet.
    pub(crate) fn staged_chunks(&self) -> impl Iterator<Item = &ChunkSummary> {
        self.staged.by_order.values()
    }

    /// Ends any transfer, and returns the task that deletes everything staged.
    pub fn discard(&mut self) -> StagingTask {
        let has_written = self.has_written || self.has_failed.load(Ordering::Acquire);
        *self = Self::default();
        StagingTask {
            deletes_records: has_written,
            deletes_all_chunks: has_written,
            ..self.task()
        }
    }

    /// Ends any transfer, and returns the task that deletes the staged chunks without live messages.
    fn end_transfer(&mut self, offer: Option<&RemovedSet>) -> StagingTask {
        (self.reported, self.transfer) = (None, None);
        let mut task = self.task();
        if let Some(removed) = offer {
            let is_dead = |_: &u64, chunk: &mut ChunkSummary| {
                let mut sections = chunk.sections.iter();
                sections.all(|section| removed.contains(section.queue, &section.positions))
            };
            let dead = self.staged.by_order.extract_if(.., is_dead);
            task.deleted_chunks = dead.map(|(order, _)| order).collect();
            self.staged.valid_from = removed.applied();
        }
        task
    }

    /// Accounts for a record that follows the snapshot's header.
    fn add_data(
        &mut self,
        transfer: &mut Transfer,
        key: &[u8],
        value: &[u8],
        task: &mut StagingTask,
    ) -> Result<(), SnapshotRefusal> {
        if !std::mem::replace(&mut transfer.has_base, true) {
            // The header had no base, so the snapshot is complete in itself.
            (self.reported, self.staged) = (None, StagedChunks::default());
            task.deletes_all_chunks = true;
        }
        let staged = &mut self.staged;
        staged.extend_keyed |= key.first() == Some(&state_keys::MESSAGE);
        if let Some((&state_keys::CHUNK, order)) = key.split_first() {
            let first_order = self.reported.as_ref().map_or(0, |base| base.next_order);
            let chunk = received_chunk(order, value).filter(|chunk| chunk.number >= first_order);
            let chunk = chunk.ok_or(SnapshotRefusal::Malformed)?;
            staged.valid_from = staged
                .valid_from
                .max(transfer.applied)
                .max(transfer.pruned_through);
            staged.by_order.insert(chunk.number, chunk);
        }
        Ok(())
    }

    fn task(&self) -> StagingTask {
        StagingTask {
            has_failed: self.has_failed.clone(),
            ..StagingTask::default()
        }
    }
}

impl Transfer {
    fn starting_with(records: &[Record]) -> Option<Self> {
        let (_, applied) = records
            .iter()
            .find(|(key, _)| key[..] == [state_keys::APPLIED])?;
        Some(Self {
            applied: index_in(applied)?,
            ..Self::default()
        })
    }

    /// Reserves the space that a snapshot announces. It must fit above the watermark, so that a
    /// replica never blocks the cluster's publishers by catching up. The exceptions are a snapshot
    /// that the shard needs for its quorum, and one that is no larger than a few log entries.
    fn reserve_all(
        &mut self,
        size: &[u8],
        is_passive: bool,
        limits: ShardLogLimits,
        budget: &DiskBudget,
    ) -> Result<(), SnapshotRefusal> {
        let SnapshotSize { bytes, is_urgent } =
            SnapshotSize::decode(size).ok_or(SnapshotRefusal::Malformed)?;
        let space = DiskSpace {
            files: bytes / limits.chunk_bytes().max(1),
            ..DiskSpace::file(bytes)
        };
        let is_small = bytes <= limits.chunk_bytes() && !is_passive;
        let reservation = reserve(budget, space, is_urgent || is_small);
        self.reservation = Some(reservation.ok_or(SnapshotRefusal::NoSpace { bytes })?);
        let margin = if is_urgent {
            u64::MAX
        } else {
            limits.checkpoint_bytes
        };
        self.admitted_bytes = Some(bytes.saturating_add(margin));
        Ok(())
    }

    /// Reserves the space for one part. The announced size is an estimate, so an admitted snapshot
    /// may go slightly below the watermark. One of unknown size may do so up to `replaced_bytes`.
    fn reserve_part(
        &mut self,
        space: DiskSpace,
        replaced_bytes: u64,
        budget: &DiskBudget,
    ) -> Result<Reservation, SnapshotRefusal> {
        if let Some(rest) = &mut self.reservation {
            let is_covered = rest.space().covers(space);
            let part = is_covered.then(|| budget.reserve_essential(space));
            rest.shrink(space);
            if let Some(part) = part {
                return Ok(part);
            }
        }
        let is_needed = self.received_bytes <= self.admitted_bytes.unwrap_or(replaced_bytes);
        let bytes = space.bytes;
        reserve(budget, space, is_needed).ok_or(SnapshotRefusal::NoSpace { bytes })
    }
}

fn reserve(budget: &DiskBudget, space: DiskSpace, may_raise_alarm: bool) -> Option<Reservation> {
    let below_watermark =
        || may_raise_alarm.then(|| budget.try_reserve(space, Purpose::Reclaim))?;
    budget
        .try_reserve(space, Purpose::Growth)
        .or_else(below_watermark)
}

fn space_of((key, value): &Record, limits: ShardLogLimits) -> DiskSpace {
    if key.first() == Some(&state_keys::CHUNK) {
        limits.chunk_space(value.len() as u64)
    } else {
        DiskSpace::state(value.len() as u64)
    }
}

fn index_in(value: &[u8]) -> Option<u64> {
    value.try_into().ok().map(u64::from_be_bytes)
}
