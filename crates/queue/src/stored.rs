//! A message as it lies in the state store: its record, and behind that its arrival time.
//!
//! Extents merge in the store, so the time cannot stay with the index. A message that arrived
//! before level 3 has none, and its value is the record alone, as earlier releases expect it.

use bytes::Bytes;
use warren_model::message::{Message, extension};

/// The value that stands for a record in the store.
pub fn value(record: Bytes, arrived_ms: u64) -> Bytes {
    match arrived_ms {
        0 => record,
        _ => [&record[..], &arrived_ms.to_le_bytes()].concat().into(),
    }
}

/// The record in a value, and its arrival time or 0.
pub fn split(value: &[u8]) -> (&[u8], u64) {
    let len = Message::read(value, 0).map_or(value.len(), |message| {
        message.record_len() + extension(value).len()
    });
    let (record, rest) = value.split_at(len);
    (record, rest.try_into().map_or(0, u64::from_le_bytes))
}
