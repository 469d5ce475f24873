//! Hashes of conditions and headers. A condition that holds has the fingerprint of one of the
//! message's headers. The converse is only likely, so a caller must still compare the values.

use crate::exchange::ParsedProperties;
use crate::table::hash::{self, mix};
use warren_amqp091::Value;

/// Returns one fingerprint for each of a binding's conditions, sorted and distinct.
pub(super) fn of_conditions<'a>(
    conditions: impl Iterator<Item = (&'a [u8], Value<'a>)>,
) -> Vec<u64> {
    sorted(conditions.map(|(key, value)| of_entry(hash::bytes(key), &value)))
}

/// Returns two fingerprints for each header, of its value and of its presence, sorted and distinct.
pub(super) fn of_message<'a>(message: &'a ParsedProperties<'_>) -> &'a [u64] {
    message.fingerprints.get_or_init(|| {
        sorted(message.headers.iter().flat_map(|(key, value)| {
            let key = hash::bytes(key);
            [of_entry(key, value), of_entry(key, &Value::Void)]
        }))
    })
}

fn sorted(fingerprints: impl Iterator<Item = u64>) -> Vec<u64> {
    let mut fingerprints: Vec<u64> = fingerprints.collect();
    fingerprints.sort_unstable();
    fingerprints.dedup();
    fingerprints
}

fn of_entry(key: u64, value: &Value<'_>) -> u64 {
    combine(key, of_value(value))
}

/// Hashes values alike that bindings consider equal.
fn of_value(value: &Value<'_>) -> u64 {
    // Adding zero turns -0.0 into 0.0, which it equals.
    let of_float = |float: f64| combine(2, (float + 0.0).to_bits());
    match *value {
        Value::Void => 0,
        Value::I8(_)
        | Value::U8(_)
        | Value::I16(_)
        | Value::U16(_)
        | Value::I32(_)
        | Value::U32(_)
        | Value::I64(_)
        | Value::L64(_) => combine(1, value.as_integer().unwrap_or(0) as u64),
        Value::F32(float) => of_float(float.into()),
        Value::F64(float) => of_float(float),
        Value::Bool(flag) => combine(3, flag.into()),
        Value::LongStr(bytes) | Value::Bytes(bytes) => combine(4, hash::bytes(bytes)),
        Value::Timestamp(seconds) => combine(5, seconds),
        Value::Decimal { scale, value } => combine(6, hash::pair(scale.into(), value)),
        Value::Array(array) => array.iter().map(|item| of_value(&item)).fold(7, combine),
        Value::Table(table) => table
            .iter()
            .map(|(key, item)| of_entry(hash::bytes(key.as_bytes()), &item))
            .fold(8, combine),
    }
}

fn combine(state: u64, next: u64) -> u64 {
    mix(mix(state).wrapping_add(next))
}
