//! Decides when a shard moves messages out of its log, rewrites chunks, checkpoints and purges. It
//! does no I/O and reads no clock.
//!
//! Two things trigger work. Under load, each `checkpoint_bytes` of applied entries lead to a
//! checkpoint, after the part of the log beyond `log_bytes_max` has moved to the store. A periodic
//! [tick](ShardReplica::tick) finds the remaining garbage, so that space returns on an idle shard.
//!
//! Invariants:
//! - At most one job per shard is in flight. The entries that it reads are not purged meanwhile,
//!   because a purge waits for a new checkpoint, which queues behind the job.
//! - A job starts only with a reservation from the disk budget. Messages can always stay where they are.
//! - Nothing is released or deleted that a snapshot reader has [pinned](crate::snapshot::pins).
//!
//! Cost: a short-lived message is never written to the store. Apart from the first move, data is
//! copied only to free at least as many bytes, or to merge small chunks.

pub(crate) mod dense;
pub(crate) mod jobs;
pub(crate) mod merge;
pub(crate) mod packer;
pub(crate) mod rewrite;

use crate::{ShardLogLimits, ShardReplica};
use jobs::{ExtentsByEntry, JobKind, JobResult, StoreJob, extents_by_entry};
use packer::ChunkPacker;
use rewrite::LiveChunk;
use std::collections::{BTreeMap, VecDeque};
use warren_model::{QueueId, mutant};
use warren_storage::{DiskSpace, Purpose};

/// Moving one byte to the store costs about as much as reading this many bytes from the log.
const MOVE_COST: u64 = 16;
/// Log bytes moved at a time to speed up out-of-order reads.
const MOVE_BYTES: u64 = 1 << 20;
/// The approximate cost of an extent, beyond its records.
const EXTENT_BYTES: u64 = 32;
/// A tick tolerates `checkpoint_bytes` divided by this number of garbage in the log.
const SLACK_DIVISOR: u64 = 16;
/// It also tolerates the stored bytes divided by this number, up to `checkpoint_bytes`. A replica
/// that was briefly down then catches up from the log instead of needing a large snapshot.
const STORED_SLACK_DIVISOR: u64 = 8;

/// The outstanding work of one shard.
#[derive(Debug, Default)]
pub(crate) struct ReclaimPlan {
    /// For each planned move, its last entry and the bytes that it will write.
    moves: VecDeque<(u64, u64)>,
    /// Groups of chunks to rewrite, by order.
    rewrites: VecDeque<Vec<u64>>,
    running: Option<RunningJob>,
    /// Whether to checkpoint once no job is running.
    wants_checkpoint: bool,
    /// Whether that checkpoint has waited for jobs long enough.
    is_overdue: bool,
    /// Bytes that jobs have written since the last checkpoint request.
    written_bytes: u64,
    applied_at_tick: u64,
    /// Bytes that the leader read unnecessarily since messages were last moved for that reason.
    wasted_bytes: u64,
    /// The last entry that a follower has refused for lack of disk space.
    refused_entry: u64,
}

#[derive(Debug)]
struct RunningJob {
    is_move: bool,
    bytes: u64,
}

/// The cost of moving the live messages of one log entry.
struct MoveSize {
    entry: u64,
    /// An estimate of the bytes to write.
    bytes: u64,
    extents: u64,
}

/// The disk space that a job needs.
#[derive(Clone, Copy, Debug)]
pub struct SpaceRequest {
    pub space: DiskSpace,
    pub purpose: Purpose,
}

impl ReclaimPlan {
    /// Whether a move is planned or running.
    pub(crate) fn has_moves(&self) -> bool {
        !self.moves.is_empty() || self.running.as_ref().is_some_and(|job| job.is_move)
    }

    pub(crate) fn request_checkpoint(&mut self) {
        self.is_overdue = self.wants_checkpoint;
        self.wants_checkpoint = true;
    }
}

