//! Remembers which peers have begun an orderly stop, although they are still linked.

use super::Cluster;
use parking_lot::RwLock;
use std::collections::BTreeMap;
use warren_model::{Incarnation, NodeId};

/// The last incarnation of each peer that has reported its stop. A restart outdates the entry.
#[derive(Default)]
pub struct StoppingPeers(RwLock<BTreeMap<NodeId, Incarnation>>);

impl StoppingPeers {
    pub fn record(&self, peer: NodeId, incarnation: Incarnation) {
        self.0.write().insert(peer, incarnation);
    }
}

impl Cluster {
    /// Whether a majority of `voters` consists of this node and of linked peers that are not stopping.
    pub fn majority_stays(&self, voters: &[NodeId]) -> bool {
        let stays = |node: &&NodeId| {
            let is_linked = self.linked_peers.read().contains(*node);
            **node == self.id() || is_linked && !self.is_peer_stopping(**node)
        };
        voters.iter().filter(stays).count() * 2 > voters.len()
    }

    fn is_peer_stopping(&self, peer: NodeId) -> bool {
        let stopped = self.stopping_peers.0.read().get(&peer).copied();
        stopped.is_some_and(|stopped| {
            let table = self.metadata().table().read();
            table
                .node(peer)
                .is_some_and(|record| record.incarnation <= stopped)
        })
    }
}
