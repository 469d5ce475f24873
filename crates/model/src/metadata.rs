//! The metadata that a queue reads from a message record: body size, flags, priority, TTL and
//! delay.
//!
//! The publisher's node parses these from the AMQP properties once and writes them into the
//! record's header extension: `present (1) [priority (1)] [TTL (8)] [delay (8)]`. `present` has one
//! bit per field, lowest bit first. Further bytes are reserved for later feature levels. For a
//! record without an extension, such as one written before feature level 4, the properties are
//! parsed instead.
//!
//! From feature level 9, a fourth field holds the [`DeliveryCounts`]: `failures (4) returns (4)`.
//! From level 11, the highest bit of `present` has no field; see [`forbid_displacement`].
//! From level 12, a fifth field holds the [`OrderStamp`]: `number (8) time (8)`. The time's highest bit marks a retry.
//! From level 12, the second highest bit has no field either; see [`has_spans`].

use crate::message::{FLAGS_AT, Message, RECORD_HEADER, extension, insert_extension};
use warren_amqp091::{Properties, Table, Value, priority_and_expiration};

/// The header that delays a message published to an `x-delayed-message` exchange.
pub const EXCHANGE_DELAY: &str = "x-delay";
/// The header that delays any publish.
pub const DELIVERY_DELAY: &str = "x-delivery-delay";
/// The bit of `present` that [`forbid_displacement`] sets.
const NO_DISPLACEMENT: u8 = 1 << 7;
/// The bit of `present` that [`has_spans`] reads.
const SPANS: u8 = 1 << 6;

/// The flags of a record. Releases before feature level 3 ignore them and never set them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RecordFlags(u8);

impl RecordFlags {
    /// The broker wrote the `x-death` header. One sent by a client is not trusted.
    pub const DEAD_LETTER: Self = Self(1 << 1);
    /// The record has a `BCC` header, which is kept for dead-lettering and must be hidden from
    /// consumers.
    pub const HAS_BCC: Self = Self(1 << 2);
    /// The [`EXCHANGE_DELAY`] header is in effect.
    pub const EXCHANGE_DELAY: Self = Self(1 << 3);
    /// The [`DELIVERY_DELAY`] header is in effect.
    pub const DELIVERY_DELAY: Self = Self(1 << 4);
    /// A dead-letter routing key has replaced all keys, so the `CC` header is no longer used for
    /// routing.
    pub const KEYS_REPLACED: Self = Self(1 << 5);
    /// The broker is moving or returning the message, which may be the only copy, so deduplication
    /// must not drop it. Releases before feature level 9 ignore this flag.
    pub const MOVED: Self = Self(1 << 6);
    /// The record holds a stream entry in AMQP 1.0 format; see [`crate::stream`].
    pub const AMQP10: Self = Self(1 << 7);

    /// Reads the flags of the record at the start of `record`.
    #[inline]
    pub fn of(record: &[u8]) -> Self {
        Self(record.get(FLAGS_AT).copied().unwrap_or(0))
    }

    /// Sets these flags in the record at the start of `record`.
    #[inline]
    pub fn set_in(self, record: &mut [u8]) {
        if let Some(flags) = record.get_mut(FLAGS_AT) {
            *flags |= self.0;
        }
    }

    /// Whether any flag in `any` is set.
    #[inline]
    pub fn has(self, any: Self) -> bool {
        self.0 & any.0 != 0
    }

    /// Returns these flags with those in `other` cleared.
    #[must_use]
    pub fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Returns the name of the header that delays the message, if any.
    #[inline]
    pub fn delay_header(self) -> Option<&'static str> {
        if self.has(Self::DELIVERY_DELAY) {
            Some(DELIVERY_DELAY)
        } else {
            self.has(Self::EXCHANGE_DELAY).then_some(EXCHANGE_DELAY)
        }
    }

    /// Computes the flags for a publish with these headers. `delaying` is true if the message is
    /// routed through an `x-delayed-message` exchange.
    pub fn for_publish(headers: Table<'_>, delaying: bool) -> Self {
        let flag = |(name, value): (warren_amqp091::ShortStr<'_>, Value<'_>)| {
            let delays =
                |header: &str| name.as_bytes() == header.as_bytes() && delay_ms(&value) > 0;
            if name.as_bytes() == b"BCC" {
                Self::HAS_BCC
            } else if delays(DELIVERY_DELAY) {
                Self::DELIVERY_DELAY
            } else if delaying && delays(EXCHANGE_DELAY) {
                Self::EXCHANGE_DELAY
            } else {
                Self::default()
            }
        };
        headers.iter().map(flag).fold(Self::default(), |a, b| a | b)
    }
}

