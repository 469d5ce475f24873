//! A minimal AMQP client for tests, connected to an in-process node through an in-memory pipe.

use bytes::BytesMut;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use warren_amqp091::{Method, ShortStr};
use warren_amqp091_client::{Closed, Decoder, Event, Handshake, Limit, Login, Termination};
use warren_node::{ConnectionOrigin, Node};

const TIMEOUT: Duration = Duration::from_secs(20);

pub struct AmqpClient {
    stream: DuplexStream,
    incoming: BytesMut,
    decoder: Decoder,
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
            incoming: BytesMut::new(),
            decoder: Decoder::strict(),
        };
        let mut handshake = Handshake::new(Login {
            user: user.as_bytes(),
            password: password.as_bytes(),
            properties: &[("connection_name", "n")],
            capabilities: &[],
            frame_max: Limit::Exactly(4096),
            ..Login::guest()
        });
        while let Some((bytes, reply)) = handshake.step() {
            amqp.write(&bytes).await;
            if let Some(name) = reply {
                match amqp.next_event(name).await {
                    Ok(Event::Reply(reply)) => handshake.handle_reply(&reply.payload).unwrap(),
                    other => panic!("{other:?} instead of {name}"),
                }
            }
        }
        amqp
    }

    /// Sends a method on channel 1 and asserts that the next method is `reply`.
    pub async fn call<'a>(&mut self, method: impl Into<Method<'a>>, reply: &str) {
        self.send(1, method).await;
        let event = self.next_event(reply).await;
        assert_eq!(method_name(&event), reply, "{event:?}");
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

    /// Waits for the method `name` on any channel, discarding earlier ones, and returns its
    /// `Debug` output.
    pub async fn wait_for(&mut self, name: &str) -> String {
        loop {
            let event = self.next_event(name).await;
            if method_name(&event) == name {
                return format!("{event:?}");
            }
        }
    }

    async fn next_event(&mut self, awaited: &str) -> Result<Event, Closed> {
        loop {
            match self.decoder.next_event(&mut self.incoming, 0) {
                Ok(Some(event)) => return Ok(event),
                Ok(None) => {}
                Err(Termination::Closed(closed)) => return Err(closed),
                Err(Termination::ProtocolViolation(violation)) => panic!("{violation}"),
            }
            let read = self.stream.read_buf(&mut self.incoming);
            let read = tokio::time::timeout(TIMEOUT, read).await;
            assert_ne!(read.expect(awaited).unwrap(), 0, "closed before {awaited}");
        }
    }
}

fn method_name(event: &Result<Event, Closed>) -> &'static str {
    event.as_ref().map_or_else(Closed::name, Event::name)
}

pub fn short(text: &str) -> ShortStr<'_> {
    ShortStr::new(text.as_bytes()).unwrap()
}
