//! The identifiers that other protocols allow to be binary or longer than 255 bytes.
//!
//! An AMQP 0-9-1 property cannot hold such a value, so the conversion stores it in a header. Message
//! groups and the consistent-hash exchange read either form.

use warren_amqp091::{Properties, ShortStr, Value};

/// A property whose value may be in a header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LongId {
    /// `message_id`.
    Message,
    /// `correlation_id`.
    Correlation,
    /// `app_id`, which is the `group-id` of AMQP 1.0.
    Group,
}

impl LongId {
    /// Returns the name of the header.
    pub const fn header(self) -> &'static str {
        match self {
            Self::Message => "x-message-id",
            Self::Correlation => "x-correlation-id",
            Self::Group => "x-group-id",
        }
    }

    /// Returns the identifier of a message, if it has one.
    pub fn read<'a>(self, properties: &Properties<'a>) -> Option<&'a [u8]> {
        let property = match self {
            Self::Message => properties.message_id,
            Self::Correlation => properties.correlation_id,
            Self::Group => properties.app_id,
        };
        if let Some(id) = property {
            return Some(id.as_bytes());
        }
        match properties.headers?.get(self.header()) {
            Some(Value::Bytes(id)) => Some(id),
            // A shorter string is an application's own header.
            Some(Value::LongStr(id)) if id.len() > ShortStr::MAX => Some(id),
            Some(_) | None => None,
        }
    }
}
