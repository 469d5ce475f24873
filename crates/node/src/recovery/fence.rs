//! The fence: a persistent mark that keeps a node away from all peers.
//!
//! A node sets it when it learns that a forced recovery has replaced its cluster. The cluster id
//! already keeps it out of the new cluster. The fence also keeps it from forming a quorum with other
//! former members, even after a restart at which the new cluster is unreachable. A forced recovery
//! sets it too, while it rewrites the data, and so does a replacement node that finds that it has
//! bootstrapped a second cluster. That last fence holds only under the name and address that were
//! claimed, because the data may be another node's volume that was attached by mistake.

use parking_lot::Mutex;
use std::sync::OnceLock;
use warren_model::mutant;
use warren_node_core::config::Config;
use warren_storage::{Space, Storage, StorageError, Write};

/// The key in [`Space::Node`] whose value is the reason, as text.
const KEY: &str = "fence";
/// The key whose value is the [`FenceCause::scope`], if the fence has one.
const SCOPE_KEY: &str = "fence-scope";
/// The key whose value lists the ids of copied clusters, in big-endian order.
const COPIES_KEY: &str = "copied-clusters";
const COPIES_MAX: usize = 16;

/// Why a running node fences itself.
#[derive(Clone, Copy)]
pub(crate) enum FenceCause<'a> {
    /// A forced recovery has replaced this node's cluster by that of `peer`.
    Superseded { peer: &'a str },
    /// This node's cluster consists of nodes in the place of members of the cluster of `peer`.
    SecondCluster { peer: &'a str },
}

impl FenceCause<'_> {
    /// Returns the name and address to which the fence is limited, if it is.
    pub(crate) fn scope(self, config: &Config) -> Option<String> {
        matches!(self, Self::SecondCluster { .. }).then(|| scope_of(config))
    }
}

fn scope_of(config: &Config) -> String {
    format!("{}={}", config.name, config.address)
}

/// Whether a running node is fenced, and why.
pub(crate) struct NodeFence {
    reason: OnceLock<String>,
    /// The clusters that were forced from copies of running members, newest first. They fence no node.
    copied_clusters: Mutex<Vec<u128>>,
}

impl NodeFence {
    pub(crate) fn load(storage: &dyn Storage, config: &Config) -> Result<Self, StorageError> {
        let mut stored = storage.state().get(Space::Node, KEY.as_bytes())?;
        let scope = storage.state().get(Space::Node, SCOPE_KEY.as_bytes())?;
        if scope.is_some_and(|scope| scope != scope_of(config)) {
            stored = None;
        }
        if mutant!(FenceForgotten) {
            stored = None;
        }
        let reason = stored.map(|reason| String::from_utf8_lossy(&reason).into_owned());
        if let Some(reason) = &reason {
            tracing::error!("{reason}");
        }
        let copies = storage
            .state()
            .get(Space::Node, COPIES_KEY.as_bytes())?
            .unwrap_or_default();
        let copies = copies
            .chunks(size_of::<u128>())
            .filter_map(|id| Some(u128::from_be_bytes(id.try_into().ok()?)));
        Ok(Self {
            reason: reason.map_or_else(OnceLock::new, OnceLock::from),
            copied_clusters: Mutex::new(copies.collect()),
        })
    }

    pub(crate) fn is_copied_cluster(&self, cluster: u128) -> bool {
        self.copied_clusters.lock().contains(&cluster)
    }

    /// Returns whether the cluster was not known as a copy yet.
    pub(crate) fn add_copied_cluster(&self, cluster: u128) -> bool {
        let mut copies = self.copied_clusters.lock();
        let is_new = !copies.contains(&cluster);
        if is_new {
            copies.insert(0, cluster);
            copies.truncate(COPIES_MAX);
        }
        is_new
    }

    pub(crate) fn store_copied_clusters(&self, storage: &dyn Storage) -> Result<(), StorageError> {
        let ids: Vec<u8> = self
            .copied_clusters
            .lock()
            .iter()
            .flat_map(|id| id.to_be_bytes())
            .collect();
        storage
            .state()
            .write(Space::Node, vec![Write::Put(COPIES_KEY.into(), ids.into())])?;
        storage.state().sync()
    }

    pub(crate) fn reason(&self) -> Option<&str> {
        self.reason.get().map(String::as_str)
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
        self.reason.set(reason.clone()).ok()?;
        tracing::error!("{reason}");
        Some(reason)
    }
}

/// Durably sets the fence, or lifts it if `reason` is `None`.
pub(crate) fn store(
    storage: &dyn Storage,
    reason: Option<String>,
    scope: Option<String>,
) -> Result<(), StorageError> {
    let writes = [(KEY, reason), (SCOPE_KEY, scope)].map(|(key, value)| match value {
        Some(value) => Write::Put(key.into(), value.into()),
        None => Write::Delete(key.into()),
    });
    storage.state().write(Space::Node, writes.into())?;
    storage.state().sync()
}
