//! The format of a shard's log entries. The leader collects the changes to all queues of the shard
//! in an `EntryBuilder`, and every replica decodes the entry with an [`EntryReader`].
//!
//! Integers are little endian, and field sizes in bytes are given in parentheses.
//!
//! ```text
//! entry        version (1) op*
//!
//! batch      1 session (24) number (8) runs (4) items (4) removals (4) block bytes (4)
//!              run*     queue (8) items (4)          consecutive items of one queue
//!              item*    offset (4) record bytes (4)  location of a record in the block
//!              removal* queue (8) position (8) count (4)
//!              block    records, see `warren_model::message`
//! removed    2 queue (8) position (8) count (4)      messages were removed permanently
//! returned   3 queue (8) position (8)                a delivered message was requeued
//! dropped    4 queue (8)                             the queue was deleted
//! gone       5 session (24)                          the session has ended
//! ended      6 node (8) incarnation (8)              all sessions of this and earlier
//!                                                    incarnations have ended
//! delivered  7 queue (8) position (8)                earlier positions may have been delivered;
//!                                                    2^64 - 1 includes all future messages
//!
//! from feature level 3:
//! time       8 milliseconds (8)                      Unix time at which later batches arrived
//! state      9 queue (8) position (8) count (4) delivery state (18)
//! refused   10 session (24) batch (8) runs (4) run*  items of the next batch that were refused
//! paused    11 queue (8) paused (1)
//! active    12 queue (8) session (24) consumer (4)   the single active consumer
//!
//! from feature level 4:
//! cause     13 cause (1)                             applies to later `removed` and `state` ops
//! unused    14 queue (8) milliseconds (8)            lower bound of the queue's idle time
//!
//! from feature level 7:
//! horizon   15 queue (8) horizon                     see `DeliveryHorizon`
//!
//! from feature level 8:
//! keys      16 queue (8) update                      see `KeyUpdate`
//! stream    24 queue (8) change                      see `StreamChange`
//!
//! from feature level 9:
//! source    17 queue (8) source                      see `DeadLetterSource`
//! load      18 queue (8) change                      see `LoadChange`
//! annotated 19 queue (8) position (8) annotations    see `Annotations`
//!
//! from feature level 10:
//! ttls      20 queue (8) history                     see `TtlHistory`
//! sealed    21 queue (8)                             the queue only awaits its deletion
//!
//! from feature level 12:
//! early     22 queue (8)                             leaders may deliver before the commit
//! skipped   23 queue (8) position (8)                no later message gets a lower position
//! ```
//!
//! The runs of a queue are in arrival order. A record is written once, however many queues of the shard receive
//! it, and is not copied out: each queue's index points to the entry, the run's first item and the
//! block.
//!
//! Invariant: [`EntryReader`] checks every length, so a corrupt entry causes an error and never a
//! panic.

mod builder;
mod reader;
#[cfg(test)]
mod tests;

pub use builder::EntryBuilder;
pub(crate) use builder::SHARED_BYTES_MIN;
pub use reader::{EntryBatch, EntryReader, MalformedEntry, record_at};

use crate::stream::StreamChange;
use crate::types::annotations::Annotations;
use crate::types::cause::ChangeCause;
use crate::types::dead_letter_source::DeadLetterSource;
use crate::types::delivery_state::DeliveryState;
use crate::types::horizon::DeliveryHorizon;
use crate::types::keys::KeyUpdate;
use crate::types::load::LoadChange;
use crate::types::refused_items::RefusedItems;
use crate::types::ttl_history::TtlHistory;
use std::sync::Arc;
use warren_model::{ConsumerId, Incarnation, NodeId, QueueId, SessionId};

/// How many positions beyond the applied ones a leader may deliver before their commit. The next leader
/// skips as many, so this limit is part of the format.
pub const EARLY_MAX: u64 = 256;

