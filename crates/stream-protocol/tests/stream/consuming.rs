use crate::chunks::{encode, entry, sub_batch};
use crate::peer::{Call, FRAME_MAX, Frame, Peer, subscribe};
use warren_model::stream::StreamEntry;
use warren_stream_protocol::{ChunkLimits, ChunkOrigin, Filter, Start, SubscriptionKey};

const ORIGIN: ChunkOrigin = ChunkOrigin {
    epoch: 2,
    committed_chunk: 90,
};

/// Delivers entries while there is credit. Returns the offset after each chunk.
fn deliver(peer: &mut Peer, key: SubscriptionKey, entries: &[StreamEntry<'_>]) -> Vec<u64> {
    let mut chunks = encode(entries);
    let next = || {
        let chunk = peer
            .session
            .deliver(key, ORIGIN, &mut chunks, ChunkLimits::NONE)?;
        Some(chunk.next_offset())
    };
    std::iter::from_fn(next).collect()
}

#[test]
fn chunk_has_the_documented_layout() {
    let mut peer = Peer::open();
    peer.send(&Frame::request(27).u32(1).u16(8).u16(1).u16(2));
    let key = peer.subscribe(1, &[]);
    deliver(
        &mut peer,
        key,
        &[entry(40, 1000, b"a"), entry(41, 1000, b"bc")],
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
fn chunk_ends_at_a_gap_a_new_timestamp_or_the_frame_size() {
    let mut peer = Peer::open();
    let key = peer.subscribe(100, &[]);
    let batch = |offset| sub_batch(offset, 1, 5, &[0; 20]);
    let (half, huge) = ([0; FRAME_MAX as usize / 2], [0; 2 * FRAME_MAX as usize]);
    for (entries, ends) in [
        ([entry(0, 1, b""), entry(1, 1, b"")], &[2][..]),
        ([entry(0, 1, b""), entry(2, 1, b"")], &[1, 3]),
        ([entry(0, 1, b""), entry(1, 2, b"")], &[1, 2]),
        ([entry(0, 1, b""), batch(1)], &[6]),
        ([batch(0), batch(5)], &[10]),
        ([entry(0, 1, &half), entry(1, 1, &half)], &[1, 2]),
        ([entry(0, 1, &huge), entry(1, 1, b"")], &[1, 2]),
    ] {
        assert_eq!(deliver(&mut peer, key, &entries), ends, "{entries:?}");
        assert_eq!(peer.frames().len(), ends.len());
    }
}

#[test]
fn frame_with_several_entries_reaches_the_frame_size_but_never_exceeds_it() {
    let mut peer = Peer::open();
    peer.send(&Frame::request(27).u32(1).u16(8).u16(1).u16(2));
    let key = peer.subscribe(1000, &[]);
    let data = [0; FRAME_MAX as usize];
    let sizes = (1..100).map(|less| {
        let first = entry(0, 1, &data[less..]);
        let is_joint = deliver(&mut peer, key, &[first, entry(1, 1, b"")]) == [2];
        usize::from(is_joint) * peer.frames()[0].encode().len()
    });
    assert_eq!(sizes.max(), Some(FRAME_MAX as usize));
}

#[test]
fn javascript_client_gets_a_chunk_for_each_sub_batch() {
    let simple = |offset| entry(offset, 1, b"m");
    let batch = |offset, records| sub_batch(offset, 1, records, &[0; 20]);
    let entries = [
        simple(0),
        simple(1),
        batch(2, 5),
        batch(7, 1),
        simple(8),
        simple(9),
    ];
    for (platform, ends) in [("javascript", &[2, 7, 8, 10][..]), ("Java", &[10])] {
        let mut peer = Peer::open_with(&[("platform", platform)]);
        let key = peer.subscribe(100, &[]);
        assert_eq!(deliver(&mut peer, key, &entries), ends);
    }
}

#[test]
fn each_chunk_takes_one_credit() {
    let mut peer = Peer::open();
    let key = peer.subscribe(1, &[]);
    let deliver = |peer: &mut Peer| deliver(peer, key, &[entry(0, 1, b"")]) == [1];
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
