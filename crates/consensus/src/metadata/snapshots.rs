//! Receives a snapshot of the metadata group: collects the parts in order, verifies their digest,
//! and passes the result to openraft.
//!
//! The sender repeats a part that has timed out on a slow network, and the copy is ignored. Any other
//! out-of-sequence part aborts the transfer, and the sender starts again. The whole snapshot is
//! held in memory, as the table built from it will be. It is installed once the disk has room for
//! its routing history.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use openraft::storage::Snapshot;
use tokio::time::Instant;
use warren_model::NodeId;
use warren_storage::{DiskSpace, Purpose, Reservation};

use crate::metadata::MetadataCore;
use crate::metadata::machine::{checksum, install};
use crate::raft::bulk::unpack_records;
use crate::raft::entry::Malformed;
use crate::raft::messages::{Reply, SnapshotEnd};
use crate::raft::snapshot_data::{ReceivedRecords, SnapshotData};
use crate::raft::wire::ReplySender;
use crate::raft::{LogId, SnapshotMeta};

/// How long a snapshot waits for disk space. A refusal makes the leader send all of it again.
const SPACE_TIMEOUT: Duration = Duration::from_secs(30);
const SPACE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A partially received snapshot.
#[derive(Debug)]
pub(crate) struct IncomingSnapshot {
    transfer: u64,
    next: u64,
    records: Vec<(Bytes, Bytes)>,
    digest: blake3::Hasher,
}

impl IncomingSnapshot {
    fn new(transfer: u64) -> Self {
        Self {
            transfer,
            next: 0,
            records: Vec::new(),
            digest: blake3::Hasher::new(),
        }
    }

    fn add_part(&mut self, transfer: u64, number: u64, bulk: Bytes) -> Result<(), Malformed> {
        if transfer == self.transfer && self.next.checked_sub(1) == Some(number) {
            return Ok(());
        }
        if (transfer, number) != (self.transfer, self.next) {
            let reason = format!(
                "part {number} of transfer {transfer} after {} parts of transfer {}",
                self.next, self.transfer
            );
            return Err(Malformed::new("snapshot", reason));
        }
        self.digest.update(&bulk);
        self.next += 1;
        unpack_records(bulk, &mut self.records)
    }

    fn finish(self, end: SnapshotEnd) -> Result<(SnapshotMeta, Vec<(Bytes, Bytes)>), Malformed> {
        if self.digest.finalize().as_bytes() != &end.digest {
            return Err(Malformed::new("snapshot", "digest mismatch"));
        }
        // The sender's store may be damaged, and a failed installation would stop this node's group.
        checksum::verify_received(&self.records)?;
        let meta = SnapshotMeta {
            last_log_id: end.last.map(LogId::from),
            last_membership: end.membership.into_stored()?,
        };
        Ok((meta, self.records))
    }
}

impl MetadataCore {
    pub(crate) fn handle_snapshot_part(
        self: &Arc<Self>,
        from: NodeId,
        transfer: u64,
        number: u64,
        end: Option<SnapshotEnd>,
        bulk: Bytes,
        reply_to: ReplySender,
    ) {
        let taken = {
            let mut snapshots = self.snapshots.lock();
            let mut incoming = match snapshots.remove(&from) {
                Some(incoming) if number > 0 => incoming,
                Some(_) | None => IncomingSnapshot::new(transfer),
            };
            incoming
                .add_part(transfer, number, bulk)
                .map(|()| match end {
                    Some(end) => Some((incoming, end)),
                    None => {
                        snapshots.insert(from, incoming);
                        None
                    }
                })
        };
        match taken {
            Ok(None) => reply_to.send(&Reply::SnapshotPart),
            Ok(Some((incoming, end))) => {
                let core = Arc::clone(self);
                drop(self.spawn(async move { reply_to.send(&core.install(incoming, end).await) }));
            }
            Err(error) => reply_to.send(&Reply::Failed(error.to_string())),
        }
    }

