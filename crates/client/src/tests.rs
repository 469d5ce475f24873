//! Tests of the client against scripted broker frames.

use std::io::Write as _;
use std::net::TcpListener;
use std::time::Duration;

use warren_protocol::{
    BasicReturn, ChannelClose, ConnectionStart, ConnectionTune, FrameKind, Method, write_deliver,
    write_frame,
};

use crate::request::frame;
use crate::*;

/// Feeds `bytes` to an assembler one byte at a time and returns the first event.
fn first_event(bytes: &[u8]) -> Result<Option<Event>, Termination> {
    let (mut input, mut assembler) = (ReceiveBuffer::default(), Assembler::default());
    let mut events = bytes.chunks(1).filter_map(|mut byte| {
        input.fill(&mut byte).unwrap();
        assembler.next(&mut input, 4096).transpose()
    });
    events.next().transpose()
}

#[test]
fn delivery_is_assembled_from_single_bytes() {
    for size in [0, 1, 10_000] {
        let (mut out, body) = (Vec::new(), vec![7; size]);
        write_deliver(&mut out, 1, 4096, b"c", 9, true, b"x", b"k", &[0, 0], &body);
        let expected = Delivery {
            consumer: "c".into(),
            tag: 9,
            redelivered: true,
            exchange: "x".into(),
            key: "k".into(),
            remaining: 0,
            properties: vec![0, 0],
            body,
        };
        assert_eq!(first_event(&out), Ok(Some(Event::Delivered(expected))));
    }
}

#[test]
fn out_of_order_content_is_protocol_violation() {
    // One letter per frame: return, header (announcing one byte), body (two bytes), heartbeat
    // (`.`), close.
    for (frames, message) in [
        ("h", "unexpected content header"),
        ("rhh", "unexpected content header"),
        ("b", "unexpected content body"),
        ("rb", "content body before its header"),
        (
            "r.h.b",
            "content body has 2 bytes, but its header announced 1",
        ),
        (
            "rhc",
            "unexpected connection.close before the end of the content",
        ),
    ] {
        let mut out = Vec::new();
        for letter in frames.chars() {
            match letter {
                'r' => out.extend(frame(BasicReturn::default())),
                'h' => write_frame(&mut out, FrameKind::Header, 1, &1u128.to_be_bytes()[4..]),
                'b' => write_frame(&mut out, FrameKind::Body, 1, b"ab"),
                '.' => write_frame(&mut out, FrameKind::Heartbeat, 0, b""),
                _ => out.extend(frame(request::close())),
            }
        }
        assert_eq!(
            first_event(&out),
            Err(Termination::ProtocolViolation(message.into()))
        );
    }
}

#[test]
fn smaller_frame_max_is_negotiated() {
    for (offered, agreed) in [(0, FRAME_MAX), (4096, 4096), (1 << 20, FRAME_MAX)] {
        let mut handshake = Handshake::new(Login::guest());
        assert_eq!(handshake.negotiate(ReplyMethod::Tune(offered)), agreed);
        let (tune_ok, _) = std::iter::from_fn(|| handshake.step()).nth(2).unwrap();
        assert_eq!(tune_ok[13..17], agreed.to_be_bytes());
    }
}

#[test]
fn call_fails_on_wrong_reply_close_or_timeout() {
    let script = [
        frame(ConnectionStart::default()),
        frame(ConnectionTune::default()),
        frame(Method::ConnectionOpenOk),
        frame(Method::ChannelOpenOk),
        frame(request::ack(1, false)),
        frame(Method::BasicQosOk),
        frame(Method::QueueBindOk),
        frame(ChannelClose {
            reply_code: 404,
            reply_text: "gone".into(),
            ..ChannelClose::default()
        }),
    ];
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let broker = std::thread::spawn(move || {
        let (mut socket, _) = listener.accept().unwrap();
        socket.write_all(&script.concat()).unwrap();
        socket
    });
    let mut client = Connection::open(address, Login::guest(), Duration::from_secs(2)).unwrap();
    let _open = broker.join().unwrap();
    client.call(request::prefetch(1)).unwrap();
    for expected in [
        "instead of basic.qos-ok",
        "the broker closed the channel: 404 gone",
        "timed out after 2s waiting for basic.qos-ok",
    ] {
        let error = client.call(request::prefetch(1)).unwrap_err().to_string();
        assert!(error.ends_with(expected), "{error}");
    }
}
