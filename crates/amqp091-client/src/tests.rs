//! Tests of the blocking connection against scripted broker frames.

use std::io::Write as _;
use std::net::TcpListener;
use std::time::Duration;

use warren_amqp091::{ChannelClose, ConnectionStart, ConnectionTune, Method};

use crate::request::frame;
use crate::*;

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
