//! Repairs a worker's damaged chunks and log entries from the other replicas. Leaders and followers
//! do so alike, and keep voting and serving meanwhile.
//!
//! Any failed read reports its source to the shard's worker. The worker then runs one round at a
//! time for each shard, as [`warren_shard_store::repair`] describes. [`fetch`] asks the peers, and
//! [`serve`] answers them. If every replica has lost a message, the leader
//! [quarantines it](quarantine). A sole replica does the same with [entries](lost_entries) that it has
//! yet to apply.
//!
//! Invariant: a round waits for the disk and the peers in a task of its own, never in the worker.

mod fetch;
mod lost_entries;
mod quarantine;
mod serve;
mod wire;

pub(crate) use lost_entries::ReplayRequest;
pub use lost_entries::{MissingEntries, ReplayMode};
pub use quarantine::watch_evidence;

use super::shards::persistence::{generation_of, stored_entries};
use super::{QueueGroup, ShardMessage, Worker, WorkerHandles, WorkerInboxes};
use bytes::Bytes;
use fetch::PeerResults;
use quarantine::LostMessages;
use serve::MessageRequest;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use warren_model::ShardId;
use warren_node_core::tasks::SpawnBoxed as _;
use warren_queue::leader::QueueLeader;
use warren_shard_store::repair::replacement::WrittenReplacement;
use warren_shard_store::repair::salvage::{Inspection, Salvage};
use warren_shard_store::repair::{DamagedSource, Failure, Fault, StoredChunk};
use warren_shard_store::{Generation, ShardReplica, StoreId};
use warren_storage::{Purpose, Scan, StorageError};

/// How often a damaged replica checks whether its Raft group has started.
const OPEN_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A message to a worker about damage in one shard.
pub enum RepairMessage {
    /// A read of this source has failed.
    Suspect(DamagedSource),
    /// A step of the store's current round has ended.
    Step(StoreId, DamagedSource, Box<Step>),
    /// A peer needs messages.
    Request(MessageRequest),
    /// List the chunks for the scrub. The sender is dropped if there is no replica.
    ListChunks(oneshot::Sender<Vec<StoredChunk>>),
}

/// The result of a step of a round.
pub enum Step {
    /// The source has been read, and the peers have been asked for the rest.
    Inspected {
        salvage: Salvage,
        peers: PeerResults,
        stand_in: Option<Bytes>,
    },
    Replaced(Result<WrittenReplacement, StorageError>),
    EvidenceKept(Result<LostMessages, StorageError>),
}

/// When each shard's list of damaged sources needs attention, measured from the node's start.
#[derive(Default)]
pub(super) struct RepairSchedule(BTreeMap<ShardId, Duration>);

impl WorkerInboxes {
    /// Has a source inspected and, if it is damaged, repaired.
    pub fn report_damage(&self, shard: ShardId, source: DamagedSource) {
        self.send_repair(shard, RepairMessage::Suspect(source));
    }

    /// Like [`Self::report_damage`], for the chunk that an error names, if any.
    pub fn report_read_error(&self, shard: ShardId, error: &StorageError) {
        if let StorageError::UnreadableChunk { chunk, .. } = error {
            self.report_damage(shard, DamagedSource::Chunk(*chunk));
        }
    }

    /// Passes on the records of a snapshot, and reports the chunk on which it fails, if any.
    pub(super) fn report_read_errors(
        self,
        shard: ShardId,
        records: impl Iterator<Item = Result<(Bytes, Bytes), StorageError>> + Send + 'static,
    ) -> Scan {
        Box::new(
            records.map(move |record| {
                record.inspect_err(|error| self.report_read_error(shard, error))
            }),
        )
    }

    pub(super) fn send_repair(&self, shard: ShardId, message: RepairMessage) {
        self.send_to_shard(shard, ShardMessage::Repair(message));
    }
}

impl WorkerHandles {
    /// Runs `work` on a blocking thread. Returns `None` if the runtime is shutting down.
    pub(super) async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, receiver) = oneshot::channel();
        self.cluster
            .local
            .spawn_blocking(move || drop(sender.send(work())));
        receiver.await.ok()
    }
}

