//! The resources of one node.

use crate::Holders;
use warren_model::ShardId;

/// The state of a node's memory alarm.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum MemoryLevel {
    /// There is no alarm.
    #[default]
    Free,
    /// The alarm would end without the partly received publishes, which only their completion frees.
    Buffers,
    /// Queued messages have reached the watermark.
    Full,
}

/// The details of a disk from which the blocked shards are derived.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DiskRoom {
    /// Whether the available space is below the limit. The alarm may last longer.
    pub is_full: bool,
    /// Whether an operator has changed the limit at run time.
    pub is_overridden: bool,
    /// The shards whose replicas have no room to catch up.
    pub shards_without_room: Vec<ShardId>,
}

/// The shortages of a node. The default has none.
///
/// The disk's thresholds are separate flags, because each has its own hysteresis and its own message.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NodeResources {
    /// The memory alarm.
    pub memory: MemoryLevel,
    /// Whether the watermark leaves messages no memory at all, as when an operator stops all publishers.
    /// A node knows this only of itself.
    pub is_memory_forced: bool,
    /// The virtual hosts to which the memory alarm applies. Without any, it applies to all.
    pub memory_holders: Holders,
    /// Whether the disk is within the reserve that its large holders leave to other virtual hosts.
    pub is_within_reserve: bool,
    /// Those holders.
    pub disk_holders: Holders,
    /// Whether the disk is within the margin that streams leave to queues.
    pub is_short_for_streams: bool,
    /// Whether the disk alarm is raised.
    pub has_disk_alarm: bool,
    /// The cause of that alarm.
    pub room: DiskRoom,
    /// Whether the space below the limit is down to the minimum that the node needs to keep running.
    pub is_exhausted: bool,
}

impl NodeResources {
    /// Returns whether the node has a memory alarm or a disk alarm.
    pub fn has_alarm(&self) -> bool {
        self.memory != MemoryLevel::Free || self.has_disk_alarm
    }
}
