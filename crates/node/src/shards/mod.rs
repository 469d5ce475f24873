//! The placement of shards: the way from where replicas and leaders are to where they should be.
//!
//! Flow: [`placer`] opens, closes and hands over groups to follow the ring, and takes the other
//! nodes' word from its [`desk`]. The other files answer how far that has come.

pub(crate) mod desk;
pub(crate) mod hand_over;
pub(crate) mod lag;
pub(crate) mod moves;
pub(crate) mod older_data;
pub(crate) mod placer;
pub(crate) mod quorum_critical;
