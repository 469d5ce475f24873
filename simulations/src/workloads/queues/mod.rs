//! The workloads that each exercise one feature of queues.

pub(super) mod await_settled;
pub(super) mod cancel;
pub(super) mod dead_letter;
pub(super) mod deduplicate;
pub(super) mod detach;
pub(super) mod dynamic_queue;
pub(super) mod exclusive;
pub(super) mod inspect;
pub(super) mod message_groups;
mod redeclare;
pub(super) mod retry_loop;
pub(super) mod select;
pub(super) mod subscribe;
pub(super) mod throttle;
pub(super) mod update;
