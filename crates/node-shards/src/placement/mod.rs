//! Shard placement: moves replicas and leadership to where the placement ring wants them.
//!
//! The [`planner`] records where shards should be. The [`placer`] opens, closes and hands over Raft
//! groups, and receives requests from peers through its inbox ([`placer_inbox`]). [`status`] is
//! the model of each shard's actual replicas, from which other modules report quorums and whether a
//! node can be stopped safely.

mod absence;
mod catch_up;
mod drain;
pub mod hand_over;
mod health;
pub mod lag;
pub mod moves;
pub mod placer;
pub(crate) mod placer_inbox;
pub mod planner;
pub mod quorum_critical;
pub mod quorum_log;
mod recoveries;
pub mod refills;
pub mod status;
mod steady_state;
pub mod stop_turn;

use crate::worker::WorkerInboxes;
use placer_inbox::PlacerInbox;
use std::sync::Arc;
use warren_consensus::Shards;
use warren_node_core::cluster::Cluster;
use warren_node_core::health::Health;
use warren_node_core::stats::Counters;
use warren_storage::Storage;

/// Queries about replica placement, and about which nodes the cluster can do without.
pub struct PlacementView {
    pub cluster: Arc<Cluster>,
    pub counters: Arc<Counters>,
    pub health: Arc<Health>,
    pub storage: Arc<dyn Storage>,
    pub shards: Arc<Shards>,
    pub workers: WorkerInboxes,
    pub inbox: Arc<PlacerInbox>,
}
