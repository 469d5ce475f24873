//! Invariant: a node whose machine was suspended holds no lease until its peers have responded.

use warren_model::ShardId;
use warren_node::Node;
use warren_transport::Timing;

/// Checks the node of a `suspend` fault.
pub(crate) struct Suspensions;

impl Suspensions {
    pub(crate) const NAME: &str = "suspension-ends-leases";

    /// Checks a node that has exchanged no packet since it resumed. Must run on the node's host.
    pub(crate) fn check(node: &Node) -> Result<(), String> {
        let (name, status) = (node.name(), node.metadata().status());
        let needs_peers = status
            .members
            .iter()
            .any(|peer| peer.voter && peer.node != node.id());
        if status.has_lease && needs_peers {
            return Err(format!(
                "{name} routes with a lease from before its suspension"
            ));
        }
        let lease = Timing::new(node.settings().round_trip_max).shard_lease;
        let cluster = node.metadata().table().read().cluster();
        for shard in 0..cluster.map_or(0, |(_, shards)| shards) {
            let replicas = node
                .shard_status(ShardId(shard))
                .into_iter()
                .flat_map(|status| status.replicas);
            let mut followers = replicas.filter(|replica| replica.node != node.id());
            if followers.any(|replica| replica.acked_ago.is_some_and(|age| age <= lease)) {
                return Err(format!(
                    "{name} counts an acknowledgement from before its suspension in shard {shard}"
                ));
            }
        }
        Ok(())
    }
}
