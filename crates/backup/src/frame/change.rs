//! The frames that only a continuous backup has. They describe an instant by its difference from the
//! previous one, and never appear in the files of an ordinary backup.

use super::{MessageState, QueueNumber};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A part of an instant's state. All of it precedes the instant's messages.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// Follows `Begin` in a node's response. It is not stored.
    Instant(InstantInfo),
    /// Some of the instant's queues, which a node lists together with the definitions. It is not stored.
    Listed(Vec<QueueNumber>),
    /// Queues that no longer exist. Only the follower writes it.
    Deleted(Vec<QueueNumber>),
    /// Continues the definitions with this range of the previous ones. Only the follower writes it.
    ReusedText(u64, u64),
    /// Changes of a queue that a `Queue` frame has described, in this instant or an earlier one.
    Edits(QueueNumber, Vec<Edit>),
    /// Ends the state.
    StateEnd,
}

/// The description of an instant that a follower gets besides its contents.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct InstantInfo {
    /// The checkpoint that the follower's next request must repeat.
    pub checkpoint: Checkpoint,
    /// Whether the definitions and the list of queues follow. Otherwise they are unchanged.
    pub has_definitions: bool,
    /// The longest time that a node has spent on copying.
    pub copy_ms: u64,
}

/// The facts about the previous instant that a coordinator needs. The follower keeps it, so that any node
/// can coordinate. Field names are part of the HTTP API.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Checkpoint {
    /// The cluster's id, in hexadecimal.
    pub cluster_id: String,
    /// The id under which the sources keep their copies.
    pub backup: String,
    /// The digest of the definitions.
    pub digest: [u8; 32],
    /// The shards that were read.
    pub shards: Vec<u16>,
    /// The shards that had no leader. The next instant does not wait for them.
    pub silent_shards: Vec<u16>,
    /// Whether `shards` hold all queues of the definitions.
    pub is_complete: bool,
    /// The count of the same name in the header.
    pub non_durable_queues: u64,
    /// The count of the same name in the header.
    pub exclusive_queues: u64,
    /// The count of the same name in the header.
    pub deleted_queues: u64,
}

/// One change of a queue. A value of `None` removes an entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Edit {
    /// Forgets everything but the messages. The edits that follow are the queue's whole state.
    Reset,
    /// Replaces all messages from the first position on. Their successors end before the second position,
    /// and this instant holds those that are not removed.
    Cut(u64, u64),
    /// Removes the messages from the first position to before the second, with their states, offsets and
    /// amendments.
    Removed(u64, u64),
    /// The number of messages after the preceding edits, and their approximate size.
    Totals(u64, u64),
    /// The delivery state at a position.
    State(u64, Option<MessageState>),
    /// The hash of the key with this expiry time and position.
    Key(u64, u64, Option<[u8; 16]>),
    /// The offset of the stream entry at a position, which follows a gap.
    Offset(u64, Option<u64>),
    /// The annotations of the message at a position.
    Amended(u64, Box<Amendment>),
    /// A consumer's stored offset.
    StoredOffset(Vec<u8>, Option<u64>),
    /// A publisher's highest publishing id, and the offset of that entry.
    Publisher(Vec<u8>, Option<(u64, u64)>),
}

/// An annotated record without its body, so that a new annotation neither resends the body nor keeps it
/// in a reader's memory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Amendment {
    /// The bytes before the body.
    pub head: Bytes,
    /// The bytes after the body.
    pub tail: Bytes,
}

impl Amendment {
    /// Cuts the body out of an annotated record. Returns `None` if the record is malformed.
    pub fn of(record: &[u8]) -> Option<Self> {
        let body = body_of(record)?;
        let start = body.first().and_then(|first| record.element_offset(first));
        let (head, rest) = record.split_at(start.unwrap_or(0));
        Some(Self {
            head: Bytes::copy_from_slice(head),
            tail: Bytes::copy_from_slice(&rest[body.len()..]),
        })
    }

    /// Returns the annotated record, given the original.
    pub fn apply_to(&self, original: &[u8]) -> Option<Bytes> {
        Some([&self.head, body_of(original)?, &self.tail].concat().into())
    }
}

fn body_of(record: &[u8]) -> Option<&[u8]> {
    Some(warren_model::message::Message::read(record, 0).ok()?.body)
}
