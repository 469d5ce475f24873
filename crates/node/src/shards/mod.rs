//! The placement of shards: the way from where replicas and leaders are to where they should be.
//!
//! Flow: [`placer_inbox`] opens, closes and hands over groups to follow the ring, and takes the other
//! nodes' word from its [`batcher`]. The other files answer how far that has come.

pub(crate) mod desk;
pub(crate) mod hand_over;
pub(crate) mod lag;
pub(crate) mod moves;
pub(crate) mod older_data;
pub(crate) mod placer;
pub(crate) mod quorum_critical;

use crate::node::Node;
use std::sync::Arc;

/// A node's view of where replicas are, and of who can be done without.
#[derive(Clone, Copy)]
pub struct PlacementView<'a> {
    pub(crate) node: &'a Arc<Node>,
}
