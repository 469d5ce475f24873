//! Receives a shard snapshot from the leader. Parts are checked for order and staged in the replica
//! as they arrive; the digest is verified before the snapshot is installed.
//!
//! Only one transfer is active at a time. A new transfer replaces an incomplete one, whose leader
//! may be gone, but not one that is being installed. An out-of-sequence part fails the transfer,
//! and the sender starts again. Only one part is held in memory.

use std::sync::Arc;

use bytes::Bytes;
use openraft::storage::Snapshot;
use warren_model::NodeId;

use super::group::ShardGroup;
use crate::metadata::machine::SnapshotData;
use crate::raft::entry::Malformed;
use crate::raft::wire::{Reply, ReplySender, SnapshotEnd, unpack_records};
use crate::raft::{LogId, SnapshotMeta};

/// The progress of a snapshot transfer.
#[derive(Debug)]
pub(crate) struct SnapshotTransfer {
    from: NodeId,
    transfer: u64,
    next: u64,
    digest: blake3::Hasher,
    /// Whether all parts have arrived.
    complete: bool,
}

/// One part of a snapshot.
pub(crate) struct SnapshotPart {
    pub(crate) from: NodeId,
    pub(crate) transfer: u64,
    pub(crate) number: u64,
    pub(crate) end: Option<SnapshotEnd>,
    pub(crate) bulk: Bytes,
}

impl SnapshotTransfer {
    /// Accepts `part` as the next part of the current transfer, or as the first of a new one.
    fn add_part(slot: &mut Option<Self>, part: &SnapshotPart) -> Result<(), Malformed> {
        if slot.as_ref().is_some_and(|incoming| incoming.complete) {
            return Err(Malformed::new(
                "snapshot",
                "another snapshot is being installed",
            ));
        }
        if part.number == 0 {
            *slot = Some(Self {
                from: part.from,
                transfer: part.transfer,
                next: 0,
                digest: blake3::Hasher::new(),
                complete: false,
            });
        }
        let Some(incoming) = slot else {
            return Err(Malformed::new("snapshot", "first part is missing"));
        };
        let expected = (incoming.from, incoming.transfer, incoming.next);
        if expected != (part.from, part.transfer, part.number) {
            let reason = format!(
                "part {} of transfer {} of node {} after {} parts of transfer {} of node {}",
                part.number,
                part.transfer,
                part.from,
                incoming.next,
                incoming.transfer,
                incoming.from
            );
            return Err(Malformed::new("snapshot", reason));
        }
        incoming.next += 1;
        incoming.digest.update(&part.bulk);
        if let Some(end) = &part.end {
            if incoming.digest.finalize().as_bytes() != &end.digest {
                *slot = None;
                return Err(Malformed::new("snapshot", "digest mismatch"));
            }
            incoming.complete = true;
        }
        Ok(())
    }
}

impl ShardGroup {
    /// Stages a snapshot part, and installs the snapshot after the last one. Parts are staged in
    /// call order.
    pub(super) fn handle_snapshot_part(
        self: &Arc<Self>,
        part: SnapshotPart,
        reply_to: ReplySender,
    ) {
        let mut records = Vec::new();
        let staged = {
            let mut incoming = self.incoming.lock();
            let taken = unpack_records(part.bulk.clone(), &mut records)
                .and_then(|()| SnapshotTransfer::add_part(&mut incoming, &part));
            match taken {
                Ok(()) => self.feed.stage(records, part.number == 0),
                Err(error) => return reply_to.send(&Reply::Failed(error.to_string())),
            }
        };
        let group = Arc::clone(self);
        drop(self.spawn(async move {
            let ended = part.end.is_some();
            let reply = match (staged.await, part.end) {
                (Ok(()), None) => Reply::SnapshotPart,
                (Ok(()), Some(end)) => group.install(end).await,
                (Err(error), _) => Reply::Failed(error.to_string()),
            };
            let failed = matches!(reply, Reply::Failed(_));
            if ended || failed {
                group.forget_transfer(part.from, ended);
            }
            reply_to.send(&reply);
        }));
    }

    /// Discards the transfer from `from`. A complete transfer is discarded only if `installed` is
    /// true, meaning that its installation has finished.
    pub(super) fn forget_transfer(&self, from: NodeId, installed: bool) {
        let mut incoming = self.incoming.lock();
        if incoming
            .as_ref()
            .is_some_and(|transfer| transfer.from == from && (installed || !transfer.complete))
        {
            *incoming = None;
        }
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
    use crate::raft::entry::{MembershipRecord, VoteRecord};
    use crate::raft::wire::pack_record;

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

    #[test]
    fn only_next_part_of_current_transfer_is_accepted() {
        let mut slot = None;
        assert!(SnapshotTransfer::add_part(&mut slot, &part(1, 1, None)).is_err());
        SnapshotTransfer::add_part(&mut slot, &part(1, 0, None)).unwrap();
        assert!(SnapshotTransfer::add_part(&mut slot, &part(1, 2, None)).is_err());
        assert!(SnapshotTransfer::add_part(&mut slot, &part(2, 1, None)).is_err());
        SnapshotTransfer::add_part(&mut slot, &part(1, 1, None)).unwrap();
        // A transfer from another leader replaces the incomplete one.
        SnapshotTransfer::add_part(&mut slot, &part(2, 0, None)).unwrap();
        assert!(SnapshotTransfer::add_part(&mut slot, &part(1, 2, None)).is_err());
        SnapshotTransfer::add_part(&mut slot, &part(2, 1, Some(digest(0..2)))).unwrap();
        // No other transfer may start during installation.
        assert!(SnapshotTransfer::add_part(&mut slot, &part(1, 0, None)).is_err());
    }

    #[test]
    fn digest_mismatch_is_rejected() {
        let mut slot = None;
        SnapshotTransfer::add_part(&mut slot, &part(1, 0, None)).unwrap();
        assert!(SnapshotTransfer::add_part(&mut slot, &part(1, 1, Some(digest(0..3)))).is_err());
        assert!(slot.is_none());
    }
}
