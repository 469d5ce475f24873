use crate::peer::{Call, FRAME_MAX, Frame, Peer, subscribe};
use warren_stream_protocol::{ChunkOrigin, Filter, Start, StoredEntry, StoredPayload, SubBatch};

pub const ORIGIN: ChunkOrigin = ChunkOrigin {
    epoch: 2,
    committed_chunk: 90,
};

pub fn entry(offset: u64, timestamp_ms: u64, data: &[u8]) -> StoredEntry<'_> {
    StoredEntry {
        offset,
        timestamp_ms,
        payload: StoredPayload::Encoded(data),
    }
}

#[test]
fn chunk_has_the_documented_layout() {
    let mut peer = Peer::open();
    peer.send(&Frame::request(27).u32(1).u16(8).u16(1).u16(2));
    let key = peer.subscribe(1, &[]);
    peer.session.deliver(
        key,
        ORIGIN,
        [entry(40, 1000, b"a"), entry(41, 1000, b"bc")].into_iter(),
    );
    let head = Frame(vec![0, 8, 0, 2])
        .u8(3)
        .u64(90)
        .u8(0x50)
        .u8(0)
        .u16(2)
        .u32(2);
    let head = head
        .u64(1000)
        .u64(2)
        .u64(40)
        .u32(0x0a18_1b8a)
        .u32(11)
        .u64(0);
    assert_eq!(peer.frames(), [head.bytes(b"a").bytes(b"bc")]);
}

#[test]
fn chunk_ends_at_a_gap_a_new_timestamp_a_batch_or_the_frame_size() {
    let mut peer = Peer::open();
    let key = peer.subscribe(100, &[]);
    let header = SubBatch {
        compression: 0,
        records: 5,
        uncompressed_bytes: 20,
    };
    let batch = |offset| StoredEntry {
        offset,
        timestamp_ms: 1,
        payload: StoredPayload::SubBatch(header, &[0; 20]),
    };
    let (half, huge) = ([0; FRAME_MAX as usize / 2], [0; 2 * FRAME_MAX as usize]);
    for (entries, next_offset) in [
        ([entry(0, 1, b""), entry(1, 1, b"")], 2),
        ([entry(0, 1, b""), entry(2, 1, b"")], 1),
        ([entry(0, 1, b""), entry(1, 2, b"")], 1),
        ([entry(0, 1, b""), batch(1)], 1),
        ([batch(0), entry(5, 1, b"")], 5),
        ([entry(0, 1, &half), entry(1, 1, &half)], 1),
        ([entry(0, 1, &huge), entry(1, 1, b"")], 1),
    ] {
        let chunk = peer
            .session
            .deliver(key, ORIGIN, entries.into_iter())
            .unwrap();
        assert_eq!(
            (chunk.next_offset, peer.frames().len()),
            (next_offset, 1),
            "{entries:?}"
        );
    }
}

#[test]
fn each_chunk_takes_one_credit() {
    let mut peer = Peer::open();
    let key = peer.subscribe(1, &[]);
    let deliver = |peer: &mut Peer| {
        peer.session
            .deliver(key, ORIGIN, [entry(0, 1, b"")].into_iter())
            .is_some()
    };
    assert_eq!([deliver(&mut peer), deliver(&mut peer)], [true, false]);
    peer.send(&Frame::new(9).u8(3).u16(1));
    assert_eq!([deliver(&mut peer), deliver(&mut peer)], [true, false]);
    peer.frames();
    assert_eq!(
        peer.send(&Frame::new(9).u8(4).u16(1)),
        [Frame::new(0x8009).u16(4).u8(4)]
    );
}

#[test]
fn reused_id_gets_nothing_from_the_old_subscription() {
    let mut peer = Peer::open();
    let old = peer.subscribe(1, &[]);
    assert_eq!(peer.send(&subscribe(3, 1, &[])), [Frame::response(7, 3)]);
    assert_eq!(
        peer.send(&Frame::request(12).u8(3)),
        [Frame::response(12, 1)]
    );
    let new = peer.subscribe(1, &[]);
    assert_eq!(
        [old, new].map(|key| peer.session.has_credit(key)),
        [false, true]
    );
}

#[test]
fn filter_properties_reach_the_host() {
    let mut peer = Peer::open();
    let key = peer.subscribe(
        1,
        &[
            ("filter.0", "red"),
            ("filter.1", "blue"),
            ("match-unfiltered", "true"),
        ],
    );
    let filter = Filter {
        values: vec![b"red".into(), b"blue".into()],
        match_unfiltered: true,
    };
    assert_eq!(peer.calls(), [Call::Start(key, Start::First, Some(filter))]);
}