    async fn install(&self, incoming: IncomingSnapshot, end: SnapshotEnd) -> Reply {
        let vote = end.vote.into();
        let (meta, records) = match self.machine.table().applying(|| incoming.finish(end)) {
            Ok(received) => received,
            Err(error) => return Reply::Failed(error.to_string()),
        };
        let Some(space) = self.reserve_for_history(&records).await else {
            return Reply::Failed("no disk space for the routing history".into());
        };
        match self
            .raft
            .install_full_snapshot(
                vote,
                Snapshot {
                    meta,
                    snapshot: SnapshotData::Received(ReceivedRecords { records, space }),
                },
            )
            .await
        {
            Ok(response) => Reply::Snapshot {
                vote: response.vote.into(),
            },
            Err(error) => Reply::Failed(error.to_string()),
        }
    }

    /// Waits for the disk space that a snapshot's history needs. It may go below the watermark,
    /// because a node without the table cannot delete anything.
    async fn reserve_for_history(&self, records: &[(Bytes, Bytes)]) -> Option<Reservation> {
        let budget = self.generations.storage().budget().clone();
        let history = self.machine.bytes_to_stage(records);
        if history <= install::BATCH_BYTES {
            return Some(budget.reserve_essential(DiskSpace::bytes(history)));
        }
        // The engine's write-ahead log holds a second copy, up to the size of the disk reserve.
        let volume = budget.status().map(|status| status.volume);
        let reserve = volume.map_or(0, |disk| (disk.held_reserve + disk.released_reserve).bytes);
        let needed = DiskSpace::bytes(history + history.min(reserve));
        let deadline = Instant::now() + SPACE_TIMEOUT;
        while !self.stopped.load(Ordering::Acquire) {
            if let Some(space) = budget.try_reserve(needed, Purpose::Reclaim) {
                return Some(space);
            }
            if Instant::now() >= deadline {
                tracing::warn!(
                    needed_bytes = needed.bytes,
                    "no disk space for the routing history; this node cannot catch up until space is freed"
                );
                break;
            }
            tokio::time::sleep(SPACE_POLL_INTERVAL).await;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::bulk::pack_record;
    use crate::raft::entry::{MembershipRecord, VoteRecord};

    fn part(key: &str) -> Bytes {
        let mut bulk = Vec::new();
        pack_record(key.as_bytes(), b"value", &mut bulk).unwrap();
        bulk.into()
    }

    fn end(digest: blake3::Hash) -> SnapshotEnd {
        let vote = VoteRecord {
            term: 1,
            node: NodeId(1),
            committed: true,
        };
        SnapshotEnd {
            vote,
            last: None,
            membership: MembershipRecord::default(),
            digest: *digest.as_bytes(),
        }
    }

    #[test]
    fn repeated_part_is_ignored_and_others_out_of_sequence_are_rejected() {
        let mut incoming = IncomingSnapshot::new(7);
        incoming.add_part(7, 0, part("a")).unwrap();
        incoming.add_part(7, 0, part("a")).unwrap();
        assert!(incoming.add_part(7, 2, part("c")).is_err());
        assert!(incoming.add_part(8, 1, part("b")).is_err());
        incoming.add_part(7, 1, part("b")).unwrap();
        assert!(incoming.add_part(7, 0, part("a")).is_err());
        let digest = blake3::hash(&[part("a"), part("b")].concat());
        assert_eq!(incoming.finish(end(digest)).unwrap().1.len(), 2);
    }

    #[test]
    fn records_that_do_not_match_their_checksum_are_rejected() {
        let mut sum = warren_storage::RecordSum::default();
        sum.add(b"a", b"value");
        let value = [&[crate::raft::entry::VERSION][..], &sum.to_bytes()[..]].concat();
        for (key, is_intact) in [("a", true), ("b", false)] {
            let mut bulk = part(key).to_vec();
            pack_record(checksum::KEY, &value, &mut bulk).unwrap();
            let digest = blake3::hash(&bulk);
            let mut incoming = IncomingSnapshot::new(7);
            incoming.add_part(7, 0, bulk.into()).unwrap();
            assert_eq!(incoming.finish(end(digest)).is_ok(), is_intact);
        }
    }

    #[test]
    fn digest_mismatch_is_rejected() {
        let mut incoming = IncomingSnapshot::new(7);
        incoming.add_part(7, 0, part("b")).unwrap();
        assert!(incoming.finish(end(blake3::hash(&part("a")))).is_err());
    }
}
