//! A minimal AMQP client for tests, connected to an in-process node through an in-memory pipe.

use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use warren_node::{ConnectionOrigin, Node};
use warren_protocol::{
    ConnectionOpen, ConnectionStartOk, ConnectionTuneOk, FrameKind, Method, PROTOCOL_HEADER,
    ShortStr, Table, parse_frame,
};

const TIMEOUT: Duration = Duration::from_secs(20);

pub struct AmqpClient {
    stream: DuplexStream,
    incoming: Vec<u8>,
}

impl AmqpClient {
    /// Logs in as guest on the virtual host `/` and opens channel 1.
    pub async fn open(node: &Arc<Node>) -> Self {
        Self::open_from(node, "127.0.0.1:5").await
    }

    /// Like `open`, with the given peer address.
    pub async fn open_from(node: &Arc<Node>, peer: &str) -> Self {
        Self::open_as(node, peer, ["guest", "guest"]).await
    }

    /// Like `open_from`, with the given user name and password.
    pub async fn open_as(node: &Arc<Node>, peer: &str, [user, password]: [&str; 2]) -> Self {
        let (stream, server_end) = tokio::io::duplex(1 << 16);
        let origin = ConnectionOrigin {
            peer: peer.parse().unwrap(),
            local: Some("127.0.0.1:5672".parse().unwrap()),
            tls: None,
        };
        tokio::spawn(node.clone().serve_from(server_end, origin));
        let mut amqp = Self {
            stream,
            incoming: Vec::new(),
        };
        amqp.stream.write_all(&PROTOCOL_HEADER).await.unwrap();
        amqp.expect("connection.start").await;
        let response = format!("\0{user}\0{password}");
        let start_ok = ConnectionStartOk {
            client_properties: Table::parse(b"\x0fconnection_nameS\0\0\0\x01n").unwrap(),
            mechanism: "PLAIN".into(),
            response: response.as_bytes(),
            locale: "en_US".into(),
        };
        amqp.send(0, start_ok).await;
        amqp.expect("connection.tune").await;
        let tune_ok = ConnectionTuneOk {
            channel_max: 1,
            frame_max: 4096,
            heartbeat: 0,
        };
        amqp.send(0, tune_ok).await;
        let open = ConnectionOpen {
            virtual_host: "/".into(),
        };
        amqp.send(0, open).await;
        amqp.expect("connection.open-ok").await;
        amqp.call(Method::ChannelOpen, "channel.open-ok").await;
        amqp
    }

    /// Sends a method on channel 1 and asserts that the next frame is `reply`.
    pub async fn call<'a>(&mut self, method: impl Into<Method<'a>>, reply: &str) {
        self.send(1, method).await;
        self.expect(reply).await;
    }

    pub async fn send<'a>(&mut self, channel: u16, method: impl Into<Method<'a>>) {
        let mut bytes = Vec::new();
        method.into().write(channel, &mut bytes);
        self.stream.write_all(&bytes).await.unwrap();
    }

    /// Sends frames that are already encoded.
    pub async fn write(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).await.unwrap();
    }

    /// Waits for the method `name` on any channel, discarding earlier frames, and returns its
    /// `Debug` output.
    pub async fn wait_for(&mut self, name: &str) -> String {
        loop {
            if let Some(frame) = parse_frame(&self.incoming, 0).unwrap() {
                let method = (frame.kind == FrameKind::Method)
                    .then(|| Method::decode(frame.payload).unwrap());
                let found = method
                    .filter(|m| m.name() == name)
                    .map(|m| format!("{m:?}"));
                let length = frame.wire_len();
                self.incoming.drain(..length);
                match found {
                    Some(found) => return found,
                    None => continue,
                }
            }
            let read = self.stream.read_buf(&mut self.incoming);
            let read = tokio::time::timeout(TIMEOUT, read).await;
            assert_ne!(read.expect(name).unwrap(), 0, "closed before {name}");
        }
    }

    async fn expect(&mut self, name: &str) {
        loop {
            if let Some(frame) = parse_frame(&self.incoming, 0).unwrap() {
                assert_eq!(frame.kind, FrameKind::Method);
                let method = Method::decode(frame.payload).unwrap();
                assert_eq!(method.name(), name, "{method:?}");
                let length = frame.wire_len();
                self.incoming.drain(..length);
                return;
            }
            let read = self.stream.read_buf(&mut self.incoming);
            let read = tokio::time::timeout(TIMEOUT, read).await;
            assert_ne!(read.expect(name).unwrap(), 0, "closed before {name}");
        }
    }
}

pub fn short(text: &str) -> ShortStr<'_> {
    ShortStr::new(text.as_bytes()).unwrap()
}
