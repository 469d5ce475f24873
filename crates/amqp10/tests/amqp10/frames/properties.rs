//! Seeded property tests.

use super::exercise::{self, encoded, framed};
use super::{decode, frame_of, golden};
use warren_amqp10::{Encoder, Frame, FrameBody, Performative, Transfer, Value};
use warren_test_support::Rng;

#[test]
fn every_prefix_of_a_frame_is_incomplete() {
    for (_, bytes) in golden::frames() {
        assert!((0..bytes.len()).all(|len| Frame::decode(&bytes[..len], 512) == Ok(None)));
    }
}

#[test]
fn mutated_frames_fail_or_survive_encoding() {
    let (mut rng, mut valid) = (Rng::new(1), 0);
    for (_, bytes) in golden::frames() {
        for _ in 0..3000 {
            valid += exercise::stream(&rng.mutate(&bytes));
            valid += exercise::stream(&framed(bytes[5], &rng.mutate(&bytes[8..])));
        }
    }
    assert!(valid > 3000, "only {valid} frames were valid");
}

/// Grows each performative by random fields for as long as it stays valid, which reaches every field.
#[test]
fn random_performatives_round_trip() {
    let mut rng = Rng::new(2);
    for code in (0x10..=0x18).cycle().take(180) {
        let mut fields = Vec::from_iter(mandatory_fields(code).map(<[u8]>::to_vec));
        fields.resize(15, vec![0x40]);
        for _ in 0..200 {
            let (index, mut value) = (rng.below_usize(fields.len()), Vec::new());
            random_value(&mut rng, &mut Encoder::new(&mut value), 0);
            let previous = std::mem::replace(&mut fields[index], value);
            let bytes = frame_of(Value::Ulong(code), |list| {
                fields.iter().for_each(|field| _ = list.raw(field))
            });
            match Frame::decode(&bytes, u32::MAX) {
                Ok(_) => assert_eq!(decode(&encoded(&decode(&bytes))), decode(&bytes)),
                Err(error) => {
                    assert!(index < 14, "a surplus field caused: {error}");
                    fields[index] = previous;
                }
            }
        }
    }
}

fn mandatory_fields(code: u64) -> impl Iterator<Item = &'static [u8]> {
    const ZERO: &[u8] = &[0x43];
    const TRUE: &[u8] = &[0x41];
    let fields: &[&[u8]] = match code {
        0x11 | 0x13 => &[ZERO; 4],
        0x12 => &[&[0xa1, 0], ZERO, TRUE],
        0x14 | 0x16 => &[ZERO],
        0x15 => &[TRUE, ZERO],
        _ => &[],
    };
    fields.iter().copied()
}

fn random_value(rng: &mut Rng, out: &mut Encoder<'_>, depth: usize) {
    /// The codes of an error, the delivery states, the termini and a transactional state.
    const CODES: [u64; 10] = [0x1d, 0x23, 0x24, 0x25, 0x26, 0x27, 0x28, 0x29, 0x30, 0x34];
    let text = "s".repeat([0, 3, 255, 256][rng.below_usize(4)]);
    let count = rng.below_usize(3);
    match rng.below(if depth < 3 { 9 } else { 6 }) {
        0 => _ = out.value(Value::Null),
        1 => _ = out.value(Value::Bool(rng.one_in(2))),
        2 => _ = out.value(Value::Ulong(rng.next_u64() >> rng.below(64))),
        3 => _ = out.value(Value::Ubyte(count as u8)),
        4 => _ = out.string(&text),
        5 => out.symbol_array(std::iter::repeat_n(text.as_bytes(), count)),
        6 => out.map(|map| (0..2 * count).for_each(|_| random_value(rng, map, depth + 1))),
        _ => {
            out.descriptor(Value::Ulong(CODES[rng.below_usize(CODES.len())]));
            out.list(|list| (0..count).for_each(|_| random_value(rng, list, depth + 1)));
        }
    }
}

#[test]
fn split_message_fits_the_frame_size_and_ends_without_more() {
    let mut rng = Rng::new(3);
    let bytes = Vec::from_iter((0..1100).map(|_| rng.byte()));
    for message in (0..bytes.len()).map(|len| &bytes[..len]) {
        let (mut joined, mut more) = (Vec::new(), true);
        while more {
            let mut out = vec![0xff];
            let taken =
                Transfer::default().encode_with_payload(3, &message[joined.len()..], 0, &mut out);
            let (frame, len) = Frame::decode(&out[1..], 512).unwrap().unwrap();
            more = matches!(frame.body, FrameBody::Amqp(Performative::Transfer(part)) if part.more);
            joined.extend_from_slice(frame.payload);
            assert_eq!(
                (taken, more),
                (frame.payload.len(), joined.len() < message.len())
            );
            assert!(len == 512 || !more);
        }
        assert_eq!(joined, message);
    }
}
