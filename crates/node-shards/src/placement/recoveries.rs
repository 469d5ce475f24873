//! Carries out this node's part of the shard recoveries that the routing table records. The placer
//! runs it, and opens a recovered shard only once the local replica is in the shard's epoch.
//!
//! 1. Every node detaches its replica of an earlier epoch.
//! 2. The survivor begins the new epoch, elects itself and records that it leads.
//! 3. The other nodes discard their replicas and join the epoch. The leader then adds replicas as
//!    for any change of the placement.
//!
//! Invariants:
//! - The survivor begins only after every node that may route has learned of the recovery, and
//!   therefore ignores leaders of earlier epochs.
//! - A superseded replica is kept until the new epoch has a reachable leader. Until then it can be
//!   the survivor of another recovery.
//! - A replica whose storage fails a step is reported like one that fails to open, never as empty.
//! - Each step follows from the table and the stored log alone, so it resumes after a crash.
//!
//! Cost: nothing for a shard that was never recovered, and one read per start for the others.

use crate::placement::PlacementView;
use crate::worker::{ShardMessage, load_replica};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;
use warren_consensus::{LogPosition, ProposeError, ShardOpenError};
use warren_model::ring::{RecoveryEpoch, RingCommand, ShardRecovery};
use warren_model::{Command, ShardId};
use warren_routing::Table;
use warren_storage::StorageError;

const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long all recoveries pause after a failed step.
const FAILURE_BACKOFF: Duration = Duration::from_secs(1);

/// Moves this node's replicas to the epochs of their shards.
pub(super) struct Recoveries {
    placement: Arc<PlacementView>,
    /// The epoch that each local replica is known to have reached.
    reached: BTreeMap<ShardId, RecoveryEpoch>,
    /// The held replicas whose storage has failed a step. They may have data of unknown extent.
    failed: BTreeSet<ShardId>,
    paused_until: Option<Instant>,
}

