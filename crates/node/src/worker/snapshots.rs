//! Handles a Raft group's snapshot requests. All disk work runs on the shard's serial queue.

use super::persistence::{StorageReply, generation_of, log_reader};
use super::store::StoreId;
use super::store::base::{KeptChunks, SnapshotBase};
use super::store::snapshot::{self, SnapshotReader};
use super::{ShardMessage, ShardReplica, Worker};
use bytes::Bytes;
use tokio::sync::oneshot;
use warren_consensus::ShardSnapshot;
use warren_model::ShardId;
use warren_storage::{Scan, Space, StorageError, StorageLocation};

impl Worker {
    /// Creates a snapshot of the shard's current state.
    pub(super) fn create_snapshot(
        &mut self,
        shard: ShardId,
        done: oneshot::Sender<Result<ShardSnapshot, StorageError>>,
    ) {
        let replica = self.replicas.get_mut(&shard);
        let Some(replica) = replica.filter(|replica| !replica.failed) else {
            let _ = done.send(Err(StorageError::Closed));
            return;
        };
        let generation = generation_of(&self.handles, shard, replica);
        let format = (self.handles.cluster.settings().logs, self.now.level);
        let reader = SnapshotReader::new(
            replica,
            generation,
            log_reader(&self.handles, shard),
            format,
        );
        let _ = done.send(Ok(if reader.wants_base() {
            // Without a valid base, the snapshot is complete.
            ShardSnapshot::Incremental(Box::new(|base: Bytes| -> Scan {
                Box::new(reader.with_base(SnapshotBase::decode(&base).unwrap_or_default()))
            }))
        } else {
            ShardSnapshot::Complete(Box::new(reader))
        }));
    }

    /// Describes the messages that a snapshot for this replica may omit.
    pub(super) fn snapshot_base(&self, shard: ShardId) -> Result<Bytes, StorageError> {
        let replica = self.replicas.get(&shard).ok_or(StorageError::Closed)?;
        Ok(SnapshotBase::of(replica).encode())
    }

    /// Stages records of a snapshot received from another node.
    pub(super) fn stage_snapshot(
        &mut self,
        shard: ShardId,
        records: Vec<(Bytes, Bytes)>,
        first: bool,
        done: StorageReply,
    ) {
        let replica = self.replicas.get_mut(&shard);
        // During an installation, the next generation is about to become the current one.
        let Some(replica) = replica.filter(|replica| !replica.store.is_being_replaced) else {
            let _ = done.send(Err(StorageError::Closed));
            return;
        };
        if first {
            replica.staged = snapshot::applied_index(&records);
            replica.kept_chunks_pin = None;
        }
        let Some(kept) = (replica.staged).and_then(|_| KeptChunks::pin(replica, &records)) else {
            let _ = done.send(Err(incomplete_snapshot()));
            return;
        };
        let staged = generation_of(&self.handles, shard, replica).next();
        let limits = self.handles.cluster.settings().logs;
        self.run_in_order(shard, move || {
            let cleared = if first {
                snapshot::discard_staged(&staged)
            } else {
                Ok(())
            };
            let written = cleared.and_then(|()| snapshot::stage(&staged, records, limits));
            let _ = done.send(written.and_then(|()| kept.stage(&staged)));
        });
    }

    /// Starts replacing the current state with the staged snapshot. The Raft group applies no entry
    /// until it has the response.
    pub(super) fn install_snapshot(&mut self, shard: ShardId, position: Bytes, done: StorageReply) {
        let replica = self.replicas.get_mut(&shard);
        let Some(replica) = replica.filter(|replica| replica.staged.is_some()) else {
            let _ = done.send(Err(incomplete_snapshot()));
            return;
        };
        (replica.staged, replica.store.is_being_replaced) = (None, true);
        let (handles, replaces) = (self.handles.clone(), replica.store.id());
        let staged = generation_of(&handles, shard, replica).next();
        self.step_down(shard);
        let level = self.now.level;
        let install = move || {
            let replica = snapshot::install(&staged, &position)?;
            staged.add_checksum(level).map(|()| replica)
        };
        self.run_in_order(shard, move || match install() {
            Ok(replica) => {
                let replica = Box::new(replica);
                handles.workers.send_to_shard(
                    shard,
                    ShardMessage::Installed {
                        replaces,
                        replica,
                        done,
                    },
                );
            }
            Err(error) => drop(done.send(Err(error))),
        });
    }

    /// Switches to an installed snapshot, unless the shard was closed meanwhile.
    pub(super) fn complete_install(
        &mut self,
        shard: ShardId,
        (replaces, replica): (StoreId, ShardReplica),
        done: StorageReply,
    ) {
        let current = self.replicas.get(&shard);
        if !current.is_some_and(|current| current.store.has_id(&replaces)) {
            let _ = done.send(Err(StorageError::Closed));
            return;
        }
        self.set_replica(shard, Some(replica));
        let _ = done.send(Ok(()));
    }

    /// Deletes a staged snapshot that log replication has made obsolete.
    pub(super) fn drop_obsolete_snapshot(&mut self, shard: ShardId) {
        if let Some(replica) = self.replicas.get_mut(&shard)
            && replica.take_obsolete_snapshot()
        {
            let staged = generation_of(&self.handles, shard, replica).next();
            self.run_in_order(shard, move || {
                if let Err(error) = snapshot::discard_staged(&staged) {
                    tracing::warn!(shard = shard.0, %error, "failed to delete an obsolete staged snapshot");
                }
            });
        }
    }
}

/// Returns the error for a snapshot whose first part was dropped or never arrived, or whose base is
/// out of date. The sender then restarts the transfer.
fn incomplete_snapshot() -> StorageError {
    StorageError::Corrupt {
        detail: "incomplete shard snapshot".into(),
        location: StorageLocation::State {
            space: Space::Queue,
        },
    }
}
