//! Tests for the connection handshake and for methods on channel 0.

use crate::host::wrong_password;
use crate::peer::{
    Beat, Call, M, Peer, close_connection, frame, frames, open_vhost, short, start_ok, tune_ok,
};
use warren_amqp091 as wire;
use warren_amqp091::{Method, PROTOCOL_HEADER};
use warren_amqp091_session::{Limits, Phase};
use warren_session_host::{HostRequest, ProtocolSession as _, QueueSession as _};

const PLAIN: &[u8] = b"\0guest\0secret";

/// A connection that waits for tune-ok.
fn logged_in(limits: Limits) -> Peer {
    let mut peer = Peer::accepted(limits);
    peer.send(&PROTOCOL_HEADER);
    peer.send(&start_ok("PLAIN", PLAIN, &[]));
    peer.session.out().clear();
    peer
}

#[test]
fn handshake_succeeds_with_interleaved_heartbeats() {
    let mut peer = Peer::accepted(Limits::default());
    peer.send(&PROTOCOL_HEADER);
    let out = std::mem::take(peer.session.out());
    let written = frames(&out);
    let [M(0, Method::ConnectionStart(start))] = written[..] else {
        panic!("{written:?}")
    };
    assert_eq!(
        (start.version_major, start.version_minor, start.mechanisms),
        (0, 9, &b"PLAIN AMQPLAIN"[..])
    );
    let text = |key| match start.server_properties.get(key) {
        Some(wire::Value::LongStr(text)) => String::from_utf8_lossy(text).into_owned(),
        other => panic!("{key}: {other:?}"),
    };
    assert_eq!(
        (
            text("version"),
            text("warren_version"),
            text("cluster_name"),
            text("node")
        ),
        ("4.2.0".into(), "0.1.0".into(), "c".into(), "n1".into())
    );
    let Some(wire::Value::Table(capabilities)) = start.server_properties.get("capabilities") else {
        panic!()
    };
    assert_eq!(
        capabilities.get("publisher_confirms"),
        Some(wire::Value::Bool(true))
    );

    let beat = [8, 0, 0, 0, 0, 0, 0, 0xce];
    peer.send(&beat);
    peer.send(&start_ok(
        "AMQPLAIN",
        b"\x05LOGINS\0\0\0\x05guest\x08PASSWORDS\0\0\0\x06secret",
        &[],
    ));
    peer.expect(&[M(
        0,
        wire::ConnectionTune {
            channel_max: 2047,
            frame_max: 131_072,
            heartbeat: 60,
        }
        .into(),
    )]);
    assert_eq!(
        (peer.session.view().user, peer.session.view().client),
        ("guest", "test")
    );
    peer.send(&beat);
    peer.send(&tune_ok(10, 4096, 2));
    peer.send(&beat);
    peer.send(&open_vhost("/"));
    peer.expect(&[M(0, Method::ConnectionOpenOk)]);
    assert_eq!(
        (
            peer.session.phase(),
            peer.session.view().vhost,
            peer.session.view().heartbeat_s
        ),
        (Phase::Running, "/", 2)
    );
    peer.session.heartbeat();
    peer.expect(&[Beat]);
    // The limit is ten channels with any numbers. Closing one frees its slot.
    for number in [11, 2047, 2048, 65535, 1, 2, 3, 4, 5, 6] {
        peer.open_channel(number);
    }
    peer.method(65535, wire::ChannelClose::default());
    peer.expect(&[M(65535, Method::ChannelCloseOk)]);
    peer.open_channel(65534);
    peer.method(7, Method::ChannelOpen);
    peer.expect_connection_close(
        530,
        "NOT_ALLOWED - number of channels opened (10) has reached the negotiated channel_max (10)",
        (0, 0),
    );
}

#[test]
fn amqp_0_9_header_is_accepted() {
    let mut peer = Peer::accepted(Limits::default());
    // The header arrives in two reads; the first four octets do not identify the version.
    peer.send(b"AMQP");
    peer.send(b"\x01\x01\0\x09");
    let out = std::mem::take(peer.session.out());
    let written = frames(&out);
    let [M(0, Method::ConnectionStart(start))] = written[..] else {
        panic!("{written:?}")
    };
    assert_eq!((start.version_major, start.version_minor), (0, 9));
    assert_eq!((peer.session.phase(), peer.unread()), (Phase::StartOk, 0));
}

