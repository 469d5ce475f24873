//! The fence: a persistent mark that keeps a node away from all peers.
//!
//! A node sets it when it learns that a forced recovery has replaced its cluster. The cluster id
//! already keeps it out of the new cluster. The fence also keeps it from forming a quorum with other
//! former members, even after a restart at which the new cluster is unreachable. A forced recovery
//! sets it too, while it rewrites the data, and so does a replacement node that finds that it has
//! bootstrapped a second cluster.

use std::sync::OnceLock;
use warren_model::mutant;
use warren_storage::{Space, Storage, StorageError, Write};

/// The key in [`Space::Node`] whose value is the reason, as text.
const KEY: &str = "fence";

/// Why a running node fences itself.
#[derive(Clone, Copy)]
pub(crate) enum FenceCause<'a> {
    /// A forced recovery has replaced this node's cluster by that of `peer`.
    Superseded { peer: &'a str },
    /// This node's cluster consists of nodes in the place of members of the cluster of `peer`.
    SecondCluster { peer: &'a str },
}

/// Whether a running node is fenced, and why.
pub(crate) struct Fence(OnceLock<String>);

impl Fence {
    pub(crate) fn load(storage: &dyn Storage) -> Result<Self, StorageError> {
        let mut stored = storage.state().get(Space::Node, KEY.as_bytes())?;
        if mutant!(FenceForgotten) {
            stored = None;
        }
        let Some(reason) = stored else {
            return Ok(Self(OnceLock::new()));
        };
        let reason = String::from_utf8_lossy(&reason).into_owned();
        tracing::error!("{reason}");
        Ok(Self(OnceLock::from(reason)))
    }

    pub(crate) fn reason(&self) -> Option<&str> {
        self.0.get().map(String::as_str)
    }

    /// Fences this process. Returns the reason to [`store`], or `None` if the node was already
    /// fenced.
    pub(crate) fn raise(&self, cause: FenceCause<'_>) -> Option<String> {
        let reason = match cause {
            FenceCause::Superseded { peer } => format!(
                "this node is fenced: `warren force-new-cluster` has replaced its cluster by that of node '{peer}'; save any messages with `warren export`, then empty the data directory to let the node join"
            ),
            FenceCause::SecondCluster { peer } => format!(
                "this node is fenced: it has formed a second cluster, but has the name and address of a member of the cluster of node '{peer}'; save any messages with `warren export`, then list that cluster's nodes in cluster.peers and empty the data directory to let the node join"
            ),
        };
        self.0.set(reason.clone()).ok()?;
        tracing::error!("{reason}");
        Some(reason)
    }
}

/// Durably sets the fence, or lifts it if `reason` is `None`.
pub(crate) fn store(storage: &dyn Storage, reason: Option<String>) -> Result<(), StorageError> {
    let write = match reason {
        Some(reason) => Write::Put(KEY.into(), reason.into()),
        None => Write::Delete(KEY.into()),
    };
    storage.state().write(Space::Node, vec![write])?;
    storage.state().sync()
}