impl ShardReplica {
    /// Plans a checkpoint if enough entries have been applied. Returns whether it did.
    pub fn plan_after_apply(&mut self, limits: ShardLogLimits) -> bool {
        if self.bytes_since_checkpoint < limits.checkpoint_bytes || self.is_paused() {
            return false;
        }
        self.bytes_since_checkpoint = 0;
        let excess = self.log_bytes.checked_sub(limits.log_bytes_max);
        if let Some(through) = excess.and_then(|excess| self.entry_after_bytes(0, excess)) {
            self.plan_moves(through, limits);
        }
        self.store.plan.request_checkpoint();
        true
    }

    /// Plans the moves and the checkpoint after which the entries up to `through` are purged.
    pub fn plan_release(&mut self, through: u64, limits: ShardLogLimits) {
        self.plan_moves(through, limits);
        self.store.plan.request_checkpoint();
    }

    /// Like [`Self::plan_release`], but also purges entries that other replicas have yet to receive.
    pub fn plan_release_despite_peers(&mut self, through: u64, limits: ShardLogLimits) {
        self.store.plan.refused_entry = self.store.plan.refused_entry.max(through);
        self.plan_release(through, limits);
    }

    /// Records log bytes that the leader read but did not need, because it wanted only a few of the
    /// messages in those entries.
    ///
    /// When the waste equals the cost of moving the oldest entries' messages to the store, where
    /// they are in delivery order, they are moved. This keeps the cost of any read order within
    /// a constant factor of the message bytes.
    pub fn record_wasted_reads(&mut self, bytes: u64, limits: ShardLogLimits) {
        let plan = &mut self.store.plan;
        plan.wasted_bytes += bytes;
        if plan.wasted_bytes < MOVE_COST * MOVE_BYTES || plan.running.is_some() {
            return;
        }
        // Reads continue while a move runs, so the next move makes up for all that they wasted.
        let bytes = std::mem::take(&mut plan.wasted_bytes) / MOVE_COST;
        // Recent entries are cached in memory, so moving them gains nothing.
        let oldest = self.state.oldest_entry();
        if let Some(oldest) = oldest.filter(|oldest| self.recent.get(*oldest).is_none()) {
            let mut entries = oldest..=self.state.applied();
            let through = self
                .entry_after_bytes(oldest, bytes)
                .or_else(|| entries.rfind(|entry| self.recent.get(*entry).is_none()))
                .unwrap_or(oldest);
            self.plan_moves(through, limits);
            self.bytes_since_checkpoint += bytes;
        }
    }

    /// Looks for garbage in the log, which holds `log_bytes` on disk, and in the store. Returns
    /// whether another tick is needed even if no entry is applied.
    pub fn tick(&mut self, log_bytes: u64, limits: ShardLogLimits) -> bool {
        if self.is_paused() {
            return !self.failed;
        }
        self.store.sweep(&mut self.state);
        let is_draining = self.store.catalog.write().review_drains();
        let catalog = self.store.catalog.read();
        let frees_stored = catalog.has_obsolete()
            || self.pins.has_released_chunks()
            || !self.store.keyed_deletes.is_empty();
        let slack = (catalog.bytes() / STORED_SLACK_DIVISOR).clamp(
            limits.checkpoint_bytes / SLACK_DIVISOR,
            limits.checkpoint_bytes,
        );
        // A running rewrite may insert its result between the chunks of a new group.
        if self
            .store
            .plan
            .running
            .as_ref()
            .is_none_or(|job| job.is_move)
        {
            let groups = catalog.rewrite_candidates(limits.chunk_bytes(), &self.state);
            self.store.plan.rewrites = groups.into();
        }
        drop(catalog);

        let needed = self.needed_log_bytes().min(log_bytes);
        let live: u64 = self.move_sizes(u64::MAX).map(|size| size.bytes).sum();
        let is_sparse = needed > 2 * live + slack;
        // Messages that arrived since the last tick will probably be consumed soon.
        let old = std::mem::replace(&mut self.store.plan.applied_at_tick, self.state.applied());
        self.plan_moves(if is_sparse { old } else { 0 }, limits);
        let plan = &mut self.store.plan;
        let frees_space = frees_stored || is_sparse || log_bytes - needed > slack;
        if frees_space {
            plan.request_checkpoint();
        }
        self.pins.tick()
            || frees_space
            || is_draining
            || plan.running.is_some()
            || !plan.moves.is_empty()
            || !plan.rewrites.is_empty()
    }

