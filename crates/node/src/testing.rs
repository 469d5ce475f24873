//! Test support: an in-process single-node cluster and a minimal AMQP client.

use crate::config::{Config, ProcessFiles, Settings};
use crate::node::Node;
use bytes::{Buf, BytesMut};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    PKCS_ED25519,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::{Instant, timeout};
use warren_model::FeatureLevel;
use warren_protocol::{
    BasicConsume, BasicGet, BasicPublish, CLASS_BASIC, ConnectionOpen, ConnectionStartOk,
    ConnectionTuneOk, FrameKind, Method, PROTOCOL_HEADER, QueueDeclare, RawFrame, ShortStr, Table,
    parse_frame, write_content,
};
use warren_storage::memory::Disk;
use warren_transport::{PeerAddress, SERVER_NAME, Tls, TokioNetwork};

pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(20);

fn tls() -> Tls {
    let key = || KeyPair::generate_for(&PKCS_ED25519).unwrap();
    let mut authority = CertificateParams::default();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(authority, key()).unwrap();
    let names = [SERVER_NAME, "n", "a", "b", "c"].map(str::to_owned);
    let mut parameters = CertificateParams::new(names).unwrap();
    parameters.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    let own = key();
    let certificate = parameters.signed_by(&own, &authority).unwrap().pem();
    let own = own.serialize_pem();
    Tls::from_pem(
        certificate.as_bytes(),
        own.as_bytes(),
        authority.pem().as_bytes(),
    )
    .unwrap()
}

/// Starts a single-node cluster and waits until the node leads its shard and has the user `guest`.
pub(crate) async fn start() -> Arc<Node> {
    start_at_level(FeatureLevel::NEWEST).await
}

/// Returns the configuration of a single node. Its certificate is also valid for the names `a`, `b`
/// and `c`.
pub(crate) fn config(max_level: FeatureLevel) -> Config {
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
        max_feature_level: max_level,
        first_user: Some(("guest".into(), "guest".into())),
        first_vhost: "/".into(),
    }
}

/// Like [`start`], for a release that supports feature levels up to `max_level`.
pub(crate) async fn start_at_level(max_level: FeatureLevel) -> Arc<Node> {
    let node = Node::start(
        config(max_level),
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
            && table.level() == max_level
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
        };
        amqp.write(&PROTOCOL_HEADER).await;
        amqp.wait_for("connection.start").await;
        let start_ok = ConnectionStartOk {
            client_properties: Table::EMPTY,
            mechanism: "PLAIN".into(),
            response: b"\0guest\0guest",
            locale: "en_US".into(),
        };
        amqp.send(0, start_ok).await;
        amqp.wait_for("connection.tune").await;
        let tune_ok = ConnectionTuneOk {
            channel_max: 1,
            frame_max: 1 << 17,
            heartbeat: 0,
        };
        amqp.send(0, tune_ok).await;
        let open = ConnectionOpen {
            virtual_host: "/".into(),
        };
        amqp.send(0, open).await;
        amqp.wait_for("connection.open-ok").await;
        amqp.send(1, Method::ChannelOpen).await;
        amqp.wait_for("channel.open-ok").await;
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
        let declare = QueueDeclare {
            queue: ShortStr::truncated(queue),
            durable: true,
            ..QueueDeclare::default()
        };
        self.send(1, declare).await;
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
            write_content(&mut bytes, 1, 1 << 17, CLASS_BASIC, &[0, 0], &body);
            self.write(&bytes).await;
        }
    }

    pub(crate) async fn consume(&mut self, queue: &str) {
        let consume = BasicConsume {
            queue: ShortStr::truncated(queue),
            ..BasicConsume::default()
        };
        self.send(1, consume).await;
    }

    /// Reads frames until the method `name` arrives.
    pub(crate) async fn wait_for(&mut self, name: &str) {
        while self.next_method().await != name {}
    }

    pub(crate) async fn next_method(&mut self) -> &'static str {
        loop {
            let found = self.frame(method_name).await;
            if let Some(name) = found.expect("connection closed unexpectedly") {
                return name;
            }
        }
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

    /// Reads the next frame and decodes it with `read`. Returns `None` if the node closed the
    /// connection.
    pub(crate) async fn frame<T>(&mut self, read: impl Fn(&RawFrame<'_>) -> T) -> Option<T> {
        loop {
            if let Some(frame) = parse_frame(&self.incoming, 0).unwrap() {
                let (length, found) = (frame.wire_len(), read(&frame));
                self.incoming.advance(length);
                return Some(found);
            }
            let more = timeout(TEST_TIMEOUT, self.stream.read_buf(&mut self.incoming)).await;
            if more.expect("timed out reading from the node").unwrap() == 0 {
                return None;
            }
        }
    }

    /// Returns the numbers of the next `count` delivered messages.
    pub(crate) async fn delivered(&mut self, count: usize) -> Vec<u32> {
        let number = |frame: &RawFrame<'_>| {
            let first = frame.payload.first_chunk().copied();
            first.filter(|_| frame.kind == FrameKind::Body)
        };
        let mut numbers = Vec::new();
        while numbers.len() < count {
            let found = self
                .frame(number)
                .await
                .expect("connection closed unexpectedly");
            numbers.extend(found.map(u32::from_be_bytes));
        }
        numbers
    }
}

pub(crate) fn method_name(frame: &RawFrame<'_>) -> Option<&'static str> {
    let method = (frame.kind == FrameKind::Method).then(|| Method::decode(frame.payload).unwrap());
    method.map(|method| method.name())
}