impl Worker {
    pub(super) fn handle_repair_message(&mut self, shard: ShardId, message: RepairMessage) {
        let Some(replica) = self.replicas.get_mut(&shard) else {
            return;
        };
        let generation = generation_of(&self.handles, shard, replica);
        match message {
            RepairMessage::Suspect(source) => {
                if replica.suspect(source, &generation, self.now.monotonic) {
                    self.schedule_repairs(shard);
                }
            }
            RepairMessage::Step(store, source, step) => {
                if replica.store.has_id(&store) {
                    replica.store.damage.is_busy = false;
                    self.finish_step(shard, source, *step);
                    self.schedule_repairs(shard);
                }
            }
            RepairMessage::Request(request) => self.serve_messages(shard, request),
            RepairMessage::ListChunks(reply) => {
                drop(reply.send(replica.store.stored_chunks(&generation)))
            }
        }
    }

    /// Has the shard's damage reviewed at the end of this iteration.
    pub(super) fn schedule_repairs(&mut self, shard: ShardId) {
        self.repairs.0.insert(shard, Duration::ZERO);
    }

    /// Passes the damaged chunks of a replica on to its successor, which may have kept them.
    pub(super) fn report_damaged_chunks_again(&self, shard: ShardId) {
        let replica = self.replicas.get(&shard).into_iter();
        for source in replica.flat_map(|replica| replica.store.damage.sources()) {
            if matches!(source, DamagedSource::Chunk(_)) {
                self.handles.workers.report_damage(shard, source);
            }
        }
    }

    /// Starts the rounds that are due. Returns the delay until the next one.
    pub(super) fn tick_repairs(&mut self) -> Option<Duration> {
        let now = self.now.monotonic;
        let due = self.repairs.0.extract_if(.., |_, at| *at <= now);
        for (shard, _) in due.collect::<Vec<_>>() {
            let next = self.review_damage(shard);
            self.repairs.0.extend(next.map(|at| (shard, at)));
        }
        self.repairs
            .0
            .values()
            .min()
            .map(|at| at.saturating_sub(now))
    }

    /// Publishes a shard's damage, and starts a round if one is due. Otherwise returns when one is.
    fn review_damage(&mut self, shard: ShardId) -> Option<Duration> {
        let (handles, mut replica) = (&self.handles, self.replicas.get_mut(&shard));
        if let Some(replica) = &mut replica {
            replica.forget_removed_sources(|| handles.shards.last_deleted_entry(shard));
        }
        let status = replica
            .as_ref()
            .and_then(|replica| replica.store.damage.status(shard));
        handles.counters.repairs.set_damage(shard, status);
        let replica = replica.filter(|replica| !replica.store.damage.is_busy)?;
        if handles.cluster.local.is_stopping() {
            return None;
        }
        let Some(inspection) = replica.next_inspection(self.now.monotonic) else {
            return replica.store.damage.next_due();
        };
        // Only the Raft group knows the peers, and can read the log.
        if !handles.shards.is_open(shard) {
            return Some(self.now.monotonic + OPEN_POLL_INTERVAL);
        }
        replica.store.damage.is_busy = true;
        let (generation, store) = (generation_of(handles, shard, replica), replica.store.id());
        let round = inspect(handles.clone(), generation, store, inspection);
        handles.cluster.local.runtime.spawn_boxed(round);
        None
    }

    fn finish_step(&mut self, shard: ShardId, source: DamagedSource, step: Step) {
        match step {
            Step::Inspected {
                salvage,
                peers,
                stand_in,
            } => {
                self.finish_inspection(shard, source, (salvage, stand_in), &peers);
                self.with_leader(QueueGroup::Shard(shard), QueueLeader::retry_failed_reads);
            }
            Step::Replaced(Ok(written)) => {
                if let Some(replica) = self.replicas.get_mut(&shard) {
                    replica.finish_replacement(written);
                }
                tracing::info!(shard = shard.0, %source, "replaced a damaged chunk");
                self.schedule_tick(shard);
                self.execute_plan(shard);
            }
            Step::EvidenceKept(Ok(lost)) => self.remove_lost_messages(shard, source, &lost),
            Step::Replaced(Err(StorageError::Closed))
            | Step::EvidenceKept(Err(StorageError::Closed)) => {}
            Step::Replaced(Err(error)) | Step::EvidenceKept(Err(error)) => {
                tracing::error!(shard = shard.0, %source, %error, "failed to repair damaged messages; will retry");
            }
        }
    }

