//! Keeps the headers that the broker adds from pushing a delivery's header frame past `frame_max`.
//!
//! A header frame cannot be split, and many clients close their connection on an oversized one. The
//! message would then be requeued and break the next consumer too. Only the delivered copy is
//! shortened, so the stored history still serves cycle detection and other consumers.

use std::borrow::Cow;
use warren_amqp091::{Array, Properties, Table, TableBuilder, Value, header_frame_len};

const X_DEATH: &str = "x-death";
/// Headers that only repeat parts of `x-death`.
const DEATH_SUMMARIES: &[&str] = &[
    "x-first-death-exchange",
    "x-first-death-queue",
    "x-first-death-reason",
    "x-last-death-exchange",
    "x-last-death-queue",
    "x-last-death-reason",
];
const DELIVERY_COUNTS: &[&str] = &["x-acquired-count", "x-delivery-count"];

/// Returns the properties to deliver on a connection with this `frame_max` (0 means unlimited).
/// Properties that are too large even without the broker's headers are sent whole, as RabbitMQ
/// does.
#[inline]
pub(crate) fn fit_properties(properties: &[u8], frame_max: u32) -> Cow<'_, [u8]> {
    let excess = header_frame_len(properties.len()).saturating_sub(frame_max as usize);
    if excess == 0 || frame_max == 0 {
        return Cow::Borrowed(properties);
    }
    shorten(properties, properties.len().saturating_sub(excess))
        .map_or(Cow::Borrowed(properties), Cow::Owned)
}

/// Omits the broker's headers, least useful first, until the properties take at most `len_max`
/// bytes.
#[cold]
fn shorten(encoded: &[u8], len_max: usize) -> Option<Vec<u8>> {
    let properties = Properties::parse(encoded).ok()?;
    let encode = |headers: &TableBuilder| {
        let mut out = Vec::new();
        let headers = Some(headers.as_table()).filter(|headers| !headers.is_empty());
        Properties {
            headers,
            ..properties
        }
        .encode(&mut out);
        out
    };
    let mut headers = without(properties.headers?, DEATH_SUMMARIES);
    let excess = encode(&headers).len().saturating_sub(len_max);
    if let Some(shorter) = without_oldest_deaths(headers.as_table(), excess) {
        headers = shorter;
    }
    for names in [&[][..], &[X_DEATH], DELIVERY_COUNTS] {
        headers = without(headers.as_table(), names);
        let encoded = encode(&headers);
        if encoded.len() <= len_max {
            return Some(encoded);
        }
    }
    None
}

fn without(headers: Table<'_>, names: &[&str]) -> TableBuilder {
    let mut kept = TableBuilder::new();
    for (name, value) in headers.iter() {
        if !names
            .iter()
            .any(|other| other.as_bytes() == name.as_bytes())
        {
            kept.put_value(name.as_bytes(), &value);
        }
    }
    kept
}

/// Omits at least `excess` bytes of the oldest `x-death` entries. Returns `None` if no entry would
/// remain.
fn without_oldest_deaths(headers: Table<'_>, excess: usize) -> Option<TableBuilder> {
    let Value::Array(deaths) = headers.get(X_DEATH)? else {
        return None;
    };
    let len_max = deaths.as_bytes().len().checked_sub(excess)?;
    let mut recent = Vec::new();
    for death in deaths.iter() {
        let len = recent.len();
        death.encode(&mut recent);
        if recent.len() > len_max {
            recent.truncate(len);
            break;
        }
    }
    let recent = Array::parse(&recent)
        .ok()
        .filter(|recent| !recent.is_empty())?;
    let mut headers = without(headers, &[X_DEATH]);
    headers.put_value(X_DEATH.as_bytes(), &Value::Array(recent));
    Some(headers)
}
