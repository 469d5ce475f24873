//! The node and lane that serve a queue: [`owners`] has it by the ring, [`leaders`] by the leaders'
//! own word, and [`ownership`] puts both together for listings.

pub(crate) mod leaders;
pub(crate) mod owners;
pub(crate) mod ownership;
