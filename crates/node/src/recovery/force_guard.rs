//! The guard of a forced recovery. A forced cluster fences every node of the old one, so it must not
//! be created while that cluster is running. The guard probes all known addresses first.

use super::peer_access::PeerAccess;
use super::stored_cluster::StoredCluster;
use std::collections::BTreeSet;
use warren_model::NodeId;
use warren_transport::{
    Network, PeerAddress, ProbeResult, ServiceState, StartError, shares_lineage,
};

/// The reason why a new cluster must not be forced.
#[derive(Debug, thiserror::Error)]
pub enum ForceRefusal {
    /// Nodes of this cluster, or of one that has replaced it, have a quorum.
    #[error(
        "refusing to force a new cluster: the cluster has a quorum and serves clients on {}; start this node to let it rejoin, or stop all nodes first; nothing was changed",
        .0.join(", ")
    )]
    Serving(Vec<String>),
    /// Enough members are running to have a quorum with this node, although none has reported one.
    #[error(
        "refusing to force a new cluster: this node and the running voters ({}) form a majority; start this node to let it rejoin, or stop all nodes first; nothing was changed",
        .0.join(", ")
    )]
    MajorityRunning(Vec<String>),
    /// The other nodes could not be probed.
    #[error("failed to check whether the other nodes are running: {0}; nothing was changed")]
    Probe(#[from] StartError),
}

impl StoredCluster {
    /// Checks that the cluster is not running. Call it before [`Self::force_new_cluster`]. Takes a
    /// few seconds if a node is unreachable.
    ///
    /// # Errors
    /// Refuses if a reachable node has a quorum, or the running voters would have one with this node.
    pub async fn check_replaceable(
        &self,
        access: PeerAccess,
        network: &dyn Network,
    ) -> Result<(), ForceRefusal> {
        let (node, survivor) = &self.survivors[0];
        // The node's own address is included, because this data may be a copy of a running node's.
        let members: Vec<(NodeId, PeerAddress)> = {
            let table = self.table().read();
            let members = table.nodes().map(|member| {
                let (name, address) = (member.name.clone(), member.address.clone());
                (member.id, PeerAddress { name, address })
            });
            members.collect()
        };
        let mut peers: Vec<PeerAddress> = members.iter().map(|(_, peer)| peer.clone()).collect();
        for configured in &access.peers {
            if !peers.contains(configured) {
                peers.push(configured.clone());
            }
        }
        let access = PeerAccess { peers, ..access };
        let results = access.probe(*node, &survivor.name, network).await?;
        // A node that refuses the probe may run an older release, so it counts as the member that
        // was expected at its address.
        let expected = |peer: &PeerAddress| {
            let member = members.iter().find(|(_, member)| member.name == peer.name);
            member.map(|(id, _)| *id)
        };
        let probed = access.peers.iter().zip(results);
        let probed = probed.map(|(peer, result)| (expected(peer), peer.name.clone(), result));
        evaluate(
            self.metadata.cluster(),
            *node,
            self.metadata.voters(),
            probed,
        )
    }
}

/// Decides from the expected member, its name and the probe's result for each address.
fn evaluate(
    cluster: u128,
    own: NodeId,
    voters: &BTreeSet<NodeId>,
    probed: impl Iterator<Item = (Option<NodeId>, String, ProbeResult)>,
) -> Result<(), ForceRefusal> {
    let (mut serving, mut running_voters) = (BTreeSet::new(), BTreeSet::new());
    for (expected, name, result) in probed {
        let running = match result {
            ProbeResult::Reported(hello, ServiceState::Serving, _) => {
                let is_related = hello.cluster.is_some_and(|id| shares_lineage(id, cluster));
                serving.extend(is_related.then_some(hello.name));
                None
            }
            ProbeResult::Reported(hello, ServiceState::Waiting, _) => Some(hello.node),
            ProbeResult::Refused => expected,
            ProbeResult::Reported(_, ServiceState::Fenced, _) | ProbeResult::Unreachable => None,
        };
        if running.is_some_and(|node| voters.contains(&node)) {
            running_voters.insert(name);
        }
    }
    // Starting this node would add its vote, and lose nothing.
    let votes = running_voters.len() + usize::from(voters.contains(&own));
    if !serving.is_empty() {
        Err(ForceRefusal::Serving(Vec::from_iter(serving)))
    } else if !running_voters.is_empty() && votes * 2 > voters.len() {
        Err(ForceRefusal::MajorityRunning(Vec::from_iter(
            running_voters,
        )))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::ProbeResult::{Refused, Unreachable};
    use super::ServiceState::{Fenced, Serving, Waiting};
    use super::*;
    use warren_model::{FeatureLevel, Incarnation};
    use warren_node_core::cluster::LINK_VERSION;
    use warren_transport::{Hello, successor_cluster};

    const CLUSTER: u128 = 7 << 64;

    fn reported(node: u64, cluster: Option<u128>, state: ServiceState) -> ProbeResult {
        let hello = Hello {
            cluster,
            node: NodeId(node),
            name: node.to_string(),
            incarnation: Incarnation(1),
            address: String::new(),
            version: LINK_VERSION,
            level: FeatureLevel::NEWEST,
        };
        ProbeResult::Reported(hello, state, Vec::new())
    }

    /// Evaluates the results for nodes 1 and 2 of three voters, on node 3.
    fn is_refused(results: [ProbeResult; 2]) -> bool {
        let probed = (1..).zip(results);
        let probed = probed.map(|(node, result)| (Some(NodeId(node)), node.to_string(), result));
        evaluate(CLUSTER, NodeId(3), &[1, 2, 3].map(NodeId).into(), probed).is_err()
    }

    #[test]
    fn serving_node_or_running_majority_prevents_forced_recovery() {
        let own = |node, state| reported(node, Some(CLUSTER), state);
        let successor = Some(successor_cluster(CLUSTER, 1));
        assert!(is_refused([own(1, Serving), Unreachable]));
        assert!(is_refused([reported(1, successor, Serving), Unreachable]));
        assert!(is_refused([own(1, Waiting), Unreachable]));
        assert!(is_refused([Refused, Refused]));
    }

    #[test]
    fn stopped_members_and_nodes_outside_the_cluster_allow_forced_recovery() {
        for other in [
            Unreachable,
            reported(2, Some(CLUSTER), Fenced),
            reported(12, None, Waiting),
            reported(12, Some(8 << 64), Serving),
        ] {
            assert!(!is_refused([Unreachable, other]));
        }
    }
}
