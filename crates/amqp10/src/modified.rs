//! Converts the `message-annotations` of a `modified` outcome to headers.
//!
//! The conversion never fails. A refused outcome would return the message to a receiver that is likely
//! to send the same outcome again, without end.

use crate::headers::{Dialect, HeaderWriter};
use crate::incoming::{annotation_name, delivery_time};
use crate::names;
use crate::value::{Elements, Value};

/// The bytes of a string's table entry besides its name and its text.
const ENTRY_OVERHEAD: usize = 6;
/// Ends a string that was shortened.
const ELLIPSIS: &str = "…";

/// The `message-annotations` of a `modified` outcome.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ModifiedAnnotations {
    /// The field table entries to merge into the message's headers.
    pub headers: Vec<u8>,
    /// The `x-opt-delivery-time`, in Unix milliseconds.
    pub delivery_time_ms: Option<u64>,
    /// Whether an annotation had an invalid key or did not fit.
    pub is_incomplete: bool,
}

impl ModifiedAnnotations {
    /// Converts the annotations to headers of at most `bytes_max` bytes. The smallest are kept first,
    /// and a string that does not fit is shortened. The annotations that the broker maintains are left
    /// out, so a receiver cannot reroute a message or change its history.
    #[must_use]
    pub fn new(map: Elements<'_>, bytes_max: usize) -> Self {
        let valid = |(key, value)| Some((annotation_name(key).ok()?, widen(value)));
        let mut entries = Vec::from_iter(map.pairs().filter_map(valid));
        let mut is_incomplete = entries.len() < map.len() / 2;
        entries.retain(|(name, _)| !names::is_maintained_by_broker(name));
        entries.sort_by_cached_key(|(_, value)| variable_len(*value));
        let mut headers = HeaderWriter::new(Dialect::Link, bytes_max);
        for (name, value) in entries {
            let room = headers.room().saturating_sub(name.len() + ENTRY_OVERHEAD);
            if let Some(text) = value.as_str().filter(|text| text.len() > room) {
                let end = text.floor_char_boundary(room.saturating_sub(ELLIPSIS.len()));
                headers.put(
                    name,
                    Value::String([&text[..end], ELLIPSIS].concat().as_bytes()),
                );
                is_incomplete = true;
            } else {
                headers.put(name, value);
            }
        }
        Self {
            headers: headers.table().as_bytes().to_vec(),
            delivery_time_ms: delivery_time(map),
            is_incomplete: is_incomplete || headers.exceeded_limit().is_some(),
        }
    }
}

/// Converts an integer or a timestamp to a long, as RabbitMQ does. A timestamp header would lose the
/// milliseconds.
fn widen(value: Value<'_>) -> Value<'_> {
    if let Value::Timestamp(ms) = value {
        return Value::Long(ms);
    }
    value.as_integer().map_or(value, |n| Value::Long(n as i64))
}

/// Returns the approximate size of a value, or 0 if its type has a fixed size.
fn variable_len(value: Value<'_>) -> usize {
    if let Value::Binary(bytes) | Value::String(bytes) | Value::Symbol(bytes) = value {
        bytes.len()
    } else if let Value::List(items) | Value::Map(items) | Value::Array(items) = value {
        items.encoded_len().max(items.len())
    } else {
        value.scanned_len()
    }
}
