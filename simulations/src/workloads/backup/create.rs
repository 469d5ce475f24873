//! Creates a backup through a random node, and checks the structure of all its queues.

use crate::cluster::node_task::run_on_within;
use crate::invariants::Backups;
use crate::message::MessageId;
use crate::workloads::WorkloadContext;
use crate::workloads::stream::running_node;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use warren_backup::{
    Frame, MessageFrame, MissingQueue, Placement, QueueInfo, QueueKind, QueueNumber,
};
use warren_model::message::Message;
use warren_node::Node;
use warren_node::audit::Actor;
use warren_node::backup::{Backup, BackupError, BackupScope, encode_frame};
use warren_routing::Table;

pub(super) const TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub(super) enum Failure {
    Refused,
    Aborted,
    Incomplete,
}

#[derive(Default)]
pub(super) struct SavedBackup {
    /// A line for each queue, with its name and its number of bindings.
    definitions: Vec<u8>,
    queues: Vec<QueueInfo>,
    sections: BTreeMap<u32, Vec<MessageFrame>>,
    /// The keys without messages, and the streams' offsets and sequences.
    states: BTreeMap<QueueNumber, Vec<Frame>>,
    pub(super) missing: BTreeMap<QueueNumber, MissingQueue>,
}

/// Everything that a backup has of one queue.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct SavedQueue {
    pub(super) info: QueueInfo,
    /// Each message, with its arrival time and record.
    pub(super) messages: Vec<(Placement, u64, Bytes)>,
    pub(super) states: Vec<Frame>,
}

/// Returns `None` if the node stops or takes too long.
pub(super) async fn run(ctx: &mut WorkloadContext) -> Option<Result<SavedBackup, Failure>> {
    let is_complete = |backup: SavedBackup| match backup.missing.is_empty() {
        true => Ok(backup),
        false => Err(Failure::Incomplete),
    };
    Some(run_despite_missing_queues(ctx).await?.and_then(is_complete))
}

pub(super) async fn run_despite_missing_queues(
    ctx: &mut WorkloadContext,
) -> Option<Result<SavedBackup, Failure>> {
    // A slow client lets the shards reclaim their logs and chunks meanwhile.
    let (node, pause) = (
        running_node(ctx),
        Duration::from_millis(*ctx.pick(&[0, 0, 0, 100])),
    );
    let task = move |node| async move { Some(receive(node, pause).await) };
    let frames = match run_on_within(&ctx.cluster, node, TIMEOUT, task).await? {
        Ok(bytes) => Frame::decode_all(bytes.into()).map_err(|error| error.to_string()),
        Err(error) => {
            ctx.oracle
                .record(&ctx.host, format_args!("backup refused: {error}"));
            tokio::time::sleep(super::RETRY_DELAY).await;
            return Some(Err(Failure::Refused));
        }
    };
    let last = frames.iter().flatten().next_back();
    ctx.oracle
        .record(&ctx.host, format_args!("backup ended: {last:?}"));
    let saved = frames.and_then(SavedBackup::new);
    let saved = saved.inspect_err(|error| ctx.oracle.report_violation(Backups::NAME, error));
    Some(saved.ok()?.ok_or(Failure::Aborted))
}

async fn receive(node: Arc<Node>, pause: Duration) -> Result<Vec<u8>, BackupError> {
    let backup = Backup::begin(node.admin(), &BackupScope::Cluster, &Actor::default()).await?;
    Ok(download(backup, pause).await)
}

/// Returns the whole response, and pauses after each part.
pub(super) async fn download(backup: Backup, pause: Duration) -> Vec<u8> {
    let ((client, mut parts), mut bytes) = (mpsc::channel(1), Vec::new());
    let send = async move { backup.send(export, &client).await };
    let read = async {
        while let Some(part) = parts.recv().await {
            bytes.extend_from_slice(&part);
            tokio::time::sleep(pause).await;
        }
    };
    let (last, ()) = futures::future::join(send, read).await;
    bytes.extend_from_slice(&encode_frame(&last));
    bytes
}

fn export(table: &Table) -> Vec<u8> {
    let lines = table
        .queues("/")
        .map(|queue| format!("{} {}\n", queue.name, table.queue_binding_count(queue.id)));
    lines.flat_map(String::into_bytes).collect()
}

