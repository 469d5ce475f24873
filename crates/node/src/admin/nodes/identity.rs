//! A node's report of conflicts between its identity and its peers', for status and the doctor.

use crate::admin::Admin;
use serde::{Deserialize, Serialize};
use warren_consensus::RollbackStatus;
use warren_transport::Transport;

/// The facts that show whether a node and its peers belong together.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct IdentityReport {
    /// The cluster name that the node shows to clients.
    pub cluster_name: Option<String>,
    /// Whether a peer has shown that the node's data is an older copy.
    pub is_rolled_back: bool,
    /// The links that were recently refused, by either side.
    pub refused_links: Vec<RefusedLink>,
}

/// A running node with which a link was refused.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RefusedLink {
    /// The node's name.
    pub peer: String,
    /// Its address.
    pub address: String,
    /// The cause and the remedy.
    pub reason: String,
    /// Whether a member or a configured peer should be at that address, and has no link.
    pub is_wanted: bool,
}

/// Returns the text that identifies a refusal of the replaced node `name`. A peer's refusal arrives
/// only as text, so it must stay the same across releases.
pub(crate) fn describe_replaced(name: &str) -> String {
    format!("node {name:?} was replaced by the member")
}

impl Admin {
    pub(in crate::admin) fn identity(&self) -> IdentityReport {
        let status = self.cluster.metadata().rollback_status();
        IdentityReport {
            cluster_name: Some(self.cluster.cluster_name()),
            is_rolled_back: matches!(status, RollbackStatus::RolledBack { .. }),
            refused_links: self.refused_links(),
        }
    }

    /// Returns the links that were recently refused, by either side.
    pub fn refused_links(&self) -> Vec<RefusedLink> {
        let refused = self
            .cluster
            .transport()
            .map_or_else(Vec::new, Transport::refused_peers);
        let links = refused.into_iter().map(|peer| RefusedLink {
            // `cluster.peers` may still list the address of a replaced node.
            is_wanted: peer.is_wanted && !peer.reason.contains(&describe_replaced(&peer.name)),
            peer: peer.name,
            address: peer.address,
            reason: peer.reason,
        });
        links.collect()
    }
}
