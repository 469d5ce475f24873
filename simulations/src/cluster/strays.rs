//! Node processes that the operator starts by mistake, and volumes that it attaches.
//!
//! A stray runs on the operator's own host. It has no clients, and the oracle does not observe it.

use super::network::HostNetwork;
use super::{Cluster, new_disk};
use crate::options::node_name;
use crate::run::CLIENTS;
use std::sync::Arc;
use warren_node::{Config, Node, NodeError, Runtimes};
use warren_storage::memory::Disk;
use warren_transport::PeerAddress;

/// The peer port of the stray that has the first node's name.
const FIRST_PORT: u16 = 26_000;

/// A running process that must not become a member of the cluster.
pub(crate) struct Stray {
    pub(crate) node: Arc<Node>,
    network: HostNetwork,
}

impl Stray {
    /// Returns the address of the stray that has the name of `node`.
    pub(crate) fn address(node: usize) -> PeerAddress {
        PeerAddress {
            name: node_name(node),
            address: format!("{CLIENTS}:{}", port(node)),
        }
    }

    pub(crate) async fn start(config: Config, disk: &Disk) -> Result<Self, NodeError> {
        let (storage, network) = (Arc::new(disk.open()), HostNetwork::default());
        let node = Node::start(
            config,
            storage,
            Arc::new(network.clone()),
            Runtimes::current(1),
        )
        .await?;
        Ok(Self { node, network })
    }

    pub(crate) async fn stop(self) {
        self.node.shutdown().await;
        self.network.close_all();
    }
}

impl Cluster {
    /// Returns the configuration of `node`, with the name, certificate and address of the stray `name`.
    pub(crate) fn stray_config(&self, node: usize, name: usize, seed: u64) -> Config {
        let (mut config, own) = (self.config(node, seed), Stray::address(name));
        config.bind.set_port(port(name));
        config.peers.retain(|peer| peer.name != own.name);
        config.peers.push(own.clone());
        // A copy of a shovel would consume from the real cluster.
        config.settings.links.dialer = None;
        Config {
            name: own.name,
            address: own.address,
            tls: self.inner.certificates.for_node(name),
            rejoins: false,
            ..config
        }
    }

    pub(crate) fn empty_disk(&self) -> Disk {
        new_disk(&self.inner.options)
    }

    /// Gives a stopped node another of its disks, and returns the one that it had.
    pub(crate) fn attach_disk(&self, node: usize, disk: Disk, is_stale: bool) -> Disk {
        self.inner.damage.borrow_mut()[node].rolled_back = is_stale;
        std::mem::replace(&mut self.inner.disks.borrow_mut()[node], disk)
    }
}

fn port(node: usize) -> u16 {
    FIRST_PORT + node as u16
}
