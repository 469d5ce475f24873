//! Converts entries that were published in AMQP 1.0 format for AMQP 0-9-1 consumers.

use warren_model::stream::Amqp10Entry;

/// Returns one AMQP 0-9-1 message record for each message of an entry, in order. Data that cannot
/// be decoded becomes a message's body, so that no entry stops a consumer.
pub(crate) fn to_amqp091(stream_name: &str, entry: &Amqp10Entry<'_>) -> Vec<Vec<u8>> {
    let convert = |message: &[u8]| {
        let mut record = Vec::new();
        warren_amqp10::to_amqp091(message, stream_name.as_bytes(), &mut record);
        record
    };
    let Some(header) = entry.sub_batch else {
        return vec![convert(entry.data)];
    };
    let batch = warren_stream_protocol::SubBatch {
        compression: header.compression,
        records: header.records,
        uncompressed_bytes: header.uncompressed_bytes,
    };
    match batch.unpack(entry.data) {
        Ok(unpacked) => unpacked.messages().map(convert).collect(),
        // The stream protocol refuses such a batch, but other callers of `append` need not.
        Err(_) => (0..header.records)
            .map(|index| convert(if index == 0 { entry.data } else { b"" }))
            .collect(),
    }
}