    /// Returns the next job, if one is planned and `claim` finds disk space for it, together with
    /// that claim.
    pub fn next_job<C>(
        &mut self,
        limits: ShardLogLimits,
        mut claim: impl FnMut(SpaceRequest) -> Option<C>,
    ) -> Option<(StoreJob, C)> {
        if self.store.plan.running.is_some() || self.is_paused() {
            return None;
        }
        let (kind, running, claim) = self
            .next_move(limits, &mut claim)
            .or_else(|| self.next_rewrite(limits, &mut claim))?;
        self.store.plan.running = Some(running);
        let number = self.store.next_chunk;
        self.store.next_chunk += kind.chunks();
        Some((
            StoreJob {
                kind,
                number,
                limits,
                layout: self.store.layout.clone(),
            },
            claim,
        ))
    }

    /// Applies the result of the running job. After a failure (`None`), the remaining jobs wait for
    /// the next trigger.
    pub fn finish_job(&mut self, result: Option<JobResult>) {
        let plan = &mut self.store.plan;
        debug_assert!(plan.running.is_some(), "no job is in flight");
        plan.written_bytes += plan.running.take().map_or(0, |job| job.bytes);
        match result {
            Some(result) => {
                let frees_chunks = result.apply(self);
                self.store.plan.wants_checkpoint |= frees_chunks;
            }
            None => (plan.moves, plan.rewrites) = Default::default(),
        }
    }

    /// If a checkpoint is due, returns the last entry that may be purged after it. `needed_by_peers`
    /// returns the entry after which other replicas still need the log.
    pub fn take_release(
        &mut self,
        limits: ShardLogLimits,
        needed_by_peers: impl FnOnce(&mut Self) -> Option<u64>,
    ) -> Option<u64> {
        let plan = &self.store.plan;
        let has_waited = plan.is_overdue || plan.written_bytes >= limits.checkpoint_bytes;
        let is_due = plan.wants_checkpoint && (plan.running.is_none() || has_waited);
        if !is_due || self.is_paused() {
            return None;
        }
        let plan = &mut self.store.plan;
        (plan.wants_checkpoint, plan.is_overdue, plan.written_bytes) = (false, false, 0);
        let mut oldest = self.state.oldest_entry();
        if mutant!(ReleasedTooEarly) {
            oldest = None;
        }
        let unused = oldest.map_or(self.state.applied(), |oldest| oldest.saturating_sub(1));
        // A lagging replica cannot get past a damaged or refused entry, so it needs a snapshot anyway.
        let impassable = self
            .store
            .damage
            .last_unreadable_entry()
            .max(self.store.plan.refused_entry);
        let unused =
            needed_by_peers(self).map_or(unused, |matched| unused.min(matched.max(impassable)));
        let pinned = self.pins.oldest_entry();
        let unused = pinned.map_or(unused, |pinned| unused.min(pinned.saturating_sub(1)));
        self.forget_entries(unused);
        Some(unused)
    }

    /// Returns the bytes that planned and running moves have yet to write.
    pub fn unwritten_bytes(&self) -> u64 {
        let plan = &self.store.plan;
        let running = plan.running.iter().filter(|job| job.is_move);
        let planned = plan.moves.iter().map(|(_, bytes)| *bytes);
        running.map(|job| job.bytes).chain(planned).sum()
    }

