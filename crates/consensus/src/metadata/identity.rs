//! The identity of this node and its peers, according to the metadata group.

use openraft::async_runtime::watch::WatchReceiver;
use warren_model::NodeId;

use super::Metadata;
use crate::recovery::DataGenerations;

/// A data directory belongs to a member with another name than the configured one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the node is named '{configured}', but its data directory belongs to the cluster member '{recorded}'; restore that name or attach the right volume; to rename a member, remove it and add a node with an empty data directory"
)]
pub struct WrongName {
    configured: String,
    recorded: String,
}

impl WrongName {
    /// Checks the name of a node in a cluster of `members` nodes.
    ///
    /// # Errors
    /// Fails if the name has changed, unless the node is alone.
    pub fn check(configured: &str, recorded: &str, members: usize) -> Result<(), Self> {
        if configured == recorded || members < 2 {
            return Ok(());
        }
        Err(Self {
            configured: configured.to_owned(),
            recorded: recorded.to_owned(),
        })
    }
}

impl Metadata {
    /// Returns the data generations of this node and its peers.
    #[must_use]
    pub fn generations(&self) -> &DataGenerations {
        &self.core.generations
    }

    /// Whether this node has never belonged to a cluster.
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.core.may_bootstrap()
    }

    /// Returns the address with which `node` joined, or `None` if it is no member.
    #[must_use]
    pub fn first_address(&self, node: NodeId) -> Option<String> {
        let metrics = self.core.raft.metrics();
        let latest = metrics.borrow_watched();
        Some(latest.membership_config.get_node(&node)?.address.clone())
    }
}
