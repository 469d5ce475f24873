//! Three nodes in one process, linked by the real transport on loopback. The loopback test and the
//! examples of the `warren` crate share this set-up.
#![allow(dead_code)]

use std::net::UdpSocket;
use std::sync::Arc;
use std::time::Duration;

use warren_certificates::EphemeralCa;
use warren_consensus::{Config, DataGenerations, Metadata, MetadataHooks, Shards};
use warren_model::command::{DeclareQueue, QueueLocation};
use warren_model::{Command, FeatureLevel, Incarnation, NodeId, SessionId, ShardId};
use warren_storage::Storage;
use warren_transport::{
    AdmitError, Frame, Handler, Hello, PeerAddress, PeerConnectionId, ReplyTo, Tls, TokioNetwork,
    TrafficClass, Transport,
};

pub const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const INCARNATION: Incarnation = Incarnation(1);
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The addresses and the CA of the [`NODES`].
pub struct Loopback {
    ca: EphemeralCa,
    seeds: Vec<PeerAddress>,
}

pub struct MetadataNode {
    pub metadata: Metadata,
    pub transport: Transport,
}

impl Loopback {
    pub fn new() -> Self {
        // The sockets are open at the same time, so their ports differ.
        let sockets = NODES.map(|_| UdpSocket::bind("127.0.0.1:0").unwrap());
        let seed = |(name, socket): (&str, &UdpSocket)| PeerAddress {
            name: name.into(),
            address: socket.local_addr().unwrap().to_string(),
        };
        Self {
            ca: EphemeralCa::new().unwrap(),
            seeds: ["a", "b", "c"]
                .into_iter()
                .zip(&sockets)
                .map(seed)
                .collect(),
        }
    }

    /// Starts the metadata group on all nodes, and waits until they may route.
    pub async fn start_metadata(
        &self,
        storage: impl Fn(NodeId) -> Arc<dyn Storage>,
    ) -> Vec<MetadataNode> {
        let mut nodes = Vec::new();
        for id in NODES {
            let own = self.seed(id);
            let mut config = Config::new(id, INCARNATION, &own.name, &own.address, id.0);
            config.seeds = self.seeds.clone();
            let opened =
                Metadata::open(config, DataGenerations::new(storage(id)), Arc::new(NoHooks));
            let metadata = opened.await.unwrap();
            let transport = self
                .start_transport(id, MetadataHandler(metadata.clone()))
                .await;
            metadata.start(transport.clone());
            nodes.push(MetadataNode {
                metadata,
                transport,
            });
        }
        for MetadataNode { metadata, .. } in &nodes {
            assert!(
                metadata.wait_routable(START_TIMEOUT).await,
                "{:?}",
                metadata.status()
            );
        }
        nodes
    }

    /// Connects the shard groups of one node to the others.
    pub async fn start_shards(&self, id: NodeId, shards: &Shards) {
        shards.start(
            self.start_transport(id, ShardsHandler(shards.clone()))
                .await,
        );
    }

    async fn start_transport(&self, id: NodeId, handler: impl Handler) -> Transport {
        let PeerAddress { name, address } = self.seed(id).clone();
        let issued = self.ca.issue_node(&[&name]).unwrap();
        let (bind, tls) = (
            address.parse().unwrap(),
            issued.load(Tls::from_pem).unwrap(),
        );
        let hello = Hello {
            cluster: None,
            node: id,
            name,
            incarnation: INCARNATION,
            address,
            version: 1,
            level: FeatureLevel::NEWEST,
        };
        let config = warren_transport::Config::new(bind, hello, tls, self.seeds.clone());
        let network = Arc::new(TokioNetwork::default());
        Transport::start(config, network, Arc::new(handler))
            .await
            .unwrap()
    }

    fn seed(&self, id: NodeId) -> &PeerAddress {
        &self.seeds[id.0 as usize - 1]
    }
}

pub fn declare(name: &str) -> Command {
    Command::DeclareQueue(DeclareQueue {
        vhost: "/".into(),
        name: name.into(),
        durable: true,
        exclusive: false,
        auto_delete: false,
        server_named: false,
        arguments: Vec::new(),
        session: SessionId::default(),
        location: QueueLocation::Shard(ShardId(0)),
    })
}

struct NoHooks;

impl MetadataHooks for NoHooks {
    fn applied(&self, _: u64, _: &[warren_routing::TableEvent]) {}
}

struct MetadataHandler(Metadata);

impl Handler for MetadataHandler {
    fn admit(&self, peer: &Hello) -> Result<(), AdmitError> {
        Ok(self.0.admit(peer)?)
    }

    fn link_up(&self, peer: &Hello, _: PeerConnectionId) {
        self.0.on_link_up(peer);
    }

    fn link_down(&self, peer: &Hello, _: PeerConnectionId) {
        self.0.on_link_down(peer);
    }

    fn message(&self, from: NodeId, class: TrafficClass, frame: Frame) {
        self.0.on_message(from, class, frame);
    }

    fn request(&self, from: NodeId, class: TrafficClass, frame: Frame, reply: ReplyTo) {
        self.0.on_request(from, class, frame, reply);
    }
}

struct ShardsHandler(Shards);

impl Handler for ShardsHandler {
    fn admit(&self, _: &Hello) -> Result<(), AdmitError> {
        Ok(())
    }

    fn link_up(&self, peer: &Hello, _: PeerConnectionId) {
        self.0.on_link_up(peer.node);
    }

    fn link_down(&self, _: &Hello, _: PeerConnectionId) {}

    fn message(&self, from: NodeId, class: TrafficClass, frame: Frame) {
        self.0.on_message(from, class, frame);
    }

    fn request(&self, from: NodeId, class: TrafficClass, frame: Frame, reply: ReplyTo) {
        self.0.on_request(from, class, frame, reply);
    }
}