    /// Estimates the size of a snapshot of the current state.
    pub fn snapshot_bytes(&self, limits: ShardLogLimits) -> u64 {
        let per_queue = self.state.record_bytes();
        if self.store.keyed.is_empty() {
            (self.store.catalog.read().bytes() + limits.log_bytes_max).min(per_queue)
        } else {
            per_queue
        }
    }

    /// Plans to move all messages out of the log, or the oldest `bytes_max` of them.
    pub(crate) fn plan_moves_of_whole_log(&mut self, mut bytes_max: u64, limits: ShardLogLimits) {
        let fitting = self.move_sizes(u64::MAX).map_while(|size| {
            bytes_max = bytes_max.checked_sub(size.bytes)?;
            Some(size.entry)
        });
        if let Some(through) = fitting.last() {
            self.plan_moves(through, limits);
        }
    }

    /// Returns false while moves are making progress. Otherwise drops those that could not start.
    pub(crate) fn try_end_moves(&mut self) -> bool {
        let plan = &mut self.store.plan;
        if plan
            .running
            .as_ref()
            .is_some_and(|job| job.is_move || !plan.moves.is_empty())
        {
            return false;
        }
        plan.moves.clear();
        plan.wants_checkpoint |= plan.written_bytes > 0;
        true
    }

    fn is_paused(&self) -> bool {
        self.failed || self.store.is_being_replaced
    }

    /// Replans the moves so that they reach at least `through`, in steps of about one chunk.
    ///
    /// A move's memory grows with its extents, and after a restart all shards have several moves' worth
    /// of them. A step therefore also ends at the usual number, unless fewer would remain for the next.
    pub(crate) fn plan_moves(&mut self, through: u64, limits: ShardLogLimits) {
        if self.incoming.holds_moves() {
            return;
        }
        let planned = self.store.plan.moves.back().map_or(0, |(last, _)| *last);
        let mut moves: VecDeque<(u64, u64)> = VecDeque::new();
        let sizes = Vec::from_iter(self.move_sizes(through.max(planned)));
        let extents_max = self.index_memory.extents_per_move();
        let mut extents_left: u64 = sizes.iter().map(|size| size.extents).sum();
        let mut step_extents = 0;
        for size in sizes {
            let takes_extents = extents_left.min(step_extents) < extents_max;
            match moves
                .back_mut()
                .filter(|step| takes_extents && step.1 < limits.chunk_bytes())
            {
                Some(step) => *step = (size.entry, step.1 + size.bytes),
                None => {
                    moves.push_back((size.entry, size.bytes));
                    step_extents = 0;
                }
            }
            step_extents += size.extents;
            extents_left -= size.extents;
        }
        self.store.plan.moves = moves;
    }

    /// Returns the size of each entry up to `through` that holds live messages.
    fn move_sizes(&self, through: u64) -> impl Iterator<Item = MoveSize> {
        let oldest = self.state.oldest_entry().unwrap_or(u64::MAX);
        let entries = (through.min(self.state.applied()) + 1).saturating_sub(oldest);
        let mut sizes = vec![(0u64, 0u64); entries as usize];
        for (entry, share) in self.state.entry_shares(through) {
            let (bytes, extents) = &mut sizes[(entry - oldest) as usize];
            *bytes += share.bytes + share.extents * EXTENT_BYTES;
            *extents += share.extents;
        }
        let live = sizes
            .into_iter()
            .enumerate()
            .filter(|(_, (bytes, _))| *bytes > 0);
        live.map(move |(n, (bytes, extents))| {
            let entry = oldest + n as u64;
            // A chunk stores a body once, so it needs no more than the entry did.
            let bytes_max = self.entry_bytes(entry);
            MoveSize {
                entry,
                bytes: bytes_max.map_or(bytes, |bytes_max| bytes.min(bytes_max)),
                extents,
            }
        })
    }

