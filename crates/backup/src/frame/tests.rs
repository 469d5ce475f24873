#![allow(clippy::unwrap_used)]

use super::codec::HEADER_BYTES;
use super::*;
use warren_model::message::{Message, Native};

/// The encoding of `every_frame` in format 1.
const GOLDEN: &[u8] = include_bytes!("../../golden/format-1.frames");

pub(crate) fn queue(number: u64, name: &str, kind: QueueKind) -> Frame {
    Frame::Queue(QueueInfo {
        number: QueueNumber(number),
        vhost: "/".into(),
        name: name.into(),
        kind,
        is_paused: number == 1,
        is_restoring: name == "restoring",
        ttls: Vec::new(),
    })
}

pub(crate) fn message(placements: &[Placement]) -> Frame {
    let mut record = Vec::new();
    let message = Message {
        exchange: b"x",
        routing_key: b"k",
        properties: &[0, 0],
        body: b"body",
        persistent: true,
        native: Native::NONE,
    };
    message.append(&mut record);
    Frame::Message(MessageFrame {
        arrived_ms: 1000,
        placements: placements.to_vec(),
        record: record.into(),
    })
}

pub(crate) fn at(queue: u64, position: u64) -> Placement {
    Placement::new(QueueNumber(queue), position)
}

fn stream(start: u64, first: u64, next: u64) -> Frame {
    queue(
        2,
        "s",
        QueueKind::Stream(StreamOffsets { start, first, next }),
    )
}

fn tracking(name: &[u8]) -> Frame {
    let publisher = PublisherSequence {
        reference: b"p".to_vec(),
        sequence: 8,
        offset: 9,
    };
    Frame::Tracking(
        QueueNumber(2),
        StreamNames {
            offsets: vec![(name.to_vec(), 7)],
            publishers: vec![publisher],
        },
    )
}

fn every_frame() -> Vec<Frame> {
    let key = Key {
        hash: [7; 16],
        expires_ms: 11,
    };
    let phases = [
        Phase::Ready,
        Phase::Delayed,
        Phase::DeadLettering(Reason::Rejected),
        Phase::DeadLettering(Reason::Expired),
        Phase::Parked(Reason::Maxlen),
        Phase::Parked(Reason::DeliveryLimit),
    ];
    let in_phase = |phase| Placement {
        state: Some(MessageState {
            phase,
            at: 3,
            returns: 2,
            failures: 1,
        }),
        ..at(1, 5)
    };
    vec![
        Frame::Begin(BackupHeader {
            created_ms: 1,
            cluster: "c".into(),
            feature_level: 9,
            non_durable_queues: 2,
            exclusive_queues: 3,
            deleted_queues: 4,
            expected_messages: 5,
        }),
        Frame::Definitions(Bytes::from_static(b"{}")),
        queue(1, "q", QueueKind::Queue),
        stream(4, 5, 6),
        queue(3, "h", QueueKind::History),
        Frame::Section(2),
        message(&phases.map(in_phase)),
        message(&[
            Placement {
                offset: Some(4),
                ..at(2, 1)
            },
            Placement {
                key: Some(key),
                offset: Some(4),
                ..in_phase(Phase::Ready)
            },
        ]),
        Frame::Keys(QueueNumber(1), vec![DetachedKey { key, position: 2 }]),
        tracking(b"o"),
        Frame::Heartbeat,
        Frame::End { messages: 8 },
        Frame::Failed {
            is_retryable: true,
            reason: "r".into(),
        },
    ]
}

/// The frames of incomplete and continuous backups.
fn later_frames() -> Vec<Frame> {
    let (number, state) = (
        QueueNumber(1),
        MessageState {
            phase: Phase::Delayed,
            at: 3,
            returns: 2,
            failures: 1,
        },
    );
    let amendment = Amendment {
        head: "h".into(),
        tail: "t".into(),
    };
    let edits = vec![
        Edit::Reset,
        Edit::Cut(1, 2),
        Edit::Removed(3, 4),
        Edit::Totals(5, 6),
        Edit::State(7, Some(state)),
        Edit::Key(8, 9, Some([7; 16])),
        Edit::Offset(10, None),
        Edit::Amended(11, Box::new(amendment)),
        Edit::StoredOffset(b"o".into(), Some(12)),
        Edit::Publisher(b"p".into(), Some((13, 14))),
    ];
    let checkpoint = Checkpoint {
        cluster_id: "c".into(),
        backup: "b".into(),
        digest: [1; 32],
        shards: vec![2],
        silent_shards: vec![3],
        is_complete: false,
        non_durable_queues: 4,
        exclusive_queues: 5,
        deleted_queues: 6,
    };
    let changes = [
        Change::Instant(InstantInfo {
            checkpoint,
            has_definitions: true,
            copy_ms: 7,
        }),
        Change::Listed(vec![number]),
        Change::Deleted(vec![number]),
        Change::ReusedText(1, 2),
        Change::Edits(number, edits),
        Change::StateEnd,
    ];
    let missing = MissingQueue {
        vhost: "/".into(),
        name: "s".into(),
        kind: SelectedKind::Stream,
        as_of_ms: Some(1),
    };
    let changes = changes.into_iter().map(Frame::Change);
    changes.chain([Frame::Missing(number, missing)]).collect()
}

