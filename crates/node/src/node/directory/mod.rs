//! The node and lane that serve a queue: [`owners`] has it by the ring, [`leaders`] by the leaders'
//! own word, and [`ownership`] puts both together for listings. [`new_queues`] get their places
//! by the ring. [`endings`] says whose sessions are over.

pub(crate) mod endings;
pub(crate) mod leaders;
pub(crate) mod new_queues;
pub(crate) mod owners;
pub(crate) mod ownership;
