//! W3C Trace Context, and the terms in which a message's way through the broker is reported.
//!
//! A publisher names its own span in the `traceparent` header. The broker never changes that header,
//! so all its spans for the message are children of the publisher's.

use warren_amqp091::{Properties, Table, Value};

/// The header that names the sender's span.
pub const TRACE_PARENT: &str = "traceparent";
/// The header with the data of tracing vendors, which child spans inherit.
pub const TRACE_STATE: &str = "tracestate";
/// The most requeues, and the most dead-letterings, of one copy that get spans. A message in a loop would
/// otherwise produce them without end.
pub const ROUNDS_MAX: u32 = 16;
/// A longer `tracestate` is ignored.
const STATE_BYTES_MAX: usize = 512;
/// The length of a `traceparent` of version 00.
const PARENT_BYTES: usize = 55;

/// A valid `traceparent`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TraceParent {
    pub trace_id: u128,
    pub span_id: u64,
    /// Whether the sender records its span.
    pub is_sampled: bool,
}

impl TraceParent {
    /// Parses `VERSION-TRACE-SPAN-FLAGS`. A later version than 00 may have further fields.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let (known, rest) = text.trim_ascii().split_first_chunk::<PARENT_BYTES>()?;
        let has_valid_end = match hex(&known[..2])? {
            0 => rest.is_empty(),
            0xff => false,
            _ => rest.first().is_none_or(|next| *next == b'-'),
        };
        if !has_valid_end || [known[2], known[35], known[52]] != *b"---" {
            return None;
        }
        let (trace_id, span_id) = (hex(&known[3..35])?, hex(&known[36..52])? as u64);
        let is_sampled = hex(&known[53..])? & 1 == 1;
        (trace_id != 0 && span_id != 0).then_some(Self {
            trace_id,
            span_id,
            is_sampled,
        })
    }

    /// Returns the parent in a message's headers, if it is valid and sampled.
    #[inline]
    pub fn sampled_in(headers: Table<'_>) -> Option<Self> {
        let text = text_header(headers, TRACE_PARENT)?;
        // Most messages of an instrumented publisher are unsampled, and need no parsing.
        if text.len() == PARENT_BYTES && matches!(text.last(), Some(b'0' | b'2')) {
            return None;
        }
        Self::parse(text).filter(|parent| parent.is_sampled)
    }
}

/// Returns the part of a `tracestate` header that spans inherit: all of it, or nothing.
pub fn trace_state(text: &[u8]) -> &str {
    let fitting = (text.len() <= STATE_BYTES_MAX).then_some(text);
    str::from_utf8(fitting.unwrap_or_default()).unwrap_or_default()
}

/// Parses at most 32 lowercase hexadecimal digits.
fn hex(digits: &[u8]) -> Option<u128> {
    digits.iter().try_fold(0, |number, digit| {
        let value = match digit {
            b'0'..=b'9' => digit - b'0',
            b'a'..=b'f' => digit - b'a' + 10,
            _ => return None,
        };
        Some(number << 4 | u128::from(value))
    })
}

/// Finds a header of text or bytes. Its name may have any case.
#[inline]
fn text_header<'a>(headers: Table<'a>, name: &str) -> Option<&'a [u8]> {
    let mut all = headers.iter();
    let (_, value) = all.find(|(key, _)| key.as_bytes().eq_ignore_ascii_case(name.as_bytes()))?;
    let (Value::LongStr(text) | Value::Bytes(text)) = value else {
        return None;
    };
    Some(text)
}

/// The facts about a message that each of its spans carries.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TracedMessage {
    pub parent: TraceParent,
    /// See [`trace_state`].
    pub state: Box<str>,
    /// The `message-id` property, or an empty string.
    pub id: Box<str>,
    pub routing_key: Box<str>,
}

impl TracedMessage {
    /// Reads encoded properties. Returns `None` unless they have a sampled parent.
    pub fn read(properties: &[u8], routing_key: &[u8]) -> Option<Self> {
        let properties = Properties::parse(properties).ok()?;
        let headers = properties.headers?;
        let id = properties.message_id.map(|id| id.as_bytes());
        Some(Self {
            parent: TraceParent::sampled_in(headers)?,
            state: trace_state(text_header(headers, TRACE_STATE).unwrap_or_default()).into(),
            id: String::from_utf8_lossy(id.unwrap_or_default()).into(),
            routing_key: String::from_utf8_lossy(routing_key).into(),
        })
    }

