//! Finds the peers in DNS (`cluster.peers_dns`). `run` uses the result in place of `cluster.peers`.
//!
//! The listed nodes bootstrap a cluster as soon as they agree on the list, and DNS fills up one
//! record at a time. A node that is not a member yet therefore waits for `cluster.initial_size`
//! records, so that it cannot bootstrap a cluster of its own. A member knows its peers from its data
//! and waits only for its own record, which gives the address that it announces.

mod srv;

use crate::config::{ConfigFile, Peer};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use warren_node::Node;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often an unchanged reason for waiting is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// Why the records cannot be used yet.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DiscoveryError {
    #[error("the lookup failed: {0}")]
    Lookup(#[from] srv::LookupError),
    #[error("found {} of the {needed} nodes that cluster.initial_size requires: {found:?}", .found.len())]
    TooFew { found: Vec<String>, needed: usize },
    #[error(
        "no record names this node, {own:?}; node.name must be the first label of one of {found:?}"
    )]
    NotListed { found: Vec<String>, own: String },
    #[error("the first label of each target must be a unique node name, but found {found:?}")]
    AmbiguousNames { found: Vec<String> },
}

/// Waits until the records of `name` list enough peers. `is_member` is whether the node's data
/// belongs to a cluster.
pub(crate) async fn find_peers(name: &str, file: &ConfigFile, is_member: bool) -> Vec<Peer> {
    let needed = if is_member { 0 } else { file.cluster.size() };
    let mut logged: Option<(String, Instant)> = None;
    loop {
        let reason = match lookup_peers(name, &file.node.name, needed).await {
            Ok(peers) => {
                let names: Vec<&str> = peers.iter().map(|peer| peer.name.as_str()).collect();
                tracing::info!(name, peers = names.join(","), "found peers in DNS");
                return peers;
            }
            Err(reason) => reason.to_string(),
        };
        if logged
            .as_ref()
            .is_none_or(|(last, at)| *last != reason || at.elapsed() > LOG_INTERVAL)
        {
            tracing::warn!(name, %reason, "waiting for the SRV records of cluster.peers_dns");
            logged = Some((reason, Instant::now()));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Completes if DNS lists other peers than `node` started with, while it belongs to no cluster. The
/// node must then start again, because nodes with different lists never bootstrap together.
pub(crate) async fn wait_for_other_peers(file: &ConfigFile, node: &Node) {
    let is_member = || node.metadata().table().read().cluster().is_some();
    while let Some(name) = file.cluster.peers_dns.as_ref().filter(|_| !is_member()) {
        sleep(POLL_INTERVAL).await;
        let peers = lookup_peers(name, &file.node.name, file.cluster.size()).await;
        if peers.is_ok_and(|peers| peers != file.cluster.peers) && !is_member() {
            return tracing::info!(name, "the peers in DNS changed before the cluster formed");
        }
    }
    std::future::pending().await
}

/// Looks the peers up once. There must be at least `needed`, including the node `own`.
pub(crate) async fn lookup_peers(
    name: &str,
    own: &str,
    needed: usize,
) -> Result<Vec<Peer>, DiscoveryError> {
    let found: Vec<String> = srv::lookup(name).await?.into_iter().collect();
    let peers = found
        .iter()
        .filter_map(|target| Peer::named_after_host(target));
    let peers: Vec<Peer> = peers.collect();
    let names: BTreeSet<&str> = peers.iter().map(|peer| peer.name.as_str()).collect();
    if names.len() != found.len() {
        Err(DiscoveryError::AmbiguousNames { found })
    } else if names.len() < needed {
        Err(DiscoveryError::TooFew { found, needed })
    } else if !names.contains(own) {
        let own = own.to_owned();
        Err(DiscoveryError::NotListed { found, own })
    } else {
        Ok(peers)
    }
}
