//! Measures the memory of queue indexes, so that a node can count it and move messages out of the
//! log before their extents take too much.
//!
//! Cost: a measurement visits the extents of the queues that have changed recently or have many.
//! Applying an entry only counts its changes ([`ShardState::take_changes`]), from which the caller
//! decides when to measure again.

use super::{Extent, ExtentLocation, QueueIndex};
#[cfg(doc)]
use crate::replica::shard::ShardState;
use std::ops::{Add, Sub};

/// An extent, with its share of the spare capacity of its deque.
const EXTENT_BYTES: u64 = size_of::<Extent>() as u64 * 3 / 2;
/// A delivery state, with its share of its page.
const STATE_BYTES: u64 = 24;
/// Annotations are in the index, and during a checkpoint also in its record and the store's buffers.
const ANNOTATION_COPIES: u64 = 3;
/// This many messages take about as much memory, and time to measure, as one extent.
const MESSAGES_PER_STEP: u64 = 8;

/// The memory of a shard's queue indexes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct IndexUsage {
    /// The extents whose live messages are in the log.
    pub log_extents: u64,
    /// The queues that have such extents.
    pub log_queues: u64,
    /// The memory that is released when messages move out of the log.
    pub log_bytes: u64,
    /// The memory that is released only when messages leave their queues. It excludes streams,
    /// whose consumers remove nothing.
    pub backlog_bytes: u64,
    /// The work of measuring every index, in the unit of [`ShardState::take_changes`].
    pub steps: u64,
}

impl IndexUsage {
    /// Returns the memory of `extents` extents that have no removed messages and no priorities.
    pub const fn bytes_of(extents: u64) -> u64 {
        extents * EXTENT_BYTES
    }

    /// Returns the weight of a change to consecutive messages.
    #[inline]
    pub(crate) fn steps_of(messages: u64) -> u64 {
        1 + messages / MESSAGES_PER_STEP
    }

    /// Measures one index, without its message keys.
    pub fn of(index: &QueueIndex) -> Self {
        let (states, mut usage) = (index.states.count() as u64, Self::default());
        let mut backlog_bytes =
            states * STATE_BYTES + index.annotations.bytes() * ANNOTATION_COPIES;
        for extent in &index.extents {
            let priorities = &extent.summary.priorities;
            let spilled = usize::from(priorities.spilled()) * size_of_val(&priorities[..]);
            let details = (size_of_val(&extent.removed[..]) + spilled) as u64;
            backlog_bytes += details;
            match extent.location {
                ExtentLocation::Entry { .. } => {
                    usage.log_extents += u64::from(extent.live > 0);
                    usage.log_bytes += EXTENT_BYTES;
                }
                ExtentLocation::Stored => backlog_bytes += EXTENT_BYTES,
            }
        }
        usage.log_queues = u64::from(usage.log_extents > 0);
        usage.steps = index.extents.len() as u64 + Self::steps_of(states);
        if index.stream.is_none() {
            usage.backlog_bytes = backlog_bytes;
        }
        usage
    }

    fn combine(self, other: Self, operation: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            log_extents: operation(self.log_extents, other.log_extents),
            log_queues: operation(self.log_queues, other.log_queues),
            log_bytes: operation(self.log_bytes, other.log_bytes),
            backlog_bytes: operation(self.backlog_bytes, other.backlog_bytes),
            steps: operation(self.steps, other.steps),
        }
    }
}

impl Add for IndexUsage {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        self.combine(other, u64::add)
    }
}

impl Sub for IndexUsage {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        self.combine(other, u64::sub)
    }
}
