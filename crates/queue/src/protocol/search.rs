//! The request with which an operator searches a queue, one bounded step at a time. The leader keeps
//! no state between the steps.

use super::{BrowseCursor, BrowsedMessage, MessageSet};
use rkyv::{Archive, Deserialize, Serialize};
use warren_model::queue_settings::PriorityScale;

/// The conditions that a message must all meet. The default selects every message.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct Selector {
    pub message_id: Option<String>,
    pub routing_key: Option<String>,
    /// The entries of a field table, in which each number and boolean is given as its text. A byte
    /// array stands for the correlation id; see [`Selector::with_correlation_id`].
    pub headers: Vec<u8>,
    pub body_contains: Option<String>,
    /// Inclusive bounds of [`BrowsedMessage::age_ms`].
    pub min_age_ms: u64,
    pub max_age_ms: Option<u64>,
}

/// The action on the messages that a search finds.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub enum SearchPurpose {
    Read,
    Move,
    /// The result has empty records.
    Delete,
}

/// Asks for up to `count` selected messages that follow the cursor `after` and precede the position
/// `before`.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct SearchRequest {
    pub set: MessageSet,
    pub after: Option<BrowseCursor>,
    pub before: u64,
    pub count: u32,
    /// Restricts the search to the ready message at this position.
    pub position: Option<u64>,
    pub selector: Selector,
    pub purpose: SearchPurpose,
}

/// The result of one step, which may have found nothing yet.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default)]
pub struct SearchStep {
    pub messages: Vec<BrowsedMessage>,
    pub examined: u64,
    /// The last message that was examined.
    pub last: Option<BrowseCursor>,
    /// Whether no message is left to examine.
    pub is_complete: bool,
    /// The number of messages in the set.
    pub total: u64,
    /// The position that the queue's next message will get.
    pub next: u64,
    /// The order in which the leader has interpreted the cursors.
    pub order: ScanOrder,
}

/// Identifies an order of messages. A cursor from another order would skip or repeat some.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ScanOrder(pub u16);

impl ScanOrder {
    pub(crate) const GROUPED: Self = Self(257);

    pub(crate) fn by_priority(scale: PriorityScale) -> Self {
        match scale {
            PriorityScale::Classic(max) => Self(max.into()),
            PriorityScale::Quorum => Self(256),
        }
    }
}
