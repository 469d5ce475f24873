//! Small copyable id types. They are newtypes, so that one kind of id cannot be mistaken for
//! another.

use rkyv::{Archive, Deserialize, Serialize};
use std::fmt;

/// The identity of a node. It is chosen at random when the data directory is created, so a node
/// that loses its data rejoins as a different node.
#[derive(
    Archive,
    Serialize,
    Deserialize,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Hash,
    PartialOrd,
    Ord,
    Debug,
    Default,
)]
#[rkyv(derive(Debug, PartialEq, Eq))]
pub struct NodeId(pub u64);

/// Counts the starts of a node, beginning at 1. It is persisted in the data directory before the
/// node does anything else.
#[derive(
    Archive,
    Serialize,
    Deserialize,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Hash,
    PartialOrd,
    Ord,
    Debug,
    Default,
)]
#[rkyv(derive(Debug, PartialEq, Eq))]
pub struct Incarnation(pub u64);

/// The identity of a queue, which is never reused. A queue that is deleted and redeclared gets a
/// new id, so that publishes, acknowledgements and cleanups for the old queue cannot affect the new
/// one.
///
/// The value is the index of the log entry that created the queue, shifted left by 16, plus the
/// command's number within that entry.
#[derive(
    Archive,
    Serialize,
    Deserialize,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Hash,
    PartialOrd,
    Ord,
    Debug,
    Default,
)]
#[rkyv(derive(Debug, PartialEq, Eq))]
pub struct QueueId(pub u64);

impl QueueId {
    /// Returns the id of the queue created by command number `position` of log entry `index`.
    pub fn new(index: u64, position: u16) -> Self {
        Self(index << 16 | u64::from(position))
    }

    /// Returns the log index at which the queue was created. A routing table that has not applied
    /// this index cannot contain the queue.
    pub fn created_at(self) -> u64 {
        self.0 >> 16
    }
}

/// The number of a shard, from 0 to one less than the cluster's shard count.
#[derive(
    Archive,
    Serialize,
    Deserialize,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Hash,
    PartialOrd,
    Ord,
    Debug,
    Default,
)]
#[rkyv(derive(Debug, PartialEq, Eq))]
pub struct ShardId(pub u16);

/// Identifies a client connection by its node, that node's incarnation, and a sequence number.
#[derive(
    Archive,
    Serialize,
    Deserialize,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Hash,
    PartialOrd,
    Ord,
    Debug,
    Default,
)]
#[rkyv(derive(Debug, PartialEq, Eq))]
pub struct SessionId {
    /// The node that the client is connected to.
    pub node: NodeId,
    /// The incarnation of that node in which the connection was opened.
    pub incarnation: Incarnation,
    /// Starts at 1 in each incarnation. 0 denotes the node itself (HTTP API, housekeeping).
    pub number: u64,
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.node, self.incarnation.0, self.number)
    }
}
