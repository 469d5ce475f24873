//! A message as a consumer sees it, where that differs from how it is stored: with its delivery
//! counts, without its blind copies, and with the sign of its delay turned.

use crate::mark::Mark;
use bytes::Bytes;
use warren_model::head::{Flags, delay_ms};
use warren_model::message::Message;
use warren_protocol::{OwnedValue, Properties, Table, TableBuilder};

/// Room for the usual headers of a dead letter, so that they are written without growing.
pub(crate) const HEADER_BYTES: usize = 512;
const DELIVERY_COUNT: &str = "x-delivery-count";
const ACQUIRED_COUNT: &str = "x-acquired-count";

/// The record for a consumer, if it is not the stored one. `counts`: those that it is to show.
#[inline]
pub fn presented(record: &[u8], counts: Option<&Mark>) -> Option<Bytes> {
    let flags = Flags::of(record);
    let counts = counts.filter(|mark| mark.returns > 0);
    let differs = flags.has(Flags::BLIND_COPIES) || flags.delay_header().is_some();
    (differs || counts.is_some()).then(|| rewritten(record, flags, counts))?
}

fn rewritten(record: &[u8], flags: Flags, counts: Option<&Mark>) -> Option<Bytes> {
    let message = Message::read(record, 0).ok()?;
    let properties = Properties::parse(message.properties).ok()?;
    let mut headers = carried_over(properties.headers, flags, |name| {
        let is_count = [DELIVERY_COUNT, ACQUIRED_COUNT]
            .map(str::as_bytes)
            .contains(&name);
        name == b"BCC" || (is_count && counts.is_some())
    });
    if let Some(mark) = counts {
        headers.put(ACQUIRED_COUNT, &i64::from(mark.returns).into());
        if mark.failures > 0 {
            headers.put(DELIVERY_COUNT, &i64::from(mark.failures).into());
        }
    }
    Some(record_of(message, properties, &headers).into())
}

/// A message's headers but those that are left out. A delay gets a minus, so that the message is
/// not delayed again when it is published with these headers.
pub(crate) fn carried_over(
    headers: Option<Table<'_>>,
    flags: Flags,
    is_left_out: impl Fn(&[u8]) -> bool,
) -> TableBuilder {
    let mut kept = TableBuilder::with_capacity(HEADER_BYTES);
    for (name, value) in headers.unwrap_or_default().iter() {
        let name = name.as_bytes();
        if let Some(header) = flags
            .delay_header()
            .filter(|delay| delay.as_bytes() == name)
        {
            let turned = -delay_ms(&value).cast_signed();
            let turned = i32::try_from(turned).map_or(OwnedValue::I64(turned), OwnedValue::I32);
            kept.put(header, &turned);
        } else if !is_left_out(name) {
            kept.put_value(name, &value);
        }
    }
    kept
}

/// The record of a message with other properties and headers, and without flags.
pub(crate) fn record_of(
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
