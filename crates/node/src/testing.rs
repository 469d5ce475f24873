//! Test support: an in-process single-node cluster and a minimal AMQP client.

use crate::node::Node;
use bytes::BytesMut;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::{Instant, timeout};
use warren_amqp091::{BasicGet, BasicPublish, CLASS_BASIC, Method, ShortStr, write_content};
use warren_amqp091_client::{
    Closed, Decoder, Event, FRAME_MAX, Handshake, Login, Termination, request,
};
use warren_certificates::EphemeralCa;
use warren_model::FeatureLevel;
use warren_node_core::config::{Config, ProcessFiles, Settings};
use warren_storage::memory::Disk;
use warren_transport::{PeerAddress, Tls, TokioNetwork};

pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(20);

fn tls() -> Tls {
    let issued = EphemeralCa::new()
        .unwrap()
        .issue_node(&["n", "a", "b", "c"]);
    issued.unwrap().load(Tls::from_pem).unwrap()
}

/// Returns the configuration of a single node. Its certificate is also valid for the names `a`, `b`
/// and `c`.
pub(crate) fn config() -> Config {
    let address = "127.0.0.1:1".to_owned();
    Config {
        name: "n".into(),
        cluster_name: "test".into(),
        bind: "127.0.0.1:0".parse().unwrap(),
        address: address.clone(),
        amqp: String::new(),
        http: String::new(),
        listeners: Vec::new(),
        files: ProcessFiles::default(),
        peers: vec![PeerAddress {
            name: "n".into(),
            address,
        }],
        rejoins: false,
        may_be_restored: false,
        shards: 1,
        tls: tls(),
        seed: None,
        settings: Settings::default(),
        log: None,
        max_feature_level: FeatureLevel::NEWEST,
        first_user: Some(crate::FirstUser::default()),
        first_vhost: "/".into(),
        default_vhost_limits: None,
        event_vhost: None,
    }
}

/// Starts a single-node cluster and waits until the node leads its shard and has the user `guest`.
pub(crate) async fn start() -> Arc<Node> {
    start_with(config()).await
}

/// Like [`start`], with another configuration.
pub(crate) async fn start_with(config: Config) -> Arc<Node> {
    let node = Node::start(
        config,
        Arc::new(Disk::new().open()),
        Arc::new(TokioNetwork::default()),
        crate::Runtimes::current(3),
    )
    .await
    .unwrap();
    let is_ready = || {
        let table = node.cluster.metadata().table().read();
        !node.cluster.leaders().led_by(node.cluster.id()).is_empty()
            && table.permission("guest", "/").is_some()
    };
    let until = Instant::now() + TEST_TIMEOUT;
    while !is_ready() {
        assert!(
            Instant::now() < until,
            "timed out waiting for the node to become ready"
        );
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    node
}

/// A minimal AMQP client that uses channel 1.
pub(crate) struct TestClient {
    stream: DuplexStream,
    incoming: BytesMut,
    decoder: Decoder,
}

impl TestClient {
    pub(crate) async fn open(node: &Arc<Node>) -> Self {
        let (stream, server_side) = tokio::io::duplex(1 << 16);
        tokio::spawn(
            node.clone()
                .serve(server_side, "127.0.0.1:5".parse().unwrap()),
        );
        let mut amqp = Self {
            stream,
            incoming: BytesMut::new(),
            decoder: Decoder::strict(),
        };
        let mut handshake = Handshake::new(Login {
            capabilities: &[],
            channel_max: warren_amqp091_client::Limit::Exactly(2),
            ..Login::guest()
        });
        while let Some((bytes, reply)) = handshake.step() {
            amqp.write(&bytes).await;
            if let Some(name) = reply {
                match amqp.next_event().await {
                    Some(Ok(Event::Reply(reply))) => {
                        handshake.handle_reply(&reply.payload).unwrap()
                    }
                    other => panic!("{other:?} instead of {name}"),
                }
            }
        }
        amqp
    }

    pub(crate) async fn write(&mut self, bytes: &[u8]) {
        let written = timeout(TEST_TIMEOUT, self.stream.write_all(bytes)).await;
        written.expect("timed out writing to the node").unwrap();
    }

    pub(crate) async fn send<'a>(&mut self, channel: u16, method: impl Into<Method<'a>>) {
        let mut bytes = Vec::new();
        method.into().write(channel, &mut bytes);
        self.write(&bytes).await;
    }

    pub(crate) async fn declare(&mut self, queue: &str) {
        self.send(1, request::declare_queue(queue, true)).await;
        self.wait_for("queue.declare-ok").await;
    }

    /// Publishes `count` messages of 10 kB. Each body starts with the message's number.
    pub(crate) async fn publish(&mut self, queue: &str, count: u32) {
        let publish = BasicPublish {
            routing_key: ShortStr::truncated(queue),
            ..BasicPublish::default()
        };
        for n in 0..count {
            let (mut bytes, mut body) = (Vec::new(), n.to_be_bytes().to_vec());
            body.resize(10_000, 0);
            Method::from(publish).write(1, &mut bytes);
            write_content(&mut bytes, 1, FRAME_MAX, CLASS_BASIC, &[0, 0], &body);
            self.write(&bytes).await;
        }
    }

    pub(crate) async fn consume(&mut self, queue: &str) {
        self.send(1, request::consume(queue, "", false)).await;
    }

    /// Reads frames until the method `name` arrives.
    pub(crate) async fn wait_for(&mut self, name: &str) {
        while self.next_method().await != name {}
    }

    async fn next_method(&mut self) -> &'static str {
        let event = self.next_event().await;
        let event = event.expect("connection closed unexpectedly");
        event.as_ref().map_or_else(Closed::name, Event::name)
    }

    /// Sends `basic.get` and returns whether the queue had a message.
    pub(crate) async fn get(&mut self, queue: &str) -> bool {
        let get = BasicGet {
            queue: ShortStr::truncated(queue),
            no_ack: true,
        };
        self.send(1, get).await;
        match self.next_method().await {
            "basic.get-ok" => true,
            "basic.get-empty" => false,
            other => panic!("{other}"),
        }
    }

    /// Reads the next method with its content. Returns `None` at the end of the stream.
    pub(crate) async fn next_event(&mut self) -> Option<Result<Event, Closed>> {
        loop {
            match self.decoder.next_event(&mut self.incoming, 0) {
                Ok(Some(event)) => return Some(Ok(event)),
                Ok(None) => {}
                Err(Termination::Closed(closed)) => return Some(Err(closed)),
                Err(Termination::ProtocolViolation(violation)) => panic!("{violation}"),
            }
            let more = timeout(TEST_TIMEOUT, self.stream.read_buf(&mut self.incoming)).await;
            if more.expect("timed out reading from the node").unwrap() == 0 {
                return None;
            }
        }
    }

    /// Returns the numbers of the next `count` delivered messages.
    pub(crate) async fn delivered(&mut self, count: usize) -> Vec<u32> {
        let mut numbers = Vec::new();
        while numbers.len() < count {
            let event = self.next_event().await;
            if let Event::Delivered(delivery) =
                event.expect("connection closed unexpectedly").unwrap()
            {
                let number = delivery.message.body.first_chunk().unwrap();
                numbers.push(u32::from_be_bytes(*number));
            }
        }
        numbers
    }
}
