//! Where shards are: who should have and lead each one, who does, and the way from one to the other.
//!
//! Flow: [`owners`] reads the ring, [`replicas`] opens, closes and hands over groups to follow it,
//! and [`leaders`] tells sessions who leads now.

pub(crate) mod lag;
pub(crate) mod leaders;
pub(crate) mod moves;
pub(crate) mod older_data;
pub(crate) mod owners;
pub(crate) mod ownership;
pub(crate) mod quorum_critical;
pub(crate) mod replicas;
