//! Waits for the dead letters in flight before a planned operation, so that none is sent twice.
//!
//! The queue workers decide which shards hold back their dead letters. Only those are awaited.

use crate::placement::PlacementView;
use crate::worker::ShardMessage;
use futures::future::{join, join_all};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};
use warren_model::{FeatureLevel, ShardId};
use warren_node_core::cluster::rpc::AdminRequest;

/// How long an operation waits. A dead letter that takes longer may be duplicated.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

impl PlacementView {
    /// Drains this stopping node's shards, and those of its peers whose majority needs it.
    pub async fn drain_before_stop(&self) {
        let cluster = &self.cluster;
        let request = AdminRequest::DrainDeadLetters {
            node: cluster.id().0,
            incarnation: cluster.incarnation().0,
        };
        let peers = match cluster.level() >= FeatureLevel::SAFE_DEFAULTS {
            true => cluster.linked_peers(),
            false => Vec::new(),
        };
        let until = Instant::now() + DRAIN_TIMEOUT;
        let ask = |peer| cluster.admin_request::<()>(peer, &request, until);
        join(
            self.drain_led_shards(),
            join_all(peers.into_iter().map(ask)),
        )
        .await;
    }

    /// Drains the held shards that this node leads.
    pub async fn drain_led_shards(&self) {
        let led = self.cluster.leaders().led_by(self.cluster.id());
        join_all(led.into_iter().map(|(shard, _)| self.drain_shard(shard))).await;
    }

    /// If a shard is held, waits until its dead letters in flight have arrived and are removed.
    pub(super) async fn drain_shard(&self, shard: ShardId) {
        let status = self.shards.status(shard);
        if !status.is_some_and(|status| self.health.could_commit(&status.voters)) {
            return;
        }
        let (done, drained) = oneshot::channel();
        self.workers
            .send_to_shard(shard, ShardMessage::DrainDeadLetters(done));
        if timeout(DRAIN_TIMEOUT, drained).await.is_err() {
            tracing::info!(
                shard = shard.0,
                "dead letters are still in flight; the next shard leader will send them again"
            );
        }
    }
}
