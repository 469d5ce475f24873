//! The requests with which a restore loads the queues of one shard, and their responses. The rules
//! of [`crate::protocol`] for changing them apply.
//!
//! ```text
//! untouched ──Begin──▶ Restoring or Appending ──Finish──▶ Loaded ──End──▶ untouched
//!                             ╰─ Load ─╯
//! ```
//!
//! Invariant: repeating a request is harmless, because a queue's progress is logged in the same
//! entry as the messages that it counts.

// rkyv's derive generates public archived types that cannot be documented.
#![allow(missing_docs)]

#[cfg(test)]
mod tests;
mod validate;

pub use crate::types::load::{LoadChange, LoadPhase, LoadProgress, LoadState, LoadedPublisher};
pub use validate::InvalidLoad;

use crate::types::delivery_state::DeliveryState;
use crate::types::ttl_history::TtlHistory;
use bytes::Bytes;
use rkyv::{Archive, Deserialize, Serialize};
use warren_model::QueueId;

/// The identity and the options of a restore.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RestoreOptions {
    /// A repeated command must have the same id, and any other command a different one.
    pub id: [u8; 16],
    /// Whether queues may have messages, and stay in service. It does not apply to streams.
    pub appends: bool,
    /// Whether TTLs and retention count from the restore instead of the original arrival.
    pub restarts_ttl: bool,
}

/// One step of a restore, for queues of one shard.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct LoadRequest {
    pub options: RestoreOptions,
    pub targets: Vec<LoadTarget>,
    pub step: LoadStep,
}

/// A queue to load, with the state of its original.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub struct LoadTarget {
    pub queue: QueueId,
    pub is_paused: bool,
    /// Set if the original is a stream.
    pub offsets: Option<LoadedOffsets>,
}

/// The offsets of a stream.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub struct LoadedOffsets {
    /// The offset of the first loaded entry.
    pub start: u64,
    /// The first offset that readers see.
    pub first: u64,
    pub next: u64,
}

/// What a [`LoadRequest`] does. A step skips the targets that are in another state than it needs.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub enum LoadStep {
    /// Changes nothing.
    Check,
    /// Claims untouched targets.
    Begin,
    /// Gives up the claims of targets that have loaded nothing.
    Withdraw,
    /// Adds contents to loading targets.
    Load(Vec<LoadItem>),
    /// Puts loading targets into service.
    Finish,
    /// Clears the progress of loaded targets.
    End,
    /// Clears the progress of any restore, and keeps what it has loaded.
    Abort,
}

/// Contents for the targets of a request. The messages of each queue are in their original order.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub enum LoadItem {
    Message(LoadedMessage),
    /// A deduplication key that has outlived its message.
    Key(QueueId, LoadedKey),
    /// A consumer's name and its stored offset.
    StoredOffset(QueueId, Vec<u8>, u64),
    Publisher(QueueId, LoadedPublisher),
    /// The TTLs of the original queue, for its later messages in the same request.
    Ttls(QueueId, TtlHistory),
}

/// A record, and the queues that share it.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct LoadedMessage {
    pub record: Bytes,
    /// The original arrival time, or 0 if it is unknown.
    pub arrived_ms: u64,
    pub placements: Vec<LoadedPlacement>,
}

/// A message in one queue.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub struct LoadedPlacement {
    pub queue: QueueId,
    /// The position in the original queue.
    pub position: u64,
    pub state: Option<DeliveryState>,
    pub key: Option<LoadedKey>,
    /// The offset of a stream's entry. It is required only after a gap.
    pub offset: Option<u64>,
}

/// A hashed message key.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub struct LoadedKey {
    pub hash: [u8; 16],
    /// `u64::MAX` if the key lasts as long as its message.
    pub expires_ms: u64,
}

/// The response to a [`LoadRequest`]. It is sent once the request's changes have been applied.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub enum LoadResponse {
    /// The state of each target after the step.
    States(Vec<TargetState>),
    /// Nothing was loaded, because a disk lacks space.
    NoSpace,
    /// Nothing was changed, because the input for this queue is invalid.
    Invalid(QueueId, InvalidLoad),
}

/// The state of a queue, as one restore sees it.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub enum TargetState {
    Missing,
    /// The restore can begin.
    Untouched,
    /// See [`LoadProgress`] for the fields.
    Loading {
        next_position: u64,
        messages: u64,
    },
    Loaded {
        next_position: u64,
        messages: u64,
    },
    Conflict(LoadConflict),
}

/// Why a queue cannot be loaded. The text continues a sentence that begins with the queue.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LoadConflict {
    #[error("has {} message{}", .0, if *.0 == 1 { "" } else { "s" })]
    HasMessages(u64),
    #[error("has been written to")]
    StreamWritten,
    #[error("is in use by another restore")]
    OtherRestore,
    #[error("has another type than in the backup")]
    WrongKind,
    #[error("is exclusive or not durable")]
    NotDurable,
}

impl LoadItem {
    /// Returns the queues that the item is for.
    pub fn queues(&self) -> impl Iterator<Item = QueueId> {
        let (placements, queue) = match self {
            Self::Message(message) => (&message.placements[..], None),
            Self::Key(queue, _)
            | Self::StoredOffset(queue, ..)
            | Self::Publisher(queue, _)
            | Self::Ttls(queue, _) => (&[][..], Some(*queue)),
        };
        placements.iter().map(|placed| placed.queue).chain(queue)
    }

    /// Returns the approximate size of the item, in memory and in a log entry.
    pub fn bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Message(message) => {
                    message.record.len() + size_of_val(&message.placements[..])
                }
                Self::Key(..) => 0,
                Self::Ttls(_, ttls) => size_of_val(&ttls.steps()[..]),
                Self::StoredOffset(_, name, _) => name.len(),
                Self::Publisher(_, publisher) => publisher.reference.len(),
            }
    }
}
