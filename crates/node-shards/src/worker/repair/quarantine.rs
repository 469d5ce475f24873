//! Quarantines the messages that every replica has lost, so that their queues can continue.
//!
//! The leader first keeps the evidence: a note for each queue, and the damaged chunk. It then removes
//! the messages through the log. The notes are the only record of the loss, so the metrics and
//! `doctor` report it until an operator deletes them.

use super::Step;
use crate::worker::{QueueGroup, Worker, WorkerHandles};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use warren_model::{QueueId, ShardId};
use warren_node_core::stats::repairs::QuarantinedMessages;
use warren_queue::{HeldMessages, stored};
use warren_shard_store::log_group;
use warren_shard_store::repair::salvage::Salvage;
use warren_shard_store::repair::{DamagedSource, MessageKey};

/// How often existing evidence is listed, to notice that an operator has deleted it.
const EVIDENCE_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The least time between two listings, so that many losses share one.
const EVIDENCE_PAUSE: Duration = Duration::from_millis(200);
/// Unsettled messages in a damaged entry are quarantined once the log has this multiple of its limit.
const LOG_FACTOR_MAX: u64 = 2;

/// The lost positions of each queue.
pub(crate) type LostMessages = BTreeMap<QueueId, BTreeSet<u64>>;

/// The note about one queue's loss.
#[derive(Serialize)]
struct Note<'a> {
    #[serde(flatten)]
    summary: QuarantinedMessages,
    /// The first and last position of each run of lost messages.
    positions: Vec<(u64, u64)>,
    shard: u16,
    source: String,
    cause: &'a str,
    time_ms: u64,
}

impl Worker {
    /// Adds the lacking messages that the leader has in memory to the patch, for the next round.
    /// Returns whether there are any.
    pub(super) fn patch_from_memory(&mut self, shard: ShardId, salvage: &mut Salvage) -> bool {
        let Some(active) = self.leaders.get_mut(&QueueGroup::Shard(shard)) else {
            return false;
        };
        // Queues that share a record must share its value too.
        let mut values = BTreeMap::new();
        for &(queue, position) in &salvage.lacking {
            if let Some((record, arrived_ms)) = active.leader.cached_record(queue, position) {
                let value = values
                    .entry((record.as_ptr(), record.len()))
                    .or_insert_with(|| stored::value(record, arrived_ms));
                salvage.patch.insert((queue, position), value.clone());
            }
        }
        !values.is_empty()
    }

    /// Starts to quarantine those of `lost` that the leader can remove now, if this node leads.
    pub(super) fn keep_evidence(
        &mut self,
        shard: ShardId,
        source: DamagedSource,
        lost: &BTreeSet<MessageKey>,
        cause: &str,
    ) {
        let (mut by_queue, mut removable) = (LostMessages::new(), LostMessages::new());
        for (queue, position) in lost {
            by_queue.entry(*queue).or_default().insert(*position);
        }
        let held = self.held_messages(shard, source);
        self.with_leader(QueueGroup::Shard(shard), |leader, context| {
            for (queue, positions) in &by_queue {
                removable.insert(
                    *queue,
                    leader.removable_among(*queue, positions, held, context),
                );
            }
        });
        removable.retain(|_, positions| !positions.is_empty());
        if removable.is_empty() {
            return;
        }
        let note = |(&queue, positions): (&QueueId, &BTreeSet<u64>)| {
            let note = Note {
                summary: self.describe_loss(queue, positions),
                positions: runs_of(positions),
                shard: shard.0,
                source: source.to_string(),
                cause,
                time_ms: self.handles.cluster.clock.now_ms(),
            };
            // A round that is repeated replaces its note, so no loss is counted twice.
            let name = format!("{}-{}", queue.0, positions.first()?);
            Some((name, serde_json::to_vec(&note).ok()?))
        };
        let Some(notes) = removable.iter().map(note).collect::<Option<Vec<_>>>() else {
            return;
        };
        let chunk = match source {
            DamagedSource::Chunk(id) => Some(id),
            DamagedSource::Entry(_) => None,
        };
        let store = self.handles.storage.state();
        self.run_step(shard, source, move || {
            let keep =
                |(name, note): (String, Vec<u8>)| store.keep_evidence(&name, note.into(), chunk);
            Step::EvidenceKept(notes.into_iter().try_for_each(keep).map(|()| removable))
        });
    }

