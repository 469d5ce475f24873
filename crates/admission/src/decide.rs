//! The rule for each kind of writer.

use crate::{BlockedShards, ClusterResources, MemoryLevel, Resource};
use warren_model::command::QueueLocation;
use warren_model::{NodeId, ShardId};

/// The window of a [`Writer::Forward`] during a disk alarm. The windows of all forwarders must fit into the
/// space that is left when a disk becomes exhausted.
const DISK_ALARM_WINDOW_BYTES: usize = 256 << 10;

/// The virtual host for which a write is made.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Account<'a> {
    /// The write waits whenever this virtual host is blocked.
    Vhost(&'a str),
    /// Like `Vhost`, but the write may exceed `max-bytes`. A publish may also enter a disk's reserve.
    BeyondLimit(&'a str),
    /// The write waits only for the shortages that block all virtual hosts.
    Nobody,
}

impl<'a> Account<'a> {
    /// Returns the account of `vhost`, to which `max-bytes` applies if it `is_limited`.
    pub fn new(vhost: &'a str, is_limited: bool) -> Self {
        match is_limited {
            true => Self::Vhost(vhost),
            false => Self::BeyondLimit(vhost),
        }
    }

    fn name(self) -> Option<&'a str> {
        match self {
            Self::Vhost(vhost) | Self::BeyondLimit(vhost) => Some(vhost),
            Self::Nobody => None,
        }
    }
}

/// The origin of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Writer<'a> {
    /// A publish of a client or a link in any protocol, or a will. It `has_begun` if a part of it was received
    /// earlier. A link `drains` a node if each of its publishes takes a message out of that node's memory.
    Publish {
        vhost: Account<'a>,
        has_begun: bool,
        drains: Option<NodeId>,
    },
    /// An import or a restore. It is a publish that must not [wait again](Self::Forward) once it has started.
    Load { vhost: Account<'a> },
    /// A dead letter, a moved message or an MQTT session's record, on its way to a shard. Consumers may need
    /// these to end an alarm, so they stop only at an exhausted disk.
    Forward { in_flight_bytes: usize },
    /// A dead letter for a queue in memory.
    DeadLetter {
        vhost: Account<'a>,
        is_from_memory: bool,
    },
    /// A replay of a history. A small one counts as taking neither disk space nor memory, so that the
    /// consumers that would end an alarm can still bind.
    Replay {
        vhost: Account<'a>,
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
    /// A new publish into a virtual host that is within its limit, and holds little.
    pub const ANY_PUBLISH: Self = Self::Publish {
        vhost: Account::Nobody,
        has_begun: false,
        drains: None,
    };
    /// A forwarder that has nothing in flight.
    pub const FORWARD: Self = Self::Forward { in_flight_bytes: 0 };

    /// Returns a publish into `vhost` that has no exemption.
    pub fn publish(vhost: &'a str) -> Self {
        Self::Publish {
            vhost: Account::Vhost(vhost),
            has_begun: false,
            drains: None,
        }
    }

    fn account(self) -> Account<'a> {
        match self {
            Self::Publish { vhost, .. }
            | Self::Load { vhost }
            | Self::Replay { vhost, .. }
            | Self::DeadLetter { vhost, .. } => vhost,
            Self::Trace { vhost } => Account::Vhost(vhost),
            Self::Forward { .. } | Self::StreamGrowth | Self::Backup | Self::Declare => {
                Account::Nobody
            }
        }
    }

    /// Returns whether a large holder's write stays out of the reserve of a disk.
    fn leaves_disk_reserve(self) -> bool {
        match self {
            Self::Publish { vhost, .. } => matches!(vhost, Account::Vhost(_)),
            Self::Load { .. } | Self::Trace { .. } => true,
            Self::Replay { takes_disk, .. } => takes_disk,
            Self::Forward { .. }
            | Self::DeadLetter { .. }
            | Self::StreamGrowth
            | Self::Backup
            | Self::Declare => false,
        }
    }
}

/// Whether a write may proceed.
pub type Verdict = Result<(), Reason>;

/// Why a write may not proceed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reason {
    /// Its virtual host stores too much, although there is no alarm.
    Vhost(Excess),
    /// A node has a memory alarm, which applies to all virtual hosts or to its large holders.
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

/// In which respect a virtual host stores too much.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Excess {
    /// It has reached `max-bytes`.
    MaxBytes,
    /// It holds a large share of disks that have only their reserve left.
    DiskShare,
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
            Self::Vhost(Excess::MaxBytes) => "the virtual host has reached its max-bytes limit",
            Self::Vhost(Excess::DiskShare) => {
                "low on disk, of which the virtual host holds a large share"
            }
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
        let account = writer.account();
        let is_over_limit =
            matches!(account, Account::Vhost(vhost) if self.blocked_vhosts.contains(vhost));
        unless(is_over_limit, Reason::Vhost(Excess::MaxBytes))?;
        let mut memory = self.blocking.memory_for_all;
        for block in (account.name().into_iter()).flat_map(|vhost| self.share_blocks_of(vhost)) {
            match block.resource {
                Resource::Memory => memory = memory.max(self.nodes[&block.node].memory),
                Resource::Disk => {
                    unless(
                        writer.leaves_disk_reserve(),
                        Reason::Vhost(Excess::DiskShare),
                    )?;
                }
            }
        }
        let lacks_memory = memory != MemoryLevel::Free;
        let lacks_disk = self.blocking.shards != BlockedShards::None;
        match writer {
            Writer::Publish {
                has_begun, drains, ..
            } => self.decide_publish(memory, has_begun, drains, to),
            Writer::Load { .. } => {
                let to = Vec::from_iter(to());
                self.decide_publish(memory, false, None, || to.iter().copied())?;
                self.decide_forward(0, to)
            }
            Writer::Forward { in_flight_bytes } => self.decide_forward(in_flight_bytes, to()),
            // Messages that may have caused this node's alarm must be able to reach a consumer.
            Writer::DeadLetter {
                is_from_memory: true,
                ..
            } if self.lacks_memory(self.me) => Ok(()),
            Writer::DeadLetter { .. } => unless(
                lacks_memory && self.count_without_memory(to()) > 0,
                Reason::Memory,
            ),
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
        memory: MemoryLevel,
        has_begun: bool,
        drains: Option<NodeId>,
        to: impl FnOnce() -> L,
    ) -> Verdict
    where
        L: IntoIterator<Item = QueueLocation>,
    {
        let reason = match (memory, &self.blocking.shards) {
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
