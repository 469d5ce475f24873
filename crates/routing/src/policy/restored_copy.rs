//! Queues that a restore has created under another name. Such a copy is *inert*: no policy applies to
//! it, and its messages leave only when a client or an operator takes them.
//!
//! An argument marks a copy. Only an import may set it, or a client could evade operator policies.

use crate::arguments::as_text;
use warren_amqp091::Table as FieldTable;
use warren_model::queue_settings::RESTORED_COPY;

/// Returns whether a queue's arguments mark it as a restored copy.
pub fn is_restored_copy(arguments: &[u8]) -> bool {
    let (name, marker) = RESTORED_COPY;
    let value = FieldTable::parse(arguments).unwrap_or_default().get(name);
    value.is_some_and(|value| as_text(&value) == Some(marker.as_bytes()))
}