impl std::ops::BitOr for RecordFlags {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// The fields of a record that a queue reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RecordMetadata {
    /// The size of the body in bytes.
    pub body_bytes: u32,
    /// The record's flags.
    pub flags: RecordFlags,
    /// The `priority` property.
    pub priority: Option<u8>,
    /// The `expiration` property.
    pub ttl_ms: Option<u64>,
    /// How long after its arrival the message becomes ready.
    pub delay_ms: u64,
    /// See [`has_spans`].
    pub has_spans: bool,
}

/// The earlier deliveries of a message. Only a queue writes them, into a dead letter or into the copy
/// that it delivers to a link consumer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DeliveryCounts {
    /// The failed deliveries, in all queues.
    pub failures: u32,
    /// How often the delivering queue has requeued the message.
    pub returns: u32,
}

impl DeliveryCounts {
    /// Reads the counts of the record at the start of `record`.
    #[inline]
    pub fn of(record: &[u8]) -> Self {
        let [_, present, fields @ ..] = extension(record) else {
            return Self::default();
        };
        let bit = |number: u8| usize::from(present >> number & 1);
        let field = fields
            .get(bit(0) + 8 * (bit(1) + bit(2))..)
            .filter(|_| bit(3) == 1);
        let packed = field
            .and_then(<[u8]>::first_chunk)
            .map_or(0, |bytes| u64::from_le_bytes(*bytes));
        Self {
            failures: packed as u32,
            returns: (packed >> 32) as u32,
        }
    }
}

/// Marks an MQTT publish that its virtual host's store of retained messages orders.
///
/// It is in the header extension, so a copy that a shovel or an import publishes has none. Nor has a backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OrderStamp {
    /// In the store, the *ticket* by which the publisher asks for the result. In a routed copy, the
    /// message's position in the store.
    pub number: u64,
    /// The cluster's time of the publish. Positions begin again in a recovered store, but times do not.
    pub published_ms: u64,
    /// Marks a publish with a publish id that is routed again because a queue may lack it. It has the
    /// position and time of the first attempt, although later publishes may have been routed since.
    pub is_retry: bool,
}

impl OrderStamp {
    const BIT: u8 = 4;
    const RETRY: u64 = 1 << 63;

    /// Reads the stamp of the record at the start of `record`. A dead letter or a moved message has left
    /// the order, and has none.
    #[inline]
    pub fn of(record: &[u8]) -> Option<Self> {
        let [_, present, fields @ ..] = extension(record) else {
            return None;
        };
        let bit = |number: u8| usize::from(present >> number & 1);
        if bit(Self::BIT) == 0
            || RecordFlags::of(record).has(RecordFlags::DEAD_LETTER | RecordFlags::MOVED)
        {
            return None;
        }
        let field = fields.get(bit(0) + 8 * (bit(1) + bit(2) + bit(3))..)?;
        let (number, time) = field.split_first_chunk()?;
        let time = u64::from_le_bytes(*time.first_chunk()?);
        Some(Self {
            number: u64::from_le_bytes(*number),
            published_ms: time & !Self::RETRY,
            is_retry: time & Self::RETRY != 0,
        })
    }

    /// Returns a copy of the record without its stamp, if it has one.
    pub fn remove(record: &[u8]) -> Option<Vec<u8>> {
        let mut copy = Self::of(record).map(|_| record.to_vec())?;
        copy[RECORD_HEADER + 1] &= !(1 << Self::BIT);
        Some(copy)
    }

    /// Like [`RecordMetadata::write`], with this stamp.
    pub fn write(self, metadata: RecordMetadata, block: &mut Vec<u8>, start: usize) {
        let (mut bytes, end) = metadata.encode(DeliveryCounts::default());
        (bytes[0], bytes[1]) = (bytes[0] + 16, bytes[1] | 1 << Self::BIT);
        let time = self.published_ms | if self.is_retry { Self::RETRY } else { 0 };
        let (number, time) = (self.number.to_le_bytes(), time.to_le_bytes());
        insert_extension(block, start, &[&bytes[..end], &number, &time].concat());
    }
}

impl RecordMetadata {
    /// The size of a header extension with all fields but an [`OrderStamp`].
    pub const EXTENSION_BYTES_MAX: usize = 2 + 1 + 8 + 8 + 8;

