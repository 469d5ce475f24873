//! Sends a snapshot to a peer, for both kinds of group. The records are opaque.
//!
//! A blocking thread reads, packs and hashes one part while the previous one is in flight. A part
//! whose request fails is sent again, so a transfer survives timeouts and broken links. It starts
//! over only if the peer rejects a part, for example after a restart or for lack of disk space, or
//! stays unreachable. An incremental snapshot then omits the data that the peer has kept.
//!
//! Cost: two parts in memory. A part is at most `PART_BYTES` plus one record.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "every unexpected reply is handled as one error"
)]

use std::time::Duration;

use bytes::Bytes;
use openraft::raft::SnapshotResponse;
use tokio::time::Instant;
use warren_storage::Scan;
use warren_transport::RequestError;

use crate::raft::bulk::pack_record;
use crate::raft::entry::{Malformed, MembershipRecord};
use crate::raft::messages::{BulkFormat, Reply, Request, SnapshotEnd};
use crate::raft::network::{GroupConnection, RaftRpcError};
use crate::raft::snapshot_data::SnapshotData;
use crate::raft::{SnapshotMeta, TypeConfig, Vote};

/// Size at which a part is full. Small enough not to delay other traffic on its class.
const PART_BYTES: usize = 256 << 10;
/// Timeout for a node to prepare for a snapshot, and to install it after receiving its last part.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a failed part is retried. The snapshot pins the data that it has yet to send.
const RESUME_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The records of a shard's snapshot.
pub enum ShardSnapshot {
    /// The same records for any receiver.
    Complete(Scan),
    /// Records that depend on the receiver's data.
    Incremental(Box<dyn IncrementalSnapshot>),
}

/// A snapshot that omits its receiver's data. Both methods are called on a blocking thread.
pub trait IncrementalSnapshot: Send {
    /// Describes the snapshot, so that the receiver can prepare for it.
    fn offer(&self) -> Option<Bytes>;

    /// Returns the records for a receiver with this [base](crate::Replica::snapshot_base).
    fn records(self: Box<Self>, base: &[u8]) -> Scan;
}

/// Packs the records of a snapshot into parts.
struct PartReader {
    records: Scan,
    part_bytes: usize,
    digest: blake3::Hasher,
}

struct Part {
    bulk: Bytes,
    /// The digest of all parts, if this is the last one.
    digest: Option<[u8; 32]>,
}

impl PartReader {
    /// Reads the next part. Blocks on the disk.
    fn read(&mut self) -> Result<Part, Malformed> {
        let (mut bulk, mut is_last) = (Vec::new(), false);
        while bulk.len() < self.part_bytes && !is_last {
            match self.records.next() {
                Some(Ok((key, value))) => pack_record(&key, &value, &mut bulk)?,
                Some(Err(error)) => return Err(Malformed::new("state", error)),
                None => is_last = true,
            }
        }
        self.digest.update(&bulk);
        Ok(Part {
            bulk: bulk.into(),
            digest: is_last.then(|| *self.digest.finalize().as_bytes()),
        })
    }
}

