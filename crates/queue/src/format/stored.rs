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
        _ => {
            let mut out = Vec::with_capacity(value_len(record.len(), arrived_ms));
            append_value(&mut out, &record, arrived_ms);
            out.into()
        }
    }
}

/// Like [`value`], but appends to `out`.
#[inline]
pub fn append_value(out: &mut Vec<u8>, record: &[u8], arrived_ms: u64) {
    out.extend_from_slice(record);
    if arrived_ms != 0 {
        out.extend_from_slice(&arrived_ms.to_le_bytes());
    }
}

/// Returns the size of the value for a record of `record_len` bytes.
#[inline]
pub fn value_len(record_len: usize, arrived_ms: u64) -> usize {
    record_len + usize::from(arrived_ms != 0) * size_of::<u64>()
}

/// Splits a store value into the record and its arrival time, which is 0 if unknown.
#[inline]
pub fn split(value: &[u8]) -> (&[u8], u64) {
    let len = Message::read(value, 0).map_or(value.len(), |message| {
        message.record_len() + extension(value).len()
    });
    let (record, rest) = value.split_at(len);
    (record, rest.try_into().map_or(0, u64::from_le_bytes))
}
