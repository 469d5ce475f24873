//! Streams: their settings, where a reader starts, and the records of their entries.
//!
//! An *entry* is one message, or one sub-batch of messages. Each message takes one *offset*. An
//! entry is stored as it was published: an AMQP 0-9-1 message as an ordinary
//! [record](crate::message), and an AMQP 1.0 message as a record with [`RecordFlags::AMQP10`]. The
//! body of such a record is the entry's data, its routing key is the publisher's reference, and its
//! properties are as follows, with little-endian integers and sizes in bytes:
//!
//! ```text
//! properties  0 (2) is sub-batch (1) [compression (1) records (2) uncompressed bytes (4)]
//!             [publishing id (8), if there is a reference] filter value
//! ```
//!
//! The leading zeros are empty AMQP 0-9-1 property flags.

use crate::message::{Message, append_head};
use crate::metadata::RecordFlags;
use rkyv::{Archive, Deserialize, Serialize};
use warren_amqp091::{Properties, Value};

/// The header in which an AMQP 0-9-1 publisher sets a message's filter value.
pub const FILTER_VALUE: &str = "x-stream-filter-value";
/// The consumer argument that selects the start, and the header that holds a delivery's offset.
pub const OFFSET: &str = "x-stream-offset";

/// A stream's retention settings.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StreamSettings {
    /// The total size of the closed segments that are kept.
    pub bytes_max: Option<u64>,
    /// How long messages are kept.
    pub age_max_ms: Option<u64>,
    /// The size at which a segment is closed.
    pub segment_bytes: u64,
}

/// Where a reader starts.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub enum StreamStart {
    /// At the oldest message.
    First,
    /// At the first of the messages that were appended together most recently.
    Last,
    /// At the next message to be published.
    Next,
    /// At this offset, even if the stream has not reached it yet.
    Offset(u64),
    /// At this offset, or like [`Self::Next`] if the stream has not reached it.
    OffsetOrNext(u64),
    /// At the first message that was appended at or after this Unix time in milliseconds, or like
    /// [`Self::Next`] if there is none.
    Timestamp(u64),
}

/// Selects the entries that a reader receives.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct StreamFilter {
    /// The filter values to match.
    pub values: Vec<Vec<u8>>,
    /// Whether entries without a filter value match too.
    pub match_unfiltered: bool,
}

/// Describes several messages that a client has packed into one entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SubBatch {
    /// The stream protocol's compression code.
    pub compression: u8,
    /// The number of messages, at least 1.
    pub records: u16,
    /// The size of the data after decompression.
    pub uncompressed_bytes: u32,
}

/// An entry that was published in AMQP 1.0 format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Amqp10Entry<'a> {
    /// One encoded message, or the data of a sub-batch. Streams do not look into it.
    pub data: &'a [u8],
    /// Set if the entry is a sub-batch.
    pub sub_batch: Option<SubBatch>,
    /// The filter value. An empty one counts as none.
    pub filter_value: Option<&'a [u8]>,
    /// The publisher's reference, of 1 to 255 bytes, and the publishing id. The entry is dropped
    /// unless its id is higher than all earlier ids of that reference.
    pub publisher: Option<(&'a [u8], u64)>,
}

/// The contents of an entry, in the format in which they were published.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StreamPayload<'a> {
    /// An AMQP 0-9-1 message. It may have a `BCC` header, which consumers must not see.
    Amqp091(Message<'a>),
    /// An AMQP 1.0 message or sub-batch.
    Amqp10(Amqp10Entry<'a>),
}

/// An entry as a reader receives it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StreamEntry<'a> {
    /// The offset of the entry's first message.
    pub offset: u64,
    /// The Unix time at which the entry was appended. It never decreases within a stream.
    pub timestamp_ms: u64,
    /// The contents.
    pub payload: StreamPayload<'a>,
}

impl<'a> Amqp10Entry<'a> {
    /// Appends the entry's record to `out`. A reference of an invalid length is omitted.
    pub fn append(&self, out: &mut Vec<u8>) {
        let publisher = self
            .publisher
            .filter(|(reference, _)| (1..=255).contains(&reference.len()));
        let filter_value = self.filter_value.unwrap_or_default();
        let (mut fixed, mut len) = ([0; 18], 3);
        if let Some(batch) = self.sub_batch {
            (fixed[2], fixed[3]) = (1, batch.compression);
            fixed[4..6].copy_from_slice(&batch.records.to_le_bytes());
            fixed[6..10].copy_from_slice(&batch.uncompressed_bytes.to_le_bytes());
            len = 10;
        }
        if let Some((_, id)) = publisher {
            fixed[len..][..8].copy_from_slice(&id.to_le_bytes());
            len += 8;
        }
        let with_filter;
        let properties = if filter_value.is_empty() {
            &fixed[..len]
        } else {
            with_filter = [&fixed[..len], filter_value].concat();
            &with_filter
        };
        let (start, reference) = (out.len(), publisher.unwrap_or_default().0);
        append_head(out, b"", reference, properties, self.data.len(), true);
        RecordFlags::AMQP10.set_in(&mut out[start..]);
        out.extend_from_slice(self.data);
    }

