//! Round trips of log entries, and the decoding of corrupt ones.

use super::*;
use bytes::Bytes;

fn session(number: u64) -> SessionId {
    SessionId {
        node: NodeId(3),
        incarnation: Incarnation(2),
        number,
    }
}

fn sample() -> Bytes {
    let mut b = EntryBuilder::default();
    let (a, c) = (QueueId(7), QueueId(9));
    b.batch(
        session(1),
        5,
        [(a, 0, 3), (a, 3, 2), (c, 0, 3)].into_iter(),
        &[MessageSpan {
            queue: c,
            position: 11,
            count: 4,
        }],
        b"helloworld",
    );
    b.removed(&MessageSpan {
        queue: a,
        position: 1,
        count: 2,
    });
    b.returned(a, 8);
    b.dropped(c);
    b.session_ended(session(4));
    b.incarnation_ended(NodeId(8), Incarnation(6));
    b.delivered_to(a, u64::MAX);
    b.take()
}

#[test]
fn operations_round_trip_in_order() {
    let entry = sample();
    let ops: Vec<_> = EntryReader::new(&entry).collect::<Result<_, _>>().unwrap();
    let EntryOp::Batch(batch) = &ops[0] else {
        panic!()
    };
    assert_eq!((batch.session, batch.number), (session(1), 5));
    let runs: Vec<_> = batch.runs().collect();
    assert_eq!(runs.len(), 2);
    assert_eq!((runs[0].queue, runs[0].count), (QueueId(7), 2));
    assert_eq!((runs[1].queue, runs[1].count), (QueueId(9), 1));
    let text = |run: &MessageRun, n| {
        let (start, len) = record_at(&entry, run.items_at, run.block_at, n).unwrap();
        &entry[start as usize..(start + len) as usize]
    };
    assert_eq!(
        (text(&runs[0], 0), text(&runs[0], 1), text(&runs[1], 0)),
        (&b"hel"[..], &b"lo"[..], &b"hel"[..])
    );
    assert_eq!(batch.removals().next().map(|s| s.count), Some(4));
    assert_eq!(
        ops[1..],
        [
            EntryOp::Removed(MessageSpan {
                queue: QueueId(7),
                position: 1,
                count: 2
            }),
            EntryOp::Returned(QueueId(7), 8),
            EntryOp::Dropped(QueueId(9)),
            EntryOp::SessionEnded(session(4)),
            EntryOp::IncarnationEnded(NodeId(8), Incarnation(6)),
            EntryOp::DeliveredTo(QueueId(7), u64::MAX),
        ]
    );
    assert_eq!(EntryReader::new(&[]).count(), 0);
}

#[test]
fn truncated_or_corrupt_entry_never_panics() {
    let entry = sample();
    for end in 1..entry.len() {
        let whole = EntryReader::new(&entry[..end]).all(|op| op.is_ok());
        let ops = EntryReader::new(&entry[..end]).count();
        assert!(!whole || ops < 7, "cut at {end}");
    }
    for at in 0..entry.len() {
        for bit in 0..8 {
            let mut bad = entry.to_vec();
            bad[at] ^= 1 << bit;
            for op in EntryReader::new(&bad).flatten() {
                if let EntryOp::Batch(batch) = op {
                    for run in batch.runs() {
                        for n in 0..run.count {
                            assert!(record_at(&bad, run.items_at, run.block_at, n).is_some());
                        }
                    }
                }
            }
        }
    }
}

#[test]
fn large_blocks_are_shared_and_encoded_like_copied_ones() {
    let (mut shared, mut copied) = (EntryBuilder::default(), EntryBuilder::default());
    let large = Bytes::from(vec![7; 64 << 10]);
    for (block, count) in [
        (&large, 1),
        (&large.slice(..9), 1),
        (&large, 0),
        (&large, 2),
    ] {
        let items = std::iter::repeat_n((QueueId(7), 0, 3), count);
        shared.shared_batch(session(1), 5, items.clone(), block);
        copied.batch(session(1), 5, items, &[], block);
        assert_eq!((shared.len(), shared.is_empty()), (copied.len(), false));
    }
    let parts = shared.take_parts();
    assert_eq!(parts.concat(), copied.take());
    assert_eq!(
        parts
            .iter()
            .filter(|part| part.as_ptr() == large.as_ptr())
            .count(),
        2
    );
}
