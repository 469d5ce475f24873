//! The messages that workloads publish. Each body is derived from the message's id, so a consumer
//! can verify that it is intact.

use std::fmt;

/// Identifies a message by its publisher and sequence number. A publisher lasts as long as one
/// channel, so the numbers reflect publish order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct MessageId {
    /// Publisher number, unique within the run.
    pub publisher: u32,
    /// Sequence number, starting at 1.
    pub number: u32,
}

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.publisher, self.number)
    }
}

impl MessageId {
    /// Returns the body of this message: its id, followed by padding whose length and content are
    /// derived from the id.
    pub(crate) fn body(self) -> Vec<u8> {
        let mut body = format!("{self};").into_bytes();
        let mixed = (u64::from(self.publisher) << 32 | u64::from(self.number))
            .wrapping_mul(0x9e37_79b9_7f4a_7c15)
            >> 33;
        let padding = match mixed % 100 {
            0 => 150_000,
            1..=5 => 5_000,
            n => usize::try_from(n).unwrap_or_default() * 2,
        };
        body.resize(
            body.len() + padding,
            b'a' + u8::try_from(mixed % 26).unwrap_or_default(),
        );
        body
    }

    /// Parses the id from a body. Returns `None` unless the whole body matches that id.
    pub(crate) fn from_body(body: &[u8]) -> Option<Self> {
        let end = body.iter().position(|b| *b == b';')?;
        let (publisher, number) = std::str::from_utf8(body.get(..end)?)
            .ok()?
            .split_once('.')?;
        let id = Self {
            publisher: publisher.parse().ok()?,
            number: number.parse().ok()?,
        };
        (id.body() == body).then_some(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn body_round_trips_and_modification_is_detected() {
        for number in 0..100 {
            let id = MessageId {
                publisher: 3,
                number,
            };
            let mut body = id.body();
            assert_eq!(MessageId::from_body(&body), Some(id));
            if let Some(last) = body.last_mut() {
                *last ^= 1;
            }
            assert_eq!(MessageId::from_body(&body), None);
        }
    }
}
