//! Reads of a [store](warren_model::mqtt::Store). The types for ordered publishes require feature
//! level 12.

use rkyv::{Archive, Deserialize, Serialize};
use std::ops::Range;
use warren_model::QueueId;

/// The internal header in which an ordered publish, and so its stored value, has the verdicts of
/// `queue_write_checks`.
pub const WRITE_CHECKS_HEADER: &str = "x-write-checks";

/// Requests one page of the values whose keys match a filter.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct StoreRead {
    /// An MQTT filter. An empty one matches every key, even those that begin with `$`.
    pub filter: Vec<u8>,
    /// Only greater keys match. No key is empty.
    pub after: Vec<u8>,
    /// Maximum number of values.
    pub count: u32,
    /// The memory that the reader has reserved for the page, or `None` if it needs no reservation. Only a
    /// small page may exceed it. For any other, the response is
    /// [`NeedsReservation`](super::QueueResponse::NeedsReservation).
    pub reserved_bytes: Option<u32>,
}

/// The result of a [`StoreRead`].
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct StorePage {
    /// The records of unexpired values, sorted by key. Any page may have none.
    pub records: Vec<Vec<u8>>,
    /// The `after` of the next page, or `None` if this is the last.
    pub next: Option<Vec<u8>>,
    /// The number of all values in the store.
    pub total: u64,
}

/// A page, with its place in the order of the store's publishes.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct OrderedPage {
    pub page: StorePage,
    /// The position of each record.
    pub positions: Vec<u64>,
    /// The position that the next applied write will get.
    pub end: u64,
}

/// Waits until a store's leader has routed a committed publish. After a few seconds the response reports no
/// progress, so that the request does not time out.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub enum RoutingQuery {
    /// The first of a publisher's tickets. Response: [`Routing`](super::QueueResponse::Routing).
    Tickets(Range<u64>),
    /// The publish of the value at this position. Response:
    /// [`RoutedValues`](super::QueueResponse::RoutedValues), or `Empty`.
    Value(u64),
}

/// The results of a publisher's tickets.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct RoutingProgress {
    /// The query's tickets before this one are finished.
    pub next_ticket: u64,
    /// Those of them that some queue has not accepted, in order.
    pub failures: Vec<(u64, RoutingFailure)>,
}

/// A queue that has not accepted an ordered publish.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub enum RoutingFailure {
    Refused(QueueId),
    Unreachable(QueueId),
}
