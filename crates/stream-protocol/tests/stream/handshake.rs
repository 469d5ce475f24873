use crate::peer::{Call, Frame, LOG, Peer, declare_publisher, login};
use warren_session_host::{LoginError, ProtocolSession as _};
use warren_stream_protocol::{Phase, Reply, Stall};

#[test]
fn pipelined_handshake_waits_for_the_login() {
    let mut peer = Peer::connect();
    let frames = [
        Frame::request(17).pairs(&[("product", "test")]),
        Frame::request(18),
        login("PLAIN", b"\0guest\0guest"),
        Frame::new(0x8014).u32(0).u32(5),
        Frame::request(21).text("/"),
    ];
    let greeting = [
        Frame::response(17, 1).pairs(&[("version", "4.3.0")]),
        Frame::response(18, 1).u32(2).text("PLAIN").text("AMQPLAIN"),
    ];
    assert_eq!(
        peer.send_bytes(&frames.map(|frame| frame.encode()).concat()),
        greeting
    );
    assert_eq!(peer.session.stall(), Some(Stall::Pending));
    peer.session.complete_login(Ok(()), &mut peer.host);
    let address = [("advertised_host", "balancer"), ("advertised_port", "5552")];
    let opening = [
        Frame::response(19, 1),
        Frame::new(20).u32(1 << 20).u32(60),
        Frame::response(21, 1).pairs(&address),
    ];
    assert_eq!(peer.send_bytes(&[]), opening);
    assert_eq!(
        (peer.session.frame_limit(), peer.session.view().heartbeat_s),
        (1 << 20, 5)
    );
}

#[test]
fn refused_login_closes_the_connection() {
    for (frame, code) in [
        (login("EXTERNAL", b""), 7),
        (login("PLAIN", b"guest"), 9),
        (login("PLAIN", b"\0a\0b"), 8),
    ] {
        let mut peer = Peer::connect();
        peer.send(&Frame::request(17));
        let mut frames = peer.send(&frame);
        let refusal = LoginError::Credentials("wrong".into());
        peer.session.complete_login(Err(refusal), &mut peer.host);
        frames.extend(peer.frames());
        assert_eq!(
            (frames, peer.session.phase()),
            (vec![Frame::response(19, code)], Phase::Closed)
        );
    }
}

#[test]
fn request_before_open_ends_the_connection_silently() {
    for mut peer in [Peer::connect(), Peer::logged_in()] {
        assert_eq!(peer.send(&Frame::request(13).text("new")), []);
        assert_eq!(
            (peer.session.phase(), peer.calls()),
            (Phase::Closed, vec![])
        );
    }
    let mut peer = Peer::connect();
    peer.send(&Frame::request(17));
    assert_eq!(peer.send(&Frame::request(21).text("/")), []);
    assert_eq!(peer.session.phase(), Phase::Closed);
}

#[test]
fn renewal_keeps_the_user_and_withdraws_forbidden_streams() {
    let mut peer = Peer::open();
    peer.send(&declare_publisher(0, ""));
    peer.host.is_read_only = true;
    peer.send(&login("PLAIN", b"\0\0token"));
    assert_eq!(peer.calls(), [Call::Reauthenticate(vec![LOG.id])]);
    peer.session.complete_login(Ok(()), &mut peer.host);
    assert_eq!(
        peer.frames(),
        [Frame::response(19, 1), Frame::new(16).u16(6).text("log")]
    );
    peer.send(&login("PLAIN", b"\0\0token"));
    peer.session
        .complete_login(Err(LoginError::UserChanged), &mut peer.host);
    assert_eq!(
        (peer.frames(), peer.session.phase()),
        (vec![Frame::response(19, 21)], Phase::Closed)
    );
}

#[test]
fn metadata_names_the_advertised_address_as_leader() {
    let brokers = Frame::request(0x800f)
        .u32(1)
        .u16(0)
        .text("balancer")
        .u32(5552);
    let found = brokers.u32(2).text("log").u16(1).u16(0).u32(0);
    let expected = found.text("missing").u16(2).u16(0xffff).u32(0);
    assert_eq!(
        Peer::open().send(&Frame::request(15).u32(2).text("log").text("missing")),
        [expected]
    );
}

#[test]
fn failed_query_still_has_its_fields() {
    let mut peer = Peer::open();
    assert_eq!(
        peer.send(&Frame::request(11).text("name").text("missing")),
        [Frame::response(11, 2).u64(0)]
    );
    assert_eq!(
        peer.send(&Frame::request(28).text("missing")),
        [Frame::response(28, 2).u32(0)]
    );
    assert_eq!(
        peer.send(&Frame::request(24).text("key").text("missing")),
        [Frame::response(24, 2).u32(0)]
    );
}

#[test]
fn create_completes_before_the_next_request() {
    let mut peer = Peer::open();
    peer.send(&Frame::request(13).text("log").pairs(&[]));
    assert_eq!(peer.send(&declare_publisher(0, "")), []);
    let ticket = peer.ticket();
    peer.session.reply(ticket, Ok(Reply::Done));
    assert_eq!(
        peer.send_bytes(&[]),
        [Frame::response(13, 1), Frame::response(1, 1)]
    );
}

#[test]
fn close_is_answered_when_the_host_finishes() {
    let mut peer = Peer::open();
    peer.send(&declare_publisher(0, ""));
    assert_eq!(peer.send(&Frame::request(22).u16(1).text("bye")), []);
    peer.session.stream_deleted(LOG, &mut peer.host);
    peer.session.finish();
    assert_eq!(
        (peer.frames(), peer.session.phase()),
        (vec![Frame::response(22, 1)], Phase::Closed)
    );
}
