//! A shard's openraft state machine, which forwards everything to the `Replica`.
//!
//! The replica's last checkpoint serves as openraft's snapshot and stays in place. A lagging node
//! is sent a scan of the current state instead. After a restart, the replica resumes from its
//! checkpoint and the log replays the rest.
//!
//! Invariant: a checkpoint starts only when the entries it covers are durable on this node. The
//! state refers to data in those entries, and they may have been committed by the other replicas'
//! disks alone.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::BoxFuture;
use futures::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine, Snapshot};
use openraft::{OptionalSend, RaftSnapshotBuilder};
use parking_lot::Mutex;
use warren_model::mutant;
use warren_storage::StorageError;

use super::replica::Committed;
use super::replica_feed::ReplicaFeed;
use crate::raft::entry::{EntryResults, Malformed};
use crate::raft::log::RaftLog;
use crate::raft::snapshot_data::SnapshotData;
use crate::raft::{EntryPayload, LogId, SnapshotMeta, StoredMembership, TypeConfig};

/// Entries are passed to the replica once they reach this size or the input ends, so that a replay
/// does not accumulate the log in memory.
const FLUSH_BYTES: usize = 256 << 10;

type TypedSnapshot = crate::raft::Snapshot<SnapshotData>;

/// The state machine of one shard.
#[derive(Clone)]
pub(crate) struct ShardMachine {
    feed: Arc<ReplicaFeed>,
    log: RaftLog,
    /// False while openraft is being built. During that time it needs only a snapshot's position,
    /// not its data.
    running: Arc<AtomicBool>,
}

impl ShardMachine {
    pub(crate) fn new(feed: Arc<ReplicaFeed>, log: RaftLog) -> Self {
        Self {
            feed,
            log,
            running: Arc::default(),
        }
    }

    /// Returns the flag that the caller must set once openraft is built.
    pub(crate) fn running(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.running)
    }

    /// Syncs the applied entries and starts a checkpoint. No entry is applied in between, because
    /// openraft makes one state machine call at a time.
    async fn begin_checkpoint(&self) -> StartedCheckpoint {
        if mutant!(CheckpointBeforeSync) {
            return self.feed.checkpoint().map_err(Malformed::io);
        }
        if let (Some(applied), _) = self.feed.progress() {
            self.log.sync_through(applied).await?;
        }
        self.feed.checkpoint().map_err(Malformed::io)
    }
}

/// Committed entries not yet passed to the replica.
#[derive(Default)]
struct ApplyBuffer {
    entries: Vec<Committed>,
    bytes: usize,
    last: Option<LogId>,
    membership: Option<StoredMembership>,
}

impl ApplyBuffer {
    fn push(&mut self, id: LogId, payload: EntryPayload) {
        let payload = match payload {
            EntryPayload::Normal(payload) => payload.into_bytes(),
            EntryPayload::Blank => bytes::Bytes::new(),
            EntryPayload::Membership(membership) => {
                self.membership = Some(StoredMembership::new(Some(id), membership));
                bytes::Bytes::new()
            }
        };
        self.bytes += payload.len();
        self.last = Some(id);
        self.entries.push(Committed {
            index: id.index,
            term: id.committed_leader_id().term,
            payload,
        });
    }

    fn flush(&mut self, feed: &ReplicaFeed) {
        let buffer = std::mem::take(self);
        if let Some(last) = buffer.last {
            debug_assert_eq!(
                feed.progress().0.map_or(0, |applied| applied + 1) + buffer.entries.len() as u64,
                last.index + 1,
                "the replica must receive each entry once"
            );
            feed.apply(buffer.entries, last, buffer.membership);
        }
    }
}

impl RaftStateMachine<TypeConfig> for ShardMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = CheckpointBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let position = self.feed.position();
        Ok((position.applied, position.membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let (mut buffer, mut chunk) = (ApplyBuffer::default(), Vec::new().into_iter());
        while let Some((entry, responder)) = entries.try_next().await? {
            let entry = self.log.load(entry, &mut chunk).await?;
            buffer.push(entry.log_id, entry.payload);
            if buffer.bytes >= FLUSH_BYTES {
                buffer.flush(&self.feed);
            }
            if let Some(responder) = responder {
                responder.send(EntryResults::default());
            }
        }
        buffer.flush(&self.feed);
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> CheckpointBuilder {
        CheckpointBuilder {
            feed: Arc::clone(&self.feed),
            started: Some(Mutex::new(self.begin_checkpoint().await)),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> Result<(), io::Error> {
        match snapshot {
            SnapshotData::Staged => {}
            // A snapshot that was synced in place needs no installation.
            SnapshotData::Durable => return Ok(()),
            SnapshotData::Scan(_) | SnapshotData::PendingScan(_) | SnapshotData::Received(_) => {
                return Err(Malformed::new("snapshot", "data was not staged").io());
            }
        }
        let installed = self.feed.install(meta).map_err(Malformed::io)?;
        installed.await.map_err(io::Error::other)?;
        self.feed.checkpointed(meta.last_log_id);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<TypedSnapshot>, io::Error> {
        let position = self.feed.position();
        if position.applied.is_none() {
            return Ok(None);
        }
        if !self.running.load(Ordering::Acquire) {
            return Ok(Some(Snapshot {
                meta: position.meta(),
                snapshot: SnapshotData::Durable,
            }));
        }
        let (meta, scan) = self.feed.snapshot();
        Ok(Some(Snapshot {
            meta,
            snapshot: SnapshotData::PendingScan(scan),
        }))
    }
}

type StartedCheckpoint = io::Result<(SnapshotMeta, BoxFuture<'static, Result<(), StorageError>>)>;

/// Waits for a started checkpoint to become durable.
pub(crate) struct CheckpointBuilder {
    feed: Arc<ReplicaFeed>,
    /// The mutex exists only because openraft requires `Sync`; it is never contended.
    started: Option<Mutex<StartedCheckpoint>>,
}

impl RaftSnapshotBuilder<TypeConfig> for CheckpointBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<TypedSnapshot, io::Error> {
        let Some(started) = self.started.take() else {
            return Err(Malformed::new("checkpoint", "built twice").io());
        };
        let (meta, durable) = started.into_inner()?;
        durable.await.map_err(io::Error::other)?;
        self.feed.checkpointed(meta.last_log_id);
        Ok(Snapshot {
            meta,
            snapshot: SnapshotData::Durable,
        })
    }
}