    /// Reads the metadata of a record. A malformed record yields the defaults; the consumer's
    /// session reports the error.
    // Inlined because a value returned through memory is written by field and read whole, which
    // stalls the CPU.
    #[inline(always)]
    pub fn of(record: &[u8]) -> Self {
        let Ok(message) = Message::read(record, 0) else {
            return Self::default();
        };
        let flags = RecordFlags::of(record);
        let metadata = match extension(record) {
            [_, present, fields @ ..] => Self::from_extension(*present, fields),
            _ => Self::from_properties(message.properties, flags),
        };
        Self {
            body_bytes: message.body.len() as u32,
            flags,
            ..metadata
        }
    }

    #[inline(always)]
    fn from_extension(present: u8, mut fields: &[u8]) -> Self {
        let mut field =
            |bit: u8, len: usize| (present >> bit & 1 == 1).then(|| fields.split_off(..len))?;
        let time = |bytes: &[u8]| bytes.try_into().ok().map(u64::from_le_bytes);
        Self {
            priority: field(0, 1).map(|bytes| bytes[0]),
            ttl_ms: field(1, 8).and_then(time),
            delay_ms: field(2, 8).and_then(time).unwrap_or(0),
            has_spans: present & SPANS != 0,
            ..Self::default()
        }
    }

    /// Parses the priority, TTL and delay from encoded AMQP properties.
    #[inline(always)]
    pub fn from_properties(properties: &[u8], flags: RecordFlags) -> Self {
        let (priority, expiration) = priority_and_expiration(properties);
        let delay = |header| Self::delay_in(properties, header);
        Self {
            priority,
            ttl_ms: expiration.and_then(|text| u64::try_from(number(text.as_bytes())?).ok()),
            delay_ms: flags.delay_header().and_then(delay).unwrap_or(0),
            ..Self::default()
        }
    }

    #[cold]
    fn delay_in(properties: &[u8], header: &str) -> Option<u64> {
        let headers = Properties::parse(properties).ok()?.headers?;
        headers.get(header).map(|value| delay_ms(&value))
    }

    /// Whether there is a priority, TTL, delay or mark to store in a header extension.
    #[inline]
    pub fn needs_extension(&self) -> bool {
        self.priority.is_some() || self.ttl_ms.is_some() || self.delay_ms > 0 || self.has_spans
    }

    /// Writes the header extension into the record at `start`, which must be the last in `block`.
    pub fn write(&self, block: &mut Vec<u8>, start: usize) {
        self.write_with_counts(DeliveryCounts::default(), block, start);
    }

    /// Like [`Self::write`], with delivery counts.
    pub fn write_with_counts(&self, counts: DeliveryCounts, block: &mut Vec<u8>, start: usize) {
        let (bytes, end) = self.encode(counts);
        insert_extension(block, start, &bytes[..end]);
    }

    /// Returns the header extension and its length.
    fn encode(&self, counts: DeliveryCounts) -> ([u8; Self::EXTENSION_BYTES_MAX], usize) {
        let (mut bytes, mut end) = ([0; Self::EXTENSION_BYTES_MAX], 2);
        let counts = u64::from(counts.returns) << 32 | u64::from(counts.failures);
        let delay_ms = Some(self.delay_ms).filter(|ms| *ms > 0);
        let fields = [
            (self.priority.map(u64::from), 1),
            (self.ttl_ms, 8),
            (delay_ms, 8),
            ((counts > 0).then_some(counts), 8),
        ];
        for (bit, (value, len)) in fields.into_iter().enumerate() {
            if let Some(value) = value {
                bytes[1] |= 1 << bit;
                bytes[end..][..len].copy_from_slice(&value.to_le_bytes()[..len]);
                end += len;
            }
        }
        bytes[0] = end as u8 - 1;
        bytes[1] |= if self.has_spans { SPANS } else { 0 };
        (bytes, end)
    }
}

/// Marks a record so that a full queue refuses it instead of dropping or dead-lettering a message.
/// Dead letters and other rebuilt copies do not inherit the mark.
pub fn forbid_displacement(record: &mut Vec<u8>) {
    RecordMetadata::of(record).write(record, 0);
    if extension(record).len() > 1 {
        record[RECORD_HEADER + 1] |= NO_DISPLACEMENT;
    }
}

/// Whether [`forbid_displacement`] has marked the record at the start of `record`.
#[inline]
pub fn forbids_displacement(record: &[u8]) -> bool {
    matches!(extension(record), [_, present, ..] if present & NO_DISPLACEMENT != 0)
}

