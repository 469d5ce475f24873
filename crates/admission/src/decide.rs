//! The rule for each kind of writer.

use crate::{BlockedShards, ClusterResources, MemoryLevel};
use warren_model::command::QueueLocation;
use warren_model::{NodeId, ShardId};

/// The window of a [`Writer::Forward`] during a disk alarm. The windows of all forwarders must fit into the
/// space that is left when a disk becomes exhausted.
const DISK_ALARM_WINDOW_BYTES: usize = 256 << 10;

/// The origin of a write. A `vhost` is the one whose `max-bytes` applies, and is `None` if none does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Writer<'a> {
    /// A publish of a client or a link in any protocol, or a will. It `has_begun` if a part of it was received
    /// earlier. A link `drains` a node if each of its publishes takes a message out of that node's memory.
    Publish {
        vhost: Option<&'a str>,
        has_begun: bool,
        drains: Option<NodeId>,
    },
    /// An import or a restore. It is a publish that must not [wait again](Self::Forward) once it has started.
    Load { vhost: Option<&'a str> },
    /// A dead letter, a moved message or an MQTT session's record, on its way to a shard. Consumers may need
    /// these to end an alarm, so they stop only at an exhausted disk.
    Forward { in_flight_bytes: usize },
    /// A dead letter for a queue in memory.
    DeadLetter { is_from_memory: bool },
    /// A replay of a history. A small one counts as taking neither disk space nor memory, so that the
    /// consumers that would end an alarm can still bind.
    Replay {
        vhost: Option<&'a str>,
        takes_disk: bool,
        takes_memory: bool,
    },
    /// A copy for the firehose. It would keep consumers from freeing anything.
    Trace { vhost: &'a str },
    /// The growth of a stream, which stops before it raises the disk alarm for all publishers.
    StreamGrowth,
    /// A backup, which keeps disk space from being reclaimed.
    Backup,
    /// An addition to the routing table, which every node must store.
    Declare,
}

impl<'a> Writer<'a> {
    /// A new publish into a virtual host that is within its limit.
    pub const ANY_PUBLISH: Self = Self::Publish {
        vhost: None,
        has_begun: false,
        drains: None,
    };
    /// A forwarder that has nothing in flight.
    pub const FORWARD: Self = Self::Forward { in_flight_bytes: 0 };

    /// Returns a publish into `vhost` that has no exemption.
    pub fn publish(vhost: &'a str) -> Self {
        Self::Publish {
            vhost: Some(vhost),
            has_begun: false,
            drains: None,
        }
    }

    fn vhost(self) -> Option<&'a str> {
        match self {
            Self::Publish { vhost, .. } | Self::Load { vhost } | Self::Replay { vhost, .. } => {
                vhost
            }
            Self::Trace { vhost } => Some(vhost),
            Self::Forward { .. }
            | Self::DeadLetter { .. }
            | Self::StreamGrowth
            | Self::Backup
            | Self::Declare => None,
        }
    }
}

/// Whether a write may proceed.
pub type Verdict = Result<(), Reason>;

/// Why a write may not proceed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reason {
    /// Its virtual host has reached `max-bytes`.
    Vhost,
    /// A node has a memory alarm.
    Memory,
    /// The only alarms are [buffer alarms](MemoryLevel::Buffers), which a publish that has begun passes.
    Buffers,
    /// Disks are full for every destination.
    Disk,
    /// This destination lacks disk space.
    Shard(ShardId),
    /// The routing table may grow only by an allowance.
    Table(TableShortage),
}

/// How badly the cluster lacks the disk space for its routing table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TableShortage {
    /// A disk has an alarm. A flood must be slow enough to stop in time once that disk is exhausted.
    Alarm,
    /// A disk is exhausted, but every shard has a majority without it. It must not stop the clients of the
    /// other nodes for as long as it is full.
    Exhausted,
    /// A disk that a shard needs is exhausted, and must last.
    Critical,
}

impl Reason {
    /// Returns the text that a blocked client gets.
    pub fn text(self) -> &'static str {
        match self {
            Self::Vhost => "the virtual host has reached its max-bytes limit",
            Self::Memory | Self::Buffers => "low on memory",
            Self::Disk | Self::Shard(_) | Self::Table(_) => "low on disk",
        }
    }
}

