//! Encodes a stored message for an AMQP 1.0 receiver.
//!
//! The header comes from the record's properties. The bare message and the footer come from its
//! [native part](crate::native), or are converted from AMQP 0-9-1 if it has none.

use crate::annotations::Annotations;
use crate::encode::Encoder;
use crate::from_amqp091::{header_fields, type_and_framing, write_bare_properties};
use crate::incoming::METADATA_BYTES_MAX;
use crate::native::NativeSections;
use crate::sections::{SectionKind, Sections};
use crate::value::Value;
use warren_amqp091::Properties;
use warren_model::message::Message;

/// The queue's count of a message's earlier deliveries.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DeliveryCounts {
    /// Whether the message was never delivered or dead-lettered.
    pub is_first_acquirer: bool,
    /// The failed deliveries, for the header's `delivery-count`.
    pub failures: u32,
    /// The returns to the queue, for the annotation `x-acquired-count`.
    pub returns: u32,
}

/// An encoded message in three slices, so that its body need not be copied.
#[derive(Clone, Copy, Debug)]
pub struct Payload<'a>([&'a [u8]; 3]);

impl<'a> Payload<'a> {
    /// Returns the number of bytes that remain.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.iter().map(|part| part.len()).sum()
    }

    /// Returns whether no bytes remain.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the remaining bytes, in order.
    #[must_use]
    pub const fn parts(&self) -> [&'a [u8]; 3] {
        self.0
    }

    /// Copies the remaining bytes.
    #[must_use]
    pub fn to_vec(&self) -> Vec<u8> {
        self.0.concat()
    }

    /// Moves up to `max` bytes from the front to `out`.
    pub fn write_next(&mut self, mut max: usize, out: &mut Vec<u8>) {
        for part in &mut self.0 {
            let (taken, rest) = part.split_at(max.min(part.len()));
            out.extend_from_slice(taken);
            (*part, max) = (rest, max - taken.len());
        }
    }
}

/// Encodes a message of any origin. `scratch` is overwritten with everything before the contents
/// of the last data section.
pub fn encode_delivery<'a>(
    message: &Message<'a>,
    counts: DeliveryCounts,
    scratch: &'a mut Vec<u8>,
) -> Payload<'a> {
    scratch.clear();
    let [body, footer] = write_head(message, counts, scratch);
    Payload([scratch, body, footer])
}

/// Returns the header, properties and application properties that a receiver of `message` gets.
/// The annotations and the body are empty.
pub fn filter_sections<'a>(message: &Message<'a>, scratch: &'a mut Vec<u8>) -> Sections<'a> {
    let properties = Properties::parse(message.properties).unwrap_or_default();
    scratch.clear();
    write_header(&properties, DeliveryCounts::default(), scratch);
    match NativeSections::of(message) {
        Some(native) => scratch.extend_from_slice(native.properties),
        None => write_bare_properties(&properties, scratch),
    }
    Sections::head_of(scratch)
}

/// Returns whether an imported message's native part and body form a valid AMQP 1.0 message.
#[must_use]
pub fn has_valid_native_part(message: &Message<'_>) -> bool {
    let encode = || encode_delivery(message, DeliveryCounts::default(), &mut Vec::new()).to_vec();
    message.native.len() <= METADATA_BYTES_MAX
        && NativeSections::of(message).is_some()
        && Sections::parse(&encode()).is_ok()
}

/// Appends the start of a delivery to `out`, and returns the two slices that complete it.
pub(crate) fn write_head<'a>(
    message: &Message<'a>,
    counts: DeliveryCounts,
    out: &mut Vec<u8>,
) -> [&'a [u8]; 2] {
    let properties = Properties::parse(message.properties).unwrap_or_default();
    let headers = properties.headers.unwrap_or_default();
    write_header(&properties, counts, out);
    if let Some(native) = NativeSections::of(message) {
        Annotations::merge(native, headers).write(message, counts, out);
        out.extend_from_slice(native.properties);
        return native.frame_body(message.body, out);
    }
    let (kind, needs_framing) = type_and_framing(&properties, message.body);
    Annotations::convert(kind, headers).write(message, counts, out);
    write_bare_properties(&properties, out);
    if needs_framing {
        write_data_prefix(message.body.len(), out);
    }
    [message.body, &[]]
}

fn write_header(properties: &Properties<'_>, counts: DeliveryCounts, out: &mut Vec<u8>) {
    let [durable, priority, ttl] = header_fields(properties);
    let first_acquirer = Value::Bool(counts.is_first_acquirer);
    let delivery_count = match counts.failures {
        0 => Value::Null,
        failures => Value::Uint(failures),
    };
    Encoder::new(out)
        .descriptor(SectionKind::Header.descriptor())
        .fields(&[durable, priority, ttl, first_acquirer, delivery_count]);
}

fn write_data_prefix(len: usize, out: &mut Vec<u8>) {
    Encoder::new(out).descriptor(SectionKind::Data.descriptor());
    if let Ok(len) = u8::try_from(len) {
        out.extend([0xa0, len]);
    } else {
        out.push(0xb0);
        out.extend((len as u32).to_be_bytes());
    }
}