#[test]
fn unknown_protocol_gets_amqp_header_at_first_mismatch() {
    for first in [
        &b"AMQP\0\x01\0\0"[..],
        b"AMQP\0\0\x08\0",
        b"AMQP\x01\x01\x08\0",
        b"GET / HTTP/1.1\r\n",
        b"\x16\x03\x01\x02\0\x01",
        b"AMQX",
    ] {
        let mut peer = Peer::accepted(Limits::default());
        peer.send(first);
        assert_eq!(
            (peer.session.phase(), &peer.session.out()[..]),
            (Phase::Closed, &PROTOCOL_HEADER[..]),
            "{first:?}"
        );
        peer.send(b"more");
        assert_eq!((peer.unread(), peer.session.out().len()), (0, 8));
    }
    let mut peer = Peer::accepted(Limits::default());
    peer.send(b"AMQ");
    assert_eq!(
        (
            peer.session.phase(),
            peer.unread(),
            peer.session.out().len()
        ),
        (Phase::Header, 3, 0)
    );
    peer.session.force_close("shutdown", &mut peer.host);
    assert_eq!(
        (peer.session.phase(), peer.session.out().len()),
        (Phase::Closed, 0),
        "no close is sent before the protocol header"
    );
}

#[test]
fn out_of_order_handshake_method_closes_connection() {
    let steps: [&dyn Fn() -> Vec<u8>; 3] = [
        &|| start_ok("PLAIN", PLAIN, &[]),
        &|| tune_ok(0, 131_072, 0),
        &|| open_vhost("/"),
    ];
    for done in 0..3 {
        for wrong in 0..3 {
            if wrong == done {
                continue;
            }
            let mut peer = Peer::accepted(Limits {
                channel_max: 0,
                ..Limits::default()
            });
            peer.send(&PROTOCOL_HEADER);
            for step in &steps[..done] {
                peer.send(&step());
            }
            peer.session.out().clear();
            peer.send(&steps[wrong]());
            let state = ["StartOk", "TuneOk", "Open"][done];
            let (name, method) = [
                ("start-ok", (10, 11)),
                ("tune-ok", (10, 31)),
                ("open", (10, 40)),
            ][wrong];
            peer.expect_connection_close(503, &format!("COMMAND_INVALID - unexpected method 'connection.{name}' on channel 0 in state {state}"), method);
        }
    }
    let mut peer = logged_in(Limits::default());
    peer.method(1, Method::ChannelOpen);
    peer.expect_connection_close(
        505,
        "UNEXPECTED_FRAME - the connection is not open yet",
        (20, 10),
    );
}

#[test]
fn refused_login_sends_close_only_with_capability() {
    for (response, reason) in [
        (&b"\0guest\0wrong"[..], "wrong password"),
        (b"guest", "malformed response for mechanism PLAIN"),
    ] {
        let mut peer = Peer::accepted(Limits::default());
        peer.send(&PROTOCOL_HEADER);
        peer.session.out().clear();
        peer.send(&start_ok(
            "PLAIN",
            response,
            &["authentication_failure_close"],
        ));
        let text = "ACCESS_REFUSED - Login was refused using authentication mechanism PLAIN. For details see the broker logfile.";
        peer.expect_connection_close(403, text, (0, 0));
        assert_eq!(peer.session.view().refused_login, Some(reason));
    }
    let mut peer = Peer::accepted(Limits::default());
    peer.send(&PROTOCOL_HEADER);
    peer.session.out().clear();
    peer.send(&start_ok("PLAIN", b"\0guest\0wrong", &[]));
    peer.expect(&[]);
    assert_eq!(peer.session.phase(), Phase::Closed);

    let mut peer = Peer::accepted(Limits::default());
    peer.send(&PROTOCOL_HEADER);
    peer.session.out().clear();
    peer.send(&start_ok("SCRAM", b"", &[]));
    peer.expect_connection_close(
        503,
        "COMMAND_INVALID - unknown authentication mechanism 'SCRAM'",
        (10, 11),
    );
}

