//! [`Roster`]: which nodes should run, and what their configuration files say. Faults and the
//! random operator change it, and a node reads its entry when it starts.

use crate::options::{Options, node_name};
use warren_model::FeatureLevel;
use warren_node::RingConfig;
use warren_transport::PeerAddress;

/// The UDP port for peer links, until a node changes its address.
const PEER_PORT: u16 = 25_672;

/// The settings of all hosts.
pub(crate) struct Roster {
    pub(crate) nodes: Vec<NodeSettings>,
}

/// The settings of one host.
#[derive(Clone)]
pub(crate) struct NodeSettings {
    /// Whether the node is, or is about to become, a member. Other nodes are not started.
    pub(crate) is_member: bool,
    /// A simulated host has one IP address, so a node changes its address by changing this port.
    pub(crate) peer_port: u16,
    pub(crate) peers: Vec<PeerAddress>,
    pub(crate) ring: RingConfig,
    /// The highest feature level that the node's release supports.
    pub(crate) level: FeatureLevel,
}

impl Roster {
    pub(crate) fn new(options: &Options) -> Self {
        let settings = |node: usize| NodeSettings {
            is_member: node < options.nodes,
            peer_port: PEER_PORT,
            peers: (0..options.nodes)
                .map(|peer| peer_address(peer, PEER_PORT))
                .collect(),
            ring: options.machines[node].ring.clone(),
            // A node that joins always runs the newest release.
            level: match node < options.nodes {
                true => options.level,
                false => FeatureLevel::NEWEST,
            },
        };
        Self {
            nodes: (0..options.hosts()).map(settings).collect(),
        }
    }

    pub(crate) fn members(&self) -> Vec<usize> {
        let all = 0..self.nodes.len();
        all.filter(|node| self.nodes[*node].is_member).collect()
    }

    pub(crate) fn address(&self, node: usize) -> PeerAddress {
        peer_address(node, self.nodes[node].peer_port)
    }

    /// Configures a node to join the current members, on the newest release.
    pub(crate) fn prepare_join(&mut self, node: usize) {
        self.nodes[node].is_member = true;
        self.nodes[node].level = FeatureLevel::NEWEST;
        self.nodes[node].peers = self
            .members()
            .into_iter()
            .map(|member| self.address(member))
            .collect();
    }

    /// Gives a node a new address. As in the manual, only its own configuration changes.
    pub(crate) fn change_address(&mut self, node: usize) {
        // Shard threads use ephemeral ports, so the next port is free.
        self.nodes[node].peer_port += 1;
        let own = self.address(node);
        let listed = self.nodes[node]
            .peers
            .iter_mut()
            .find(|peer| peer.name == own.name);
        if let Some(listed) = listed {
            *listed = own;
        }
    }

    /// Returns the nodes in the zone of `node`, as a bit mask. A node without a zone is alone.
    pub(crate) fn zone_of(&self, node: usize) -> u64 {
        let zone = |node: usize| &self.nodes[node].ring.profile.zone;
        let shares_zone = |other: &usize| zone(node).is_some() && zone(*other) == zone(node);
        let others = (0..self.nodes.len()).filter(shares_zone);
        others.fold(1 << node, |mask, other| mask | 1 << other)
    }
}

/// Returns the name of a zone.
pub(crate) fn zone_name(zone: usize) -> String {
    format!("z{zone}")
}

fn peer_address(node: usize, port: u16) -> PeerAddress {
    PeerAddress {
        name: node_name(node),
        address: format!("{}:{port}", node_name(node)),
    }
}