impl SavedBackup {
    /// Returns `None` for an aborted backup, and an error for a malformed one.
    pub(super) fn new(frames: Vec<Frame>) -> Result<Option<Self>, String> {
        let (mut backup, mut section) = (Self::default(), 0);
        for frame in frames {
            match frame {
                Frame::Definitions(piece) => backup.definitions.extend_from_slice(&piece),
                Frame::Queue(queue) => backup.queues.push(queue),
                Frame::Section(number) => section = number,
                Frame::Message(message) => {
                    backup.sections.entry(section).or_default().push(message)
                }
                Frame::End { messages } => return backup.check(messages).map(|()| Some(backup)),
                Frame::Failed { .. } => break,
                Frame::Keys(queue, _) | Frame::Tracking(queue, _) => {
                    backup.states.entry(queue).or_default().push(frame)
                }
                Frame::Missing(number, queue) => _ = backup.missing.insert(number, queue),
                Frame::Begin(_) | Frame::Change(_) | Frame::Heartbeat => {}
            }
        }
        Ok(None)
    }

    fn check(&self, expected: u64) -> Result<(), String> {
        let mut last = BTreeMap::from_iter(self.queues.iter().map(|queue| (queue.number, 0)));
        let mut found = 0;
        for placement in self.messages().flat_map(|message| &message.placements) {
            let before = last.insert(placement.queue, placement.position);
            if before.is_none_or(|before| before >= placement.position) {
                return Err(format!(
                    "a backup has {placement:?} after position {before:?}"
                ));
            }
            found += 1;
        }
        match found == expected {
            true => Ok(()),
            false => Err(format!("a backup of {expected} messages has {found}")),
        }
    }

    /// Returns the messages in the order of a restore.
    pub(super) fn messages(&self) -> impl Iterator<Item = &MessageFrame> {
        self.sections.values().flatten()
    }

    pub(super) fn contents(&self) -> BTreeMap<QueueNumber, SavedQueue> {
        let saved = |info: &QueueInfo| SavedQueue {
            info: info.clone(),
            messages: Vec::new(),
            states: self.states(info.number).to_vec(),
        };
        let mut queues =
            BTreeMap::from_iter(self.queues.iter().map(|info| (info.number, saved(info))));
        for message in self.messages() {
            for placement in &message.placements {
                let entry = (*placement, message.arrived_ms, message.record.clone());
                queues
                    .entry(placement.queue)
                    .and_modify(|queue| queue.messages.push(entry));
            }
        }
        queues
    }

    pub(super) fn is_missing(&self, name: &str) -> bool {
        self.missing.values().any(|queue| queue.name == name)
    }

    pub(super) fn queue(&self, name: &str) -> Option<&QueueInfo> {
        self.queues
            .iter()
            .find(|queue| queue.kind != QueueKind::History && queue.name == name)
    }

    /// Returns the store of the default virtual host's retained messages.
    pub(super) fn retained_store(&self) -> Option<&QueueInfo> {
        let mut queues = self.queues.iter();
        queues.find(|queue| queue.kind == QueueKind::Retained && queue.vhost == "/")
    }

    pub(super) fn messages_of(&self, name: &str) -> Vec<MessageId> {
        self.placements_of(name).map(|(id, _)| id).collect()
    }

    pub(super) fn placements_of(&self, name: &str) -> impl Iterator<Item = (MessageId, Placement)> {
        let number = self.queue(name).map(|queue| queue.number);
        self.messages().filter_map(move |message| {
            let placement = message
                .placements
                .iter()
                .find(|at| Some(at.queue) == number)?;
            Some((id_of(&message.record)?, *placement))
        })
    }

    pub(super) fn states_of(&self, name: &str) -> &[Frame] {
        self.queue(name)
            .map_or(&[], |queue| self.states(queue.number))
    }

    pub(super) fn states(&self, queue: QueueNumber) -> &[Frame] {
        self.states.get(&queue).map_or(&[], Vec::as_slice)
    }

    pub(super) fn bindings_of(&self, name: &str) -> usize {
        let count = |line: &str| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok();
        String::from_utf8_lossy(&self.definitions)
            .lines()
            .find_map(count)
            .unwrap_or(0)
    }
}

pub(super) fn id_of(record: &[u8]) -> Option<MessageId> {
    MessageId::from_body(Message::read(record, 0).ok()?.body)
}
