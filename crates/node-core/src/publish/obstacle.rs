//! What keeps a task without a connection from routing a message, and the event that ends it.

use crate::alarms::RECHECK_INTERVAL;
use crate::cluster::Cluster;

/// Why a message cannot be routed now.
#[derive(Clone, Copy, Debug)]
pub(super) enum RoutingObstacle {
    /// The node has no lease.
    NoLease,
    /// An exchange was replaying its history, in the routing table of this index or a later one.
    Replay { table_index: u64 },
}

impl RoutingObstacle {
    /// Returns the obstacle that a route will have met if it reports a replay. Call this before routing,
    /// so that the end of the replay cannot be missed.
    pub(super) fn possible_replay(cluster: &Cluster) -> Self {
        let table_index = cluster.metadata().table().version();
        Self::Replay { table_index }
    }

    /// Waits until the obstacle may have ended, or for [`RECHECK_INTERVAL`].
    pub(super) async fn wait(self, cluster: &Cluster) {
        let metadata = cluster.metadata();
        match self {
            Self::NoLease => metadata.wait_routable(RECHECK_INTERVAL).await,
            Self::Replay { table_index } => {
                metadata
                    .wait_applied(table_index + 1, RECHECK_INTERVAL)
                    .await
            }
        };
    }
}
