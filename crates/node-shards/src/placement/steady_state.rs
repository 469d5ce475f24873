//! [`SteadyState`], with which the placer skips its rounds while nothing changes.

use super::PlacementView;
use warren_consensus::HeartbeatSchedule;
use warren_model::{NodeId, ShardId};
use warren_node_core::cluster::directory::leaders::AnnouncedLeader;

/// The inputs of the placer in a healthy cluster. They cost far less to compare than a round does.
#[derive(PartialEq, Eq)]
pub(super) struct SteadyState {
    table_version: u64,
    metadata_leader: NodeId,
    shard_leaders: Vec<Option<AnnouncedLeader>>,
    open_shards: Vec<ShardId>,
}

impl SteadyState {
    /// Returns `None` during a fault, because the placer's decisions then depend on time too.
    pub(super) fn observe(placement: &PlacementView) -> Option<Self> {
        let (cluster, metadata) = (&placement.cluster, placement.cluster.metadata());
        let (table_version, linked) = (metadata.table().version(), cluster.linked_peers());
        let (are_all_up, shard_count) = {
            let table = metadata.table().read();
            let is_reachable = |id| id == cluster.id() || linked.contains(&id);
            let are_all_up = table.nodes().all(|node| node.up && is_reachable(node.id));
            (are_all_up, table.shard_count())
        };
        let is_healthy = are_all_up
            && metadata.may_route()
            && !cluster.local.is_stopping()
            && placement.health.stance().keeps_shards();
        let leader_of = |shard| cluster.leaders().get(ShardId(shard));
        Some(Self {
            table_version,
            metadata_leader: metadata.leader().filter(|_| is_healthy)?,
            shard_leaders: (0..shard_count).map(leader_of).collect(),
            open_shards: placement.shards.shards(),
        })
    }

    /// Waits until an input changes. The comparisons share the wake-ups of the storage checks.
    pub(super) async fn changed(&self, placement: &PlacementView) {
        let schedule = &placement.cluster.local.schedule;
        loop {
            schedule
                .sleep_aligned(HeartbeatSchedule::CHECK_INTERVAL)
                .await;
            if Self::observe(placement).as_ref() != Some(self) {
                return;
            }
        }
    }
}