    /// Removes lost messages whose evidence is durable, if this node still leads.
    pub(super) fn remove_lost_messages(
        &mut self,
        shard: ShardId,
        source: DamagedSource,
        lost: &LostMessages,
    ) {
        self.handles.counters.repairs.evidence_changed.notify_one();
        let held = self.held_messages(shard, source);
        for (&queue, positions) in lost {
            let mut removed = BTreeSet::new();
            self.with_leader(QueueGroup::Shard(shard), |leader, context| {
                removed = leader.quarantine(queue, positions, held, context);
            });
            if let Some((first_position, last_position)) = removed.first().zip(removed.last()) {
                let QuarantinedMessages {
                    vhost,
                    queue,
                    messages,
                } = self.describe_loss(queue, &removed);
                tracing::error!(vhost, queue, messages, first_position, last_position, shard = shard.0, %source, "quarantined damaged messages of which no replica has an intact copy; the evidence is in chunks/set-aside; check the disk");
            }
        }
        if let Some(replica) = self.replicas.get_mut(&shard) {
            replica.store.damage.retry_soon(source, self.now.monotonic);
        }
    }

    /// A damaged entry keeps all later ones in the log, so it cannot wait long for a settlement.
    fn held_messages(&self, shard: ShardId, source: DamagedSource) -> HeldMessages {
        let limit = self.handles.cluster.settings().logs.log_bytes_max;
        let log_bytes = self.handles.storage.log().entry_bytes(log_group(shard));
        match source {
            DamagedSource::Entry(_) if log_bytes / LOG_FACTOR_MAX > limit => HeldMessages::Remove,
            DamagedSource::Entry(_) | DamagedSource::Chunk(_) => HeldMessages::Keep,
        }
    }

    fn describe_loss(&self, queue: QueueId, positions: &BTreeSet<u64>) -> QuarantinedMessages {
        let table = self.handles.cluster.metadata().table().read();
        let view = table.queue_by_id(queue);
        let names = view.map(|view| (view.vhost.to_owned(), view.name.to_owned()));
        let names_of_deleted = || {
            let index = self
                .replicas
                .values()
                .find_map(|replica| replica.state.queue(queue))?;
            let source = index.dead_letter_source()?;
            Some((source.vhost.to_string(), source.queue.to_string()))
        };
        let (vhost, queue) = names.or_else(names_of_deleted).unwrap_or_default();
        QuarantinedMessages {
            vhost,
            queue,
            messages: positions.len() as u64,
        }
    }
}

/// Keeps the node's report of quarantined messages equal to the notes on its disk. A node without any
/// lists them once.
pub async fn watch_evidence(handles: Arc<WorkerHandles>) {
    let (counters, weak) = (handles.counters.clone(), Arc::downgrade(&handles));
    drop(handles);
    while let Some(handles) = weak
        .upgrade()
        .filter(|node| !node.cluster.local.is_stopping())
    {
        let store = handles.storage.state();
        let listed = handles.run_blocking(move || store.evidence_notes()).await;
        drop(handles);
        let is_clean = matches!(&listed, Some(Ok(notes)) if notes.is_empty());
        match listed {
            Some(Ok(notes)) => {
                let losses = notes.iter().flat_map(|note| serde_json::from_slice(note));
                let entries = notes.iter().flat_map(|note| serde_json::from_slice(note));
                counters.repairs.set_losses(losses, entries);
            }
            Some(Err(error)) => tracing::debug!(%error, "failed to list the quarantined messages"),
            None => return,
        }
        tokio::time::sleep(EVIDENCE_PAUSE).await;
        tokio::select! {
            biased;
            () = counters.repairs.evidence_changed.notified() => {}
            () = tokio::time::sleep(EVIDENCE_POLL_INTERVAL), if !is_clean => {}
        }
    }
}

pub(super) fn runs_of(positions: &BTreeSet<u64>) -> Vec<(u64, u64)> {
    let positions = Vec::from_iter(positions.iter().copied());
    let runs = positions.chunk_by(|position, next| position + 1 == *next);
    runs.map(|run| (run[0], run[run.len() - 1])).collect()
}