#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error(transparent)]
    Log(#[from] io::Error),
    #[error(transparent)]
    State(#[from] StorageError),
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

impl StepError {
    /// Returns the failure of the local replica, or `None` if the replica is not the cause.
    fn into_replica_failure(self, shard: ShardId) -> Option<ShardOpenError> {
        let error = match self {
            Self::Log(error) => error,
            Self::State(source) => return Some(ShardOpenError::Storage { shard, source }),
            Self::Propose(_) => return None,
        };
        let reason = error.to_string();
        let source = error
            .get_ref()
            .and_then(|inner| inner.downcast_ref::<StorageError>());
        Some(match source.cloned() {
            Some(source) => ShardOpenError::Storage { shard, source },
            None if error.kind() == io::ErrorKind::InvalidData => {
                ShardOpenError::Malformed { shard, reason }
            }
            None => ShardOpenError::Raft { shard, reason },
        })
    }
}

impl Recoveries {
    pub(super) fn new(placement: Arc<PlacementView>) -> Self {
        Self {
            placement,
            reached: BTreeMap::new(),
            failed: BTreeSet::new(),
            paused_until: None,
        }
    }

    /// Returns whether the local replica must not be opened, because it may be superseded.
    pub(super) fn is_held(&self, table: &Table, shard: ShardId) -> bool {
        let reached = self.reached.get(&shard).copied().unwrap_or_default();
        reached < table.recovery(shard).epoch && !table.is_retired(shard)
    }

    /// Takes the steps that are due. Returns the detached replicas that must be opened again.
    pub(super) async fn advance(&mut self) -> Vec<ShardId> {
        let mut released = Vec::new();
        if self
            .paused_until
            .is_some_and(|until| Instant::now() < until)
        {
            return released;
        }
        let placement = self.placement.clone();
        let metadata = placement.cluster.metadata();
        let recoveries: Vec<_> = metadata.table().read().recoveries().collect();
        for (shard, _) in recoveries {
            // An earlier step can take seconds, in which a later recovery may choose this replica.
            let recovery = metadata.table().read().recovery(shard);
            if let Err(error) = self.step(shard, recovery).await {
                tracing::error!(shard = shard.0, %error, "failed to continue the recovery of a shard; will retry");
                self.paused_until = Some(Instant::now() + FAILURE_BACKOFF);
                if let Some(failure) = error.into_replica_failure(shard) {
                    placement.inbox.open_failures.record(shard, failure);
                    self.failed.insert(shard);
                }
            }
            if !self.is_held(&metadata.table().read(), shard) {
                let log_end = placement.inbox.superseded.lock().remove(&shard);
                if self.failed.remove(&shard) || log_end.flatten().is_some() {
                    released.push(shard);
                }
            }
        }
        released
    }

    async fn step(&mut self, shard: ShardId, recovery: ShardRecovery) -> Result<(), StepError> {
        let is_survivor = recovery.survivor == Some(self.placement.cluster.id());
        if !self.is_held(&self.placement.cluster.metadata().table().read(), shard) {
            return match is_survivor {
                true => self.finish(shard, recovery.epoch).await,
                false => Ok(()),
            };
        }
        let shards = &self.placement.shards;
        // The survivor votes before it appends, so only its log shows that it has done both.
        let stored = match is_survivor {
            true => shards
                .stored_log_end(shard)
                .map(|end| end.map(LogPosition::epoch).unwrap_or_default()),
            false => shards.stored_epoch(shard),
        };
        if stored.is_err() {
            // The replica may be superseded, and would be reported as working while it runs.
            self.detach(shard).await?;
        }
        let has_reached = stored? >= recovery.epoch || {
            let log_end = self.detach(shard).await;
            match recovery.survivor {
                Some(_) => log_end?.is_some() && is_survivor && self.begin(shard, recovery).await?,
                None => {
                    // Joining discards the log, so it need not be readable.
                    let has_joined = self.join(shard, recovery.epoch).await?;
                    if !has_joined {
                        log_end?;
                    }
                    has_joined
                }
            }
        };
        self.placement.inbox.open_failures.clear(shard);
        if has_reached {
            self.reached.insert(shard, recovery.epoch);
        }
        Ok(())
    }

    /// Stops the local replica, and returns the end of its log.
    async fn detach(&self, shard: ShardId) -> io::Result<Option<LogPosition>> {
        let placement = &self.placement;
        if let Some(log_end) = placement.inbox.superseded.lock().get(&shard) {
            return Ok(*log_end);
        }
        placement.shards.detach(shard).await;
        placement.workers.send_to_shard(shard, ShardMessage::Closed);
        let log_end = placement.shards.stored_log_end(shard)?;
        placement.inbox.superseded.lock().insert(shard, log_end);
        Ok(log_end)
    }

    /// Begins the epoch on the survivor. Returns false if the recovery is no longer current.
    async fn begin(&self, shard: ShardId, recovery: ShardRecovery) -> Result<bool, StepError> {
        let placement = &self.placement;
        let metadata = placement.cluster.metadata();
        if !metadata.may_route() {
            return Ok(false);
        }
        metadata.propose(Command::Barrier, PROPOSAL_TIMEOUT).await?;
        if metadata.table().read().recovery(shard) != recovery {
            return Ok(false);
        }
        tracing::warn!(
            shard = shard.0,
            epoch = recovery.epoch.0,
            "recovering the shard from this node's replica"
        );
        let position = load_replica(&placement.workers, shard).await?;
        let shards = &placement.shards;
        shards
            .begin_epoch(shard, recovery.epoch, position.as_deref())
            .await?;
        Ok(true)
    }

    /// Lets the other nodes join, once the survivor leads.
    async fn finish(&self, shard: ShardId, epoch: RecoveryEpoch) -> Result<(), StepError> {
        let status = self.placement.shards.status(shard);
        if status.is_some_and(|status| status.leading.is_some()) {
            let command = Command::Ring(Box::new(RingCommand::FinishRecovery { shard, epoch }));
            let metadata = self.placement.cluster.metadata();
            metadata.propose(command, PROPOSAL_TIMEOUT).await?;
        }
        Ok(())
    }

    /// Replaces the local replica by an empty one in `epoch`. Returns false while the epoch has no
    /// reachable leader.
    async fn join(&self, shard: ShardId, epoch: RecoveryEpoch) -> Result<bool, StepError> {
        let placement = &self.placement;
        let has_leader = placement
            .cluster
            .leaders()
            .get(shard)
            .is_some_and(|leader| {
                leader.term >= epoch.first_term()
                    && placement.cluster.linked_peers().contains(&leader.node)
            });
        if !has_leader {
            return Ok(false);
        }
        if let Some(Some(end)) = placement.inbox.superseded.lock().insert(shard, None) {
            tracing::warn!(
                shard = shard.0,
                last_index = end.index,
                "shard was recovered from another replica; discarding the local one"
            );
        }
        let delete_state = async {
            let (done, deleted) = oneshot::channel();
            placement
                .workers
                .send_to_shard(shard, ShardMessage::DeleteReplica(done));
            placement.workers.send_to_shard(shard, ShardMessage::Closed);
            deleted.await.unwrap_or(Err(StorageError::Closed))
        };
        placement
            .shards
            .join_epoch(shard, epoch, delete_state)
            .await?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_step_blames_the_data_only_if_it_is_malformed() {
        let failure = |error: io::Error| StepError::Log(error).into_replica_failure(ShardId(3));
        assert!(matches!(
            failure(io::Error::other(StorageError::Closed)),
            Some(ShardOpenError::Storage {
                source: StorageError::Closed,
                ..
            })
        ));
        assert!(matches!(
            failure(io::ErrorKind::InvalidData.into()),
            Some(ShardOpenError::Malformed { .. })
        ));
        assert!(matches!(
            failure(io::ErrorKind::TimedOut.into()),
            Some(ShardOpenError::Raft { .. })
        ));
    }
}