fn encode(frames: &[Frame]) -> Vec<u8> {
    let mut bytes = Vec::new();
    frames.iter().for_each(|frame| frame.encode(&mut bytes));
    bytes
}

/// Returns a copy of `bytes` for each bit, with that bit flipped.
fn bit_flips(bytes: &[u8]) -> impl Iterator<Item = Bytes> {
    (0..bytes.len() * 8).map(|bit| {
        let mut changed = bytes.to_vec();
        changed[bit / 8] ^= 1 << (bit % 8);
        changed.into()
    })
}

#[test]
fn format_1_is_unchanged() {
    assert_eq!(encode(&every_frame()), GOLDEN);
    assert_eq!(Frame::decode_all(GOLDEN.into()), Ok(every_frame()));
}

#[test]
fn frames_of_level_12_are_unchanged() {
    let golden: &[u8] = include_bytes!("../../golden/level-12.frames");
    assert_eq!(encode(&later_frames()), golden);
    assert_eq!(Frame::decode_all(golden.into()), Ok(later_frames()));
}

#[test]
fn restoring_flag_keeps_its_encoding() {
    let frames = vec![queue(2, "restoring", QueueKind::Queue)];
    assert!(encode(&frames).ends_with(b"restoring\0\x02"));
    assert_eq!(Frame::decode_all(encode(&frames).into()), Ok(frames));
}

#[test]
fn retained_kind_keeps_its_encoding() {
    let frames = vec![queue(2, "store", QueueKind::Retained)];
    assert!(encode(&frames).ends_with(b"store\x03\0"));
    assert_eq!(Frame::decode_all(encode(&frames).into()), Ok(frames));
}

#[test]
fn decoder_accepts_single_bytes_and_reports_truncation() {
    let (mut decoder, mut frames) = (FrameDecoder::default(), Vec::new());
    for byte in GOLDEN {
        decoder.push(&[*byte]);
        let frame = decoder.next_frame().unwrap();
        assert_eq!(decoder.finish().is_ok(), frame.is_some());
        frames.extend(frame);
    }
    assert_eq!(frames, every_frame());
}

#[test]
fn every_flipped_bit_fails_a_checksum() {
    for changed in bit_flips(GOLDEN) {
        assert_eq!(Frame::decode_all(changed), Err(FrameError::Checksum));
    }
}

#[test]
fn changed_body_is_refused_or_has_one_encoding() {
    for frame in [every_frame(), later_frames()].concat() {
        let body = Bytes::from(encode(&[frame])).slice(HEADER_BYTES..);
        for changed in bit_flips(&body).chain((0..body.len()).map(|end| body.slice(..end))) {
            if let Ok(frame) = Frame::decode_body(&changed) {
                assert_eq!(encode(&[frame])[HEADER_BYTES..], changed);
            }
        }
    }
}

#[test]
fn invalid_values_are_malformed() {
    for frame in [
        message(&[]),
        message(&[at(1, u64::MAX)]),
        stream(2, 1, 3),
        stream(1, 3, 2),
        tracking(&[0; 256]),
    ] {
        assert_eq!(
            Frame::decode_all(encode(&[frame]).into()),
            Err(FrameError::Malformed)
        );
    }
    let mut padded = encode(&[message(&[at(1, 1)])]).split_off(HEADER_BYTES);
    padded.push(0);
    assert_eq!(
        Frame::decode_body(&padded.into()),
        Err(FrameError::Malformed)
    );
}

#[test]
fn oversized_frame_is_refused_before_its_body_arrives() {
    let mut header = vec![0xff; 8];
    header.extend(crc32fast::hash(&header).to_le_bytes());
    assert_eq!(Frame::decode_all(header.into()), Err(FrameError::TooLarge));
}

#[test]
fn later_version_is_named() {
    assert_eq!(
        Frame::decode_body(&vec![1, 2, 0, 0, 0].into()),
        Err(FrameError::Version(2))
    );
}

#[test]
fn ttls_of_format_2_have_a_fixed_encoding() {
    let Frame::Queue(mut info) = queue(1, "q", QueueKind::Queue) else {
        unreachable!()
    };
    (info.is_paused, info.ttls) = (false, vec![(u64::MAX, 7)]);
    let (frame, mut bytes) = (Frame::Queue(info), Vec::new());
    frame.encode(&mut bytes);
    assert!(
        bytes.ends_with(b"q\0\x04\x01\0\0\0\xff\xff\xff\xff\xff\xff\xff\xff\x07\0\0\0\0\0\0\0")
    );
    assert_eq!(Frame::decode_all(bytes.into()), Ok(vec![frame]));
}
