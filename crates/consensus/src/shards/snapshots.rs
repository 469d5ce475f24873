//! Receives a shard snapshot from the leader. Parts are checked for order and staged in the replica
//! as they arrive; the digest is verified before the snapshot is installed.
//!
//! A new transfer replaces an incomplete one, whose leader may be gone. A transfer outlives its
//! link: if a reply is lost, the sender repeats the part and gets the same reply. Any other
//! out-of-sequence part is rejected, and its sender starts again. Only one part is held in memory.
//!
//! The replica keeps its staged data, because the next transfer may build on it. It is asked to
//! give that up when the log has advanced instead, or when the shard has had no leader for a while.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use openraft::storage::Snapshot;
use tokio::time::Instant;
use warren_model::NodeId;
use warren_storage::StorageError;

use super::group::ShardGroup;
use crate::raft::bulk::unpack_records;
use crate::raft::entry::{Malformed, VoteRecord};
use crate::raft::messages::{Reply, SnapshotEnd};
use crate::raft::snapshot_data::SnapshotData;
use crate::raft::wire::ReplySender;
use crate::raft::{LogId, SnapshotMeta};

/// How often a replica that may have staged data checks whether a transfer can still continue.
const ABANDON_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long staged data is kept without a leader.
const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(60);

/// The receiving side of a group's snapshot transfers.
#[derive(Debug, Default)]
pub(crate) struct SnapshotReceiver {
    transfer: Option<SnapshotTransfer>,
    /// Set while the replica may have staged data, and a task watches for its abandonment.
    last_request: Option<LastRequest>,
}

#[derive(Debug)]
struct LastRequest {
    /// The last entry of the log when the request had been processed.
    log_end: Option<LogId>,
}

/// The progress of a snapshot transfer.
#[derive(Debug)]
struct SnapshotTransfer {
    from: NodeId,
    transfer: u64,
    /// The last part that was processed: its number, its `end` and the reply to it.
    number: u64,
    end: Option<SnapshotEnd>,
    reply: Reply,
    /// The digest of all parts so far.
    digest: blake3::Hasher,
}

/// One part of a snapshot.
pub(crate) struct SnapshotPart {
    pub(crate) from: NodeId,
    pub(crate) transfer: u64,
    pub(crate) number: u64,
    pub(crate) end: Option<SnapshotEnd>,
    pub(crate) bulk: Bytes,
}

/// How a part relates to the current transfer.
enum Sequence {
    /// The part starts a transfer or continues the current one, whose digest so far is given.
    Next(Box<blake3::Hasher>),
    /// The part has already been processed, with this reply.
    Repeated(Reply),
}

/// The reason that a part was not staged.
#[derive(Debug, thiserror::Error)]
enum ReceiveError {
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl SnapshotPart {
    fn sequence(&self, current: Option<&SnapshotTransfer>) -> Result<Sequence, Malformed> {
        if self.number == 0 {
            return Ok(Sequence::Next(Box::default()));
        }
        let Some(current) = current else {
            return Err(Malformed::new("snapshot", "first part is missing"));
        };
        if (current.from, current.transfer) == (self.from, self.transfer) {
            if (current.number, &current.end) == (self.number, &self.end) {
                return Ok(Sequence::Repeated(current.reply.clone()));
            }
            if current.number + 1 == self.number && current.end.is_none() {
                return Ok(Sequence::Next(Box::new(current.digest.clone())));
            }
        }
        let reason = format!(
            "part {} of transfer {} of node {} after part {} of transfer {} of node {}",
            self.number, self.transfer, self.from, current.number, current.transfer, current.from
        );
        Err(Malformed::new("snapshot", reason))
    }

    /// Adds the part to `digest`, which it verifies after the last part, and decodes the records.
    fn decode(
        self,
        mut digest: blake3::Hasher,
    ) -> Result<(SnapshotTransfer, Vec<(Bytes, Bytes)>), Malformed> {
        digest.update(&self.bulk);
        if self
            .end
            .as_ref()
            .is_some_and(|end| digest.finalize().as_bytes() != &end.digest)
        {
            return Err(Malformed::new("snapshot", "digest mismatch"));
        }
        let mut records = Vec::new();
        unpack_records(self.bulk, &mut records)?;
        let progress = SnapshotTransfer {
            from: self.from,
            transfer: self.transfer,
            number: self.number,
            end: self.end,
            reply: Reply::SnapshotPart,
            digest,
        };
        Ok((progress, records))
    }
}

impl ShardGroup {
    /// Passes a leader's offer to the replica, unless this node would not install its snapshot.
    pub(super) fn handle_snapshot_offer(
        self: &Arc<Self>,
        vote: VoteRecord,
        offer: Bytes,
        reply_to: ReplySender,
    ) {
        if vote.term < self.with_metrics(|metrics| metrics.current_term) {
            return reply_to.send(&Reply::Failed("the leader's term has ended".into()));
        }
        self.handle_snapshot_base(Some(offer), reply_to);
    }

