use crate::peer::{Call, Frame, LOG, Peer, declare_publisher, publish};
use warren_stream_protocol::Stall;

fn with_publisher() -> Peer {
    let mut peer = Peer::open();
    assert_eq!(
        peer.send(&declare_publisher(1, "orders")),
        [Frame::response(1, 1)]
    );
    peer
}

#[test]
fn id_and_reference_must_be_unused() {
    let mut peer = with_publisher();
    for frame in [
        declare_publisher(1, ""),
        declare_publisher(2, "orders"),
        declare_publisher(2, &"n".repeat(256)),
    ] {
        assert_eq!(peer.send(&frame), [Frame::response(1, 17)]);
    }
}

#[test]
fn each_entry_is_confirmed_or_refused() {
    let mut peer = with_publisher();
    peer.send(&publish(1, &[10, 11, 12], b"m"));
    let ticket = peer.ticket();
    peer.session.confirm(ticket, Ok(&[1]));
    let expected = [
        Frame::new(3).u8(1).u32(2).u64(10).u64(12),
        Frame::new(4).u8(1).u32(1).u64(11).u16(6),
    ];
    assert_eq!(peer.frames(), expected);
}

#[test]
fn duplicates_within_a_frame_are_confirmed_separately() {
    let mut peer = with_publisher();
    peer.send(&publish(1, &[0, 0, 2, 1, 3], b"m"));
    let ticket = peer.ticket();
    peer.session.confirm(ticket, Ok(&[]));
    let expected = [
        Frame::new(3).u8(1).u32(3).u64(0).u64(2).u64(3),
        Frame::new(3).u8(1).u32(2).u64(0).u64(1),
    ];
    assert_eq!(peer.frames(), expected);
}

#[test]
fn late_confirm_does_not_reach_a_new_publisher() {
    let mut peer = with_publisher();
    peer.send(&publish(1, &[10], b"m"));
    let ticket = peer.ticket();
    peer.send(&Frame::request(6).u8(1));
    peer.send(&declare_publisher(1, "orders"));
    peer.session.confirm(ticket, Ok(&[]));
    assert_eq!(peer.frames(), []);
}

#[test]
fn oversized_message_refuses_the_rest_of_its_frame() {
    let mut peer = with_publisher();
    let frame = Frame::new(2)
        .u8(1)
        .u32(3)
        .u64(1)
        .bytes(b"m")
        .u64(2)
        .bytes(&[0; 2001])
        .u64(3)
        .bytes(b"m");
    assert_eq!(
        peer.send(&frame),
        [Frame::new(4).u8(1).u32(2).u64(2).u16(17).u64(3).u16(17)]
    );
    assert!(matches!(&peer.calls()[..], [Call::Publish(_, ids)] if *ids == [1]));
}

#[test]
fn retry_of_a_refused_id_is_confirmed_only_before_any_later_id() {
    let mut peer = with_publisher();
    let mut outcome = |ids: &[u64], refused: &[u32]| {
        peer.send(&publish(1, ids, b"m"));
        let ticket = peer.ticket();
        peer.session.confirm(ticket, Ok(refused));
        peer.frames()
    };
    let confirm = |id| Frame::new(3).u8(1).u32(1).u64(id);
    outcome(&[1, 2], &[0, 1]);
    assert_eq!(outcome(&[1], &[]), [confirm(1)]);
    assert_eq!(outcome(&[3], &[]), [confirm(3)]);
    let error = Frame::new(4).u8(1).u32(1).u64(2).u16(17);
    assert_eq!(outcome(&[1, 2], &[]), [confirm(1), error]);
}

#[test]
fn retry_of_an_invalid_entry_is_refused_after_a_later_id() {
    let mut peer = with_publisher();
    peer.send(&publish(1, &[1], &[0; 2001]));
    peer.send(&publish(1, &[2, 1], b"m"));
    let ticket = peer.ticket();
    peer.session.confirm(ticket, Ok(&[]));
    let expected = [
        Frame::new(3).u8(1).u32(1).u64(2),
        Frame::new(4).u8(1).u32(1).u64(1).u16(17),
    ];
    assert_eq!(peer.frames(), expected);
}

#[test]
fn only_named_publishers_wait_for_disk_space() {
    let mut peer = with_publisher();
    peer.host.is_short_of_space = true;
    peer.send(&declare_publisher(2, ""));
    peer.send(&publish(2, &[0], b"m"));
    assert_eq!((peer.session.stall(), peer.calls().len()), (None, 1));
    peer.send(&publish(1, &[0], b"m"));
    assert_eq!(
        (peer.session.stall(), peer.calls()),
        (Some(Stall::Blocked), vec![])
    );
}

#[test]
fn deleted_stream_ends_its_publishers() {
    let mut peer = with_publisher();
    peer.session.stream_deleted(LOG, &mut peer.host);
    let expected = [
        Frame::new(16).u16(6).text("log"),
        Frame::new(4).u8(1).u32(1).u64(5).u16(18),
    ];
    assert_eq!(peer.send(&publish(1, &[5], b"m")), expected);
}

#[test]
fn publishing_waits_for_alarms_and_confirms() {
    let mut peer = with_publisher();
    peer.host.has_alarm = true;
    peer.send(&publish(1, &[0], &[0; 2000]));
    assert_eq!(
        (peer.session.stall(), peer.calls()),
        (Some(Stall::Blocked), vec![])
    );
    peer.host.has_alarm = false;
    peer.send_bytes(&publish(1, &[0], &[0; 2000]).encode().repeat(1500));
    let calls = peer.calls();
    assert_eq!(
        (peer.session.stall(), calls.len()),
        (Some(Stall::Pending), 1022)
    );
    let Call::Publish(ticket, _) = calls[0] else {
        panic!()
    };
    peer.session.confirm(ticket, Ok(&[]));
    peer.send_bytes(&[]);
    assert_eq!(peer.calls().len(), 1);
}

#[test]
fn request_waits_for_the_authorization_backend() {
    let mut peer = Peer::open();
    peer.host.awaits_backend = true;
    assert_eq!(peer.send(&declare_publisher(1, "")), []);
    assert_eq!(peer.session.stall(), Some(Stall::Pending));
    peer.host.awaits_backend = false;
    assert_eq!(peer.send_bytes(&[]), [Frame::response(1, 1)]);
}
