//! Mutation tests: no input may cause a panic, and accepted input must satisfy the invariants in
//! `exercise`.
//!
//! The tests are deterministic, with one seed and a fixed number of rounds. The crate's fuzz
//! targets run these checks indefinitely.

use warren_amqp091::*;
use warren_test_support::Rng;

use crate::exercise;
use crate::samples::{Parts, every_method};

const SEED: u64 = 0x5eed_0fa0_b4bb_1701;
const ROUNDS: usize = 60_000;

fn biased_byte(random: &mut Rng) -> u8 {
    // Favour lengths, type octets and boundary values, which reach more code than other bytes.
    const HOT: &[u8] = b"\0\x01\x7f\x80\xfe\xfftbBsuIilLfdDSATFVx\xce";
    match random.below_usize(3) {
        0 => random.byte(),
        _ => HOT[random.below_usize(HOT.len())],
    }
}

/// One frame of every method, and a content with properties.
fn corpus() -> Vec<Vec<u8>> {
    let parts = Parts::fixed();
    let table = parts.table.to_bytes();
    let mut corpus: Vec<Vec<u8>> = every_method(&parts, &table)
        .iter()
        .map(|method| {
            let mut frame = Vec::new();
            method.write(3, &mut frame);
            frame
        })
        .collect();
    let mut properties = Vec::new();
    Properties {
        content_type: Some("text/plain".into()),
        headers: Some(Table::parse(&table).unwrap()),
        delivery_mode: Some(2),
        timestamp: Some(1),
        user_id: Some("guest".into()),
        ..Default::default()
    }
    .encode(&mut properties);
    for _ in 0..20 {
        let mut delivery = Vec::new();
        write_deliver(
            &mut delivery,
            3,
            64,
            b"tag",
            7,
            false,
            b"x",
            b"key",
            &properties,
            &[b'b'; 100],
        );
        corpus.push(delivery);
    }
    corpus
}

fn mutate(bytes: &mut Vec<u8>, random: &mut Rng) {
    let at = random.below_usize(bytes.len());
    match random.below_usize(8) {
        0 => bytes.truncate(at),
        1 => bytes.insert(at, biased_byte(random)),
        2 => drop(bytes.remove(at)),
        3 => {
            let end = at + random.below_usize(bytes.len() - at) + 1;
            let copy = bytes[at..end].to_vec();
            let to = random.below_usize(bytes.len());
            bytes.splice(to..to, copy);
        }
        4 => bytes[at] ^= 1 << random.below_usize(8),
        _ => bytes[at] = biased_byte(random),
    }
    if bytes.is_empty() {
        bytes.push(biased_byte(random));
    }
}

/// Repairs the first frame's size and end octet, so that mutations reach the payload decoders.
fn repair_framing(bytes: &mut [u8]) {
    if let Some(size) = bytes.len().checked_sub(FRAME_OVERHEAD) {
        bytes[3..7].copy_from_slice(&u32::try_from(size).unwrap().to_be_bytes());
        let last = bytes.len() - 1;
        bytes[last] = FRAME_END;
    }
}

#[test]
fn mutated_frames_never_panic() {
    let corpus = corpus();
    let mut random = Rng::new(SEED);
    let mut accepted = 0;
    for _ in 0..ROUNDS {
        let mut bytes = corpus[random.below_usize(corpus.len())].clone();
        for _ in 0..=random.below_usize(4) {
            mutate(&mut bytes, &mut random);
        }
        accepted += exercise::stream(&bytes, 4096);
        repair_framing(&mut bytes);
        accepted += exercise::stream(&bytes, 4096);
        let at = random.below_usize(bytes.len());
        exercise::method(&bytes[at..]);
        exercise::header(&bytes[at..]);
        exercise::properties(&bytes[at..]);
        exercise::table(&bytes[at..]);
    }
    // If almost all input were refused at the first byte, the test would cover nothing.
    assert!(
        accepted > ROUNDS / 2,
        "only {accepted} frames were accepted"
    );
}

#[test]
fn truncated_frames_never_panic() {
    for frame in corpus() {
        for len in 0..frame.len() {
            exercise::stream(&frame[..len], 4096);
            exercise::method(&frame[7.min(len)..len]);
            exercise::header(&frame[7.min(len)..len]);
            exercise::properties(&frame[7.min(len)..len]);
        }
    }
}
