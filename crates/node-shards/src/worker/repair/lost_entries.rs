//! Brings a shard's only replica past log entries that it has yet to apply and cannot read.
//!
//! The worker replays the rest of the log as [`LossyReplay`] describes, keeps the evidence, and stores
//! the result as a checkpoint. The lost entries then count as applied, so the Raft group opens and
//! purges them. A crash before the checkpoint changes nothing, and the replay is repeated.
//!
//! Invariant: the Raft group is closed throughout, which the placer ensures.

use super::quarantine::runs_of;
use crate::worker::shards::persistence::generation_of;
use crate::worker::{ShardMessage, Worker, WorkerHandles, WorkerInboxes};
use serde::Serialize;
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::time::Duration;
use tokio::sync::oneshot;
use warren_model::ShardId;
use warren_model::command::QueueLocation;
use warren_node_core::stats::repairs::QuarantinedEntries;
use warren_queue::lossy_replay::LossyReplay;
use warren_shard_store::checkpoint::{self, Checkpoint};
use warren_shard_store::repair::is_entry_lost;
use warren_storage::StorageError;

/// The entries of a log that no peer has.
#[derive(Clone, Debug)]
pub struct MissingEntries {
    pub runs: Vec<Range<u64>>,
    /// Why the first of them is unreadable.
    pub cause: StorageError,
    /// How long it has been unreadable.
    pub waited: Duration,
}

/// Whether a replay changes the replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplayMode {
    Check,
    Store,
}

/// A request to replay a log without its lost entries.
pub struct ReplayRequest {
    missing: MissingEntries,
    mode: ReplayMode,
    done: oneshot::Sender<io::Result<()>>,
}

/// The note about a shard's lost entries.
#[derive(Serialize)]
struct Note {
    #[serde(flatten)]
    summary: QuarantinedEntries,
    /// The first and last index of each run of lost entries.
    indexes: Vec<(u64, u64)>,
    shard: u16,
    cause: String,
    time_ms: u64,
}

impl WorkerInboxes {
    /// Replays the log of a closed shard without those of the `missing` entries that are lost. Fails
    /// if the shard has other voters, or if an entry may become readable again.
    pub(crate) async fn replay_without(
        &self,
        shard: ShardId,
        missing: MissingEntries,
        mode: ReplayMode,
    ) -> io::Result<()> {
        let (done, result) = oneshot::channel();
        let request = ReplayRequest {
            missing,
            mode,
            done,
        };
        self.send_to_shard(shard, ShardMessage::Replay(Box::new(request)));
        let closed = |_| Err(io::Error::other(StorageError::Closed));
        result.await.unwrap_or_else(closed)
    }
}

impl Worker {
    pub(in crate::worker) fn replay_lossy_log(&mut self, shard: ShardId, request: ReplayRequest) {
        // A replica that has failed to open is still loaded, and could start a job.
        self.set_replica(shard, None);
        let handles = self.handles.clone();
        self.run_in_order(shard, move || {
            let result = replay(&handles, shard, &request.missing, request.mode);
            drop(request.done.send(result));
        });
    }
}

/// Blocks on the disk.
fn replay(
    handles: &WorkerHandles,
    shard: ShardId,
    missing: &MissingEntries,
    mode: ReplayMode,
) -> io::Result<()> {
    let loaded = checkpoint::load_verified(&*handles.storage, shard);
    let (mut replica, position) = loaded.map_err(io::Error::other)?;
    let (mut replay, is_sole_founder) = prepare(handles, shard);
    let is_lost = |index, error: &StorageError| {
        missing.runs.iter().any(|run| run.contains(&index)) && is_entry_lost(error, missing.waited)
    };
    let mut lost = BTreeSet::new();
    let apply = |index, entry: Option<&[u8]>| {
        lost.extend(entry.is_none().then_some(index));
        replay
            .apply(&mut replica.state, index, entry)
            .map_err(io::Error::other)
    };
    let start = (position.as_deref(), is_sole_founder);
    let position = handles
        .shards
        .replay_sole_replica(shard, start, is_lost, apply)?;
    let Some(first_index) = lost.first().filter(|_| mode == ReplayMode::Store) else {
        return Ok(());
    };
    let time_ms = handles.cluster.clock.now_ms();
    replay.finish(&mut replica.state, time_ms);

    let log_entries = lost.len() as u64;
    let note = Note {
        summary: QuarantinedEntries { log_entries },
        indexes: runs_of(&lost),
        shard: shard.0,
        cause: missing.cause.to_string(),
        time_ms,
    };
    let generation = generation_of(handles, shard, &replica);
    let name = format!("log-{}-{first_index}", shard.0);
    let note = serde_json::to_vec(&note)?.into();
    generation
        .store
        .keep_evidence(&name, note, None)
        .map_err(io::Error::other)?;
    handles.counters.repairs.evidence_changed.notify_one();
    let checkpoint = Checkpoint::new(&mut replica, generation, &position);
    checkpoint.write().map_err(io::Error::other)?;
    tracing::error!(
        shard = shard.0,
        log_entries,
        first_index,
        "quarantined damaged log entries of a shard's only replica; their messages are lost, and later ones may be delivered again; the evidence is in chunks/set-aside; check the disk"
    );
    Ok(())
}

/// Returns the replay for a shard, and whether this node alone bootstrapped the shard.
fn prepare(handles: &WorkerHandles, shard: ShardId) -> (LossyReplay, bool) {
    let table = handles.cluster.metadata().table().read();
    let mut replay = LossyReplay::default();
    for id in table.queues_at(QueueLocation::Shard(shard)) {
        // A history keeps only its newest messages, and no command returns its parked ones.
        if let Some(queue) = table.queue_by_id(id).filter(|_| !table.is_history(id)) {
            replay.add_queue(id, &table.queue_settings(&queue));
        }
    }
    let founders = table.placement(shard).map(|p| &p.bootstrap_members[..]);
    let is_sole_founder = founders == Some(&[handles.cluster.id()][..]);
    (replay, is_sole_founder)
}
