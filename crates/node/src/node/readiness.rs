//! Decides whether this node is ready for clients. The HTTP health checks and the simulator both
//! ask here.

use super::Node;
use crate::recovery::supervisor::restart_outlook;
use warren_consensus::RollbackStatus;

impl Node {
    /// Returns why a load balancer should send this node no new clients, if it should not: the node
    /// is unhealthy or drained.
    pub fn out_of_service_reason(&self) -> Option<String> {
        self.unhealthy_reason().or_else(|| {
            if self.sockets().is_suspended() {
                return Some("this node's client listeners are suspended; `warrenctl resume_listeners` or a restart resumes them".into());
            }
            let is_drained = self.metadata().table().read().is_draining(self.id());
            is_drained.then(|| {
                let name = self.name();
                format!(
                    "this node is drained; `warrenctl cluster revive {name}` returns it to service"
                )
            })
        })
    }

    /// Returns why this node is unhealthy, or `None` if it serves clients and runs all its replicas.
    pub fn unhealthy_reason(&self) -> Option<String> {
        if let Some(fault) = self.health.stance().unhealthy() {
            let outlook = self
                .storage_failure()
                .map(|failure| restart_outlook(&failure));
            Some(format!("{fault}{}", outlook.unwrap_or_default()))
        } else if !self.metadata().may_route() || self.is_stopping() {
            Some(self.not_serving_reason())
        } else if self.messenger.refuses_sessions() {
            Some("this node is rejoining the cluster and accepts no clients yet".into())
        } else if self.is_importing_definitions() {
            Some("this node is importing definitions.file".into())
        } else {
            self.placement.replica_failure()
        }
    }

    /// Explains why this node is not serving clients. Call it only if that is so.
    pub fn not_serving_reason(&self) -> String {
        let metadata = self.metadata();
        let (status, rollback_status) = (metadata.status(), metadata.rollback_status());
        let awaited = metadata.awaited_peers().join(", ");
        let voters = metadata.generations().awaited_voters().join(", ");
        let reason = if self.is_stopping() {
            "this node is stopping"
        } else if let Some(reason) = self.fence_reason() {
            reason
        } else if let RollbackStatus::RolledBack { .. } = rollback_status {
            "data rollback detected (restored backup?); this node is not voting and will resync once its peers are up to date"
        } else if metadata.is_suspended() {
            "this node's metadata log has a damaged entry; it is waiting for an intact copy from another node"
        } else if let Some(refused) = self.isolating_refusal() {
            // Health checks need no login, so they must not reveal the addresses in the reason.
            &format!(
                "this node has no peer: its link with {refused} is refused; its log and `warrenctl doctor` give the cause and the remedy"
            )
        } else if !awaited.is_empty() {
            &format!(
                "this node's data may be a restored backup, so it is waiting for all other nodes; start {awaited}"
            )
        } else if !voters.is_empty() {
            &format!(
                "no running peer saw this node stop, so its data may be an old snapshot; start {voters}, or an empty node with the name of a lost one"
            )
        } else if status.cluster.is_none() {
            "this node has not bootstrapped or joined a cluster yet"
        } else if let Some(fault) = self.health.stance().not_serving() {
            return fault.to_string();
        } else if status.leader.is_none() || rollback_status == RollbackStatus::Pending {
            "the metadata group has no known leader: a majority of the nodes is unreachable"
        } else if metadata.table_difference().is_some() {
            "this node's routing table differs from other nodes' tables; see `warrenctl doctor`"
        } else if metadata.is_marked_down() {
            "the cluster has marked this node down; it is rejoining under a new incarnation"
        } else if self.cluster.standing.is_catching_up() {
            "this node has no lease: it is catching up with the cluster, and keeps its connections and queues meanwhile"
        } else {
            "this node has no lease: it is catching up with the cluster or is partitioned from it"
        };
        reason.to_owned()
    }

    /// Returns the name of a peer with which the link is refused, if this node has no other link.
    fn isolating_refusal(&self) -> Option<String> {
        let mut refused = self.admin.refused_links().into_iter();
        let wanted = refused.find(|link| link.is_wanted)?;
        self.cluster
            .linked_peers()
            .is_empty()
            .then_some(wanted.peer)
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::{self, TEST_TIMEOUT};
    use warren_node_core::cluster::messaging::LAG_REASON;

    #[tokio::test]
    async fn node_with_lease_is_unhealthy_until_its_withdrawal_ends() {
        let node = testing::start().await;
        assert!(node.metadata().wait_routable(TEST_TIMEOUT).await);
        let is_rejoining = || {
            node.unhealthy_reason()
                .is_some_and(|r| r.contains("no clients"))
        };
        node.messenger.set_withdrawn(Some(LAG_REASON));
        assert!(is_rejoining());
        node.messenger.set_withdrawn(None);
        assert!(!is_rejoining());
    }
}