    fn next_move<C>(
        &mut self,
        limits: ShardLogLimits,
        claim: &mut impl FnMut(SpaceRequest) -> Option<C>,
    ) -> Option<(JobKind, RunningJob, C)> {
        loop {
            let &(through, bytes) = self
                .store
                .plan
                .moves
                .front()
                .filter(|_| !self.incoming.holds_moves())?;
            let space = claim(SpaceRequest {
                space: limits.chunk_space(bytes),
                purpose: Purpose::Reclaim,
            })?;
            self.store.plan.moves.pop_front();
            let entries = extents_by_entry(&self.state, through);
            if entries.is_empty() {
                continue;
            }
            let (packer, larger_space) = self.packer_for(&entries, bytes, limits, claim);
            return Some((
                JobKind::Move(entries, packer),
                RunningJob {
                    is_move: true,
                    bytes,
                },
                larger_space.unwrap_or(space),
            ));
        }
    }

    /// Returns the packer for a move that has claimed `bytes`, and a larger claim if it needs one.
    ///
    /// A chunk for each stream takes more space than the log did: a message that was routed to many
    /// streams is copied for each, a small chunk burdens the state store, and a large one needs an
    /// inode. If the disk has no room for that, the streams share one chunk, so that the log can
    /// still be purged.
    fn packer_for<C>(
        &self,
        entries: &ExtentsByEntry,
        bytes: u64,
        limits: ShardLogLimits,
        claim: &mut impl FnMut(SpaceRequest) -> Option<C>,
    ) -> (ChunkPacker, Option<C>) {
        let mut streams: BTreeMap<QueueId, u64> = BTreeMap::new();
        for (queue, extent) in entries.values().flatten() {
            if self.state.stream(*queue).is_some() {
                *streams.entry(*queue).or_default() += extent.live_bytes() + EXTENT_BYTES;
            }
        }
        if streams.is_empty() {
            return (ChunkPacker::default(), None);
        }
        let chunks = streams.values().copied().chain([bytes]);
        let request = SpaceRequest {
            space: chunks.map(|bytes| limits.chunk_space(bytes)).sum(),
            purpose: Purpose::Streams,
        };
        match claim(request) {
            Some(space) => (ChunkPacker::new(streams.into_keys()), Some(space)),
            None => (ChunkPacker::default(), None),
        }
    }

    fn next_rewrite<C>(
        &mut self,
        limits: ShardLogLimits,
        claim: &mut impl FnMut(SpaceRequest) -> Option<C>,
    ) -> Option<(JobKind, RunningJob, C)> {
        let catalog = self.store.catalog.read();
        // A group that does not fit is skipped. The next tick finds it again.
        while let Some(orders) = self.store.plan.rewrites.pop_front() {
            let present = orders
                .into_iter()
                .filter_map(|order| Some((order, catalog.get(order)?)));
            let chunks: Vec<_> = present.collect();
            // A pinned chunk would stay beside its copy.
            if chunks
                .iter()
                .any(|(_, summary)| self.pins.holds_chunk(summary.number))
            {
                continue;
            }
            let total: u64 = chunks.iter().map(|(_, summary)| summary.bytes).sum();
            // A single chunk is rewritten only if that halves it.
            let bytes = if chunks.len() == 1 { total / 2 } else { total };
            // Merging a stream's chunks frees nothing, and their old copies remain until the next
            // checkpoint or compaction. With thousands of streams, that could raise the alarm.
            let is_optional = chunks.iter().all(|(order, summary)| {
                matches!(&summary.sections[..], [only] if self.state.stream(only.queue).is_some())
                    && !catalog.may_be_sparse(*order)
            });
            let request = SpaceRequest {
                space: limits.chunk_space(bytes),
                purpose: if is_optional {
                    Purpose::Streams
                } else {
                    Purpose::Reclaim
                },
            };
            if let Some(claim) = chunks.first().and_then(|_| claim(request)) {
                let live = chunks
                    .into_iter()
                    .map(|(order, summary)| (order, LiveChunk::new(summary.clone(), &self.state)));
                let running = RunningJob {
                    is_move: false,
                    bytes,
                };
                return Some((JobKind::Rewrite(live.collect()), running, claim));
            }
        }
        None
    }
}
