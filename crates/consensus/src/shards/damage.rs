//! The remedies for a damaged shard replica: [repairing](crate::repair) its log, discarding the part
//! of it that the leader can send again, passing its later entries to a peer, or replaying it without
//! the entries that no node has. The node chooses among them.

use std::future::Future;
use std::io;
use std::ops::Range;

use bytes::Bytes;
use warren_model::{NodeId, ShardId};
use warren_storage::StorageError;

use super::append_space::NewEntries;
use super::handle::Shards;
use super::replica_feed::ShardPosition;
use crate::raft::entry::Malformed;
use crate::raft::log::{RaftLog, group_of};
use crate::raft::network::{NO_SPACE, payload_bytes};
use crate::raft::sole_membership;
use crate::raft::{Entry, EntryPayload, LeaderId, LogId, Member, StoredMembership};
use crate::recovery::RollbackStatus;
use crate::repair::{GroupState, LogRepair, RepairOutcome};

/// Maximum bytes per read of a replay.
const REPLAY_BYTES: usize = 1 << 20;

impl Shards {
    /// Returns the shards whose logs have damaged entries, whether or not their groups are open.
    #[must_use]
    pub fn with_damaged_log(&self) -> Vec<ShardId> {
        let groups = self.log_store().damage().into_iter();
        let numbers = groups.filter_map(|damage| u16::try_from(damage.group.checked_sub(1)?).ok());
        numbers.map(ShardId).collect()
    }

    /// Returns the last entry that has left the log of an open shard. After damage, that may precede
    /// [`super::ShardStatus::purged`], which includes the entries that are hidden from openraft.
    #[must_use]
    pub fn last_deleted_entry(&self, shard: ShardId) -> Option<u64> {
        self.group(shard)?.last_deleted()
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

    /// Extends the log of an open shard that has no leader with the later entries of `peer`, whose
    /// log is damaged. This replica can then stand in for the entries that `peer` discards.
    ///
    /// Returns the number of adopted entries. The shard is detached if there are any, and possibly
    /// after an error.
    ///
    /// # Errors
    /// As for [`Self::repair_log`], and if the disk has no space for the entries.
    pub async fn adopt_entries(&self, shard: ShardId, peer: NodeId) -> io::Result<u64> {
        let Some(group) = self.group(shard).filter(|group| {
            !group.is_stopped()
                && !group.leader_monitor.has_leader()
                && group.generations.rollback_status() == RollbackStatus::Participating
        }) else {
            return Ok(0);
        };
        let group_state = || self.group_state(shard);
        let log = RaftLog::open_offline(self.log_store(), group_of(shard))?;
        let repair = self.repair_of(shard, log, &group_state);
        let reserve = |entries: &[Entry]| {
            let (bytes, is_committed) = (payload_bytes(entries) as u64, false);
            let entries = NewEntries {
                bytes,
                is_committed,
            };
            let reservation = group.append_space.reserve(entries);
            reservation.ok_or_else(|| io::Error::other(NO_SPACE))
        };
        // Check first, because a restart of the replica would delay an election.
        let available = repair.fetch_continuation(peer).await?;
        if available.is_empty() {
            return Ok(0);
        }
        drop(reserve(&available)?);
        self.detach(shard).await;
        let (_closed, mut adopted) = (repair.open_lock.lock().await, 0);
        while !self.is_open(shard) {
            let entries = repair.fetch_continuation(peer).await?;
            if entries.is_empty() {
                break;
            }
            let _reservation = reserve(&entries)?;
            repair.log.extend(&entries).await?;
            adopted += entries.len() as u64;
        }
        Ok(adopted)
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

    /// Passes each entry after `position` to `apply`, and returns the position at the end of the log.
    /// An entry for whose error `is_lost` holds is passed as `None`. Blocks on the disk.
    ///
    /// A checkpoint at that position lets the group open. The lost entries may have been memberships,
    /// so the caller must know that no other node has a log of the shard. `is_sole_founder` says
    /// whether this node alone bootstrapped it.
    ///
    /// # Errors
    /// Fails if the shard is open or has other voters, if any other entry cannot be read, and with the
    /// error of `apply`.
    pub fn replay_sole_replica(
        &self,
        shard: ShardId,
        (position, is_sole_founder): (Option<&[u8]>, bool),
        is_lost: impl Fn(u64, &StorageError) -> bool,
        mut apply: impl FnMut(u64, Option<&[u8]>) -> io::Result<()>,
    ) -> io::Result<Bytes> {
        let position = position.map(ShardPosition::decode).transpose();
        let mut position = position.map_err(Malformed::io)?.unwrap_or_default();
        let log = RaftLog::open_offline(self.log_store(), group_of(shard))?;
        let end = log.last_id_bound()?.max(position.applied);
        if self.is_open(shard) || log.was_cleared()? || end < log.last_cleared()? {
            return Err(io::Error::other("the replica is open or being refilled"));
        }
        if position.applied.is_none() && is_sole_founder {
            let (term, node_id) = (0, NodeId(0));
            let first = LogId::new(LeaderId { term, node_id }, 0);
            let bootstrap = sole_membership(self.node(), Member::default())?;
            position.membership = StoredMembership::new(Some(first), bootstrap);
        }
        let [mut next, until] = [position.applied, end].map(|id| id.map_or(0, |id| id.index + 1));
        while next < until {
            let entries = log.read_intact(next..until, REPLAY_BYTES);
            if entries.is_empty() {
                match log.payload(next) {
                    Err(error) if is_lost(next, &error) => apply(next, None)?,
                    Err(error) => return Err(io::Error::other(error)),
                    Ok(_) => return Err(io::Error::other("the log changed during its replay")),
                }
                next += 1;
            }
            for entry in entries {
                match entry.payload {
                    EntryPayload::Normal(payload) => apply(next, Some(payload.bytes()))?,
                    EntryPayload::Blank => apply(next, Some(&[]))?,
                    EntryPayload::Membership(new) => {
                        position.membership = StoredMembership::new(Some(entry.log_id), new);
                        apply(next, Some(&[]))?;
                    }
                }
                next += 1;
            }
        }
        if !position.membership.voter_ids().eq([self.node()]) {
            return Err(io::Error::other("the shard has other voters"));
        }
        position.applied = end;
        position.encode().map_err(Malformed::io)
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
