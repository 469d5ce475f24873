//! Prefers a shard that the declaring client's node leads, which saves the client a network round trip
//! for each get, confirm and delivery.
//!
//! The proposer sends the shard that the queue's name hashes to. The choice is made when the command
//! is applied, because only then are the counts exact: pipelined declares would all see the same ones.
//!
//! Invariants: the choice depends only on the table's records, and fills no shard beyond
//! [`QUEUES_MAX_PERCENT`] of the average, rounded up. The ring does not change.
//!
//! Cost: one visit to each shard, whatever the number of queues.

use crate::policy::queue_arguments::{STREAM, type_name};
use crate::table::Table;
use warren_model::command::DeclareQueue;
use warren_model::ring::Pool;
use warren_model::{FeatureLevel, ShardId};

/// The size up to which a shard takes queues for its node's clients, relative to the average shard.
const QUEUES_MAX_PERCENT: u64 = 125;

impl Table {
    /// Returns the emptiest general shard of the client's node, if a new queue should go there instead of
    /// to the `hashed` one.
    pub(super) fn client_shard(&self, declare: &DeclareQueue, hashed: ShardId) -> Option<ShardId> {
        let node = declare.session.node;
        // The HTTP API, imports and restores declare queues for clients of any node, and use no session
        // of their own for that. Links do, and count as clients.
        let is_from_client = declare.session.number != 0;
        if self.level() < FeatureLevel::CLIENT_SHARDS
            || !is_from_client
            || self.is_draining(node)
            || self.is_lagging(node)
            || type_name(&declare.arguments) == STREAM
        {
            return None;
        }
        let (mut shards, mut queues, mut emptiest) = (0, 0, None);
        for (&shard, placement) in &self.placements {
            if self.pool_of(shard) != Pool::General {
                continue;
            }
            let count = u64::from(self.queues_in(shard));
            (shards, queues) = (shards + 1, queues + count);
            let pinned = self.pinned_leader(shard).map(|pinned| pinned.id);
            if pinned.or(placement.replicas.first().copied()) == Some(node) {
                // Among equals, the first from the hashed shard on wins.
                let candidate = (count, shard < hashed, shard);
                emptiest = Some(emptiest.unwrap_or(candidate).min(candidate));
            }
        }
        let (count, _, shard) = emptiest?;
        let count_max = (QUEUES_MAX_PERCENT * (queues + 1)).div_ceil(100 * shards);
        (count < count_max && self.locator(declare).is_none()).then_some(shard)
    }
}