impl GroupConnection {
    /// Sends a snapshot and waits until the peer has installed it.
    pub(super) async fn send_snapshot(
        &self,
        vote: Vote,
        meta: SnapshotMeta,
        data: SnapshotData,
    ) -> Result<SnapshotResponse<TypeConfig>, RaftRpcError> {
        if !self.is_linked() {
            return Err(RequestError::Unreachable.into());
        }
        let _slot = self.window.reserve_snapshot().await;
        let reader = PartReader {
            records: self.records_of(vote, data).await?,
            part_bytes: PART_BYTES.min(self.network.throttle.burst_bytes()),
            digest: blake3::Hasher::new(),
        };
        let transfer = meta.last_log_id.map_or(0, |id| id.index);
        let request = |number: u64, end: Option<SnapshotEnd>| Request::Snapshot {
            transfer,
            number,
            end,
        };
        // The reader lives until the snapshot is installed, because a shard keeps the entries that
        // follow the snapshot only that long.
        let (mut reader, mut part) = self.read_part(reader).await?;
        let mut number = 0;
        let digest = loop {
            if let Some(digest) = part.digest {
                break digest;
            }
            let timeout = self.network.config.append_timeout * 2;
            let sent = self.send_part(request(number, None), part.bulk, timeout);
            let (reply, next) = futures::try_join!(sent, self.read_part(reader))?;
            if reply != Reply::SnapshotPart {
                return Err(RaftRpcError::UnexpectedReply);
            }
            (reader, part) = next;
            number += 1;
        };
        let end = SnapshotEnd {
            vote: vote.into(),
            last: meta.last_log_id.map(Into::into),
            membership: MembershipRecord::stored(&meta.last_membership),
            digest,
        };
        let last = request(number, Some(end));
        match self.send_part(last, part.bulk, INSTALL_TIMEOUT).await? {
            Reply::Snapshot { vote } => Ok(SnapshotResponse::new(vote.into())),
            _ => Err(RaftRpcError::UnexpectedReply),
        }
    }

    async fn records_of(&self, vote: Vote, data: SnapshotData) -> Result<Scan, RaftRpcError> {
        let snapshot = match data {
            SnapshotData::Scan(scan) => return Ok(scan),
            SnapshotData::PendingScan(snapshot) => snapshot.await,
            SnapshotData::Durable | SnapshotData::Received(_) | SnapshotData::Staged => {
                return Err(Malformed::new("snapshot", "no data to send").into());
            }
        };
        let snapshot = match snapshot.map_err(|error| Malformed::new("snapshot", error))? {
            ShardSnapshot::Complete(scan) => return Ok(scan),
            ShardSnapshot::Incremental(snapshot) => snapshot,
        };
        let (offer, snapshot) = self.run_blocking(|| (snapshot.offer(), snapshot)).await?;
        let (request, bulk) = match offer {
            Some(offer) => (Request::SnapshotOffer { vote: vote.into() }, offer),
            None => (Request::SnapshotBase, Bytes::new()),
        };
        match self.send_part(request, bulk, INSTALL_TIMEOUT).await? {
            Reply::SnapshotBase(base) => self.run_blocking(move || snapshot.records(&base)).await,
            _ => Err(RaftRpcError::UnexpectedReply),
        }
    }

    async fn read_part(&self, mut reader: PartReader) -> Result<(PartReader, Part), RaftRpcError> {
        let read = move || reader.read().map(|part| (reader, part));
        Ok(self.run_blocking(read).await??)
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        task: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, RaftRpcError> {
        let result = self.network.blocking.run(task).await;
        Ok(result.map_err(|error| Malformed::new("state", error))?)
    }

    /// Sends a part until the peer replies, for at most `RESUME_TIMEOUT` after the first failure.
    async fn send_part(
        &self,
        request: Request,
        bulk: Bytes,
        timeout: Duration,
    ) -> Result<Reply, RaftRpcError> {
        let mut give_up_at = None;
        loop {
            self.network.throttle.acquire(bulk.len()).await;
            let reservation = self.window.reserve(bulk.len()).await;
            let (class, frame) = (
                self.network.config.snapshots,
                (BulkFormat::Packed, bulk.clone()),
            );
            let timeout = timeout + self.window.extra_timeout(bulk.len());
            let error = match self.send_request(class, &request, frame, timeout).await {
                Err(RaftRpcError::Request(error)) => error,
                replied => return replied,
            };
            drop(reservation);
            tracing::debug!(to = %self.to, %error, "failed to send a snapshot part; resuming");
            let give_up_at = *give_up_at.get_or_insert_with(|| Instant::now() + RESUME_TIMEOUT);
            tokio::time::sleep(RETRY_INTERVAL).await;
            let linked = tokio::time::timeout_at(give_up_at, self.wait_for_link()).await;
            if linked.is_err() || Instant::now() >= give_up_at {
                return Err(error.into());
            }
        }
    }
}
