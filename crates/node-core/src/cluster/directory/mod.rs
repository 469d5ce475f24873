//! The directory of which node and worker serve each queue.
//!
//! [`assignment`] derives preferred leaders from the placement ring, [`leaders`] tracks the shard
//! leaders that have announced themselves, and [`leader_directory`] combines both for listings.
//! [`new_queues`] chooses the location of a new queue, with the help of [`queue_hosts`].
//! [`incarnations`] tracks which incarnations, and so which sessions, have ended.

pub mod assignment;
pub mod incarnations;
pub mod leader_directory;
pub mod leaders;
mod locate;
pub(crate) mod new_queues;
pub mod plan;
pub(crate) mod queue_hosts;
