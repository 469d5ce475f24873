//! Graceful transfer of shard leadership, used by the placer and during shutdown.
//!
//! The leader first logs which messages it has delivered, so that its successor marks only those as
//! redelivered.

use crate::placement::PlacementView;
use crate::placement::placer::has_caught_up;
use crate::worker::ShardMessage;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;
use warren_model::{NodeId, ShardId};

/// How long to wait for the delivery state to be written to the log.
const PERSIST_TIMEOUT: Duration = Duration::from_millis(500);
/// Total time allowed for transferring all shards during shutdown.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(3);

/// Transfers a shard's leadership to `to`, after persisting which messages were delivered.
pub(super) async fn transfer_shard(
    placement: &PlacementView,
    shard: ShardId,
    to: NodeId,
) -> Result<(), warren_consensus::ChangeError> {
    let Some(term) = placement.shards.status(shard).and_then(|s| s.leading) else {
        return Ok(());
    };
    let (sender, written) = oneshot::channel();
    placement
        .workers
        .send_to_shard(shard, ShardMessage::HandingOver(sender));
    // The worker responds once the entry is in the log, or when it loses leadership.
    let _ = tokio::time::timeout(PERSIST_TIMEOUT, written).await;
    let result = placement.shards.transfer(shard, to).await;
    if result.is_err() {
        placement
            .workers
            .send_to_shard(shard, ShardMessage::HandOverFailed { term });
    }
    result
}

/// Transfers every shard that this node leads to a replica that has caught up. Called before
/// shutdown.
pub(crate) async fn transfer_all_shards(placement: &PlacementView) {
    let until = Instant::now() + HAND_OVER_TIMEOUT;
    for (shard, _) in placement.cluster.leaders().led_by(placement.cluster.id()) {
        let Some(status) = placement.shards.status(shard) else {
            continue;
        };
        let linked = placement.cluster.linked_peers();
        let next = status.voters.iter().copied().find(|n| {
            *n != placement.cluster.id() && linked.contains(n) && has_caught_up(&status, *n)
        });
        let Some(next) = next else { continue };
        match tokio::time::timeout_at(until, transfer_shard(placement, shard, next)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::warn!(shard = shard.0, %error, "failed to transfer shard leadership; another replica will be elected after this node stops");
            }
            Err(_) => return,
        }
    }
}
