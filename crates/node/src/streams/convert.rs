//! Converts entries that were published in AMQP 1.0 format for AMQP 0-9-1 consumers.

use warren_model::message::Message;
use warren_model::stream::{Amqp10Entry, StreamPayload};

/// Returns one AMQP 0-9-1 message record for each message of an entry, in order. Data that cannot
/// be decoded becomes the body of the first message, so that no entry stops a consumer.
pub(crate) fn to_amqp091(stream_name: &str, entry: &Amqp10Entry<'_>) -> Vec<Vec<u8>> {
    let record = |n| {
        let mut record = Vec::new();
        Message {
            exchange: b"",
            routing_key: stream_name.as_bytes(),
            properties: &[0, 0],
            body: if n == 0 { entry.data } else { b"" },
            persistent: false,
        }
        .append(&mut record);
        record
    };
    (0..StreamPayload::Amqp10(*entry).records())
        .map(record)
        .collect()
}
