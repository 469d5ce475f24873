//! Recovery epochs, which restart a shard from one replica after it has lost its quorum.
//!
//! The survivor [begins](Shards::begin_epoch) the epoch as its only voter. Every other node
//! [joins](Shards::join_epoch) it with an empty replica. The caller decides both, from the routing
//! table, while the local replica is [detached](Shards::detach).
//!
//! A replica's epoch is that of the term in its stored vote, which survives the removal of its log.
//!
//! # Invariants
//! - A replica refuses every request from another epoch, without revealing its term. Superseded
//!   replicas may thus elect a leader among themselves, but never reach a term of the new epoch.
//! - A replica that has joined an epoch votes only for logs that contain an entry of that epoch.
//! - Both steps can be repeated after a crash at any point.

use std::future::Future;
use std::io;

use warren_model::ring::RecoveryEpoch;
use warren_model::{NodeId, ShardId};
use warren_storage::StorageError;

use super::election_status::LogPosition;
use super::group::ShardGroup;
use super::handle::Shards;
use super::replica_feed::ShardPosition;
use crate::raft::entry::Malformed;
use crate::raft::log::{RaftLog, group_of};
use crate::raft::messages::{Candidacy, Reply, Request, SnapshotEnd};
use crate::raft::sole_membership;
use crate::raft::{LeaderId, LogId, Member};

/// Returns a log id that follows those of all earlier epochs, and precedes all entries of `epoch`.
fn start_of(epoch: RecoveryEpoch) -> LogId {
    let (term, node_id) = (epoch.first_term(), NodeId(0));
    LogId::new(LeaderId { term, node_id }, 0)
}

impl Shards {
    /// Returns the epoch of this node's replica, whether or not it has any data.
    ///
    /// # Errors
    /// Fails if the stored vote cannot be read.
    pub fn stored_epoch(&self, shard: ShardId) -> io::Result<RecoveryEpoch> {
        self.stored_log(shard)?.epoch()
    }

    /// Returns the last entry of this node's replica, if it has one. May block on the disk.
    ///
    /// # Errors
    /// Fails if the log cannot be read.
    pub fn stored_log_end(&self, shard: ShardId) -> io::Result<Option<LogPosition>> {
        Ok(self.stored_log(shard)?.position()?.last().map(Into::into))
    }

    /// Makes this node the only voter of a detached shard, in `epoch`. Once opened, the replica
    /// elects itself and commits its whole log. `position` is that of [`super::Replica::position`].
    ///
    /// The epoch has begun when [`Self::stored_log_end`] belongs to it.
    ///
    /// # Errors
    /// Fails if the storage cannot be read or written.
    pub async fn begin_epoch(
        &self,
        shard: ShardId,
        epoch: RecoveryEpoch,
        position: Option<&[u8]>,
    ) -> io::Result<()> {
        let position = position.map(ShardPosition::decode).transpose();
        let applied = position.map_err(Malformed::io)?.unwrap_or_default().applied;
        let (log, me) = (self.stored_log(shard)?, self.node());
        let last = log.align_with(applied).await?;
        let leader = log.begin_term(me, last.max(Some(start_of(epoch)))).await?;
        let id = LogId::new(leader, last.map_or(0, |last| last.index + 1));
        let membership = sole_membership(me, Member::default())?;
        log.append_membership(id, membership).await
    }

    /// Empties the replica of a detached shard, and moves it to `epoch`. `delete_state` is polled
    /// once the intent is durable.
    ///
    /// # Errors
    /// Fails if the storage cannot be written.
    pub async fn join_epoch(
        &self,
        shard: ShardId,
        epoch: RecoveryEpoch,
        delete_state: impl Future<Output = Result<(), StorageError>>,
    ) -> io::Result<()> {
        let log = self.stored_log(shard)?;
        let through = log.begin_discarding().await?;
        delete_state.await.map_err(io::Error::other)?;
        log.finish_clearing(through).await?;
        log.skip_to(start_of(epoch)).await
    }

    fn stored_log(&self, shard: ShardId) -> io::Result<RaftLog> {
        RaftLog::open_offline(self.log_store(), group_of(shard))
    }
}

impl ShardGroup {
    /// Returns a refusal if `request` comes from a replica of another epoch.
    pub(super) fn refuse_other_epoch(&self, request: &Request) -> Option<Reply> {
        let (Request::Append { vote, .. }
        | Request::Vote(Candidacy { vote, .. })
        | Request::PreVote(Candidacy { vote, .. })
        | Request::Transfer { from: vote, .. }
        | Request::SnapshotOffer { vote }
        | Request::Snapshot {
            end: Some(SnapshotEnd { vote, .. }),
            ..
        }) = request
        else {
            return None;
        };
        (RecoveryEpoch::of_term(vote.term) != self.epoch)
            .then(|| Reply::Failed("the replica belongs to another recovery epoch".into()))
    }
}
