//! Fuzzes the decoder and the state machine from fixed seeds.

use crate::exercise;
use crate::peer::{PUBLISH, PUBREL, SUBSCRIBE, UNSUBSCRIBE, connect, packet};
use warren_test_support::Rng;

#[test]
fn random_scripts_publish_in_order_and_get_every_response() {
    let (mut published, mut settled) = (0, 0);
    for seed in 0..200 {
        let mut rng = Rng::new(seed);
        let data: Vec<u8> = (0..rng.below(1500)).map(|_| rng.byte()).collect();
        let peer = std::panic::catch_unwind(|| exercise::script(&data));
        let host = peer.unwrap_or_else(|_| panic!("seed {seed}")).host;
        published += host.published.len();
        let calls = host.calls.iter();
        settled += calls.filter(|call| call.starts_with("Accept")).count();
    }
    assert!(
        published > 5000 && settled > 100,
        "{published} and {settled} messages"
    );
}

#[test]
fn damaged_conversation_leaves_nothing_behind() {
    let conversation = [
        packet(
            SUBSCRIBE,
            2,
            &[b"\0\x01\x02\x0b\x05\0\x03a/#\x2d\0\x0a$share/g/+\x01"],
        ),
        packet(
            PUBLISH,
            5,
            &[b"\0\x03a/b\0\x07\x0a\x23\0\x01\x26\0\x01k\0\x01vhi"],
        ),
        packet(PUBLISH, 2, &[b"\0\0\0\x08\x03\x23\0\x01hi"]),
        packet(PUBREL, 2, &[b"\0\x07"]),
        packet(UNSUBSCRIBE, 2, &[b"\0\x02\0\0\x0a$share/g/+"]),
    ]
    .concat();
    let with_connect = [connect(true, true), conversation.clone()].concat();
    let mut rng = Rng::new(1);
    for _ in 0..1000 {
        exercise::raw_input(&rng.mutate(&conversation));
        exercise::raw_input(&rng.mutate(&with_connect));
    }
}
