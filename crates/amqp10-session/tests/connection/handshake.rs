//! Protocol headers, SASL and `open`.

use crate::peer::{Peer, sender};
use warren_amqp10::{AMQP_HEADER, Open, OwnedMap, SASL_HEADER, SaslResponse, TLS_HEADER};
use warren_amqp10_session::{Config, Connection};
use warren_session_host::{ProtocolSession, Stage};

const OFFER: &str = "header 3; PLAIN AMQPLAIN ANONYMOUS";

fn logged_in() -> Peer {
    let mut peer = Peer::connected();
    peer.log_in("ANONYMOUS", None).run();
    peer
}

#[test]
fn client_cannot_skip_sasl() {
    for (header, expected) in [
        (AMQP_HEADER, "header 3"),
        (TLS_HEADER, "header 3"),
        (SASL_HEADER, OFFER),
    ] {
        let mut peer = Peer::connected();
        peer.input.extend(header);
        Open::default().encode(0, &mut peer.input);
        assert_eq!(peer.run(), expected);
        assert_eq!(peer.connection.view().stage, Stage::Closed);
    }
}

#[test]
fn mechanism_and_response_decide_the_login() {
    let (ok, refused) = ("Ok; header 0; open", "Auth");
    for (mechanism, response, expected) in [
        ("PLAIN", &b"\0guest\0secret"[..], ok),
        (
            "AMQPLAIN",
            b"\x05LOGINS\0\0\0\x05guest\x08PASSWORDS\0\0\0\x06secret",
            ok,
        ),
        ("ANONYMOUS", b"", ok),
        ("PLAIN", b"\0guest\0wrong", refused),
        ("PLAIN", b"secret", refused),
        ("EXTERNAL", b"guest", refused),
        ("", b"", refused),
    ] {
        let mut peer = Peer::connected();
        peer.log_in(mechanism, Some(response)).open(Open::default());
        assert_eq!(peer.run(), format!("{OFFER}; {expected}"));
        assert_eq!(peer.connection.view().login_succeeded, Some(expected == ok));
    }
}

#[test]
fn certificate_enables_external() {
    let mut peer = Peer::connected();
    peer.connection.set_certificate_user("CN=a".into());
    assert_eq!(
        peer.log_in("EXTERNAL", None).run(),
        format!("{OFFER} EXTERNAL; Ok")
    );
}

#[test]
fn pipelined_frames_wait_for_the_login_and_the_authorization() {
    let mut peer = Peer::connected();
    assert_eq!(
        peer.log_in("PLAIN", None).run(),
        format!("{OFFER}; challenge")
    );
    SaslResponse {
        response: b"\0slow\0p",
    }
    .encode(&mut peer.input);
    assert_eq!(peer.open(Open::default()).begin().run(), "");
    peer.host.must_ask = true;
    peer.connection.complete_login(Ok(()), &mut peer.host);
    assert_eq!(peer.step(), "Ok; header 0");
    assert_eq!(peer.run(), "open; begin 400");
}

#[test]
fn refused_open_without_properties_gets_no_frame() {
    let mut peer = logged_in();
    peer.open(Open {
        hostname: Some("vhost:missing"),
        ..Open::default()
    });
    assert_eq!(peer.begin().run(), "header 0");
    let view = peer.connection.view();
    assert_eq!(view.stage, Stage::Closed);
    assert!(view.close_cause.is_some());
}

#[test]
fn refused_open_is_answered_and_then_closed() {
    let properties = OwnedMap::new(|map| {
        map.symbol("product").string("test");
    });
    for (hostname, idle_ms, condition) in [
        ("vhost:missing", 0, "not-allowed"),
        ("vhost:full", 0, "resource-limit-exceeded"),
        ("missing", 1000, "unauthorized-access"),
        ("localhost", 999, "not-allowed"),
    ] {
        let mut peer = logged_in();
        peer.host.is_forbidden = true;
        peer.open(Open {
            hostname: Some(hostname),
            idle_time_out: Some(idle_ms),
            properties: properties.elements(),
            ..Open::default()
        });
        assert_eq!(
            peer.begin().run(),
            format!("header 0; open; close {condition}")
        );
        assert_eq!(peer.close().run(), "");
        assert_eq!(peer.connection.view().stage, Stage::Closed);
    }
}

#[test]
fn open_with_long_names_fits_the_smallest_frame() {
    let mut peer = Peer::connected();
    peer.connection = Connection::new(Config {
        cluster_name: "c".repeat(600),
        ..Config::default()
    });
    assert!(
        peer.log_in("ANONYMOUS", None)
            .open(Open::default())
            .run()
            .ends_with("open")
    );
}

#[test]
fn input_may_arrive_byte_by_byte() {
    let mut peer = Peer::connected();
    peer.log_in("ANONYMOUS", None).open(Open::default()).begin();
    peer.attach(sender(0, "/queues/q")).send_many(0, 2, 10);
    for byte in std::mem::take(&mut peer.input) {
        peer.input.push(byte);
        peer.step();
    }
    assert_eq!(peer.confirm_all().run(), "Accepted 0..=1");
}
