//! The inputs of shard placement: the cluster's settings, each node's zone and weight, and each
//! shard's pool, pin and replica count.
//!
//! Replicas belong to a shard, so a shard has as many as its most demanding queue. A queue that
//! requests fewer than the default therefore goes to a shard of a [`Pool::Reduced`].

use crate::command::members::NodeRecord;
use crate::table::Table;
use std::collections::{BTreeMap, BTreeSet};
use warren_model::command::{DeclareQueue, QueueLocation};
use warren_model::ring::{DEFAULT_REPLICAS, NodeProfile, Pool, RingSettings, ShardRecovery};
use warren_model::{NodeId, ShardId};

#[derive(Clone, Debug, Default)]
pub(crate) struct RingState {
    pub settings: Option<RingSettings>,
    pub profiles: BTreeMap<NodeId, NodeProfile>,
    /// Only options that differ from the default.
    pub options: BTreeMap<ShardId, ShardOptions>,
    /// The members that have been down for too long to count as replicas.
    pub absent: BTreeSet<NodeId>,
    /// The members that are up, but lag behind the metadata log.
    pub lagging: BTreeSet<NodeId>,
    /// The members that are configured to keep non-durable exchanges.
    pub exchange_keepers: BTreeSet<NodeId>,
    /// Only shards that have been recovered.
    pub recoveries: BTreeMap<ShardId, ShardRecovery>,
    /// The address of each node that was forgotten without a drain, by name.
    pub former_members: BTreeMap<String, String>,
    /// The number of queues in each shard. Derived from the queue records.
    queue_counts: BTreeMap<ShardId, u32>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ShardOptions {
    pub pool: Pool,
    /// A name instead of an id, so that a replacement node inherits the pin.
    pub pinned_to: Option<String>,
}

impl RingState {
    pub(crate) fn count_queue(&mut self, location: QueueLocation, change: i32) {
        if let QueueLocation::Shard(shard) = location {
            let count = self.queue_counts.entry(shard).or_default();
            *count = count.saturating_add_signed(change);
        }
    }
}

impl Table {
    /// Returns the number of shards, including retired ones. It is 0 before the cluster is
    /// bootstrapped.
    pub fn shard_count(&self) -> u16 {
        self.cluster.map_or(0, |(_, shards)| shards)
    }

    /// Returns the placement settings, or `None` until the cluster uses balanced placement.
    pub fn ring_settings(&self) -> Option<RingSettings> {
        self.ring.settings
    }

    /// Returns a member's zone and weight, once it has reported them.
    pub fn node_profile(&self, node: NodeId) -> Option<&NodeProfile> {
        self.ring.profiles.get(&node)
    }

    /// Returns whether a member has been down for so long that its replicas move to other nodes.
    pub fn is_absent(&self, node: NodeId) -> bool {
        self.ring.absent.contains(&node)
    }

    /// Returns whether a member is up, but has lost its lease because it lags behind the metadata log.
    pub fn is_lagging(&self, node: NodeId) -> bool {
        self.ring.lagging.contains(&node)
    }

    /// Returns the members that are configured to keep non-durable exchanges. Without any, a restart of
    /// all nodes deletes those exchanges.
    pub fn exchange_keepers(&self) -> &BTreeSet<NodeId> {
        &self.ring.exchange_keepers
    }

    /// Returns the address of a node that was forgotten without a drain, unless its name is in use
    /// again.
    pub fn former_address(&self, name: &str) -> Option<&str> {
        self.ring.former_members.get(name).map(String::as_str)
    }

    /// Returns the node that a shard's leadership is pinned to.
    pub fn pinned_leader(&self, shard: ShardId) -> Option<&NodeRecord> {
        let name = self.ring.options.get(&shard)?.pinned_to.as_ref()?;
        self.members.iter().find(|node| node.name == *name)
    }

    /// Returns the pool that a shard belongs to.
    pub fn pool_of(&self, shard: ShardId) -> Pool {
        let options = self.ring.options.get(&shard);
        options.map_or(Pool::General, |options| options.pool)
    }

    /// Returns whether an operator has taken the shard out of use.
    pub fn is_retired(&self, shard: ShardId) -> bool {
        self.pool_of(shard) == Pool::Retired
    }

    /// Returns a shard's latest recovery. Its epoch is 0 if the shard was never recovered.
    pub fn recovery(&self, shard: ShardId) -> ShardRecovery {
        self.ring
            .recoveries
            .get(&shard)
            .copied()
            .unwrap_or_default()
    }

    /// Returns the shards that have been recovered, each with its latest recovery.
    pub fn recoveries(&self) -> impl Iterator<Item = (ShardId, ShardRecovery)> + '_ {
        self.ring
            .recoveries
            .iter()
            .map(|(shard, recovery)| (*shard, *recovery))
    }

    /// Returns the shards that are not retired, in ascending order.
    pub fn active_shards(&self) -> impl Iterator<Item = ShardId> + '_ {
        (0..self.shard_count())
            .map(ShardId)
            .filter(|shard| !self.is_retired(*shard))
    }

    /// Returns the active shards of each pool that has any, in ascending order.
    pub fn pools(&self) -> BTreeMap<Pool, Vec<ShardId>> {
        let mut pools: BTreeMap<Pool, Vec<ShardId>> = BTreeMap::new();
        for shard in self.active_shards() {
            pools.entry(self.pool_of(shard)).or_default().push(shard);
        }
        pools
    }

    /// Returns the pool for a new replicated queue. An even replica count is rounded up, because it
    /// tolerates no more failures than the odd count below it.
    pub fn pool_for(&self, declare: &DeclareQueue) -> Pool {
        let (Some(settings), Some(vhost)) = (self.ring.settings, self.find_vhost(&declare.vhost))
        else {
            return Pool::General;
        };
        let arguments = &self.with_default_type(declare).arguments;
        let policies = &self.vhosts[vhost].policies;
        match u8::try_from(policies.group_size(&declare.name, arguments, self.level())) {
            Ok(size @ 1..) if size | 1 < settings.replicas => Pool::Reduced(size | 1),
            Ok(_) | Err(_) => Pool::General,
        }
    }

    /// Returns the number of replicas of a queue that does not request a count.
    pub fn default_replicas(&self) -> u8 {
        let settings = self.ring.settings;
        settings.map_or(DEFAULT_REPLICAS, |settings| settings.replicas)
    }

    /// Returns the number of replicas that a shard should have, if there are enough nodes.
    ///
    /// A shard of a reduced pool has the default count while it is empty, so that it does not
    /// depend on one node, and while a queue in it no longer requests a count.
    pub fn replica_count(&self, shard: ShardId) -> u32 {
        let requests = self.group_sizes.range((shard, 0)..=(shard, u32::MAX));
        let requesting: u32 = requests.map(|(_, queues)| queues).sum();
        let least = match self.pool_of(shard) {
            Pool::Reduced(replicas) if requesting > 0 && requesting == self.queues_in(shard) => {
                replicas
            }
            Pool::Reduced(_) | Pool::General => self.default_replicas(),
            Pool::Retired => 0,
        };
        self.group_size(shard).max(least.into())
    }

    /// Returns the number of queues in a shard.
    pub fn queues_in(&self, shard: ShardId) -> u32 {
        self.ring.queue_counts.get(&shard).copied().unwrap_or(0)
    }
}