    /// Reports to the leader the data that its snapshot may omit.
    pub(super) fn handle_snapshot_base(
        self: &Arc<Self>,
        offer: Option<Bytes>,
        reply_to: ReplySender,
    ) {
        // The lock keeps this request from ending a transfer whose installation has begun.
        let Ok(mut receiver) = Arc::clone(&self.incoming).try_lock_owned() else {
            return;
        };
        receiver.transfer = None;
        let (base, group) = (self.feed.snapshot_base(offer), Arc::clone(self));
        drop(self.spawn(async move {
            let reply = match base.await {
                Ok(base) => Reply::SnapshotBase(base.into()),
                Err(error) => Reply::Failed(error.to_string()),
            };
            group.record_request(&mut receiver);
            drop(receiver);
            reply_to.send(&reply);
        }));
    }

    /// Stages a snapshot part, and installs the snapshot after the last one.
    pub(super) fn handle_snapshot_part(
        self: &Arc<Self>,
        part: SnapshotPart,
        reply_to: ReplySender,
    ) {
        let Ok(mut receiver) = Arc::clone(&self.incoming).try_lock_owned() else {
            // Another part is being processed. Dropping `reply_to` makes the sender try again.
            return;
        };
        let digest = match part.sequence(receiver.transfer.as_ref()) {
            Ok(Sequence::Next(digest)) => *digest,
            Ok(Sequence::Repeated(reply)) => return reply_to.send(&reply),
            Err(error) => return reply_to.send(&Reply::Failed(error.to_string())),
        };
        let group = Arc::clone(self);
        drop(self.spawn(async move {
            let processed = group.process_part(part, digest).await;
            let reply = match &processed {
                Ok(progress) => progress.reply.clone(),
                Err(error) => Reply::Failed(error.to_string()),
            };
            receiver.transfer = processed.ok();
            group.record_request(&mut receiver);
            drop(receiver);
            reply_to.send(&reply);
        }));
    }

    fn record_request(self: &Arc<Self>, receiver: &mut SnapshotReceiver) {
        let log_end = self.elections.last_log_id();
        if receiver
            .last_request
            .replace(LastRequest { log_end })
            .is_none()
        {
            drop(self.spawn(Self::watch_for_abandonment(Arc::downgrade(self))));
        }
    }

    /// Notifies the replica when no transfer will continue. A leader sends either a snapshot or entries,
    /// so the time between two parts does not matter; a rate limit can make it arbitrarily long.
    async fn watch_for_abandonment(group: Weak<Self>) {
        let mut leader_seen_at = Instant::now();
        loop {
            tokio::time::sleep(ABANDON_CHECK_INTERVAL).await;
            let group = group.upgrade();
            let Some(group) = group.filter(|group| !group.ended.load(Ordering::Acquire)) else {
                return;
            };
            if group.leader_monitor.has_leader() {
                leader_seen_at = Instant::now();
            }
            let Ok(mut receiver) = group.incoming.try_lock() else {
                continue;
            };
            let is_abandoned = |last: &mut LastRequest| {
                last.log_end != group.elections.last_log_id()
                    || leader_seen_at.elapsed() >= LEADERLESS_TIMEOUT
            };
            if receiver.last_request.take_if(is_abandoned).is_some() {
                // The reply to the last part may have been lost, and must be repeatable.
                receiver.transfer.take_if(|transfer| transfer.end.is_none());
                return group.feed.abandon_snapshot();
            }
        }
    }

