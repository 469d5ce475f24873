use crate::peer::Frame;
use warren_model::stream::{Amqp10Entry, StreamEntry, StreamPayload, SubBatch};
use warren_stream_protocol::{ChunkBuilder, ChunkLimits, Chunks};
use warren_test_support::Rng;

pub fn entry(offset: u64, timestamp_ms: u64, data: &[u8]) -> StreamEntry<'_> {
    sub_batch(offset, timestamp_ms, 0, data)
}

/// Returns a batch with compression 1, or a simple entry if `records` is 0.
pub fn sub_batch(offset: u64, timestamp_ms: u64, records: u16, data: &[u8]) -> StreamEntry<'_> {
    let sub_batch = (records > 0).then_some(SubBatch {
        compression: 1,
        records,
        uncompressed_bytes: 77,
    });
    let entry = Amqp10Entry {
        data,
        sub_batch,
        ..Amqp10Entry::default()
    };
    StreamEntry {
        offset,
        timestamp_ms,
        payload: StreamPayload::Amqp10(entry),
    }
}

pub fn encode(entries: &[StreamEntry<'_>]) -> Chunks {
    let mut builder = ChunkBuilder::default();
    entries.iter().for_each(|entry| builder.push(entry));
    Chunks::new(builder.finish())
}

#[test]
fn chunk_has_at_most_65535_entries() {
    let entries = Vec::from_iter((0..70_000).map(|offset| entry(offset, 1, b"")));
    let mut chunks = encode(&entries);
    let counts = std::iter::from_fn(|| Some(chunks.take(ChunkLimits::NONE)?.entries));
    assert_eq!(Vec::from_iter(counts), [65_535, 4465]);
}

#[test]
fn changing_limits_deliver_each_entry_once_with_its_offset_and_a_valid_checksum() {
    let mut rng = Rng::new(1);
    let data = Vec::from_iter((0..300).map(|_| rng.byte()));
    for _ in 0..200 {
        let (mut offset, mut timestamp_ms, mut entries) = (0, 0, Vec::new());
        for _ in 0..40 {
            offset += u64::from(rng.below_usize(15) == 0);
            timestamp_ms += u64::from(rng.below_usize(15) == 0);
            let records = rng.below_usize(6).saturating_sub(2) as u16;
            let entry = sub_batch(offset, timestamp_ms, records, &data[rng.below_usize(301)..]);
            offset += entry.payload.records();
            entries.push(entry);
        }
        let (mut chunks, mut rest) = (encode(&entries), &entries[..]);
        while !rest.is_empty() {
            let limits = ChunkLimits {
                bytes_max: [usize::MAX, rng.below_usize(1000)][rng.below_usize(2)],
                entry_bytes_max: [usize::MAX, 200][rng.below_usize(2)],
                isolates_sub_batches: rng.below_usize(4) == 0,
            };
            check_next_chunk(&mut chunks, limits, &mut rest);
        }
        assert!(chunks.is_empty());
    }
}

/// Takes a chunk, compares it with the leading entries of `rest`, and removes those.
fn check_next_chunk(chunks: &mut Chunks, limits: ChunkLimits, rest: &mut &[StreamEntry<'_>]) {
    let Some(chunk) = chunks.take(limits) else {
        return assert!(payload(&rest[0]).data.len() > limits.entry_bytes_max);
    };
    let entries = rest.split_off(..usize::from(chunk.entries)).unwrap();
    let (mut expected, mut offset) = (Frame(Vec::new()), chunk.first_offset);
    for entry in entries {
        assert_eq!(
            (entry.offset, entry.timestamp_ms),
            (offset, chunk.timestamp_ms)
        );
        offset += entry.payload.records();
        let Amqp10Entry {
            data, sub_batch, ..
        } = payload(entry);
        assert!(data.len() <= limits.entry_bytes_max);
        if let Some(batch) = sub_batch {
            assert!(entries.len() == 1 || !limits.isolates_sub_batches);
            expected = expected.u8(0x90).u16(batch.records).u32(77);
        }
        expected = expected.bytes(data);
    }
    assert_eq!((chunk.data, chunk.next_offset()), (&expected.0[..], offset));
    assert_eq!(chunk.crc, crc32fast::hash(chunk.data));
    assert!(entries.len() == 1 || chunk.data.len() <= limits.bytes_max);
}

fn payload<'a>(entry: &StreamEntry<'a>) -> Amqp10Entry<'a> {
    let StreamPayload::Amqp10(payload) = entry.payload else {
        panic!("the entry is not in AMQP 1.0 format")
    };
    payload
}