impl ClusterResources {
    /// Decides whether a write to the queues at `to` may proceed. It calls `to` only if the verdict depends
    /// on them, because that may route the message.
    ///
    /// # Errors
    /// Returns the reason why the write must wait, or be refused.
    pub fn decide<L>(&self, writer: Writer<'_>, to: impl FnOnce() -> L) -> Verdict
    where
        L: IntoIterator<Item = QueueLocation>,
    {
        let is_over_limit = writer
            .vhost()
            .is_some_and(|vhost| self.blocked_vhosts.contains(vhost));
        unless(is_over_limit, Reason::Vhost)?;
        let lacks_memory = self.blocking.memory != MemoryLevel::Free;
        let lacks_disk = self.blocking.shards != BlockedShards::None;
        match writer {
            Writer::Publish {
                has_begun, drains, ..
            } => self.decide_publish(has_begun, drains, to),
            Writer::Load { .. } => {
                let to = Vec::from_iter(to());
                self.decide_publish(false, None, || to.iter().copied())?;
                self.decide_forward(0, to)
            }
            Writer::Forward { in_flight_bytes } => self.decide_forward(in_flight_bytes, to()),
            // Messages that may have caused this node's alarm must be able to reach a consumer.
            Writer::DeadLetter {
                is_from_memory: true,
            } if self.lacks_memory(self.me) => Ok(()),
            Writer::DeadLetter { .. } => {
                unless(self.count_without_memory(to()) > 0, Reason::Memory)
            }
            Writer::Replay {
                takes_disk,
                takes_memory,
                ..
            } => {
                unless(takes_memory && lacks_memory, Reason::Memory)?;
                unless(takes_disk && lacks_disk, Reason::Disk)
            }
            Writer::Trace { .. } => {
                unless(lacks_memory, Reason::Memory).and(unless(lacks_disk, Reason::Disk))
            }
            Writer::StreamGrowth => {
                unless_in_shard(to(), |shard| self.without_stream_space.contains(shard))
            }
            Writer::Backup => unless(lacks_disk, Reason::Disk),
            Writer::Declare => self.table_shortage().map(Reason::Table).map_or(Ok(()), Err),
        }
    }

    fn decide_publish<L>(
        &self,
        has_begun: bool,
        drains: Option<NodeId>,
        to: impl FnOnce() -> L,
    ) -> Verdict
    where
        L: IntoIterator<Item = QueueLocation>,
    {
        let reason = match (self.blocking.memory, &self.blocking.shards) {
            (MemoryLevel::Free, BlockedShards::None) => return Ok(()),
            (MemoryLevel::Free, BlockedShards::All) => return Err(Reason::Disk),
            (MemoryLevel::Free, BlockedShards::Some(blocked)) => {
                return unless_in_shard(to(), |shard| blocked.contains(&shard));
            }
            (_, BlockedShards::Some(_) | BlockedShards::All) => return Err(Reason::Memory),
            (MemoryLevel::Buffers, BlockedShards::None) if has_begun => return Ok(()),
            (MemoryLevel::Buffers, BlockedShards::None) => Reason::Buffers,
            (MemoryLevel::Full, BlockedShards::None) => Reason::Memory,
        };
        // A link continues if it adds no more to the nodes with an alarm than it takes from them.
        let relieves = drains.is_some_and(|node| self.lacks_memory(node))
            && !self
                .nodes
                .get(&self.me)
                .is_some_and(|own| own.is_memory_forced)
            && self.count_without_memory(to()) <= 1;
        unless(!relieves, reason)
    }

    fn decide_forward(
        &self,
        in_flight_bytes: usize,
        to: impl IntoIterator<Item = QueueLocation>,
    ) -> Verdict {
        let lacks_disk = self.blocking.shards != BlockedShards::None;
        let is_paced = in_flight_bytes >= DISK_ALARM_WINDOW_BYTES;
        unless_in_shard(to, |shard| {
            lacks_disk && (is_paced || self.has_exhausted_replica(shard))
        })
    }

    fn table_shortage(&self) -> Option<TableShortage> {
        self.nodes.values().find(|node| node.has_disk_alarm)?;
        Some(if !self.has_exhausted_disk() {
            TableShortage::Alarm
        } else if self.shards_blocked_by(|node| node.is_exhausted) == BlockedShards::None {
            TableShortage::Exhausted
        } else {
            TableShortage::Critical
        })
    }

    /// One exhausted disk suffices, because the quorum may need it while another replica is behind.
    fn has_exhausted_replica(&self, shard: ShardId) -> bool {
        let mut nodes = self.nodes.iter();
        nodes.any(|(id, node)| node.is_exhausted && self.majorities.may_store_on(shard, *id))
    }

    fn lacks_memory(&self, node: NodeId) -> bool {
        self.nodes
            .get(&node)
            .is_some_and(|node| node.memory != MemoryLevel::Free)
    }

    /// Counts the queues that are in the memory of a node with a memory alarm.
    fn count_without_memory(&self, places: impl IntoIterator<Item = QueueLocation>) -> usize {
        let is_low =
            |place: &_| matches!(*place, QueueLocation::Node(node, _) if self.lacks_memory(node));
        places.into_iter().filter(is_low).count()
    }
}

fn unless(is_short: bool, reason: Reason) -> Verdict {
    if is_short { Err(reason) } else { Ok(()) }
}

fn unless_in_shard(
    to: impl IntoIterator<Item = QueueLocation>,
    is_short: impl Fn(ShardId) -> bool,
) -> Verdict {
    to.into_iter().try_for_each(|place| match place {
        QueueLocation::Shard(shard) => unless(is_short(shard), Reason::Shard(shard)),
        QueueLocation::Node(..) => Ok(()),
    })
}

#[cfg(test)]
mod tests;
