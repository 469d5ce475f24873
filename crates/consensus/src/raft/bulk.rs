//! The formats of a frame's bulk part, which carries log entries or snapshot records.

use bytes::{Buf, BufMut, Bytes};

use crate::raft::entry::{Malformed, decode_entry, encode_entry};
use crate::raft::{Entry, EntryPayload};

/// Minimum encoded size at which a received entry keeps sharing the receive buffer. For an entry
/// this large, the rest of the pinned buffer is negligible.
const SHARED_BYTES_MIN: usize = 64 << 10;
/// The size of the index and the length of a packed entry.
pub(crate) const PACKED_HEAD_BYTES: usize = 12;

/// Encodes entries as bulk. Each is `index u64, length u32, encoded entry`, little-endian.
pub(crate) fn pack_entries(entries: &[Entry]) -> Result<Bytes, Malformed> {
    let stored: Vec<Bytes> = entries
        .iter()
        .map(encode_entry)
        .collect::<Result<_, Malformed>>()?;
    let sizes = stored.iter().map(|stored| PACKED_HEAD_BYTES + stored.len());
    let mut bulk = Vec::with_capacity(sizes.sum());
    for (entry, stored) in entries.iter().zip(stored) {
        put_packed_head(&mut bulk, entry, &stored)?;
        bulk.put_slice(&stored);
    }
    Ok(bulk.into())
}

/// Appends the [`PACKED_HEAD_BYTES`] that precede an encoded entry in [`pack_entries`].
pub(crate) fn put_packed_head(
    bulk: &mut Vec<u8>,
    entry: &Entry,
    stored: &[u8],
) -> Result<(), Malformed> {
    bulk.put_u64_le(entry.log_id.index);
    bulk.put_u32_le(length(stored)?);
    Ok(())
}

/// Decodes the entries in `bulk`. Their payloads share its memory.
pub(crate) fn unpack_entries(mut bulk: Bytes) -> Result<Vec<Entry>, Malformed> {
    let mut entries = Vec::new();
    while !bulk.is_empty() {
        let truncated = || Malformed::new("entries", "truncated");
        let index = bulk.try_get_u64_le().map_err(|_| truncated())?;
        let len = bulk.try_get_u32_le().map_err(|_| truncated())? as usize;
        if bulk.len() < len {
            return Err(truncated());
        }
        entries.push(decode_received(index, &bulk.split_to(len))?);
    }
    Ok(entries)
}

/// Decodes one received entry.
fn decode_received(index: u64, stored: &Bytes) -> Result<Entry, Malformed> {
    let mut entry = decode_entry(index, stored)?;
    if stored.len() < SHARED_BYTES_MIN
        && let EntryPayload::Normal(payload) = &mut entry.payload
    {
        // The log caches entries for a long time, so a small one must not pin the whole receive
        // buffer.
        payload.detach();
    }
    Ok(entry)
}

/// Encodes a single large entry as bulk without copying, or returns `None` if `entries` is anything
/// else. The receiver derives the index from the previous log id.
pub(crate) fn single_entry(entries: &[Entry]) -> Option<Bytes> {
    let [entry] = entries else { return None };
    let stored = encode_entry(entry).ok()?;
    (stored.len() >= SHARED_BYTES_MIN).then_some(stored)
}

/// Decodes bulk produced by [`single_entry`].
pub(crate) fn unpack_single_entry(index: u64, bulk: &Bytes) -> Result<Entry, Malformed> {
    decode_received(index, bulk)
}

/// Appends a snapshot record to `bulk`: `key length u32, value length u32, key, value`,
/// little-endian.
pub(crate) fn pack_record(key: &[u8], value: &[u8], bulk: &mut Vec<u8>) -> Result<(), Malformed> {
    bulk.put_u32_le(length(key)?);
    bulk.put_u32_le(length(value)?);
    bulk.put_slice(key);
    bulk.put_slice(value);
    Ok(())
}