    async fn process_part(
        &self,
        part: SnapshotPart,
        digest: blake3::Hasher,
    ) -> Result<SnapshotTransfer, ReceiveError> {
        let decoded = self.config.blocking.run(move || part.decode(digest));
        let (mut progress, records) = decoded.await??;
        // The replica may by now belong to a new group, which must not get these records.
        if self.ended.load(Ordering::Acquire) {
            return Err(StorageError::Closed.into());
        }
        self.feed.stage(records, progress.number == 0).await?;
        if let Some(end) = progress.end.clone() {
            progress.reply = self.install(end).await;
        }
        Ok(progress)
    }

    async fn install(&self, end: SnapshotEnd) -> Reply {
        let last_membership = match end.membership.into_stored() {
            Ok(membership) => membership,
            Err(error) => return Reply::Failed(error.to_string()),
        };
        let snapshot = Snapshot {
            meta: SnapshotMeta {
                last_log_id: end.last.map(LogId::from),
                last_membership,
            },
            snapshot: SnapshotData::Staged,
        };
        match self
            .raft
            .install_full_snapshot(end.vote.into(), snapshot)
            .await
        {
            Ok(response) => Reply::Snapshot {
                vote: response.vote.into(),
            },
            Err(error) => Reply::Failed(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::bulk::pack_record;
    use crate::raft::entry::{MembershipRecord, VoteRecord};

    fn part(from: u64, number: u64, end: Option<blake3::Hash>) -> SnapshotPart {
        let mut bulk = Vec::new();
        pack_record(&number.to_le_bytes(), b"value", &mut bulk).unwrap();
        let vote = VoteRecord {
            term: 1,
            node: NodeId(1),
            committed: true,
        };
        SnapshotPart {
            from: NodeId(from),
            transfer: 7,
            number,
            end: end.map(|digest| SnapshotEnd {
                vote,
                last: None,
                membership: MembershipRecord::default(),
                digest: *digest.as_bytes(),
            }),
            bulk: bulk.into(),
        }
    }

    fn digest(numbers: std::ops::Range<u64>) -> blake3::Hash {
        let bulks: Vec<Bytes> = numbers.map(|number| part(1, number, None).bulk).collect();
        blake3::hash(&bulks.concat())
    }

    /// Processes a part, and returns whether it was new.
    fn add(current: &mut Option<SnapshotTransfer>, part: SnapshotPart) -> Result<bool, Malformed> {
        match part.sequence(current.as_ref())? {
            Sequence::Next(digest) => *current = Some(part.decode(*digest)?.0),
            Sequence::Repeated(_) => return Ok(false),
        }
        Ok(true)
    }

    #[test]
    fn only_next_or_repeated_part_of_current_transfer_is_accepted() {
        let mut slot = None;
        assert!(add(&mut slot, part(1, 1, None)).is_err());
        assert_eq!(add(&mut slot, part(1, 0, None)), Ok(true));
        assert!(add(&mut slot, part(1, 2, None)).is_err());
        assert!(add(&mut slot, part(2, 1, None)).is_err());
        assert_eq!(add(&mut slot, part(1, 1, None)), Ok(true));
        assert_eq!(add(&mut slot, part(1, 1, None)), Ok(false));
        // A transfer from another leader replaces the incomplete one.
        assert_eq!(add(&mut slot, part(2, 0, None)), Ok(true));
        assert!(add(&mut slot, part(1, 2, None)).is_err());
        assert_eq!(add(&mut slot, part(2, 1, Some(digest(0..2)))), Ok(true));
        assert_eq!(add(&mut slot, part(2, 1, Some(digest(0..2)))), Ok(false));
        assert!(add(&mut slot, part(2, 1, Some(digest(0..3)))).is_err());
        assert!(
            add(&mut slot, part(2, 2, None)).is_err(),
            "after the last part"
        );
    }

    #[test]
    fn digest_mismatch_is_rejected() {
        let mut slot = None;
        add(&mut slot, part(1, 0, None)).unwrap();
        assert!(add(&mut slot, part(1, 1, Some(digest(0..3)))).is_err());
    }
}
