//! Tests of lenient decoding, of malformed frames and of the codec's cost.

use super::exercise::{self, framed};
use super::{decode, frame_of, golden, performative};
use warren_amqp10::*;

/// An array of 2³² − 1 nulls.
const NULLS: [u8; 10] = [0xf0, 0, 0, 0, 5, 0xff, 0xff, 0xff, 0xff, 0x40];

fn error_of(bytes: &[u8]) -> FrameError {
    Frame::decode(bytes, 512).unwrap_err()
}

/// Returns an `open` whose field at `index` is the encoded `value`.
fn open_with(index: usize, value: &[u8]) -> Vec<u8> {
    frame_of(Value::Ulong(0x10), |list| {
        (0..index).for_each(|_| _ = list.value(Value::Null));
        list.raw(value);
    })
}

#[test]
fn symbolic_descriptor_other_integer_type_and_surplus_field_are_accepted() {
    let fields = [Value::Long(7), Value::Null, Value::Null, Value::Char(1)];
    let frame = frame_of(Value::Symbol(b"amqp:detach:list"), |list| {
        fields.into_iter().for_each(|field| _ = list.value(field));
    });
    let expected = Detach {
        handle: 7,
        ..Detach::default()
    };
    assert_eq!(performative(&frame), Performative::Detach(expected));
}

#[test]
fn extended_header_is_skipped() {
    let frame = decode(&[0, 0, 0, 16, 3, 0, 1, 2, 9, 9, 9, 9, 0, 0x53, 0x17, 0x45]);
    assert_eq!(frame.channel, 0x102);
    assert_eq!(
        frame.body,
        FrameBody::Amqp(Performative::End(End::default()))
    );
    assert_eq!(decode(&EMPTY_FRAME).body, FrameBody::Empty);
}

#[test]
fn bad_header_fails_before_the_body_arrives() {
    for (header, expected) in [
        (
            &[0, 0, 2, 1][..],
            FrameError::TooLarge {
                size: 513,
                max: 512,
            },
        ),
        (&[0, 0, 0, 7], FrameError::InvalidHeader),
        (&[0, 0, 0, 20, 1, 0, 0, 0], FrameError::InvalidHeader),
        (&[0, 0, 0, 20, 6, 0, 0, 0], FrameError::InvalidHeader),
        (&[0, 0, 0, 20, 2, 2, 0, 0], FrameError::UnknownType(2)),
    ] {
        assert_eq!(error_of(header), expected);
        assert_eq!(expected.condition(), condition::FRAMING_ERROR);
    }
    assert_eq!(Frame::decode(&[0, 0, 2, 0], 512), Ok(None));
}

#[test]
fn performative_must_match_the_frame_type() {
    for (frame_type, code) in [(0, 0x41), (1, 0x17), (0, 0x19)] {
        let error = error_of(&framed(frame_type, &[0, 0x53, code, 0x45]));
        assert_eq!(error, FrameError::UnknownPerformative);
    }
}

#[test]
fn error_names_the_invalid_field() {
    for (frame, field) in [
        (frame_of(Value::Ulong(0x14), |_| {}), "transfer.handle"),
        (open_with(1, &[0xa1, 1, 0xff]), "open.hostname"),
        (open_with(2, &[0x54, 0xff]), "open.max_frame_size"),
        (open_with(3, &[0x70, 0, 1, 0, 0]), "open.channel_max"),
        (open_with(7, &NULLS), "open.offered_capabilities"),
        (open_with(9, &NULLS), "open.properties"),
    ] {
        assert_eq!(error_of(&frame), DecodeError::InvalidField { field }.into());
    }
}

/// Work for each element would keep this test running for days.
#[test]
fn arrays_of_zero_width_elements_cost_only_their_bytes() {
    let map = OwnedMap::new(|map| (0..10_000).for_each(|_| _ = map.raw(&NULLS)));
    let mut frame = Vec::new();
    Open {
        properties: map.elements(),
        ..Open::default()
    }
    .encode(0, &mut frame);
    assert_eq!(exercise::stream(&frame), 1);
    let (array, _) = Value::decode(&NULLS).unwrap();
    assert!(matches!(array, Value::Array(nulls) if nulls.iter_bounded().count() == 16));
}

#[test]
fn descriptor_of_array_elements_is_validated() {
    let miscounted = [0xe0, 7, 1, 0, 0xc0, 2, 0, 0x40, 0x40];
    assert_eq!(Value::decode(&miscounted), Err(DecodeError::CountMismatch));
    let mut value = vec![0x40];
    for _ in 0..=MAX_NESTING {
        value = [&[0xe0, value.len() as u8 + 3, 1, 0], &value[..], &[0x40]].concat();
    }
    assert_eq!(Value::decode(&value), Err(DecodeError::NestingTooDeep));
}

#[test]
fn echoed_array_keeps_its_constructor() {
    for array in [
        &[0xe0, 7, 2, 0, 0x53, 9, 0x50, 1, 2][..],
        &[0xe0, 2, 0, 0xa3],
    ] {
        let mut echo = Vec::new();
        Encoder::new(&mut echo).value(Value::decode(array).unwrap().0);
        assert_eq!(echo, array);
    }
}

#[test]
fn only_attach_allocates() {
    let mut out = Vec::with_capacity(4096);
    for (name, bytes) in golden::frames() {
        let allocations = allocation_counter::measure(|| decode(&bytes).encode(&mut out));
        assert_eq!(
            allocations.count_total,
            u64::from(name.starts_with("attach")),
            "{name}"
        );
    }
}