#[test]
fn tune_ok_outside_offered_limits_closes_connection() {
    let high = |name: &str, value: &str, most: u32| {
        format!(
            "NOT_ALLOWED - negotiated {name} = {value} is higher than the maximum allowed value ({most})"
        )
    };
    for (channel_max, frame_max, text) in [
        (0, 131_072, high("channel_max", "no limit (0)", 2047)),
        (2048, 131_072, high("channel_max", "2048", 2047)),
        (65535, 131_072, high("channel_max", "65535", 2047)),
        (2047, 0, high("frame_max", "no limit (0)", 131_072)),
        (2047, 131_073, high("frame_max", "131073", 131_072)),
        (2047, 100, "NOT_ALLOWED - negotiated frame_max = 100 is lower than the minimum allowed value (4096)".into()),
    ] {
        let mut peer = logged_in(Limits::default());
        peer.send(&tune_ok(channel_max, frame_max, 60));
        peer.expect_connection_close(530, &text, (10, 31));
        // Later frames are ignored until close-ok ends the connection.
        peer.send(&open_vhost("/"));
        peer.expect(&[]);
        peer.method(0, Method::ConnectionCloseOk);
        assert_eq!(peer.session.phase(), Phase::Closed);
    }
    for (channel_max, frame_max) in [(1, 4096), (2047, 131_072)] {
        let mut peer = logged_in(Limits::default());
        peer.send(&tune_ok(channel_max, frame_max, 0));
        peer.expect(&[]);
        assert_eq!(peer.session.phase(), Phase::Open);
    }
    for (channel_max, frame_max) in [(0, 0), (65535, 9), (3, 1 << 30)] {
        let mut peer = logged_in(Limits {
            channel_max: 0,
            frame_max: 0,
            ..Limits::default()
        });
        peer.send(&tune_ok(channel_max, frame_max, 0));
        assert_eq!(
            peer.session.phase(),
            if frame_max == 9 {
                Phase::Closing
            } else {
                Phase::Open
            }
        );
    }
}

#[test]
fn missing_or_forbidden_vhost_closes_connection() {
    for (vhost, text) in [
        ("missing", "NOT_ALLOWED - vhost missing not found"),
        ("", "NOT_ALLOWED - vhost  not found"),
        ("%2F", "NOT_ALLOWED - vhost %2F not found"),
        (
            "forbidden",
            "NOT_ALLOWED - access to vhost 'forbidden' refused for user 'guest'",
        ),
    ] {
        let mut peer = logged_in(Limits::default());
        peer.send(&tune_ok(1, 4096, 0));
        peer.send(&open_vhost(vhost));
        peer.expect_connection_close(530, text, (10, 40));
    }
}

#[test]
fn either_side_closes_the_connection() {
    let mut peer = Peer::open();
    let consumer = peer.consume(1, "t", false);
    peer.method(
        0,
        wire::ConnectionClose {
            reply_code: 200,
            reply_text: short("bye"),
            class_id: 0,
            method_id: 0,
        },
    );
    peer.expect(&[M(0, Method::ConnectionCloseOk)]);
    assert_eq!(peer.session.phase(), Phase::Closed);
    assert_eq!(
        peer.calls(),
        [
            Call::Release(consumer),
            Call::Request(0, HostRequest::Fence)
        ]
    );

    let mut peer = Peer::open();
    peer.session.force_close("going down", &mut peer.host);
    peer.session.force_close("twice", &mut peer.host);
    peer.expect_connection_close(320, "CONNECTION_FORCED - going down", (0, 0));
    peer.method(
        1,
        Method::ConfirmSelect(wire::ConfirmSelect { no_wait: false }),
    );
    peer.expect(&[]);
    // Both sides close at once.
    peer.send(&frame(0, close_connection(200, "bye", (0, 0))));
    peer.expect(&[M(0, Method::ConnectionCloseOk)]);
    assert_eq!(
        (peer.session.phase(), peer.calls()),
        (Phase::Closed, vec![])
    );
}