    /// Returns the memory of this value and its strings.
    pub fn memory_bytes(&self) -> u64 {
        (size_of::<Self>() + self.state.len() + self.id.len() + self.routing_key.len()) as u64
    }
}

/// A step of a message that has a span, together with its outcome.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MessageStep {
    /// The message was routed to a queue or a reply address.
    Routed,
    /// It matched no queue.
    Unroutable,
    /// The publish was refused with this reply code.
    Refused(u16),
    /// A queue delivered it for the first time.
    Delivered,
    /// A queue delivered it, and may have done so before.
    Redelivered,
    /// A consumer acknowledged it.
    Acked,
    /// It was delivered in no-ack mode.
    AutoAcked,
    /// A consumer rejected it without requeueing it.
    Rejected,
    /// It returned to its queue for this reason.
    Requeued(&'static str),
    /// It became a dead letter for this reason, and its targets have confirmed it.
    DeadLettered(&'static str),
    /// It became a dead letter for this reason, and stays in its queue for lack of a target.
    Parked(&'static str),
    /// A queue dropped it, or did not store it, for this reason.
    Discarded(&'static str),
}

impl MessageStep {
    /// Returns the first word of the span's name.
    pub fn operation(self) -> &'static str {
        match self {
            Self::Routed | Self::Unroutable | Self::Refused(_) => "publish",
            Self::Delivered | Self::Redelivered => "wait",
            Self::Acked | Self::AutoAcked | Self::Rejected | Self::Requeued(_) => "settle",
            Self::DeadLettered(_) | Self::Parked(_) => "dead-letter",
            Self::Discarded(_) => "discard",
        }
    }

    /// Returns the span's `warren.outcome`.
    pub fn outcome(self) -> &'static str {
        match self {
            Self::Routed => "routed",
            Self::Unroutable => "unroutable",
            Self::Refused(_) => "refused",
            Self::Delivered => "delivered",
            Self::Redelivered => "redelivered",
            Self::Acked => "ack",
            Self::AutoAcked => "no_ack",
            Self::Rejected => "reject",
            Self::Requeued(_) => "requeue",
            Self::DeadLettered(_) => "forwarded",
            Self::Parked(_) => "parked",
            Self::Discarded(_) => "discarded",
        }
    }

    /// Returns the span's `warren.reason`.
    pub fn reason(self) -> Option<&'static str> {
        let (Self::Requeued(reason)
        | Self::DeadLettered(reason)
        | Self::Parked(reason)
        | Self::Discarded(reason)) = self
        else {
            return None;
        };
        Some(reason)
    }

    /// Whether this is the step of an exchange, and not that of a queue.
    pub fn is_publish(self) -> bool {
        matches!(self, Self::Routed | Self::Unroutable | Self::Refused(_))
    }

    /// Whether the queue no longer has the message afterwards.
    pub fn is_final(self) -> bool {
        matches!(
            self,
            Self::Acked | Self::AutoAcked | Self::DeadLettered(_) | Self::Discarded(_)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDS: &str = "4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7";

    #[test]
    fn parent_has_ids_and_sampled_bit() {
        for (version, flags, is_sampled) in [
            ("00", "01", true),
            ("00", "03", true),
            ("00", "02", false),
            (" 00", "0b\t", true),
            ("cc", "01-later", true),
        ] {
            let expected = TraceParent {
                trace_id: 0x4bf9_2f35_77b3_4da6_a3ce_929d_0e0e_4736,
                span_id: 0x00f0_67aa_0ba9_02b7,
                is_sampled,
            };
            let text = format!("{version}-{IDS}-{flags}");
            assert_eq!(TraceParent::parse(text.as_bytes()), Some(expected));
        }
    }

    #[test]
    fn malformed_parent_is_ignored() {
        let valid = format!("00-{IDS}-01");
        let others = [
            format!("ff-{IDS}-01"),
            format!("00-{IDS}-01-later"),
            format!("01-{IDS}-01later"),
            format!("00-{}-00f067aa0ba902b7-01", "0".repeat(32)),
            format!("00-{}-{}-01", "a".repeat(32), "0".repeat(16)),
            valid.to_uppercase(),
        ];
        let cut = (0..valid.len()).map(|end| valid[..end].to_owned());
        let changed = (0..valid.len()).map(|at| format!("{}+{}", &valid[..at], &valid[at + 1..]));
        for text in others.into_iter().chain(cut).chain(changed) {
            assert_eq!(TraceParent::parse(text.as_bytes()), None, "{text}");
        }
    }
}
