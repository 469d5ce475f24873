//! An operator's queries and operations on one queue.

pub(super) mod browse;
pub(super) mod delayed;
pub(super) mod load;
pub(super) mod progress;
mod search;
pub(super) mod survey;
mod unacked;
