//! Communication within the cluster.
//!
//! [`Cluster`] knows the routing table, the peer links and the leader of each queue
//! ([`directory`]), and sends node-level messages and requests ([`rpc`]). [`messaging`] carries the
//! traffic between sessions and queue workers. The messages are defined in [`wire`], [`batch_group`]
//! and [`inbox`]. [`clock`] keeps the time on which the nodes agree.

pub mod batch_group;
pub(crate) mod broadcast;
pub mod clock;
pub mod directory;
mod grace_period;
pub(crate) mod held_publishes;
pub mod inbox;
pub mod messaging;
mod packet_loss;
pub(crate) mod pending_changes;
pub mod quorum;
pub(crate) mod retained;
pub mod round_trips;
pub mod rpc;
pub(crate) mod shard_watches;
mod standing;
mod stopping_peers;
pub mod wire;

use crate::config::Settings;
use crate::events::Events;
use crate::local::LocalNode;
use clock::ClusterClock;
use directory::assignment::AssignmentCache;
use directory::leaders::ShardLeaders;
use directory::queue_hosts::QueueHosts;
use futures::future::BoxFuture;
use held_publishes::HeldPublishes;
use parking_lot::RwLock;
use standing::Standing;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use stopping_peers::StoppingPeers;
use warren_amqp091_session::ServerIdentity;
use warren_consensus::{BodyCache, Metadata};
use warren_model::global_parameter::CLUSTER_NAME;
use warren_model::{FeatureLevel, Incarnation, NodeId};
use warren_transport::{PeerConnectionInfo, Timing, TrafficClass, Transport};
use wire::{NodeMessage, encode_to_node};

/// Version of the peer protocol.
pub const LINK_VERSION: u32 = 2;
/// The RabbitMQ version whose behaviour clients can rely on.
pub const COMPATIBLE_VERSION: &str = "4.3.0";
/// The name of a cluster that was never given one.
pub const DEFAULT_CLUSTER_NAME: &str = "warren";

/// Receives what this node addresses to itself, as the transport's handler does for peers.
pub trait Loopback: Send + Sync {
    fn node_message(&self, message: NodeMessage);

    /// Returns the encoded response, if the request has one.
    fn admin_request(&self, request: serde_json::Value) -> BoxFuture<'_, Option<Vec<u8>>>;
}

/// This node's view of the cluster, and its links to the other nodes.
pub struct Cluster {
    pub local: LocalNode,
    pub clock: ClusterClock,
    pub events: Events,
    /// Set during startup, before any worker or session exists.
    pub metadata: OnceLock<Metadata>,
    /// Set during startup, after the workers have started.
    pub transport: OnceLock<Transport>,
    /// Peers that currently have a link to this node.
    pub linked_peers: RwLock<BTreeSet<NodeId>>,
    pub stopping_peers: StoppingPeers,
    pub queue_hosts: QueueHosts,
    pub assignment: OnceLock<AssignmentCache>,
    /// Why the links are too slow for this node's timers, if they are.
    pub(crate) network_failure: RwLock<Option<String>>,
    /// The peers to which this node keeps losing packets, with the loss in percent.
    pub(crate) packet_loss: RwLock<BTreeMap<NodeId, u64>>,
    /// The recent messages that several shards receive.
    pub bodies: Arc<BodyCache>,
    pub standing: Standing,
    pub held_publishes: HeldPublishes,
    timing: Timing,
    leaders: ShardLeaders,
    loopback: Box<dyn Loopback>,
}

impl Cluster {
    pub fn new(local: LocalNode, bodies: Arc<BodyCache>, loopback: Box<dyn Loopback>) -> Self {
        let config = &local.config;
        Self {
            clock: ClusterClock::new(config.settings.wall_clock_ms),
            timing: Timing::new(config.settings.round_trip_max),
            local,
            events: Events::new(),
            metadata: OnceLock::new(),
            transport: OnceLock::new(),
            linked_peers: RwLock::default(),
            stopping_peers: StoppingPeers::default(),
            queue_hosts: QueueHosts::default(),
            assignment: OnceLock::new(),
            network_failure: RwLock::default(),
            packet_loss: RwLock::default(),
            bodies,
            standing: Standing::default(),
            held_publishes: HeldPublishes::default(),
            leaders: ShardLeaders::default(),
            loopback,
        }
    }

    pub fn id(&self) -> NodeId {
        self.local.id
    }

    pub fn incarnation(&self) -> Incarnation {
        self.local.incarnation()
    }

    pub fn settings(&self) -> &Settings {
        &self.local.config.settings
    }

    pub fn timing(&self) -> &Timing {
        &self.timing
    }

    /// Returns the metadata group, which holds the routing table.
    pub fn metadata(&self) -> &Metadata {
        match self.metadata.get() {
            Some(metadata) => metadata,
            None => unreachable!("metadata group accessed before it was opened"),
        }
    }

    pub fn transport(&self) -> Option<&Transport> {
        self.transport.get()
    }

    /// Returns the established links, sorted by node id.
    pub fn links(&self) -> Vec<PeerConnectionInfo> {
        self.transport().map_or_else(Vec::new, Transport::links)
    }

    pub fn leaders(&self) -> &ShardLeaders {
        &self.leaders
    }

    /// Returns the peers that currently have a link to this node.
    pub fn linked_peers(&self) -> Vec<NodeId> {
        self.linked_peers.read().iter().copied().collect()
    }

    /// Returns the cluster name: the global parameter `cluster_name`, as in RabbitMQ, or the
    /// configured name if that parameter is not set to a string.
    pub fn cluster_name(&self) -> String {
        let parameter = {
            let table = self.metadata().table().read();
            let json = table.global_parameter(CLUSTER_NAME);
            json.and_then(|json| serde_json::from_str(json).ok())
        };
        parameter.unwrap_or_else(|| self.local.config.cluster_name.clone())
    }

    /// Returns the identity that this node announces. Federation links of any broker detect loops
    /// by the announced name, so the default name is made unique.
    pub fn identity(&self) -> ServerIdentity {
        let cluster = self.metadata().table().read().cluster();
        // Unlike the whole id, the lineage survives a forced recovery.
        let id = cluster.map(|(id, _)| format!("{:016x}", warren_transport::lineage(id)));
        let cluster_name = match (self.cluster_name(), &id) {
            (name, Some(id)) if name == DEFAULT_CLUSTER_NAME => format!("{name}-{id}"),
            (name, _) => name,
        };
        ServerIdentity {
            compatible_version: COMPATIBLE_VERSION.into(),
            version: env!("CARGO_PKG_VERSION").into(),
            cluster_name,
            cluster_id: id.unwrap_or_default(),
            node_name: self.local.config.name.clone(),
        }
    }

    pub fn level(&self) -> FeatureLevel {
        self.metadata().table().level()
    }

    pub fn send_to_node(&self, to: NodeId, message: NodeMessage) {
        if to == self.id() {
            return self.loopback.node_message(message);
        }
        match encode_to_node(&message) {
            Ok(frame) => {
                if let Some(transport) = self.transport.get() {
                    // If the link is down, any relevant state is resent when it comes back up.
                    let _ = transport.send(to, TrafficClass::Publish, frame);
                }
            }
            Err(error) => tracing::error!(%error, "failed to encode a message to a peer"),
        }
    }

    /// Sends a message to every linked peer.
    pub(crate) fn send_to_linked(&self, message: &NodeMessage) {
        for peer in self.linked_peers() {
            self.send_to_node(peer, message.clone());
        }
    }
}
