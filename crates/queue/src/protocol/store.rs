//! Reads of a [store](warren_model::mqtt::Store). They require feature level 11.

use rkyv::{Archive, Deserialize, Serialize};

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
