//! Lets a node with a stale routing table ask its peers what it must know to keep its clients: whether it
//! is still up, and whose access has changed.
//!
//! Cost: one request per peer asked, of about [`PAGE_BYTES`] at most. If the pairs of a user and a
//! virtual host in use need more, successive requests take turns through them.

use crate::admin::Admin;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use tokio::time::Instant;
use warren_model::{Incarnation, NodeId};
use warren_node_core::cluster::rpc::AdminRequest;

/// More than one peer is asked, because the network to any of them may be what makes the node lag.
const ASKED_PEERS_MAX: usize = 3;
/// A larger request or response would delay the renewal of leases, with which it shares a stream.
const PAGE_BYTES: usize = 4 << 10;
/// The JSON around the names of one login in a request.
const LOGIN_OVERHEAD_BYTES: usize = 8;
/// The JSON of one digest in a response.
const DIGEST_BYTES: usize = 21;
const ACCESS_REASON: &str = "this connection's user, permissions or vhost changed while the node lags behind the cluster; reconnect to another node";

/// The response to [`AdminRequest::Standing`].
#[derive(Serialize, Deserialize, Default)]
#[serde(default)]
pub(in crate::admin) struct StandingReport {
    is_up: bool,
    /// The access digest of each login in the request.
    digests: Vec<u64>,
}

/// A user and a virtual host.
pub(crate) type Login = (String, String);

/// The result of [`Admin::check_standing`].
pub(crate) struct StandingCheck {
    /// Whether the peer's table lists this node as up or silent.
    pub(crate) is_up: bool,
    /// The first login that did not fit into the request.
    pub(crate) next: Option<Login>,
}

impl Admin {
    /// Closes the connections whose access differs in the table of one of `peers`, for one page of
    /// logins that starts at `first`. Returns `None` if no peer with a lease responds.
    pub(crate) async fn check_standing(
        &self,
        peers: &[NodeId],
        first: Option<Login>,
        until: Instant,
    ) -> Option<StandingCheck> {
        let cluster = &self.cluster;
        let (logins, next) = page(self.registry.logins(), first.as_ref());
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
                let is_up = report.is_up;
                return Some(StandingCheck { is_up, next });
            }
        }
    }

    fn close_changed_logins(&self, logins: &[Login], digests: &[u64]) {
        let metadata = self.cluster.metadata();
        // The node has caught up meanwhile, and the response may be older than its table.
        if metadata.may_route() {
            return;
        }
        let table = metadata.table().read();
        let changed: BTreeSet<(&str, &str)> = logins
            .iter()
            .zip(digests)
            .filter(|((user, vhost), digest)| table.access_digest(user, vhost) != **digest)
            .map(|((user, vhost), _)| (user.as_str(), vhost.as_str()))
            .collect();
        drop(table);
        self.registry.close_all(ACCESS_REASON, |info| {
            changed.contains(&(info.user.as_str(), info.vhost.as_str()))
        });
    }

    /// Describes a peer's standing, unless this node's table may be stale too.
    pub(in crate::admin) fn report_standing(
        &self,
        node: NodeId,
        incarnation: Incarnation,
        logins: &[Login],
    ) -> Option<StandingReport> {
        let metadata = self.cluster.metadata();
        let table = metadata.may_route().then(|| metadata.table().read())?;
        let digests = logins
            .iter()
            .map(|(user, vhost)| table.access_digest(user, vhost));
        Some(StandingReport {
            is_up: table.is_alive(node, incarnation),
            digests: digests.collect(),
        })
    }
}

/// Returns the page of `sorted` that starts at `first`, and the start of the next page.
fn page(sorted: Vec<Login>, first: Option<&Login>) -> (Vec<Login>, Option<Login>) {
    let mut rest = sorted.into_iter().skip_while(|login| Some(login) < first);
    let (mut page, mut bytes) = (Vec::new(), 0);
    while bytes < PAGE_BYTES
        && let Some((user, vhost)) = rest.next()
    {
        bytes += (user.len() + vhost.len() + LOGIN_OVERHEAD_BYTES).max(DIGEST_BYTES);
        page.push((user, vhost));
    }
    (page, rest.next())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_small_and_cover_each_login_once() {
        for width in [4, 255] {
            let login = |n| (format!("{n:0width$}"), "/".to_owned());
            let all: Vec<Login> = (0..1000).map(login).collect();
            let (mut checked, mut first) = (Vec::new(), None);
            while checked.len() < all.len() {
                let (logins, next) = page(all.clone(), first.as_ref());
                assert!(serde_json::to_vec(&logins).unwrap().len() < PAGE_BYTES + 300);
                assert!((1..200).contains(&logins.len()));
                checked.extend(logins);
                first = next;
            }
            assert_eq!((checked, first), (all, None));
        }
    }
}
