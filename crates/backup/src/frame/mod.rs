//! Frames: the unit of a backup's files, and of the HTTP bodies that create and restore one. This
//! module does no I/O. `codec` documents the bytes.
//!
//! A node sends [`Frame::Begin`] first and [`Frame::End`] or [`Frame::Failed`] last. A queue's
//! [`Frame::Queue`] precedes every frame that refers to it.
//!
//! Messages are grouped in *sections*, which a node may send in any order and may interleave. That
//! lets it send the newest messages, which pin its logs, before the older ones.
//!
//! Invariant: if sections are read in the order of their numbers, the positions of each queue
//! strictly increase.

mod change;
mod codec;
mod decoder;
mod fields;
mod missing;
#[cfg(test)]
pub(crate) mod tests;

pub use change::{Amendment, Change, Checkpoint, Edit, InstantInfo};
pub use decoder::{FRAME_BYTES_MAX, FrameDecoder, FrameError};
pub use missing::{MissingQueue, SelectedKind, describe_missing};

use bytes::Bytes;

/// The most keys that a writer puts into one frame.
pub const KEYS_PER_FRAME: usize = 16_384;

/// Identifies a queue within one backup. Numbers need not be consecutive.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct QueueNumber(pub u64);

/// One frame.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Frame {
    /// Starts a backup.
    Begin(BackupHeader),
    /// The next piece of the definitions, which are JSON text in the format of a cluster's export.
    Definitions(Bytes),
    /// Describes a queue, also if it is empty.
    Queue(QueueInfo),
    /// Selects the section of the messages that follow. It is 0 at first.
    Section(u32),
    /// A record and the queues that hold it.
    Message(MessageFrame),
    /// Deduplication keys that have outlived their messages. A queue may have several such frames.
    Keys(QueueNumber, Vec<DetachedKey>),
    /// A stream's stored offsets and publisher sequences.
    Tracking(QueueNumber, StreamNames),
    /// Names a queue that could not be read.
    Missing(QueueNumber, MissingQueue),
    /// A part of a continuous backup's state.
    Change(Change),
    /// Shows that the sender is still working.
    Heartbeat,
    /// Completes a backup.
    End {
        /// The number of [`Placement`]s that were sent.
        messages: u64,
    },
    /// Aborts a backup.
    Failed {
        /// Whether starting over may succeed, as after the failure of a node.
        is_retryable: bool,
        /// The failed operation, the cause and the remedy.
        reason: String,
    },
}

/// The description of a backup at its instant.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BackupHeader {
    /// The cluster's time, in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's feature level. A restore needs at least this level.
    pub feature_level: u32,
    /// The number of non-durable queues that are not exclusive. Their messages are omitted.
    pub non_durable_queues: u64,
    /// The number of exclusive queues, which are omitted.
    pub exclusive_queues: u64,
    /// The number of deleted queues whose pending dead letters are omitted.
    pub deleted_queues: u64,
    /// An estimate of the number of messages, for progress output.
    pub expected_messages: u64,
}

/// A queue, a stream, an exchange's history or a virtual host's retained messages.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QueueInfo {
    /// The number by which other frames refer to it.
    pub number: QueueNumber,
    /// The virtual host.
    pub vhost: String,
    /// The name of the queue, or of a history's exchange.
    pub name: String,
    /// The kind of queue.
    pub kind: QueueKind,
    /// Whether an operator has paused it.
    pub is_paused: bool,
    /// Whether a restore was loading it, so that it may lack messages, keys or stored offsets.
    pub is_restoring: bool,
    /// The queue's TTL for each range of positions, in order: the end of the range, and the TTL in
    /// milliseconds or `u64::MAX`. The last end is `u64::MAX`. Empty if the TTLs are unknown.
    pub ttls: Vec<(u64, u64)>,
}

impl QueueInfo {
    /// Names a queue, without any state.
    pub fn new(number: QueueNumber, vhost: String, name: String, kind: QueueKind) -> Self {
        Self {
            number,
            vhost,
            name,
            kind,
            is_paused: false,
            is_restoring: false,
            ttls: Vec::new(),
        }
    }
}

/// The kinds of objects that hold messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum QueueKind {
    /// A durable queue.
    Queue,
    /// A stream.
    Stream(StreamOffsets),
    /// The history of an exchange.
    History,
    /// The retained MQTT messages of a virtual host.
    Retained,
}

/// The offsets of a stream, with `start <= first <= next`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StreamOffsets {
    /// The offset of the first entry in the backup, or `next` if there is none.
    pub start: u64,
    /// The first offset that readers see. Earlier messages have been trimmed.
    pub first: u64,
    /// The offset that the next message gets.
    pub next: u64,
}

/// A record and the queues that hold it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MessageFrame {
    /// The arrival time in milliseconds since the Unix epoch, or 0 if it is unknown.
    pub arrived_ms: u64,
    /// The message in each queue. Never empty.
    pub placements: Vec<Placement>,
    /// Exactly one record; see [`warren_model::message`].
    pub record: Bytes,
}

/// A message in one queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Placement {
    /// The queue.
    pub queue: QueueNumber,
    /// The position in the original queue, below `u64::MAX`. It orders the messages, and measures
    /// the progress of a restore.
    pub position: u64,
    /// The delivery state, unless it is the default.
    pub state: Option<MessageState>,
    /// The key for deduplication or for a last value.
    pub key: Option<Key>,
    /// The offset of a stream's entry. Required only after a gap, which damage leaves.
    pub offset: Option<u64>,
}

impl Placement {
    /// Creates a placement without a state, a key or an offset.
    pub fn new(queue: QueueNumber, position: u64) -> Self {
        Self {
            queue,
            position,
            state: None,
            key: None,
            offset: None,
        }
    }
}

/// The phase and the delivery counts of a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MessageState {
    /// The phase.
    pub phase: Phase,
    /// A time or a sequence number; see [`Phase`].
    pub at: u64,
    /// How often the message was delivered and requeued.
    pub returns: u32,
    /// How many of those deliveries failed.
    pub failures: u32,
}

/// The phase of a message. It determines the meaning of [`MessageState::at`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// Deliverable. `at` is the time at which it was unparked, or 0.
    Ready,
    /// Not deliverable before the time `at`.
    Delayed,
    /// Waiting for its dead-letter targets. `at` orders the queue's dead letters.
    DeadLettering(Reason),
    /// Parked since the time `at`.
    Parked(Reason),
}

/// Why a message was dead-lettered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reason {
    /// A consumer rejected it.
    Rejected,
    /// Its TTL expired.
    Expired,
    /// Its queue exceeded a length limit.
    Maxlen,
    /// It exceeded the delivery limit.
    DeliveryLimit,
}

/// A hashed message key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Key {
    /// The hash.
    pub hash: [u8; 16],
    /// The time at which the key expires, or `u64::MAX` if it lasts as long as its message.
    pub expires_ms: u64,
}

/// A key whose message is not in the backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DetachedKey {
    /// The key.
    pub key: Key,
    /// The position that its message had in the original queue.
    pub position: u64,
}

/// The named numbers of a stream.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StreamNames {
    /// The consumers' stored offsets, by name.
    pub offsets: Vec<(Vec<u8>, u64)>,
    /// The named publishers.
    pub publishers: Vec<PublisherSequence>,
}

/// The last publish of a stream's named publisher.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PublisherSequence {
    /// The publisher's reference.
    pub reference: Vec<u8>,
    /// Its highest publishing id.
    pub sequence: u64,
    /// The offset of that entry.
    pub offset: u64,
}
