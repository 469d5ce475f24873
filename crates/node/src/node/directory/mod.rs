//! The node and lane that serve a queue: [`assignment`] has it by the ring, [`leaders`] by the leaders'
//! own word, and [`queue_leaders`] puts both together for listings. [`new_queues`] get their places
//! by the ring. [`incarnations`] says whose sessions are over.

pub(crate) mod endings;
pub(crate) mod leaders;
pub(crate) mod new_queues;
pub(crate) mod owners;
pub(crate) mod ownership;
