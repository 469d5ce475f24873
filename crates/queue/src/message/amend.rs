//! Copies a record with the annotations or the delivery counts that its queue keeps beside it.
//! A malformed record yields no copy, and its reader reports the error.

use super::headers::{copy_headers, encode_record, rewrite_for_delivery};
use crate::types::annotations::Annotations;
use crate::types::delivery_state::DeliveryState;
use bytes::Bytes;
use std::collections::BTreeSet;
use warren_amqp091::Properties;
use warren_model::message::Message;
use warren_model::metadata::{DeliveryCounts, RecordFlags, RecordMetadata};

/// Annotations do not enlarge headers beyond this. A message in a cycle of dead-letter exchanges
/// could otherwise grow without bound.
const HEADER_BYTES_MAX: usize = 64 << 10;

impl Annotations {
    /// Returns the record with these headers in place of those with the same names, or `None` if
    /// it must stay unchanged.
    pub fn apply_to(&self, record: &[u8]) -> Option<Bytes> {
        let message = Message::read(record, 0).ok()?;
        let properties = Properties::parse(message.properties).ok()?;
        let added = self.headers();
        let names: BTreeSet<&[u8]> = added.iter().map(|(name, _)| name.as_bytes()).collect();
        let is_replaced = |name: &[u8]| names.contains(name);
        let mut headers = copy_headers(properties.headers, RecordFlags::default(), is_replaced);
        for (name, value) in added.iter() {
            headers.put_value(name.as_bytes(), &value);
        }
        let before = properties.headers.unwrap_or_default().as_bytes().len();
        (headers.as_table().as_bytes().len() <= HEADER_BYTES_MAX.max(before)).then(|| {
            let copy = encode_record(message, properties, &headers);
            finish_copy(copy, record, DeliveryCounts::of(record))
        })
    }
}

/// Returns the record of a dead letter that has had `failures` more failed deliveries.
pub(crate) fn add_failures(record: &[u8], failures: u32) -> Option<Bytes> {
    copy_with_counts(record, record, failures, 0)
}

/// Like [`rewrite_for_delivery`], for a link consumer. Its counts are in the header extension,
/// because a publisher can forge headers.
pub(crate) fn rewrite_for_link(record: &[u8], state: DeliveryState) -> Option<Bytes> {
    let rewritten = rewrite_for_delivery(record, None);
    let contents = rewritten
        .as_deref()
        .or((state.returns > 0).then_some(record))?;
    copy_with_counts(contents, record, state.failures, state.returns)
}

fn copy_with_counts(
    contents: &[u8],
    original: &[u8],
    failures: u32,
    returns: u32,
) -> Option<Bytes> {
    let mut copy = Vec::with_capacity(contents.len() + RecordMetadata::EXTENSION_BYTES_MAX);
    Message::read(contents, 0).ok()?.append(&mut copy);
    let failures = failures.saturating_add(DeliveryCounts::of(original).failures);
    Some(finish_copy(
        copy,
        original,
        DeliveryCounts { failures, returns },
    ))
}

/// Gives a new record the flags and the metadata of its original.
fn finish_copy(mut copy: Vec<u8>, original: &[u8], counts: DeliveryCounts) -> Bytes {
    RecordFlags::of(original).set_in(&mut copy);
    copy.reserve_exact(RecordMetadata::EXTENSION_BYTES_MAX);
    RecordMetadata::of(original).write_with_counts(counts, &mut copy, 0);
    copy.into()
}
