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
//! Versions 3 and 4 are versions 1 and 2 with a [`Native`] part after the body: `length u32`, and
//! then that many bytes.
//!
//! Cost: reading a record takes five bounds checks and copies nothing.

/// The capability with which the HTTP API's own AMQP 0-9-1 client requests a message's whole record as
/// the body of each `basic.get-ok`. Its `basic.get` may also have several of those, up to the prefetch count.
pub const GET_RECORDS_CAPABILITY: &str = "warren.get_records";

/// The size of a record's fixed header.
pub const RECORD_HEADER: usize = 12;
const VERSION_AT: usize = 11;
const VERSION_BASIC: u8 = 1;
/// The version with a header extension.
const VERSION_EXTENDED: u8 = 2;
/// The versions with a native part.
const VERSION_NATIVE: u8 = 3;
const VERSION_EXTENDED_NATIVE: u8 = 4;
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
    /// The data that only the publisher's protocol reads.
    pub native: Native<'a>,
}

/// The protocol that wrote a [`Native`] part. The discriminant is the part's first byte.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Origin {
    /// AMQP 1.0.
    Amqp10 = 1,
    /// MQTT; see [`crate::mqtt::native`].
    Mqtt = 2,
}

/// The part of a message that AMQP 0-9-1 properties cannot express: an [`Origin`] byte, followed by
/// data from which that protocol restores the original message.
///
/// Code that rebuilds a record must copy it unchanged. It lies outside the properties and the body,
/// so a publisher of another protocol cannot forge it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Native<'a>(&'a [u8]);

impl<'a> Native<'a> {
    /// The value for a message without a native part.
    pub const NONE: Self = Self(&[]);

    /// Wraps an encoded part, which must be smaller than 4 GiB.
    #[inline]
    pub const fn from_bytes(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// Returns the encoded part, including its origin.
    #[inline]
    pub const fn as_bytes(self) -> &'a [u8] {
        self.0
    }

    /// Returns the size of the encoded part.
    #[inline]
    pub const fn len(self) -> usize {
        self.0.len()
    }

    /// Whether the message has no native part.
    #[inline]
    pub const fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// Returns the data after the origin, if `origin` wrote it.
    #[inline]
    pub fn data_of(self, origin: Origin) -> Option<&'a [u8]> {
        self.0.strip_prefix(&[origin as u8])
    }

    /// Adds this part to the record at `start`, which must be complete and the last in `block`. Does
    /// nothing if it already has one.
    #[inline]
    pub fn append(self, block: &mut Vec<u8>, start: usize) {
        if self.is_empty() {
            return;
        }
        match block.get_mut(start + VERSION_AT) {
            Some(version @ &mut VERSION_BASIC) => *version = VERSION_NATIVE,
            Some(version @ &mut VERSION_EXTENDED) => *version = VERSION_EXTENDED_NATIVE,
            _ => return,
        }
        block.extend_from_slice(&(self.len() as u32).to_le_bytes());
        block.extend_from_slice(self.0);
    }

    /// Returns the number of bytes that this part adds to a record.
    #[inline]
    pub const fn stored_len(self) -> usize {
        match self.len() {
            0 => 0,
            len => size_of::<u32>() + len,
        }
    }

    #[inline]
    fn read(after_body: &'a [u8]) -> Option<Self> {
        let (len, rest) = after_body.split_first_chunk()?;
        let bytes = rest.get(..u32::from_le_bytes(*len) as usize)?;
        (!bytes.is_empty()).then_some(Self(bytes))
    }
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
            + self.native.stored_len()
    }

    /// Appends the record to `out`. The exchange and key must be at most 255 bytes, and the
    /// properties and body less than 4 GiB. AMQP framing and the broker's limits ensure this.
    #[inline]
    pub fn append(&self, out: &mut Vec<u8>) {
        let start = out.len();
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
        if crate::mutant!(NativePartDropped) {
            return;
        }
        self.native.append(out, start);
    }

    /// Like [`Self::append`], into a new buffer.
    pub fn to_record(&self) -> Vec<u8> {
        let mut record = Vec::new();
        self.append(&mut record);
        record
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
            (VERSION_BASIC | VERSION_NATIVE, _) => rest,
            (VERSION_EXTENDED | VERSION_EXTENDED_NATIVE, [len, rest @ ..]) => {
                rest.get(usize::from(*len)..).ok_or(bad)?
            }
            _ => return Err(bad),
        };
        let (exchange, rest) = rest.split_at_checked(usize::from(head[8])).ok_or(bad)?;
        let (routing_key, rest) = rest.split_at_checked(usize::from(head[9])).ok_or(bad)?;
        let (properties, rest) = rest.split_at_checked(properties_len).ok_or(bad)?;
        let (body, rest) = rest.split_at_checked(body_len).ok_or(bad)?;
        let native = match head[VERSION_AT] {
            VERSION_NATIVE.. => Native::read(rest).ok_or(bad)?,
            _ => Native::NONE,
        };
        Ok(Self {
            exchange,
            routing_key,
            properties,
            body,
            persistent: head[FLAGS_AT] & PERSISTENT != 0,
            native,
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
        Some([VERSION_EXTENDED | VERSION_EXTENDED_NATIVE, len, ..]) => record[RECORD_HEADER..]
            .get(..=usize::from(*len))
            .unwrap_or_default(),
        _ => &[],
    }
}

/// Inserts a header extension into the record at `start`, which must be the last in `block`. Does
/// nothing if it already has one.
pub(crate) fn insert_extension(block: &mut Vec<u8>, start: usize, extension: &[u8]) {
    match block.get_mut(start + VERSION_AT) {
        Some(version @ &mut VERSION_BASIC) => *version = VERSION_EXTENDED,
        Some(version @ &mut VERSION_NATIVE) => *version = VERSION_EXTENDED_NATIVE,
        _ => return,
    }
    let at = start + RECORD_HEADER;
    block.splice(at..at, extension.iter().copied());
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
            native: Native::NONE,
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

    #[test]
    fn records_with_a_native_part_keep_their_encoding() {
        const PLAIN: &[u8] = b"\x02\0\0\0\x02\0\0\0\x01\x01\0\x03xk\0\0hi\x02\0\0\0\x01n";
        const EXTENDED: &[u8] =
            b"\x02\0\0\0\x02\0\0\0\x01\x01\0\x04\x02\x01\x07xk\0\0hi\x02\0\0\0\x01n";
        let native = Native::from_bytes(b"\x01n");
        let message = Message {
            exchange: b"x",
            routing_key: b"k",
            properties: &[0, 0],
            body: b"hi",
            persistent: false,
            native,
        };
        let (mut native_first, mut extension_first) = (vec![9], vec![9]);
        message.append(&mut native_first);
        assert_eq!(&native_first[1..], PLAIN);
        insert_extension(&mut native_first, 1, &[2, 1, 7]);
        Message {
            native: Native::NONE,
            ..message
        }
        .append(&mut extension_first);
        insert_extension(&mut extension_first, 1, &[2, 1, 7]);
        native.append(&mut extension_first, 1);
        assert_eq!([&native_first[1..], &extension_first[1..]], [EXTENDED; 2]);
        for record in [PLAIN, EXTENDED] {
            assert_eq!(Message::read(record, 0), Ok(message));
            assert_eq!(record.len(), message.record_len() + extension(record).len());
            assert!((0..record.len()).all(|end| Message::read(&record[..end], 0).is_err()));
        }
    }
}