    fn finish_inspection(
        &mut self,
        shard: ShardId,
        source: DamagedSource,
        mut found: (Salvage, Option<Bytes>),
        peers: &PeerResults,
    ) {
        let has_cached = self.patch_from_memory(shard, &mut found.0);
        let Some(replica) = self.replicas.get_mut(&shard) else {
            return;
        };
        let Some(Failure { fault, cause }) = found.0.failure.clone() else {
            if replica.record_intact(source) {
                tracing::info!(shard = shard.0, %source, "stored messages are readable again");
            }
            return;
        };
        let (lacking, limits) = (found.0.lacking.len(), self.handles.cluster.settings().logs);
        let Some(effect) = replica.record_damage(source, found, limits, self.now.monotonic) else {
            return;
        };
        self.handles.counters.repairs.count_fetched(peers.fetched);
        if effect.is_new {
            tracing::warn!(shard = shard.0, %source, cause, fetched_messages = peers.fetched, "stored messages are damaged; repairing them; check the disk");
        }
        if effect.is_newly_stuck {
            tracing::error!(shard = shard.0, %source, cause, messages = lacking, "no intact copy of damaged messages is reachable; retrying");
        }
        // Neighbouring entries are often damaged together, and their confirmation times should overlap.
        if let DamagedSource::Entry(index) = source
            && (lacking == 0 || fault == Fault::Corrupt)
            && let Some(next) = replica.entry_to_probe(index, limits)
        {
            self.handles
                .workers
                .report_damage(shard, DamagedSource::Entry(next));
        }
        match source {
            _ if has_cached => replica.store.damage.retry_soon(source, self.now.monotonic),
            _ if lacking > 0 => {
                if effect.is_permanent {
                    self.keep_evidence(shard, source, &peers.lost, &cause);
                }
            }
            DamagedSource::Chunk(_) => self.replace_chunk(shard, source),
            DamagedSource::Entry(index) => {
                replica.plan_release(index, limits);
                self.schedule_tick(shard);
                self.execute_plan(shard);
            }
        }
    }

    /// Writes the replacement for a chunk. Without disk space for it, the patch serves reads until a
    /// later round tries again.
    fn replace_chunk(&mut self, shard: ShardId, source: DamagedSource) {
        let Some(replica) = self.replicas.get_mut(&shard) else {
            return;
        };
        let (limits, budget) = (
            self.handles.cluster.settings().logs,
            self.handles.storage.budget(),
        );
        if let Some(replacement) = replica.plan_replacement(source)
            && let Some(space) =
                budget.try_reserve(limits.chunk_space(replacement.bytes), Purpose::Reclaim)
        {
            let generation = generation_of(&self.handles, shard, replica);
            self.run_step(shard, source, move || {
                let written = replacement.write(&generation, limits);
                drop(space);
                Step::Replaced(written)
            });
        }
    }

    /// Continues a round with a write, on the shard's serial queue.
    fn run_step(
        &mut self,
        shard: ShardId,
        source: DamagedSource,
        write: impl FnOnce() -> Step + Send + 'static,
    ) {
        let Some(ShardReplica { store, .. }) = self.replicas.get_mut(&shard) else {
            return;
        };
        store.damage.is_busy = true;
        let (workers, store) = (self.handles.workers.clone(), store.id());
        self.run_in_order(shard, move || {
            workers.send_repair(shard, RepairMessage::Step(store, source, Box::new(write())));
        });
    }
}

/// Reads a source, fetches what it lacks, and sends the result to the worker. Ends without one if
/// the node is stopping, or the group has closed.
async fn inspect(
    handles: Arc<WorkerHandles>,
    generation: Generation,
    store: StoreId,
    inspection: Inspection,
) -> Option<()> {
    let (shard, source) = (generation.shard, inspection.source);
    let log = stored_entries(&handles, shard);
    let read = move || Some((inspection.run(&generation, &log)?, inspection));
    let (mut salvage, inspection) = handles.run_blocking(read).await??;
    let peers = fetch::from_peers(&handles, shard, source, &mut salvage).await;
    let finish = move || Step::Inspected {
        stand_in: salvage
            .failure
            .as_ref()
            .and_then(|_| inspection.stand_in(&salvage.patch)),
        salvage,
        peers,
    };
    let step = Box::new(handles.run_blocking(finish).await?);
    handles
        .workers
        .send_repair(shard, RepairMessage::Step(store, source, step));
    Some(())
}
