//! [`ShardThreads`], which assigns each shard to one thread.

use std::sync::Arc;
use tokio::runtime::Handle;
use warren_model::ShardId;

/// The runtimes on which shards run, normally with one thread each. A shard's Raft group, its queue
/// worker and the QUIC endpoint for its replication all use the same one.
#[derive(Clone, Debug)]
pub struct ShardThreads(Arc<[Handle]>);

impl ShardThreads {
    /// The maximum number of threads. A node's hello has room for this many ports.
    pub const MAX: usize = 64;

    /// Wraps 1 to [`Self::MAX`] runtimes. Returns `None` for any other number.
    pub fn new(runtimes: Vec<Handle>) -> Option<Self> {
        let is_valid = (1..=Self::MAX).contains(&runtimes.len());
        is_valid.then(|| Self(runtimes.into()))
    }

    /// Lets the caller's runtime stand in for `count` threads, as simulations and tests need.
    pub fn on_current_runtime(count: usize) -> Self {
        Self(vec![Handle::current(); count.clamp(1, Self::MAX)].into())
    }

    /// Returns the runtimes, by thread index. There is at least one.
    pub fn runtimes(&self) -> &[Handle] {
        &self.0
    }

    /// Returns the runtime of a shard.
    pub fn runtime_of(&self, shard: ShardId) -> &Handle {
        &self.0[Self::index_of(shard, self.0.len())]
    }

    /// Returns the index of a shard's thread on a node with `count` threads, which must not be 0.
    pub fn index_of(shard: ShardId, count: usize) -> usize {
        usize::from(shard.0) % count
    }
}
