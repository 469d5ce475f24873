//! [`QueueHosts`]: the nodes on which a locator may place a new in-memory queue.
//!
//! The routing table shows a node as up until the end of its shutdown, and for seconds after it has
//! failed or restarted. A queue that is placed there meanwhile is deleted right after its declare-ok.
//! The peer links and the peers' reports show all of that sooner.

use parking_lot::RwLock;
use std::collections::BTreeMap;
use warren_model::{Incarnation, NodeId};

/// The linked peers, and whether each accepts new queues.
#[derive(Debug, Default)]
pub struct QueueHosts(RwLock<BTreeMap<NodeId, Host>>);

#[derive(Debug)]
struct Host {
    /// The peer's incarnation when the link came up.
    incarnation: Incarnation,
    accepts_queues: bool,
}

impl QueueHosts {
    /// Records a new link. The peer may be stopping, so it gets no queues before its first report.
    pub fn link_up(&self, peer: NodeId, incarnation: Incarnation) {
        let host = Host {
            incarnation,
            accepts_queues: false,
        };
        self.0.write().insert(peer, host);
    }

    pub fn link_down(&self, peer: NodeId) {
        self.0.write().remove(&peer);
    }

    pub(crate) fn record_report(&self, peer: NodeId, accepts_queues: bool) {
        if let Some(host) = self.0.write().get_mut(&peer) {
            host.accepts_queues = accepts_queues;
        }
    }

    /// Returns whether this incarnation of a peer may get a new queue.
    pub(super) fn accepts_queues(&self, peer: NodeId, incarnation: Incarnation) -> bool {
        let hosts = self.0.read();
        // A link to a later incarnation means that the peer has restarted. A link to an earlier one
        // means that it has rejoined without a restart.
        hosts
            .get(&peer)
            .is_some_and(|host| host.accepts_queues && host.incarnation <= incarnation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(1);

    #[test]
    fn relinked_peer_gets_queues_only_after_its_report() {
        let hosts = QueueHosts::default();
        let accepts = || hosts.accepts_queues(PEER, Incarnation(1));
        hosts.link_up(PEER, Incarnation(1));
        hosts.record_report(PEER, true);
        assert!(accepts());
        hosts.link_down(PEER);
        assert!(!accepts());
        hosts.link_up(PEER, Incarnation(1));
        assert!(!accepts());
        hosts.record_report(PEER, true);
        assert!(accepts());
    }

    #[test]
    fn previous_incarnation_of_restarted_peer_gets_no_queues() {
        let hosts = QueueHosts::default();
        hosts.link_up(PEER, Incarnation(2));
        hosts.record_report(PEER, true);
        let accepts = |number| hosts.accepts_queues(PEER, Incarnation(number));
        assert_eq!([1, 2, 3].map(accepts), [false, true, true]);
    }
}
