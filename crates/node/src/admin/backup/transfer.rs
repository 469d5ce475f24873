//! Relays a backup's frames from the sources to the client, one part at a time.
//!
//! An unreadable message fails the attempt, because a repair may still fetch it from another replica. The
//! rest is read all the same, so that the next attempt knows of all damage.

use super::held_copy::PART_BYTES_MAX;
use super::protocol::{ShardRequest, SourceError};
use super::sources::Sources;
use super::{BackupError, Mode};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::mpsc;
use warren_backup::{Change, Frame};
use warren_memory::Charge;
use warren_model::{NodeId, ShardId};
use warren_shard_store::backup::Pass;

/// A backup is aborted if its client takes no part for this long.
const STALL_MAX: Duration = Duration::from_secs(60);
const UNREADABLE: &str =
    "some messages are unreadable; the next attempt omits those that cannot be repaired";

pub(super) struct Transfer<'a> {
    sources: &'a Sources,
    client: &'a mpsc::Sender<Bytes>,
    mode: &'a Mode,
    /// The number of messages to read from each shard.
    messages: &'a BTreeMap<ShardId, u64>,
    /// The number of each shard's last part.
    parts: BTreeMap<ShardId, u64>,
    part_bytes: usize,
    /// Set by the first unreadable message. The client gets no more frames then.
    damage: Option<BackupError>,
}

impl<'a> Transfer<'a> {
    pub(super) fn new(
        sources: &'a Sources,
        client: &'a mpsc::Sender<Bytes>,
        mode: &'a Mode,
        messages: &'a BTreeMap<ShardId, u64>,
    ) -> Self {
        let part_bytes = PART_BYTES_MAX.min(sources.admin().shards.snapshot_burst_bytes());
        Self {
            sources,
            client,
            mode,
            messages,
            parts: BTreeMap::new(),
            part_bytes,
            damage: None,
        }
    }

    /// `definitions` yields their text, unless the follower has them.
    pub(super) async fn run(
        mut self,
        opening: Vec<Frame>,
        definitions: impl Future<Output = Result<Option<(Vec<u8>, Charge)>, BackupError>>,
    ) -> Result<(), BackupError> {
        for frame in opening {
            self.send_frame(&frame).await?;
        }
        self.send_pass(Pass::Queues).await?;
        // A pinned log keeps everything that is published, so the logs go first. An increment has no
        // sections, so its messages must be in order instead.
        let (passes, replaces) = match self.mode {
            Mode::Ordinary => {
                self.send_pass(Pass::Log).await?;
                self.send_definitions(definitions.await?).await?;
                self.send_pass(Pass::Stored).await?;
                return self.damage.map_or(Ok(()), Err);
            }
            Mode::FirstInstant => ([Pass::Log, Pass::Stored], None),
            Mode::Increment { since, .. } => ([Pass::Stored, Pass::Log], Some(since.clone())),
        };
        self.send_definitions(definitions.await?).await?;
        self.send_frame(&Frame::Change(Change::StateEnd)).await?;
        for pass in passes {
            self.send_pass(pass).await?;
        }
        self.damage.map_or(Ok(()), Err)?;
        self.sources.keep_copies(replaces).await;
        Ok(())
    }

    async fn send_definitions(&self, text: Option<(Vec<u8>, Charge)>) -> Result<(), BackupError> {
        let Some((text, _charge)) = text else {
            return Ok(());
        };
        for piece in text.chunks(self.part_bytes) {
            self.send_frame(&Frame::Definitions(Bytes::copy_from_slice(piece)))
                .await?;
        }
        Ok(())
    }

    async fn send_pass(&mut self, pass: Pass) -> Result<(), BackupError> {
        let is_increment = self.mode.is_increment();
        for (shard, (node, _)) in self.sources.pins() {
            if is_increment && pass != Pass::Queues && self.messages.get(&shard) == Some(&0) {
                continue;
            }
            let mut section = pass.section(shard).filter(|_| !is_increment);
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
        if response.count > 0 && self.damage.is_none() {
            let error = SourceError::Unreadable(UNREADABLE.to_owned());
            self.damage = Some(self.sources.failure(shard, node, &error));
        }
        Ok(Some(response.frames).filter(|frames| !frames.is_empty()))
    }

    async fn send_frame(&self, frame: &Frame) -> Result<(), BackupError> {
        self.send(encode_frame(frame)).await
    }

    async fn send(&self, frames: Bytes) -> Result<(), BackupError> {
        let admin = self.sources.admin();
        self.mode.check_disks(admin)?;
        admin.shards.throttle_snapshot(frames.len()).await;
        if self.damage.is_some() {
            return Ok(());
        }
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
