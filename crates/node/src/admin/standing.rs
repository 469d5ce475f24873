//! Lets a node with a stale routing table ask its peers what it must know to keep its clients: whether it
//! is still up, and whose access has changed.
//!
//! Cost: one request per peer asked, which names each pair of a user and a virtual host in use once.

use super::Admin;
use crate::cluster::rpc::AdminRequest;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use tokio::time::Instant;
use warren_model::{Incarnation, NodeId};

/// More than one peer is asked, because the network to any of them may be what makes the node lag.
const ASKED_PEERS_MAX: usize = 3;
const ACCESS_REASON: &str = "this connection's user, permissions or vhost changed while the node lags behind the cluster; reconnect to another node";

/// The response to [`AdminRequest::Standing`].
#[derive(Serialize, Deserialize, Default)]
#[serde(default)]
pub(super) struct StandingReport {
    is_up: bool,
    /// The access digest of each login in the request.
    digests: Vec<u64>,
}

impl Admin {
    /// Closes the connections whose access differs in the table of one of `peers`, and returns whether
    /// that table lists this node as up. Returns `None` if no peer with a lease responds.
    pub(crate) async fn check_standing(&self, peers: &[NodeId], until: Instant) -> Option<bool> {
        let (cluster, logins) = (&self.cluster, self.registry.logins());
        let request = AdminRequest::Standing {
            node: cluster.id().0,
            incarnation: cluster.incarnation().0,
            logins: logins.clone(),
        };
        let ask = |peer: &NodeId| cluster.admin_request::<StandingReport>(*peer, &request, until);
        let mut responses: FuturesUnordered<_> =
            peers.iter().take(ASKED_PEERS_MAX).map(ask).collect();
        loop {
            if let Some(report) = responses.next().await?
                && report.digests.len() == logins.len()
            {
                self.close_changed_logins(&logins, &report.digests);
                return Some(report.is_up);
            }
        }
    }

    fn close_changed_logins(&self, logins: &[(String, String)], digests: &[u64]) {
        let metadata = self.cluster.metadata();
        // The node has caught up meanwhile, and the response may be older than its table.
        if metadata.may_route() {
            return;
        }
        let table = metadata.table().read();
        let changed: BTreeSet<(&str, &str)> = (logins.iter().zip(digests))
            .filter(|((user, vhost), digest)| table.access_digest(user, vhost) != **digest)
            .map(|((user, vhost), _)| (user.as_str(), vhost.as_str()))
            .collect();
        drop(table);
        self.registry.close_all(ACCESS_REASON, |info| {
            changed.contains(&(info.user.as_str(), info.vhost.as_str()))
        });
    }

    /// Describes a peer's standing, unless this node's table may be stale too.
    pub(super) fn report_standing(
        &self,
        node: NodeId,
        incarnation: Incarnation,
        logins: &[(String, String)],
    ) -> Option<StandingReport> {
        let metadata = self.cluster.metadata();
        let table = metadata.may_route().then(|| metadata.table().read())?;
        let digests = (logins.iter()).map(|(user, vhost)| table.access_digest(user, vhost));
        Some(StandingReport {
            is_up: (table.node(node)).is_some_and(|own| own.up && own.incarnation == incarnation),
            digests: digests.collect(),
        })
    }
}
