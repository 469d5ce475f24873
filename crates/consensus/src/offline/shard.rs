//! The shard groups of a stopped node. The caller owns each shard's state, and passes in the
//! position that [`crate::Replica::position`] would return.

use std::collections::BTreeSet;
use std::io;

use bytes::Bytes;
use warren_model::{NodeId, ShardId};
use warren_storage::{Storage, StorageError};

use super::LogEnd;
use crate::raft::entry::Malformed;
use crate::raft::log::{RaftLog, group_of, is_being_cleared};
use crate::raft::sole_membership;
use crate::raft::{EntryPayload, LogId, Member, StoredMembership};
use crate::shards::ShardPosition;

/// A shard's log on a stopped node, replayed to its end.
#[derive(Clone)]
pub struct StoredShardLog {
    log: RaftLog,
    end: LogId,
    membership: StoredMembership,
    is_refilling: bool,
}

impl StoredShardLog {
    /// Passes the index and payload of each entry after `position` to `apply`. Returns `None` if the
    /// node has no replica of the shard.
    ///
    /// # Errors
    /// Fails if an entry is missing or corrupt, or with the error of `apply`.
    pub fn replay(
        storage: &dyn Storage,
        shard: ShardId,
        position: Option<&[u8]>,
        mut apply: impl FnMut(u64, &[u8]) -> io::Result<()>,
    ) -> io::Result<Option<Self>> {
        if is_being_cleared(&*storage.log(), shard).map_err(io::Error::other)? {
            return Ok(None);
        }
        let ShardPosition {
            applied,
            mut membership,
        } = decode(position)?;
        let log = RaftLog::open_offline(storage.log(), group_of(shard))?;
        let end = log.replay(applied, |entry| match entry.payload {
            EntryPayload::Normal(payload) => apply(entry.log_id.index, payload.bytes()),
            EntryPayload::Blank => apply(entry.log_id.index, &[]),
            EntryPayload::Membership(new) => {
                membership = StoredMembership::new(Some(entry.log_id), new);
                apply(entry.log_id.index, &[])
            }
        })?;
        let is_refilling = end < log.last_cleared()?;
        Ok(end.map(|end| Self {
            is_refilling,
            log,
            end,
            membership,
        }))
    }

    /// Returns how far the log reaches.
    #[must_use]
    pub fn end(&self) -> LogEnd {
        LogEnd(self.end)
    }

    /// Whether the log was cleared and has not regained its entries. The replica may then lack some
    /// that it acknowledged, and its membership may be an old one.
    #[must_use]
    pub fn is_refilling(&self) -> bool {
        self.is_refilling
    }

    /// Whether every quorum of the shard includes one of `nodes`. Every committed entry is then on
    /// at least one of them.
    #[must_use]
    pub fn meets_every_quorum(&self, nodes: &BTreeSet<NodeId>) -> bool {
        let sets = self.membership.membership().get_joint_config();
        let is_met =
            |voters: &BTreeSet<NodeId>| voters.difference(nodes).count() <= voters.len() / 2;
        !sets.is_empty() && sets.iter().all(is_met)
    }

    /// Reads the payload of an entry, like [`crate::Shards::read`].
    ///
    /// # Errors
    /// Fails if the storage cannot be read.
    pub fn payload(&self, index: u64) -> Result<Option<Bytes>, StorageError> {
        self.log.payload(index)
    }

    /// Returns the position with which to store a snapshot of the replayed state.
    ///
    /// # Errors
    /// Fails if the position cannot be encoded.
    pub fn position(&self) -> io::Result<Bytes> {
        let position = ShardPosition {
            applied: Some(self.end),
            membership: self.membership.clone(),
        };
        position.encode().map_err(Malformed::io)
    }
}

/// Removes a shard's log, even if it is corrupt, and calls `delete_state` to remove its state.
///
/// # Errors
/// Fails if the storage cannot be written.
pub async fn discard_shard(
    storage: &dyn Storage,
    shard: ShardId,
    delete_state: impl FnOnce() -> Result<(), StorageError>,
) -> io::Result<()> {
    let log = RaftLog::open_offline(storage.log(), group_of(shard))?;
    log.discard(|| delete_state().map_err(io::Error::other))
        .await
}

/// Makes `me` the only voter of a shard. At its next start the node elects itself and commits its
/// whole log, which may be empty.
///
/// # Errors
/// Fails if the storage cannot be read or written.
pub async fn make_sole_voter(
    storage: &dyn Storage,
    shard: ShardId,
    position: Option<&[u8]>,
    me: NodeId,
) -> io::Result<()> {
    let log = RaftLog::open_offline(storage.log(), group_of(shard))?;
    let last = log.align_with(decode(position)?.applied).await?;
    let leader = log.begin_term(me, last).await?;
    let id = LogId::new(leader, last.map_or(0, |last| last.index + 1));
    log.append_membership(id, sole_membership(me, Member::default())?)
        .await
}

fn decode(position: Option<&[u8]>) -> io::Result<ShardPosition> {
    let decoded = position.map(ShardPosition::decode).transpose();
    Ok(decoded.map_err(Malformed::io)?.unwrap_or_default())
}