#[test]
fn framing_error_closes_connection_immediately() {
    for (bytes, text) in [
        (
            &[1, 0, 1, 0, 2, 0, 1][..],
            "FRAME_ERROR - frame of 131081 bytes is larger than the negotiated frame_max of 131072",
        ),
        (
            &[1, 0, 1, 0, 0, 0, 1, 7, 7],
            "FRAME_ERROR - frame ends with octet 0x07, expected 0xce",
        ),
        (b"junk", "FRAME_ERROR - unknown frame type 106"),
    ] {
        let mut peer = Peer::open();
        let consumer = peer.consume(1, "t", false);
        peer.send(bytes);
        peer.expect_connection_close(501, text, (0, 0));
        assert_eq!(
            (peer.session.phase(), peer.unread(), peer.calls()),
            (Phase::Closed, 0, vec![Call::Release(consumer)])
        );
    }
}

#[test]
fn channel_0_accepts_only_connection_methods() {
    let mut peer = Peer::open();
    peer.method(
        0,
        wire::ConnectionUpdateSecret {
            new_secret: b"s",
            reason: short("r"),
        },
    );
    peer.expect(&[M(0, Method::ConnectionUpdateSecretOk)]);
    peer.method(0, wire::ConnectionBlocked { reason: short("r") });
    peer.method(0, Method::ConnectionUnblocked);
    peer.expect(&[]);
    peer.send(&[8, 0, 0, 0, 0, 0, 1, 9, 0xce]);
    peer.expect_connection_close(501, "FRAME_ERROR - heartbeat frame with a payload", (0, 0));

    let mut peer = Peer::open();
    peer.send(&[8, 0, 1, 0, 0, 0, 0, 0xce]);
    peer.expect_connection_close(
        505,
        "UNEXPECTED_FRAME - heartbeat frame on a channel other than 0",
        (0, 0),
    );
    let mut peer = Peer::open();
    peer.send(&[3, 0, 0, 0, 0, 0, 1, 1, 0xce]);
    peer.expect_connection_close(
        505,
        "UNEXPECTED_FRAME - expected method frame on channel 0, got non method frame instead",
        (0, 0),
    );
    let mut peer = Peer::open();
    peer.method(0, Method::ConnectionCloseOk);
    peer.expect_connection_close(
        504,
        "CHANNEL_ERROR - unexpected method in connection state running",
        (10, 51),
    );
    let mut peer = Peer::open();
    peer.method(0, Method::ChannelOpen);
    peer.expect_connection_close(
        504,
        "CHANNEL_ERROR - unexpected method in connection state running",
        (20, 10),
    );
}

#[test]
fn blocked_is_sent_once_per_change_to_capable_clients() {
    let mut peer = Peer::open();
    peer.session.set_blocked(Some("low on memory"));
    peer.session.set_blocked(Some("low on disk"));
    peer.expect(&[M(
        0,
        wire::ConnectionBlocked {
            reason: short("low on memory"),
        }
        .into(),
    )]);
    peer.session.set_blocked(None);
    peer.session.set_blocked(None);
    peer.expect(&[M(0, Method::ConnectionUnblocked)]);
    let mut peer = Peer::open_with(&[], 4096);
    peer.session.set_blocked(Some("low on memory"));
    peer.session.set_blocked(None);
    peer.expect(&[]);
}