/// Whether the publisher's node has marked the record at the start of `record`, so that its queues
/// export [spans](crate::spans). Dead letters inherit the mark, up to a limit. Moved, shovelled and
/// restored copies do not.
#[inline]
pub fn has_spans(record: &[u8]) -> bool {
    matches!(extension(record), [_, present, ..] if present & SPANS != 0)
}

/// Returns a copy of the record without the mark of [`has_spans`], if it has that.
pub fn without_spans(record: &[u8]) -> Option<Vec<u8>> {
    let mut copy = has_spans(record).then(|| record.to_vec())?;
    copy[RECORD_HEADER + 1] &= !SPANS;
    Some(copy)
}

/// Parses a delay header, which may be an integer, a float or a numeric string. Invalid and
/// negative values yield 0.
pub fn delay_ms(value: &Value<'_>) -> u64 {
    let requested = if let Value::LongStr(text) = value {
        number(text).map(i128::from)
    } else if let Value::F64(float) = value {
        Some(*float as i128)
    } else if let Value::F32(float) = value {
        Some(*float as i128)
    } else {
        value.as_integer()
    };
    requested.map_or(0, |ms| ms.clamp(0, i128::from(i64::MAX)) as u64)
}

fn number(text: &[u8]) -> Option<i64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_stamp_has_a_fixed_format_and_ends_with_a_move() {
        let message = Message {
            exchange: b"x",
            routing_key: b"k",
            properties: &[0, 0],
            body: b"",
            persistent: false,
            native: crate::message::Native::NONE,
        };
        let metadata = RecordMetadata {
            ttl_ms: Some(1),
            ..RecordMetadata::default()
        };
        let stamp = OrderStamp {
            number: 2,
            published_ms: 3,
            is_retry: true,
        };
        let mut record = message.to_record();
        assert_eq!(OrderStamp::of(&record), None);
        stamp.write(metadata, &mut record, 0);
        let fields = [1u64, 2, 3 | 1 << 63].map(u64::to_le_bytes).concat();
        assert_eq!(extension(&record), [&[25, 0b1_0010], &fields[..]].concat());
        assert_eq!(OrderStamp::of(&record), Some(stamp));
        assert_eq!(RecordMetadata::of(&record), metadata);
        assert_eq!(Message::read(&record, 0), Ok(message));
        RecordFlags::MOVED.set_in(&mut record);
        assert_eq!(OrderStamp::of(&record), None);
    }

    #[test]
    fn mark_for_spans_has_a_fixed_bit_and_can_be_removed() {
        let mut record = b"\0\0\0\0\x02\0\0\0\0\0\0\x01\0\0".to_vec();
        let (plain, mut metadata) = (record.clone(), RecordMetadata::default());
        metadata.has_spans = true;
        metadata.write(&mut record, 0);
        assert_eq!(extension(&record), [1, 0b100_0000]);
        let unmarked = without_spans(&record).unwrap();
        assert_eq!(
            [&plain, &record, &unmarked].map(|r| has_spans(r)),
            [false, true, false]
        );
        assert_eq!(
            Message::read(&unmarked, 0),
            Ok(Message::read(&plain, 0).unwrap())
        );
    }

    #[test]
    fn header_extension_overrides_properties_and_preserves_message() {
        let message = Message {
            exchange: b"x",
            routing_key: b"k",
            properties: &[0, 0],
            body: b"body",
            persistent: false,
            native: crate::message::Native::NONE,
        };
        for present in 1..16 {
            let count = present as u32 & 8;
            let counts = DeliveryCounts {
                failures: count,
                returns: 2 * count,
            };
            let metadata = RecordMetadata {
                body_bytes: 4,
                flags: RecordFlags::default(),
                priority: (present & 1 > 0).then_some(0),
                ttl_ms: (present & 2 > 0).then_some(1 << 40),
                delay_ms: present & 4,
                has_spans: present % 3 == 0,
            };
            let mut block = vec![9];
            message.append(&mut block);
            metadata.write_with_counts(counts, &mut block, 1);
            metadata.write(&mut block, 1);
            let record = &block[1..];
            assert_eq!(DeliveryCounts::of(record), counts);
            assert_eq!(
                (RecordMetadata::of(record), Message::read(record, 0)),
                (metadata, Ok(message))
            );
            assert_eq!(record.len(), message.record_len() + extension(record).len());
            for end in 0..record.len() {
                assert_eq!(
                    RecordMetadata::of(&record[..end]),
                    RecordMetadata::default()
                );
                assert!(extension(&record[..end]).len() <= end);
            }
        }
    }
}
