//! Relays a backup's frames from the sources to the client, one part at a time.

use super::held_copy::PART_BYTES_MAX;
use super::protocol::ShardRequest;
use super::sources::Sources;
use super::{BackupError, check_disks};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::mpsc;
use warren_backup::{BackupHeader, Frame};
use warren_memory::Charge;
use warren_model::{NodeId, ShardId};
use warren_shard_store::backup::Pass;

/// A backup is aborted if its client takes no part for this long.
const STALL_MAX: Duration = Duration::from_secs(60);

pub(super) struct Transfer<'a> {
    sources: &'a Sources,
    client: &'a mpsc::Sender<Bytes>,
    /// The number of each shard's last part.
    parts: BTreeMap<ShardId, u64>,
    part_bytes: usize,
}

impl<'a> Transfer<'a> {
    pub(super) fn new(sources: &'a Sources, client: &'a mpsc::Sender<Bytes>) -> Self {
        let part_bytes = PART_BYTES_MAX.min(sources.admin().shards.snapshot_burst_bytes());
        Self {
            sources,
            client,
            parts: BTreeMap::new(),
            part_bytes,
        }
    }

    pub(super) async fn run(
        mut self,
        header: BackupHeader,
        definitions: impl Future<Output = Result<(Vec<u8>, Charge), BackupError>>,
    ) -> Result<(), BackupError> {
        self.send_frame(&Frame::Begin(header)).await?;
        self.send_pass(Pass::Queues).await?;
        // A pinned log keeps everything that is published, so the logs go first.
        self.send_pass(Pass::Log).await?;
        let (text, charge) = definitions.await?;
        for piece in text.chunks(self.part_bytes) {
            self.send_frame(&Frame::Definitions(Bytes::copy_from_slice(piece)))
                .await?;
        }
        drop((text, charge));
        self.send_pass(Pass::Stored).await
    }

    async fn send_pass(&mut self, pass: Pass) -> Result<(), BackupError> {
        for (shard, (node, _)) in self.sources.pins() {
            let mut section = pass.section(shard);
            while let Some(frames) = self.next_part(shard, node, pass).await? {
                if let Some(section) = section.take() {
                    self.send_frame(&section).await?;
                }
                self.send(frames).await?;
            }
        }
        Ok(())
    }

    async fn next_part(
        &mut self,
        shard: ShardId,
        node: NodeId,
        pass: Pass,
    ) -> Result<Option<Bytes>, BackupError> {
        let part = self.parts.entry(shard).or_default();
        *part += 1;
        let request = ShardRequest::Read {
            pass,
            part: *part,
            bytes: self.part_bytes,
        };
        let response = self.sources.ask_holder(shard, node, request).await?;
        Ok(Some(response.frames).filter(|frames| !frames.is_empty()))
    }

    async fn send_frame(&self, frame: &Frame) -> Result<(), BackupError> {
        self.send(encode_frame(frame)).await
    }

    async fn send(&self, frames: Bytes) -> Result<(), BackupError> {
        let admin = self.sources.admin();
        check_disks(admin)?;
        admin.shards.throttle_snapshot(frames.len()).await;
        let sent = tokio::time::timeout(STALL_MAX, self.client.send(frames)).await;
        let sent = sent.map_err(|_| BackupError::Stalled(STALL_MAX))?;
        sent.map_err(|_| BackupError::Disconnected)
    }
}

/// Encodes a frame as a part of its own.
#[must_use]
pub fn encode_frame(frame: &Frame) -> Bytes {
    let mut bytes = Vec::new();
    frame.encode(&mut bytes);
    bytes.into()
}
