//! Probes the peers of a node that is not running.

use super::identity::Statement;
use std::net::SocketAddr;
use warren_consensus::{DataHistory, StoredGenerations};
use warren_model::{FeatureLevel, Incarnation, NodeId};
use warren_node_core::cluster::LINK_VERSION;
use warren_transport::{
    Hello, Network, PeerAddress, ProbeResult, RoundTripMax, ServiceState, StartError, Tls,
    probe_peers,
};

/// How a stopped node reaches its peers, according to its configuration.
#[derive(Clone, Debug)]
pub struct PeerAccess {
    /// The address of the node's peer socket.
    pub bind: SocketAddr,
    /// The node's certificate and the cluster's CA.
    pub tls: Tls,
    /// The configured nodes. They are probed in addition to the members in the routing table.
    pub peers: Vec<PeerAddress>,
    /// The round-trip time that the timeouts allow for.
    pub round_trip_max: RoundTripMax,
    /// The seed for QUIC's randomness, for simulation.
    pub rng_seed: Option<[u8; 32]>,
}

/// A peer that has responded to a probe.
#[derive(Debug)]
pub struct RunningPeer {
    /// The peer's identity.
    pub hello: Hello,
    /// Whether it serves clients.
    pub is_serving: bool,
    statement: Statement,
}

impl RunningPeer {
    /// Whether the peer would show that the probing node's data was rolled back. Read `stored` after
    /// the probe, because that node may be running after all.
    pub fn is_witness_against(&self, stored: &StoredGenerations) -> bool {
        let history = DataHistory(self.statement.history.clone());
        !stored.own.contains(self.statement.peer_generation)
            && history.contains(stored.known(self.hello.node))
    }
}

impl PeerAccess {
    /// Asks the peers on behalf of the node `name`, whose id may be unknown. Returns those that
    /// respond under their configured names.
    ///
    /// # Errors
    /// Fails if no socket can be bound.
    pub async fn running_peers(
        &self,
        node: Option<NodeId>,
        name: &str,
        network: &dyn Network,
    ) -> Result<Vec<RunningPeer>, StartError> {
        // No node has the id 0.
        let results = self.probe(node.unwrap_or(NodeId(0)), name, network).await?;
        let running =
            self.peers
                .iter()
                .zip(results)
                .filter_map(|(peer, result)| match result {
                    ProbeResult::Reported(hello, state, statement) => (hello.name == peer.name)
                        .then(|| RunningPeer {
                            hello,
                            is_serving: state == ServiceState::Serving,
                            statement: serde_json::from_slice(&statement).unwrap_or_default(),
                        }),
                    ProbeResult::Refused | ProbeResult::Unreachable => None,
                });
        Ok(running.collect())
    }

    pub(super) async fn probe(
        &self,
        node: NodeId,
        name: &str,
        network: &dyn Network,
    ) -> Result<Vec<ProbeResult>, StartError> {
        let hello = Hello {
            cluster: None,
            node,
            name: name.to_owned(),
            incarnation: Incarnation(0),
            address: String::new(),
            version: LINK_VERSION,
            level: FeatureLevel::NEWEST,
        };
        let mut config =
            warren_transport::Config::new(self.bind, hello, self.tls.clone(), self.peers.clone())
                .with_round_trip_max(self.round_trip_max);
        config.rng_seed = self.rng_seed;
        probe_peers(config, network).await
    }
}
