//! Forced recovery: makes a stopped node the only member of a new cluster, which has everything
//! that the survivors of the old one hold.
//!
//! The node is [fenced](super::fence) while its data is rewritten, so an interrupted recovery never
//! serves clients. It can be repeated, because the other survivors are only read.

use super::fence;
use super::stored_cluster::{OfflineError, StoredCluster};
use super::stored_shard::StoredShard;
use bytes::Bytes;
use std::io;
use warren_consensus::offline::{discard_shard, make_sole_voter};
use warren_model::command::NodeUp;
use warren_model::{Incarnation, ShardId};
use warren_node_core::cluster::clock::{record_steps, recorded_steps};
use warren_node_core::local::{load_number, store_incarnation};
use warren_shard_store::checkpoint;
use warren_storage::Storage;

const INTERRUPTED: &str = "this node is fenced: `warren force-new-cluster` did not finish; stop the node and repeat that command";

impl StoredCluster {
    /// Rewrites the storage of the first survivor, which peers reach at `address`. The queues of
    /// lost shards remain, without messages. `random` becomes part of the new cluster's id, and
    /// `now_ms` is the time for the routing history.
    ///
    /// # Errors
    /// Fails if that storage cannot be written, or a message of another survivor cannot be read.
    pub async fn force_new_cluster(
        self,
        address: &str,
        random: u32,
        now_ms: u64,
    ) -> Result<(), OfflineError> {
        let name = self.survivors[0].1.name.clone();
        let rewritten = self.rewrite(address, random, now_ms).await;
        rewritten.map_err(|error| OfflineError::Write(name, error))
    }

    async fn rewrite(self, address: &str, random: u32, now_ms: u64) -> io::Result<()> {
        let founder = self.founder(address)?;
        let storage = &*self.survivors[0].1.storage;
        fence::store(storage, Some(INTERRUPTED.into()), None).map_err(io::Error::other)?;
        store_incarnation(storage, founder.incarnation).map_err(io::Error::other)?;
        if recorded_steps(&*storage.log()).map_err(io::Error::other)? != self.clock_steps {
            record_steps(&*storage.log(), &self.clock_steps);
        }
        // Copy everything first. A new membership entry would make an own replica look like the
        // newest one if the recovery had to be repeated.
        let mut positions = Vec::new();
        for (shard, replica) in self.metadata.shards().zip(self.replicas) {
            positions.push((shard, adopt(storage, shard, replica).await?));
        }
        for (shard, position) in positions {
            make_sole_voter(storage, shard, position.as_deref(), founder.node).await?;
        }
        self.metadata
            .found_successor(storage, founder, random, now_ms)
            .await?;
        fence::store(storage, None, None).map_err(io::Error::other)
    }

    fn founder(&self, address: &str) -> io::Result<NodeUp> {
        let (node, survivor) = &self.survivors[0];
        let stored = load_number(&*survivor.storage, "incarnation")?.unwrap_or(0);
        // The table has a later incarnation if this node's data is an older copy.
        let recorded = self
            .table()
            .read()
            .node(*node)
            .map_or(0, |record| record.incarnation.0);
        Ok(NodeUp {
            node: *node,
            name: survivor.name.clone(),
            address: address.to_owned(),
            amqp: String::new(),
            http: String::new(),
            incarnation: Incarnation(stored.max(recorded) + 1),
        })
    }
}

/// Makes `newest` the shard's replica in `storage`, which is that of the first survivor. Returns the
/// log position of its checkpoint.
async fn adopt(
    storage: &dyn Storage,
    shard: ShardId,
    newest: Option<(usize, StoredShard)>,
) -> io::Result<Option<Bytes>> {
    if let Some((0, own)) = newest {
        return Ok(own.checkpoint);
    }
    let delete_state = || checkpoint::delete_shard(&*storage.state(), shard);
    discard_shard(storage, shard, delete_state).await?;
    let copied = newest.map(|(_, replica)| replica.copy_to(storage));
    copied.transpose()
}