/// Decodes the snapshot records in `bulk` into `records`. They share its memory.
pub(crate) fn unpack_records(
    mut bulk: Bytes,
    records: &mut Vec<(Bytes, Bytes)>,
) -> Result<(), Malformed> {
    while !bulk.is_empty() {
        let truncated = || Malformed::new("records", "truncated");
        let key = bulk.try_get_u32_le().map_err(|_| truncated())? as usize;
        let value = bulk.try_get_u32_le().map_err(|_| truncated())? as usize;
        if bulk.len() < key.saturating_add(value) {
            return Err(truncated());
        }
        records.push((bulk.split_to(key), bulk.split_to(value)));
    }
    Ok(())
}

fn length(bytes: &[u8]) -> Result<u32, Malformed> {
    u32::try_from(bytes.len()).map_err(|_| {
        Malformed::new(
            "bulk",
            format!("item of {} bytes is too large", bytes.len()),
        )
    })
}

#[cfg(test)]
mod tests {
    use warren_model::NodeId;

    use super::*;
    use crate::raft::{LeaderId, LogId, Payload};

    #[test]
    fn large_entry_is_sent_and_received_without_copy() {
        let log_id = LogId::new(
            LeaderId {
                term: 1,
                node_id: NodeId(2),
            },
            7,
        );
        let payload = EntryPayload::Normal(Payload::new(vec![7; SHARED_BYTES_MIN].into()));
        let stored = encode_entry(&Entry { log_id, payload }).unwrap();
        let read = decode_entry(7, &stored).unwrap();
        let bulk = single_entry(std::slice::from_ref(&read)).unwrap();
        assert_eq!(bulk.as_ptr(), stored.as_ptr());
        let arrived = unpack_single_entry(7, &bulk).unwrap();
        assert_eq!(format!("{arrived:?}"), format!("{read:?}"));
        assert_eq!(encode_entry(&arrived).unwrap().as_ptr(), bulk.as_ptr());
        let packed = unpack_entries(pack_entries(&[read.clone(), read]).unwrap()).unwrap();
        assert_eq!(encode_entry(&packed[1]).unwrap(), stored);
        let small = decode_entry(7, &stored.slice(..100)).unwrap();
        assert_eq!(single_entry(std::slice::from_ref(&small)), None);
        let small = unpack_entries(pack_entries(&[small]).unwrap()).unwrap();
        let EntryPayload::Normal(payload) = &small[0].payload else {
            panic!("{small:?}")
        };
        assert_eq!(
            payload.stored(),
            None,
            "a small entry does not pin the receive buffer"
        );
    }

    #[test]
    fn bulk_round_trips_and_rejects_truncation() {
        let entry = |index, payload| Entry {
            log_id: LogId::new(
                LeaderId {
                    term: 1,
                    node_id: NodeId(2),
                },
                index,
            ),
            payload,
        };
        let entries = vec![
            entry(4, EntryPayload::Blank),
            entry(
                5,
                EntryPayload::Normal(Payload::new(Bytes::from_static(b"hare"))),
            ),
        ];
        let bulk = pack_entries(&entries).unwrap();
        let back = unpack_entries(bulk.clone()).unwrap();
        assert_eq!(format!("{back:?}"), format!("{entries:?}"));
        let first = pack_entries(&entries[..1]).unwrap().len();
        for cut in (1..bulk.len()).filter(|cut| *cut != first) {
            assert!(unpack_entries(bulk.slice(..cut)).is_err(), "cut to {cut}");
        }
        let mut bulk = Vec::new();
        pack_record(b"key", b"value", &mut bulk).unwrap();
        let mut records = Vec::new();
        unpack_records(bulk.clone().into(), &mut records).unwrap();
        assert_eq!(
            records,
            vec![(Bytes::from_static(b"key"), Bytes::from_static(b"value"))]
        );
        for cut in 1..bulk.len() {
            assert!(
                unpack_records(Bytes::copy_from_slice(&bulk[..cut]), &mut Vec::new()).is_err(),
                "cut to {cut}"
            );
        }
    }
}
