//! The format of a message in the state store: its record, followed by its arrival time. Messages
//! move to the store when their part of the shard's log is reclaimed.
//!
//! The time cannot stay in the queue's index, because stored extents are merged. A message that
//! arrived before feature level 3 has no time and is stored as the bare record, as earlier releases
//! expect.

use bytes::Bytes;
use warren_model::message::{Message, extension};

/// Encodes a record and its arrival time as a store value.
pub fn value(record: Bytes, arrived_ms: u64) -> Bytes {
    match arrived_ms {
        0 => record,
        _ => [&record[..], &arrived_ms.to_le_bytes()].concat().into(),
    }
}

/// Splits a store value into the record and its arrival time, which is 0 if unknown.
pub fn split(value: &[u8]) -> (&[u8], u64) {
    let len = Message::read(value, 0).map_or(value.len(), |message| {
        message.record_len() + extension(value).len()
    });
    let (record, rest) = value.split_at(len);
    (record, rest.try_into().map_or(0, u64::from_le_bytes))
}
