//! The inputs of shard placement that the routing table records, and the commands that change them.
//! They are archived within a [`crate::Command`], so their rkyv layout is a stored format.

use crate::ids::{Incarnation, NodeId, ShardId};
use rkyv::{Archive, Deserialize, Serialize};

/// The number of replicas per shard, unless the cluster or a queue asks for another.
pub const DEFAULT_REPLICAS: u8 = 3;
/// The values allowed for [`RingSettings::replicas`].
pub const REPLICA_COUNTS: [u8; 3] = [1, 3, 5];
/// The maximum number of shards in a cluster.
pub const SHARDS_MAX: u16 = 4096;
/// The maximum of [`RingSettings::shards_per_node`].
pub const SHARDS_PER_NODE_MAX: u16 = 64;
/// The maximum of [`NodeProfile::weight`].
pub const WEIGHT_MAX: u16 = 100;

/// A change to an input of shard placement.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub enum RingCommand {
    /// Records the first settings, which starts balanced placement. Has no effect if the cluster
    /// has settings.
    Initialize(RingSettings),
    /// Changes [`RingSettings::replicas`].
    SetReplicas(u8),
    /// Changes [`RingSettings::shards_per_node`].
    SetShardsPerNode(u16),
    /// Records a member's zone and weight.
    DescribeNode {
        /// The node.
        node: NodeId,
        /// Its configured zone and weight.
        profile: NodeProfile,
    },
    /// Adds shards to a pool until it has at least `shards`.
    Grow {
        /// The pool.
        pool: Pool,
        /// The size of the pool afterwards.
        shards: u16,
    },
    /// Pins a shard's leader to a node, or removes its pin.
    Pin {
        /// The shard.
        shard: ShardId,
        /// The node that leads whenever it is up and not drained, or `None` to unpin.
        node: Option<NodeId>,
    },
    /// Deletes a shard's queues, takes the shard out of use, and adds a new one to its pool.
    Retire(ShardId),
    /// Records that a member has been down for so long that its replicas move to other nodes. Has no
    /// effect unless `incarnation` is its latest and is down. The mark ends when the node is up.
    MarkAbsent {
        /// The node.
        node: NodeId,
        /// The incarnation that was marked down.
        incarnation: Incarnation,
    },
    /// Restarts a shard that has lost its quorum from one replica. All other replicas are
    /// superseded.
    BeginRecovery {
        /// The shard.
        shard: ShardId,
        /// The new epoch. It must follow the shard's current one, so that only one of two
        /// concurrent recoveries takes effect.
        epoch: RecoveryEpoch,
        /// The node whose replica continues.
        survivor: NodeId,
    },
    /// Records that the survivor leads the shard, so that other nodes may join its epoch.
    FinishRecovery {
        /// The shard.
        shard: ShardId,
        /// The epoch in which the survivor leads.
        epoch: RecoveryEpoch,
    },
    /// Records whether a member lags behind the metadata log. Setting the mark moves its links to other
    /// nodes. A silent member is up again afterwards. Has no effect once `incarnation` has ended, and
    /// the mark ends with it.
    SetLagging {
        /// The node.
        node: NodeId,
        /// Its current incarnation.
        incarnation: Incarnation,
        /// Whether to set the mark or to remove it.
        is_lagging: bool,
    },
    /// Records that a member does not respond. Its work fails over, but its incarnation continues for
    /// the grace period. Has no effect unless `incarnation` is up.
    MarkSilent {
        /// The node.
        node: NodeId,
        /// Its current incarnation.
        incarnation: Incarnation,
    },
    /// Marks a member down before its grace period is over. Has no effect unless `incarnation` is
    /// still silent.
    EndGracePeriod {
        /// The node.
        node: NodeId,
        /// Its current incarnation.
        incarnation: Incarnation,
    },
    /// Records whether a member is configured to keep non-durable exchanges. They survive a restart of
    /// all nodes while any member is.
    KeepExchanges {
        /// The node.
        node: NodeId,
        /// Its setting.
        keeps: bool,
    },
    /// Deletes an exclusive or auto-delete queue of a member, so that a client of another node can
    /// declare it again. Has no effect unless the member is still silent.
    TakeOverQueue {
        /// The node of the queue or of its owner.
        node: NodeId,
        /// The queue.
        queue: crate::QueueId,
    },
}

/// The number of times that a shard has been recovered from a surviving replica.
///
/// Each epoch owns a range of Raft terms. Every vote, log id and leader announcement therefore
/// names its epoch, and those of a later epoch outrank all earlier ones.
#[derive(
    Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default,
)]
pub struct RecoveryEpoch(pub u16);

impl RecoveryEpoch {
    /// Enough for ten elections per second during 3,000 years.
    const TERMS: u64 = 1_000_000_000_000;

    /// Returns the epoch that owns `term`.
    pub fn of_term(term: u64) -> Self {
        Self(u16::try_from(term / Self::TERMS).unwrap_or(u16::MAX))
    }

    /// Returns the lowest term of this epoch.
    pub fn first_term(self) -> u64 {
        u64::from(self.0) * Self::TERMS
    }

    /// Returns the following epoch, or this one if it is the last.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

/// The latest recovery of a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ShardRecovery {
    /// The shard's current epoch.
    pub epoch: RecoveryEpoch,
    /// The node whose replica begins the epoch, until it has become the leader.
    pub survivor: Option<NodeId>,
}

/// The cluster-wide settings of shard placement.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub struct RingSettings {
    /// The number of replicas of a queue that does not request a count.
    pub replicas: u8,
    /// The general pool grows to this many shards for each node. 0 disables that.
    pub shards_per_node: u16,
    /// The number of shards before any were added.
    pub initial_shards: u16,
}

/// What a node's configuration says about its share of the shards.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct NodeProfile {
    /// The node's failure domain. Never empty.
    pub zone: Option<String>,
    /// The node's share, relative to the other nodes.
    pub weight: u16,
}

impl Default for NodeProfile {
    fn default() -> Self {
        Self {
            zone: None,
            weight: 1,
        }
    }
}

/// A set of shards that new queues are spread over. Each pool is balanced by itself.
#[derive(
    Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default,
)]
pub enum Pool {
    /// The shards of queues that need at least the default number of replicas.
    #[default]
    General,
    /// The shards of queues that request this number of replicas, which is below the default.
    Reduced(u8),
    /// The shards that are out of use. Their numbers are never reused, because a lost node could
    /// return with their data.
    Retired,
}

impl Pool {
    /// Returns the pool's stored form: its replica count, 0 for the general pool, or 255 for
    /// retired shards.
    pub fn code(self) -> u8 {
        match self {
            Self::General => 0,
            Self::Reduced(replicas) => replicas,
            Self::Retired => u8::MAX,
        }
    }

    /// The inverse of [`Self::code`].
    pub fn from_code(code: u8) -> Self {
        match code {
            0 => Self::General,
            u8::MAX => Self::Retired,
            replicas => Self::Reduced(replicas),
        }
    }
}