    #[inline]
    fn decode(message: Message<'a>) -> Option<Self> {
        let (&[_, _, is_sub_batch], mut rest) = message.properties.split_first_chunk()?;
        let mut entry = Self {
            data: message.body,
            ..Self::default()
        };
        if is_sub_batch == 1 {
            let (&[compression, low, high, size @ ..], tail) = rest.split_first_chunk::<7>()?;
            entry.sub_batch = Some(SubBatch {
                compression,
                records: u16::from_le_bytes([low, high]),
                uncompressed_bytes: u32::from_le_bytes(size),
            });
            rest = tail;
        }
        if !message.routing_key.is_empty() {
            let (id, tail) = rest.split_first_chunk()?;
            entry.publisher = Some((message.routing_key, u64::from_le_bytes(*id)));
            rest = tail;
        }
        entry.filter_value = Some(rest).filter(|value| !value.is_empty());
        Some(entry)
    }
}

impl<'a> StreamPayload<'a> {
    /// Decodes a record. A malformed one becomes an opaque entry, so that it still takes an offset
    /// and stops no reader.
    #[inline]
    pub fn of(record: &'a [u8]) -> Self {
        let opaque = Amqp10Entry {
            data: record,
            ..Amqp10Entry::default()
        };
        match Message::read(record, 0) {
            Ok(message) if RecordFlags::of(record).has(RecordFlags::AMQP10) => {
                Self::Amqp10(Amqp10Entry::decode(message).unwrap_or(opaque))
            }
            Ok(message) => Self::Amqp091(message),
            Err(_) => Self::Amqp10(opaque),
        }
    }

    /// Returns the number of offsets that the entry takes.
    #[inline]
    pub fn records(&self) -> u64 {
        match self {
            Self::Amqp091(_) => 1,
            Self::Amqp10(entry) => entry
                .sub_batch
                .map_or(1, |batch| batch.records.max(1).into()),
        }
    }

    /// Whether the entry has a publisher's name and a publishing id.
    pub fn is_deduplicated(&self) -> bool {
        matches!(self, Self::Amqp10(entry) if entry.publisher.is_some())
    }

    /// Returns the entry's filter value.
    pub fn filter_value(&self) -> Option<&'a [u8]> {
        match self {
            Self::Amqp091(message) => {
                let headers = Properties::parse(message.properties).ok()?.headers?;
                let Value::LongStr(value) = headers.get(FILTER_VALUE)? else {
                    return None;
                };
                Some(value).filter(|value| !value.is_empty())
            }
            Self::Amqp10(entry) => entry.filter_value,
        }
    }
}

/// Converts an age such as `7D` to milliseconds. It consists of a positive integer and one of the
/// units `Y`, `M`, `D`, `h`, `m` and `s`.
pub fn parse_age_ms(text: &[u8]) -> Option<u64> {
    let (unit, digits) = text.split_last()?;
    let seconds: u64 = match unit {
        b'Y' => 365 * 86_400,
        b'M' => 30 * 86_400,
        b'D' => 86_400,
        b'h' => 3600,
        b'm' => 60,
        b's' => 1,
        _ => return None,
    };
    let digits = Some(digits).filter(|digits| digits.iter().all(u8::is_ascii_digit))?;
    let count: u64 = std::str::from_utf8(digits).ok()?.parse().ok()?;
    (count > 0).then(|| count.saturating_mul(seconds * 1000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_round_trips_with_any_combination_of_fields() {
        for bits in 0..8 {
            let sub_batch = SubBatch {
                compression: 4,
                records: 300,
                uncompressed_bytes: 70_000,
            };
            let entry = Amqp10Entry {
                data: b"data",
                sub_batch: (bits & 1 != 0).then_some(sub_batch),
                filter_value: (bits & 2 != 0).then_some(b"eu"),
                publisher: (bits & 4 != 0).then_some((b"p", 1 << 40)),
            };
            let mut record = Vec::new();
            entry.append(&mut record);
            assert_eq!(StreamPayload::of(&record), StreamPayload::Amqp10(entry));
        }
    }

    #[test]
    fn age_needs_a_positive_count_and_a_known_unit() {
        assert_eq!(parse_age_ms(b"90s"), Some(90_000));
        assert_eq!(parse_age_ms(b"2D"), Some(172_800_000));
        for invalid in ["", "h", "10", "0s", "1d", "-1s", "+1s", "1.5h"] {
            assert_eq!(parse_age_ms(invalid.as_bytes()), None, "{invalid}");
        }
    }
}
