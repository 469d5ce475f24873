//! Consumer types shared by sessions and queue leaders: ids, subscription options, settlements and
//! flow-control credit.

use crate::command::QueueLocation;
use crate::ids::{QueueId, SessionId};
use rkyv::{Archive, Deserialize, Serialize};

/// Identifies a consumer by its session and a number that the session never reuses. A session's
/// gets from a queue also use a consumer id.
#[derive(
    Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug,
)]
pub struct ConsumerId {
    /// The session.
    pub session: SessionId,
    /// The consumer's number within the session.
    pub number: u32,
}

/// The address that a session uses to reach a queue.
#[derive(
    Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug,
)]
pub struct QueueRef {
    /// The queue's id, which changes if the queue is deleted and redeclared.
    pub id: QueueId,
    /// Where the queue's messages are stored.
    pub location: QueueLocation,
}

/// The delivery mode and prefetch limit of a consumer.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub struct Subscription {
    /// Messages need no acknowledgement.
    pub no_ack: bool,
    /// No other consumer may use the queue.
    pub exclusive: bool,
    /// Maximum unacked messages; 0 means unlimited. Ignored with `no_ack`.
    pub prefetch: u32,
    /// Each delivery needs a permit, because the channel has a prefetch limit shared by its
    /// consumers.
    pub needs_permits: bool,
}

/// A consumer's arguments. They are separate from [`Subscription`], whose wire format predates
/// feature level 3.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ConsumerOptions {
    /// Consumers of a higher priority are served first.
    pub priority: i32,
    /// How long a message may stay unacked. Overrides the queue's consumer timeout.
    pub timeout_ms: Option<u64>,
    /// The client does not acknowledge, even if its session settles messages on its behalf.
    pub no_ack: bool,
}

/// How a consumer settles unacked messages.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Settlement {
    /// Acknowledged by the client and removed.
    Accept,
    /// Removed by the session on behalf of a no-ack consumer. Not counted as an acknowledgement.
    AutoAck,
    /// Like `AutoAck`, for a no-ack get from a quorum queue. The client's response waits for the
    /// removal, so it is logged without delay.
    AutoAckGet,
    /// Rejected: dropped, or dead-lettered if the queue is configured for it.
    Discard,
    /// Requeued at the original position and flagged as redelivered.
    Requeue,
    /// Like `Requeue`, but the delivery counts as failed.
    Fail,
    /// Like `Discard`, but the delivery counts as failed.
    FailAndDiscard,
    /// Stands for a [`Modification`] in a shard batch. In place of a position, its item has the
    /// offset of the details in the batch's block.
    Modify,
}

/// The maximum size of the annotations that consumers add to one message in one queue.
pub const ANNOTATION_BYTES_MAX: usize = 32 << 10;

/// A settlement that returns or rejects a message, and may change it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Modification<'a> {
    /// Whether the delivery counts as failed.
    pub failed: bool,
    /// Whether the message is dead-lettered instead of requeued.
    pub undeliverable: bool,
    /// The headers to add or replace, as raw field table entries.
    pub annotations: &'a [u8],
    /// The Unix time before which the message is not delivered again.
    pub due_ms: Option<u64>,
}

impl Modification<'_> {
    /// Returns the settlement without the annotations and the due time.
    pub fn settlement(&self) -> Settlement {
        match (self.undeliverable, self.failed) {
            (false, false) => Settlement::Requeue,
            (false, true) => Settlement::Fail,
            (true, false) => Settlement::Discard,
            (true, true) => Settlement::FailAndDiscard,
        }
    }
}

/// Flow-control credit: how many more bytes a session can buffer for one consumer.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub struct Credit {
    /// Record bytes, plus [`Credit::OVERHEAD`] per message.
    pub bytes: u32,
}

impl Credit {
    /// The credit charged per message in addition to its record.
    pub const OVERHEAD: u32 = 64;
    /// A consumer's largest window. It is large enough to keep a socket busy while credit is
    /// returned, and small enough that a client that does not read uses little memory.
    pub const WINDOW: Credit = Credit {
        bytes: 2 * 1024 * 1024,
    };

    /// Returns the largest body that needs neither a reservation of memory nor credit for all its bytes.
    #[inline]
    pub fn overdraft(unreserved_bytes_max: u32) -> u32 {
        unreserved_bytes_max.div_ceil(8)
    }

    /// Returns the credit charged for a record of `len` bytes.
    #[inline]
    pub fn cost(len: u32) -> i64 {
        i64::from(len) + i64::from(Self::OVERHEAD)
    }
}
