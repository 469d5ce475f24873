//! The state that every replica of a shard keeps. Only applied log entries change it, apart from
//! the early removal of messages in [`removed`].

mod backup;
mod checksum;
pub mod index;
mod index_table;
pub mod lossy_replay;
pub mod refusals;
pub mod removed;
pub mod shard;
pub mod stand_in;
