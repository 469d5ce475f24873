//! Totals per virtual host. Each node sums its own queues and connections, so the size of a
//! response depends on the number of virtual hosts and not on the number of queues.

use crate::admin::Admin;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use warren_node_core::cluster::rpc::{AdminRequest, NodeResponses};
use warren_node_core::stats::meter::{CountAndRate, MessageStats, add_stats};

/// Sums over the queues and open connections of a virtual host.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct VhostTotals {
    /// Messages ready for delivery.
    pub ready: u64,
    /// Messages delivered but not yet acknowledged.
    pub unacked: u64,
    /// Message statistics of the virtual host's queues, and the outcomes of its clients' publishes.
    pub stats: MessageStats,
    /// Bytes received on open connections.
    pub received: CountAndRate,
    /// Bytes sent on open connections.
    pub sent: CountAndRate,
}

impl VhostTotals {
    fn add(&mut self, more: &Self) {
        self.ready += more.ready;
        self.unacked += more.unacked;
        add_stats(&mut self.stats, &more.stats);
        add(&mut self.received, more.received);
        add(&mut self.sent, more.sent);
    }
}

fn add(to: &mut CountAndRate, more: CountAndRate) {
    to.total += more.total;
    to.rate += more.rate;
}

type Totals = BTreeMap<String, VhostTotals>;

impl Admin {
    /// Returns the totals per virtual host, summed over the nodes that respond within `timeout`,
    /// and which nodes responded. A virtual host without messages or connections may be omitted.
    pub async fn vhost_totals(
        &self,
        timeout: Duration,
    ) -> (BTreeMap<String, VhostTotals>, NodeResponses<()>) {
        let until = Instant::now() + timeout;
        let collected: NodeResponses<Totals> = self
            .cluster
            .request_all(|node| async move {
                self.cluster
                    .admin_request(node, &AdminRequest::Vhosts, until)
                    .await
            })
            .await;
        let mut sums = Totals::new();
        for (vhost, totals) in collected.responses.iter().flat_map(|(_, all)| all) {
            sums.entry(vhost.clone()).or_default().add(totals);
        }
        let responders = NodeResponses {
            responses: collected
                .responses
                .iter()
                .map(|(id, _)| (*id, ()))
                .collect(),
            unresponsive: collected.unresponsive,
        };
        (sums, responders)
    }

    /// Returns this node's share of the totals per virtual host.
    pub(crate) async fn local_vhost_totals(&self) -> Totals {
        let mut sums = Totals::new();
        for (vhost, queues) in self.local_totals_by_vhost().await {
            let totals = sums.entry(vhost).or_default();
            (totals.ready, totals.unacked) = (queues.ready, queues.unacked);
            totals.stats = queues.stats;
        }
        for (vhost, received, sent) in self.registry.traffic_by_vhost() {
            let totals = sums.entry(vhost).or_default();
            (totals.received, totals.sent) = (received, sent);
        }
        for (vhost, outcomes) in self.local_vhost_outcomes() {
            add_stats(&mut sums.entry(vhost).or_default().stats, &outcomes);
        }
        sums
    }

    /// Returns the confirmed and the unroutable publishes of this node's clients.
    pub(crate) fn local_vhost_outcomes(&self) -> BTreeMap<String, MessageStats> {
        let table = self.cluster.metadata().table().read();
        self.counters
            .vhost_outcomes
            .stats(|vhost| table.vhost_exists(vhost))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn totals_of_nodes_add_up() {
        let rated = |total, rate| CountAndRate { total, rate };
        let one = VhostTotals {
            ready: 1,
            unacked: 2,
            stats: MessageStats::from([("publish".to_owned(), rated(3, 0.5))]),
            received: rated(10, 1.0),
            sent: rated(20, 2.0),
        };
        let mut sum = VhostTotals::default();
        sum.add(&one);
        sum.add(&one);
        assert_eq!((sum.ready, sum.unacked), (2, 4));
        assert_eq!(sum.stats["publish"], rated(6, 1.0));
        assert_eq!((sum.received, sum.sent), (rated(20, 2.0), rated(40, 4.0)));
    }
}