/// The entry format version.
const VERSION: u8 = 1;
const BATCH: u8 = 1;
const REMOVED: u8 = 2;
const RETURNED: u8 = 3;
const DROPPED: u8 = 4;
const GONE: u8 = 5;
const ENDED: u8 = 6;
const DELIVERED_TO: u8 = 7;
const TIME: u8 = 8;
const STATE_SET: u8 = 9;
const REFUSED: u8 = 10;
const PAUSED: u8 = 11;
const ACTIVE: u8 = 12;
const CAUSE: u8 = 13;
const UNUSED: u8 = 14;
const HORIZON: u8 = 15;
const KEYS: u8 = 16;
const DEAD_LETTER_SOURCE: u8 = 17;
const LOAD: u8 = 18;
const ANNOTATED: u8 = 19;
const TTLS: u8 = 20;
const SEALED: u8 = 21;
const EARLY: u8 = 22;
const SKIPPED: u8 = 23;
const STREAM: u8 = 24;
/// Size of a batch header, excluding the op code.
const BATCH_HEADER_BYTES: usize = 24 + 8 + 4 * 4;
const RUN_BYTES: usize = 12;
pub(crate) const ITEM_BYTES: usize = 8;
const SPAN_BYTES: usize = 20;

/// Consecutive positions in one queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MessageSpan {
    /// The queue.
    pub queue: QueueId,
    /// The first position.
    pub position: u64,
    /// The number of positions.
    pub count: u32,
}

/// The location of consecutive messages of one queue within an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MessageRun {
    /// The queue that receives the messages.
    pub queue: QueueId,
    /// The number of messages.
    pub count: u32,
    /// Offset in the entry of the first message's item.
    pub items_at: u32,
    /// Offset in the entry of the block that the items' offsets are relative to.
    pub block_at: u32,
}

impl MessageRun {
    /// Returns the offset in the entry of the `n`th message's item.
    pub(crate) fn item_at(&self, n: u32) -> u32 {
        self.items_at + n * ITEM_BYTES as u32
    }
}

/// One operation of a log entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum EntryOp<'a> {
    /// A session's publishes and settlements.
    Batch(EntryBatch<'a>),
    /// Messages were removed permanently.
    Removed(MessageSpan),
    /// A delivered message was requeued.
    Returned(QueueId, u64),
    /// The queue was deleted.
    Dropped(QueueId),
    /// The session has ended.
    SessionEnded(SessionId),
    /// All sessions of this and earlier incarnations of the node have ended.
    IncarnationEnded(NodeId, Incarnation),
    /// Messages before this position may have been delivered.
    DeliveredTo(QueueId, u64),
    /// Sets the arrival time of the following batches, in milliseconds since the Unix epoch.
    Time(u64),
    /// Sets the delivery state of messages.
    StateSet(MessageSpan, DeliveryState),
    /// Full queues refused items of a session's next batch.
    Refused(SessionId, RefusedItems),
    /// An operator paused or resumed the queue.
    Paused(QueueId, bool),
    /// The queue accepts no more messages, and its leader must delete it.
    Sealed(QueueId),
    /// The queue has a new single active consumer.
    Active(QueueId, ConsumerId),
    /// Sets the cause of the following removals and state changes.
    Cause(ChangeCause),
    /// The queue has been unused for at least this many milliseconds.
    Unused(QueueId, u64),
    /// No message beyond this horizon has been delivered.
    Horizon(QueueId, DeliveryHorizon),
    /// A stream was changed other than by an append.
    Stream(QueueId, StreamChange),
    /// Keys of the queue's messages were added or have expired.
    Keys(QueueId, KeyUpdate),
    /// A restore changed the queue.
    Load(QueueId, LoadChange),
    /// Replaces the annotations of the message at this position.
    Annotated(QueueId, u64, Annotations),
    /// Says where the queue's dead letters go, in case it is deleted.
    DeadLetterSource(QueueId, Arc<DeadLetterSource>),
    /// Replaces the queue TTLs that the queue's messages keep.
    Ttls(QueueId, TtlHistory),
    /// From now on, the queue's leaders may deliver up to [`EARLY_MAX`] messages before their commit.
    Early(QueueId),
    /// The queue's next message gets at least this position.
    Skipped(QueueId, u64),
}
