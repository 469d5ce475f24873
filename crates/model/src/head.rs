//! The little that a queue reads of a message's record: its size, flags, priority and times.
//!
//! Cost: constant for a message without priority, expiration and delay. Else the properties
//! before these are skipped by their lengths; only a delay takes a look into the headers.

use crate::message::{FLAGS_AT, Message};
use warren_protocol::{Properties, Table, Value, priority_and_expiration};

/// The header that delays a publish to an exchange of the type `x-delayed-message`.
pub const EXCHANGE_DELAY: &str = "x-delay";
/// The header that delays any publish.
pub const DELIVERY_DELAY: &str = "x-delivery-delay";

/// Flags of a record. Releases before level 3 pass over them, and never set one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Flags(u8);

impl Flags {
    /// The broker wrote the header `x-death`. One that a client sent means nothing.
    pub const DEAD_LETTER: Self = Self(1 << 1);
    /// The header `BCC` is kept for dead-lettering, and no consumer may see it.
    pub const BLIND_COPIES: Self = Self(1 << 2);
    /// The header [`EXCHANGE_DELAY`] counts.
    pub const EXCHANGE_DELAY: Self = Self(1 << 3);
    /// The header [`DELIVERY_DELAY`] counts.
    pub const DELIVERY_DELAY: Self = Self(1 << 4);

    /// The flags of the record at the start of these bytes.
    #[inline]
    pub fn of(record: &[u8]) -> Self {
        Self(record.get(FLAGS_AT).copied().unwrap_or(0))
    }

    /// Sets these flags in the record at the start of these bytes.
    #[inline]
    pub fn set_in(self, record: &mut [u8]) {
        if let Some(flags) = record.get_mut(FLAGS_AT) {
            *flags |= self.0;
        }
    }

    /// Whether any of those flags is set.
    #[inline]
    pub fn has(self, any: Self) -> bool {
        self.0 & any.0 != 0
    }

    /// The header that delays the message, if one does.
    #[inline]
    pub fn delay_header(self) -> Option<&'static str> {
        if self.has(Self::DELIVERY_DELAY) {
            Some(DELIVERY_DELAY)
        } else {
            self.has(Self::EXCHANGE_DELAY).then_some(EXCHANGE_DELAY)
        }
    }

    /// The flags of a publish with these headers. `delaying`: its way leads through an exchange of
    /// the type `x-delayed-message`.
    pub fn of_publish(headers: Table<'_>, delaying: bool) -> Self {
        let flag = |(name, value): (warren_protocol::ShortStr<'_>, Value<'_>)| {
            let delays =
                |header: &str| name.as_bytes() == header.as_bytes() && delay_ms(&value) > 0;
            if name.as_bytes() == b"BCC" {
                Self::BLIND_COPIES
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

impl std::ops::BitOr for Flags {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// What a queue reads of a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Head {
    /// Bytes of the body.
    pub body_bytes: u32,
    /// The record's flags.
    pub flags: Flags,
    /// The property `priority`.
    pub priority: Option<u8>,
    /// The property `expiration`.
    pub ttl_ms: Option<u64>,
    /// How long after its arrival the message becomes ready.
    pub delay_ms: u64,
}

impl Head {
    /// Reads a record. One that is malformed has nothing special: its consumer's session reports it.
    #[inline]
    pub fn of(record: &[u8]) -> Self {
        let Ok(message) = Message::read(record, 0) else {
            return Self::default();
        };
        let flags = Flags::of(record);
        let (priority, expiration) = priority_and_expiration(message.properties);
        let delay = |header| {
            let headers = Properties::parse(message.properties).ok()?.headers?;
            headers.get(header).map(|value| delay_ms(&value))
        };
        Self {
            body_bytes: message.body.len() as u32,
            flags,
            priority,
            ttl_ms: expiration.and_then(|text| u64::try_from(number(text.as_bytes())?).ok()),
            delay_ms: flags.delay_header().and_then(delay).unwrap_or(0),
        }
    }
}

/// The delay that a header's value asks for: an integer, a float or a number as text.
pub fn delay_ms(value: &Value<'_>) -> u64 {
    let asked = if let Value::LongStr(text) = value {
        number(text).map(i128::from)
    } else if let Value::F64(float) = value {
        Some(*float as i128)
    } else if let Value::F32(float) = value {
        Some(*float as i128)
    } else {
        value.as_integer()
    };
    asked.map_or(0, |ms| ms.clamp(0, i128::from(i64::MAX)) as u64)
}

fn number(text: &[u8]) -> Option<i64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}
