use crate::peer::{FRAME_MAX, Frame, Peer, close_code, declare_publisher, publish, subscribe};
use warren_stream_protocol::{Phase, Stall};
use warren_test_support::Rng;

#[test]
fn oversized_frame_is_refused_from_its_size_and_skipped() {
    let mut peer = Peer::open();
    assert_eq!(
        close_code(&peer.send_bytes(&(FRAME_MAX + 1).to_be_bytes())),
        14
    );
    assert_eq!(peer.send_bytes(&[0xff; FRAME_MAX as usize + 1]), []);
    assert_eq!(
        (peer.unread.len(), peer.session.phase()),
        (0, Phase::Closing)
    );
    peer.send(&Frame::response(22, 1));
    assert_eq!(peer.session.phase(), Phase::Closed);
}

#[test]
fn other_protocols_are_dropped_at_once() {
    for greeting in [
        &b"AMQP\0\0\x09\x01"[..],
        b"GET / HTTP/1.1\r\n",
        b"\x16\x03\x01\x02\0",
        b"\0\0\x02\x01",
    ] {
        let mut peer = Peer::connect();
        assert_eq!(
            (peer.send_bytes(greeting), peer.session.phase()),
            (vec![], Phase::Closed)
        );
    }
}

#[test]
fn malformed_frame_gets_a_close() {
    for frame in [
        Frame(vec![]),
        Frame::request(99),
        Frame(vec![0, 23, 0, 2]),
        Frame::request(14).u16(2).raw(b"\xff\xff"),
        Frame::request(15).u32(i32::MAX as u32),
        Frame::new(2).u8(0).u32(i32::MAX as u32),
        Frame::request(7).u8(0).text("log").u16(6).u16(1),
    ] {
        assert_eq!(close_code(&Peer::open().send(&frame)), 13, "{frame:?}");
    }
}

#[test]
fn small_requests_with_large_responses_yield() {
    let mut peer = Peer::open();
    let responses = peer.send_bytes(&Frame::request(25).text("").encode().repeat(10_000));
    assert_eq!(peer.session.stall(), Some(Stall::Yielded));
    assert!(
        (3000..5000).contains(&responses.len()),
        "{}",
        responses.len()
    );
}

/// Returns valid frames of most kinds.
pub fn conversation() -> Vec<Frame> {
    vec![
        declare_publisher(1, "orders"),
        publish(1, &[1, 2], b"body"),
        Frame(vec![0, 2, 0, 2])
            .u8(1)
            .u32(1)
            .u64(3)
            .text("red")
            .bytes(b"body"),
        Frame::new(2)
            .u8(1)
            .u32(1)
            .u64(4)
            .u8(0x80)
            .u16(1)
            .u32(5)
            .bytes(b"\0\0\0\x01m"),
        subscribe(1, 5, &[("single-active-consumer", "true"), ("name", "n")]),
        Frame::new(9).u8(1).u16(1),
        Frame::new(10).text("n").text("log").u64(1),
        Frame::request(15).u32(1).text("log"),
        Frame::request(27).u32(1).u16(8).u16(1).u16(2),
        Frame::request(31).text("log").u16(5).u64(1).pairs(&[]),
        Frame::response(26, 1).u16(4).u64(1),
        Frame::request(12).u8(1),
        Frame::request(29)
            .text("s")
            .u32(1)
            .text("s-0")
            .u32(1)
            .text("0")
            .pairs(&[("max-age", "1h")]),
    ]
}

/// Mutates a valid conversation. The session must not panic, must write whole frames, and must
/// behave the same however the input is fragmented.
#[test]
fn mutated_input_has_the_same_effect_in_any_fragments() {
    let original: Vec<u8> = conversation().iter().flat_map(Frame::encode).collect();
    let (mut rng, mut closed) = (Rng::new(1), 0);
    for _ in 0..3000 {
        let mut input = original.clone();
        for _ in 0..=rng.below(3) {
            input[rng.below_usize(original.len())] =
                [0, 0x7f, 0xff, rng.byte()][rng.below_usize(4)];
        }
        let (mut whole, mut split) = (Peer::open(), Peer::open());
        let fragments = input.chunks(1 + rng.below_usize(40));
        let output: Vec<Frame> = fragments.flat_map(|part| split.send_bytes(part)).collect();
        assert_eq!(
            (whole.send_bytes(&input), whole.calls()),
            (output, split.calls()),
            "{input:?}"
        );
        closed += usize::from(whole.session.phase() != Phase::Running);
    }
    assert!((500..2800).contains(&closed), "{closed}");
}
