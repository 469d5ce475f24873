//! Rewrites a stored record for delivery: adds the delivery count headers, removes `BCC`, and
//! negates the delay header. Most records need no change and are delivered without a copy.

use crate::types::delivery_state::DeliveryState;
use bytes::Bytes;
use warren_amqp091::{OwnedValue, Properties, Table, TableBuilder};
use warren_model::message::Message;
use warren_model::metadata::{RecordFlags, delay_ms};

/// Initial buffer capacity, enough for the usual headers of a dead letter.
pub(crate) const HEADER_BYTES: usize = 512;
const DELIVERY_COUNT: &str = "x-delivery-count";
const ACQUIRED_COUNT: &str = "x-acquired-count";

/// Returns the record to deliver, or `None` if the stored one can be used unchanged. `counts`
/// supplies the delivery counts to add as headers.
#[inline]
pub fn rewrite_for_delivery(record: &[u8], counts: Option<&DeliveryState>) -> Option<Bytes> {
    let flags = RecordFlags::of(record);
    let counts = counts.filter(|state| state.returns > 0);
    let differs = flags.has(RecordFlags::HAS_BCC) || flags.delay_header().is_some();
    (differs || counts.is_some()).then(|| rewrite_record(record, flags, counts))?
}

fn rewrite_record(
    record: &[u8],
    flags: RecordFlags,
    counts: Option<&DeliveryState>,
) -> Option<Bytes> {
    let message = Message::read(record, 0).ok()?;
    let properties = Properties::parse(message.properties).ok()?;
    let mut headers = copy_headers(properties.headers, flags, |name| {
        let is_count = [DELIVERY_COUNT, ACQUIRED_COUNT]
            .map(str::as_bytes)
            .contains(&name);
        name == b"BCC" || (is_count && counts.is_some())
    });
    if let Some(state) = counts {
        headers.put(ACQUIRED_COUNT, &i64::from(state.returns).into());
        if state.failures > 0 {
            headers.put(DELIVERY_COUNT, &i64::from(state.failures).into());
        }
    }
    Some(encode_record(message, properties, &headers).into())
}

/// Copies all headers except those that `is_excluded` selects. The delay is negated, so that
/// republishing the message with these headers does not delay it again.
pub(crate) fn copy_headers(
    headers: Option<Table<'_>>,
    flags: RecordFlags,
    is_excluded: impl Fn(&[u8]) -> bool,
) -> TableBuilder {
    let mut kept = TableBuilder::with_capacity(HEADER_BYTES);
    for (name, value) in headers.unwrap_or_default().iter() {
        let name = name.as_bytes();
        if let Some(header) = flags
            .delay_header()
            .filter(|delay| delay.as_bytes() == name)
        {
            let negated = -delay_ms(&value).cast_signed();
            let negated = i32::try_from(negated).map_or(OwnedValue::I64(negated), OwnedValue::I32);
            kept.put(header, &negated);
        } else if !is_excluded(name) {
            kept.put_value(name, &value);
        }
    }
    kept
}

/// Encodes `message` as a record with the given properties and headers, and no flags.
pub(crate) fn encode_record(
    message: Message<'_>,
    properties: Properties<'_>,
    headers: &TableBuilder,
) -> Vec<u8> {
    let headers = headers.as_table();
    let mut encoded =
        Vec::with_capacity(message.properties.len() + size_of::<u32>() + headers.as_bytes().len());
    let headers = Some(headers);
    Properties {
        headers,
        ..properties
    }
    .encode(&mut encoded);
    let (properties, mut record) = (&encoded[..], Vec::new());
    Message {
        properties,
        ..message
    }
    .append(&mut record);
    record
}