#[test]
fn external_login_requires_certificate_of_known_user() {
    let external_start_ok = start_ok("EXTERNAL", b"", &[]);
    let mut without = Peer::accepted(Limits::default());
    without.send(&PROTOCOL_HEADER);
    without.session.out().clear();
    without.send(&external_start_ok);
    without.expect_connection_close(
        503,
        "COMMAND_INVALID - unknown authentication mechanism 'EXTERNAL'",
        (10, 11),
    );

    let (passwords, all) = (&b"PLAIN AMQPLAIN"[..], &b"PLAIN AMQPLAIN EXTERNAL"[..]);
    for (user, offered, phase) in [
        ("CN=known", all, Phase::TuneOk),
        // If the client tries EXTERNAL anyway, it is refused and the reason is logged.
        ("CN=else", passwords, Phase::Closed),
    ] {
        let mut peer = Peer::accepted(Limits::default());
        peer.session.set_certificate_user(user.into());
        peer.send(&PROTOCOL_HEADER);
        let out = std::mem::take(peer.session.out());
        let [M(0, Method::ConnectionStart(start))] = frames(&out)[..] else {
            panic!()
        };
        assert_eq!(start.mechanisms, offered, "{user}");
        peer.send(&external_start_ok);
        assert_eq!(
            (peer.session.phase(), peer.session.view().user),
            (phase, user),
            "the user name is available for the log even if the login is refused"
        );
    }
}

#[test]
fn asynchronous_login_defers_input_until_complete() {
    let start_login = |capabilities: &[&str]| {
        let mut peer = Peer::accepted(Limits::default());
        peer.send(&PROTOCOL_HEADER);
        peer.session.out().clear();
        // The client pipelines the rest of the handshake, which must wait.
        let mut bytes = start_ok("PLAIN", b"\0slow\0secret", capabilities);
        bytes.extend(tune_ok(10, 4096, 2));
        bytes.extend(open_vhost("/"));
        peer.send(&bytes);
        assert_eq!(peer.session.phase(), Phase::Login);
        peer.expect(&[]);
        peer
    };
    let mut peer = start_login(&[]);
    peer.session.complete_login(Ok(()), &mut peer.host);
    assert_eq!(
        (peer.session.phase(), peer.session.view().user),
        (Phase::TuneOk, "slow")
    );
    peer.session.out().clear();
    peer.send(&[]);
    peer.expect(&[M(0, Method::ConnectionOpenOk)]);
    assert_eq!(peer.session.phase(), Phase::Running);
    // A second result is ignored.
    peer.session
        .complete_login(Err(wrong_password()), &mut peer.host);
    assert_eq!(peer.session.phase(), Phase::Running);

    let mut peer = start_login(&["authentication_failure_close"]);
    peer.session
        .complete_login(Err(wrong_password()), &mut peer.host);
    peer.expect_connection_close(
        403,
        "ACCESS_REFUSED - Login was refused using authentication mechanism PLAIN. For details see the broker logfile.",
        (0, 0),
    );
    assert_eq!(peer.session.view().refused_login, Some("wrong password"));
    let mut peer = start_login(&[]);
    peer.session
        .complete_login(Err(wrong_password()), &mut peer.host);
    assert_eq!(peer.session.phase(), Phase::Closed);
    peer.expect(&[]);
}

#[test]
fn update_secret_cancels_consumers_without_read_permission() {
    let mut peer = Peer::open();
    peer.consume(1, "stays", false);
    peer.host.revoked = vec![peer.consume(1, "goes", false)];
    peer.method(0, wire::ConnectionUpdateSecret::default());
    peer.expect(&[M(0, Method::ConnectionUpdateSecretOk)]);
    peer.reply_all();
    let cancel = wire::BasicCancel {
        consumer_tag: short("goes"),
        no_wait: true,
    };
    peer.expect(&[M(1, cancel.into())]);
}

#[test]
fn challenge_login_requires_setting_and_correct_response() {
    for (rabbit_cr_demo, response, succeeds) in [
        (true, &b"My password is secret"[..], true),
        (true, b"My password is wrong", false),
        (true, b"secret", false),
        (false, b"My password is secret", false),
    ] {
        let mut peer = Peer::accepted(Limits {
            rabbit_cr_demo,
            ..Limits::default()
        });
        peer.send(&PROTOCOL_HEADER);
        peer.send(&start_ok("RABBIT-CR-DEMO", b"guest", &[]));
        let is_challenged = matches!(
            frames(peer.session.out())[1],
            M(0, Method::ConnectionSecure(_))
        );
        peer.send(&frame(0, wire::ConnectionSecureOk { response }));
        assert_eq!(
            (is_challenged, peer.session.view().login_succeeded),
            (rabbit_cr_demo, Some(succeeds))
        );
    }
}
