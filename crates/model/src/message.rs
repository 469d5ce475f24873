//! Message records: the encoding of a published message in batches, in queue memory, between nodes
//! and in the shard's log.
//!
//! The session that decodes a publish writes the record once, and later stages only refer to it.
//! The little-endian header is `body_len u32, properties_len u32, exchange_len u8, key_len u8,
//! flags u8, version u8`. It is followed by the exchange, the routing key, the properties (the
//! content header's payload from the property flags on) and the body.
//!
//! In version 2 the header is followed by an extension: a length byte and that many bytes with the
//! message's priority, TTL and delay; see [`crate::metadata`]. A message with none of these stays at
//! version 1.
//!
//! Cost: reading a record takes five bounds checks and copies nothing.

/// The size of a record's fixed header.
pub const RECORD_HEADER: usize = 12;
const VERSION_AT: usize = 11;
const VERSION_BASIC: u8 = 1;
/// The version with a header extension. Requires feature level 4.
const VERSION_EXTENDED: u8 = 2;
/// Offset of the flags byte. All bits except `PERSISTENT` are [`crate::metadata::RecordFlags`].
pub(crate) const FLAGS_AT: usize = 10;
/// The flag for delivery mode 2.
const PERSISTENT: u8 = 1;

/// A published message, borrowed from its record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Message<'a> {
    /// Exchange it was published to, at most 255 bytes.
    pub exchange: &'a [u8],
    /// Routing key it was published with, at most 255 bytes.
    pub routing_key: &'a [u8],
    /// Content header payload from the property flags on.
    pub properties: &'a [u8],
    /// Body.
    pub body: &'a [u8],
    /// Delivery mode 2.
    pub persistent: bool,
}

/// The error for a record that is truncated or has an unknown version.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("malformed message record at offset {offset}")]
pub struct MalformedRecord {
    /// The record's offset in its block.
    pub offset: u32,
}

impl<'a> Message<'a> {
    /// Returns the size of this message's record, excluding its [`extension`].
    #[inline]
    pub fn record_len(&self) -> usize {
        RECORD_HEADER
            + self.exchange.len()
            + self.routing_key.len()
            + self.properties.len()
            + self.body.len()
    }

    /// Appends the record to `out`. The exchange and key must be at most 255 bytes, and the
    /// properties and body less than 4 GiB. AMQP framing and the broker's limits ensure this.
    #[inline]
    pub fn append(&self, out: &mut Vec<u8>) {
        out.reserve(self.record_len());
        append_head(
            out,
            self.exchange,
            self.routing_key,
            self.properties,
            self.body.len(),
            self.persistent,
        );
        out.extend_from_slice(self.body);
    }

    /// Decodes the record at `offset` in `block`.
    #[inline]
    pub fn read(block: &'a [u8], offset: u32) -> Result<Self, MalformedRecord> {
        let bad = MalformedRecord { offset };
        let record = block.get(offset as usize..).ok_or(bad)?;
        let (head, rest) = record.split_first_chunk::<RECORD_HEADER>().ok_or(bad)?;
        let body_len = u32::from_le_bytes([head[0], head[1], head[2], head[3]]) as usize;
        let properties_len = u32::from_le_bytes([head[4], head[5], head[6], head[7]]) as usize;
        let rest = match (head[VERSION_AT], rest) {
            (VERSION_BASIC, _) => rest,
            (VERSION_EXTENDED, [len, rest @ ..]) => rest.get(usize::from(*len)..).ok_or(bad)?,
            _ => return Err(bad),
        };
        let (exchange, rest) = rest.split_at_checked(usize::from(head[8])).ok_or(bad)?;
        let (routing_key, rest) = rest.split_at_checked(usize::from(head[9])).ok_or(bad)?;
        let (properties, rest) = rest.split_at_checked(properties_len).ok_or(bad)?;
        let body = rest.get(..body_len).ok_or(bad)?;
        Ok(Self {
            exchange,
            routing_key,
            properties,
            body,
            persistent: head[FLAGS_AT] & PERSISTENT != 0,
        })
    }
}

/// Loads record headers, each given as block and offset, into the CPU cache. The cache misses
/// overlap here, whereas processing the records one by one would stall on each.
#[inline]
pub fn preload<'a>(records: impl Iterator<Item = (&'a [u8], u32)>) {
    let first_bytes = records.filter_map(|(block, offset)| block.get(offset as usize));
    std::hint::black_box(first_bytes.fold(0, |all, byte| all ^ byte));
}

/// Returns a record's header extension, including its length byte, or an empty slice.
#[inline]
pub fn extension(record: &[u8]) -> &[u8] {
    match record.get(VERSION_AT..) {
        Some([VERSION_EXTENDED, len, ..]) => record[RECORD_HEADER..]
            .get(..=usize::from(*len))
            .unwrap_or_default(),
        _ => &[],
    }
}

/// Inserts a header extension into the record at `start`, which must be the last in `block`. Does
/// nothing if it already has one.
pub(crate) fn insert_extension(block: &mut Vec<u8>, start: usize, extension: &[u8]) {
    if let Some(version @ &mut VERSION_BASIC) = block.get_mut(start + VERSION_AT) {
        *version = VERSION_EXTENDED;
        let at = start + RECORD_HEADER;
        block.splice(at..at, extension.iter().copied());
    }
}

/// Appends a record without its body. The caller must then append exactly `body_len` bytes as they
/// arrive.
#[inline]
pub fn append_head(
    out: &mut Vec<u8>,
    exchange: &[u8],
    routing_key: &[u8],
    properties: &[u8],
    body_len: usize,
    persistent: bool,
) {
    debug_assert!(exchange.len() < 256 && routing_key.len() < 256);
    let mut head = [0u8; RECORD_HEADER];
    head[0..4].copy_from_slice(&(body_len as u32).to_le_bytes());
    head[4..8].copy_from_slice(&(properties.len() as u32).to_le_bytes());
    head[8] = exchange.len() as u8;
    head[9] = routing_key.len() as u8;
    head[FLAGS_AT] = if persistent { PERSISTENT } else { 0 };
    head[VERSION_AT] = VERSION_BASIC;
    out.extend_from_slice(&head);
    out.extend_from_slice(exchange);
    out.extend_from_slice(routing_key);
    out.extend_from_slice(properties);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_round_trips_and_truncation_is_rejected() {
        let m = Message {
            exchange: b"x",
            routing_key: b"a.b",
            properties: &[0x10, 0, 2],
            body: b"hello",
            persistent: true,
        };
        let mut block = vec![9, 9];
        m.append(&mut block);
        assert_eq!(block.len(), 2 + m.record_len());
        assert_eq!(Message::read(&block, 2).unwrap(), m);
        for end in 0..block.len() {
            assert_eq!(
                Message::read(&block[..end], 2),
                Err(MalformedRecord { offset: 2 }),
                "cut at {end}"
            );
        }
        assert!(Message::read(&block, u32::MAX).is_err());
    }
}
