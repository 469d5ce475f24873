//! The remedies for a damaged shard replica: [repairing](crate::repair) its log, or discarding the
//! part of it that the leader can send again. The node chooses among them.

use std::future::Future;
use std::io;
use std::ops::Range;

use warren_model::{NodeId, ShardId};
use warren_storage::StorageError;

use super::handle::Shards;
use super::replica_feed::ShardPosition;
use crate::raft::entry::Malformed;
use crate::raft::log::{RaftLog, group_of};
use crate::repair::{GroupState, LogRepair, RepairOutcome};

impl Shards {
    /// Returns the shards whose logs have damaged entries, whether or not their groups are open.
    #[must_use]
    pub fn with_damaged_log(&self) -> Vec<ShardId> {
        let groups = self.log_store().damage().into_iter();
        let numbers = groups.filter_map(|damage| u16::try_from(damage.group.checked_sub(1)?).ok());
        numbers.map(ShardId).collect()
    }

    /// Tries once to replace each damaged entry of a shard's log by the copy of one of `peers`.
    ///
    /// # Errors
    /// Fails if the log's records cannot be read, or it cannot be written.
    pub async fn repair_log(&self, shard: ShardId, peers: &[NodeId]) -> io::Result<RepairOutcome> {
        let group_state = || self.group_state(shard);
        let log = RaftLog::open_offline(self.log_store(), group_of(shard))?;
        self.repair_of(shard, log, &group_state).run(peers).await
    }

    /// Truncates the log of a detached shard before the first of the `missing` entries that its
    /// state has not applied. `position` is that of [`super::Replica::position`].
    ///
    /// Returns that entry's index, or `None` if it is no longer damaged or `successor` cannot stand
    /// in for the discarded entries.
    ///
    /// # Errors
    /// As for [`Self::repair_log`].
    pub async fn discard_damaged_tail(
        &self,
        shard: ShardId,
        position: Option<&[u8]>,
        missing: &[Range<u64>],
        successor: NodeId,
    ) -> io::Result<Option<u64>> {
        let position = position.map(ShardPosition::decode).transpose();
        let applied = position.map_err(Malformed::io)?.unwrap_or_default().applied;
        let group_state = || self.group_state(shard);
        let log = RaftLog::open_offline(self.log_store(), group_of(shard))?;
        let repair = self.repair_of(shard, log, &group_state);
        repair.discard_tail(applied, missing, successor).await
    }

    /// Empties the replica of a detached shard, in any condition, so that the leader refills
    /// it. `delete_state` is polled once the intent is durable. Returns false if `leader` has damage.
    ///
    /// `leader` must have led the shard after the replica stopped, so that its log covers all that
    /// the replica has acknowledged. Unless [`Self::stored_epoch`] succeeds, the vote is lost, and
    /// all other voters must have followed that leader then.
    ///
    /// # Errors
    /// Fails if the storage cannot be written.
    pub async fn discard_replica(
        &self,
        shard: ShardId,
        leader: NodeId,
        delete_state: impl Future<Output = Result<(), StorageError>>,
    ) -> io::Result<bool> {
        let group_state = || self.group_state(shard);
        let log = RaftLog::open_for_discarding(self.log_store(), group_of(shard));
        let repair = self.repair_of(shard, log, &group_state);
        let _closed = repair.open_lock.lock().await;
        let offer = repair.ask_to_verify(leader, 0).await;
        let last = offer.and_then(|offer| offer.intact_through);
        let Some(last) = last.filter(|_| !self.is_open(shard)) else {
            return Ok(false);
        };
        repair.log.assume_held(last.into()).await?;
        let through = repair.log.begin_discarding().await?;
        delete_state.await.map_err(io::Error::other)?;
        repair.log.finish_clearing(through).await?;
        Ok(true)
    }

    fn group_state(&self, shard: ShardId) -> GroupState {
        let last = self.group(shard).map(|group| group.elections.last_log_id());
        last.map_or(GroupState::Closed, GroupState::Open)
    }

    fn repair_of<'a>(
        &'a self,
        shard: ShardId,
        log: RaftLog,
        group_state: &'a (dyn Fn() -> GroupState + Sync),
    ) -> LogRepair<'a> {
        LogRepair {
            log: log.with_blocking_pool(self.blocking_pool()),
            wire: self.wire(),
            group_state,
            open_lock: self.open_lock(shard),
        }
    }
}
