//! Ignores the `x-expires` that earlier releases gave the queues of shovels and MQTT sessions without
//! being asked. The stored arguments stay, so that declarations and exports remain equivalent.

use std::borrow::Cow;
use warren_amqp091::{Table, TableBuilder, Value};
use warren_model::FeatureLevel;
use warren_model::mqtt::queues::has_unrequested_expiry;

const EXPIRES: &str = "x-expires";
/// Seven days. No definition could choose another value, and no update can change a link's queue.
const SHOVEL_EXPIRY_MS: i128 = 7 * 24 * 60 * 60 * 1000;

/// Returns the arguments that count for a queue's settings. A policy's `expires` still applies.
pub(super) fn without_former_expiry<'a>(
    name: &str,
    arguments: &'a [u8],
    level: FeatureLevel,
) -> Cow<'a, [u8]> {
    let table = Table::parse(arguments).unwrap_or_default();
    if level < FeatureLevel::SAFE_DEFAULTS
        || !(has_unrequested_expiry(name, table) || has_shovel_expiry(table))
    {
        return arguments.into();
    }
    let mut kept = TableBuilder::new();
    for (key, value) in table.iter().filter(|(key, _)| *key != EXPIRES) {
        kept.put_value(key.as_bytes(), &value);
    }
    kept.into_bytes().into()
}

fn has_shovel_expiry(arguments: Table<'_>) -> bool {
    arguments.get(EXPIRES).and_then(|ms| ms.as_integer()) == Some(SHOVEL_EXPIRY_MS)
        && arguments.get("x-internal-purpose") == Some(Value::LongStr(b"shovel"))
}
