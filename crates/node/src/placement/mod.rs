//! Shard placement: moves replicas and leadership to where the placement ring wants them.
//!
//! The [`placer`] opens, closes and hands over Raft groups, and receives requests from peers
//! through its inbox ([`placer_inbox`]). The other modules report replication progress and whether a
//! node can be stopped safely, and recover from a data rollback.

pub(crate) mod hand_over;
pub(crate) mod lag;
pub(crate) mod moves;
pub(crate) mod placer;
pub(crate) mod placer_inbox;
pub(crate) mod quorum_critical;

use crate::node::Node;
use std::sync::Arc;

/// Handle for queries about replica placement, and about which nodes the cluster can do without.
#[derive(Clone, Copy)]
pub struct PlacementView<'a> {
    pub(crate) node: &'a Arc<Node>,
}
