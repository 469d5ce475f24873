//! Graceful transfer of shard leadership, used by the placer and during shutdown.
//!
//! The leader first logs which messages it has delivered, so that its successor marks only those as
//! redelivered.

use crate::node::Node;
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
    node: &Node,
    shard: ShardId,
    to: NodeId,
) -> Result<(), warren_consensus::ChangeError> {
    let Some(term) = node.shards().status(shard).and_then(|s| s.leading) else {
        return Ok(());
    };
    let (sender, written) = oneshot::channel();
    node.send_to_shard(shard, ShardMessage::HandingOver(sender));
    // The worker responds once the entry is in the log, or when it loses leadership.
    let _ = tokio::time::timeout(PERSIST_TIMEOUT, written).await;
    let result = node.shards().transfer(shard, to).await;
    if result.is_err() {
        node.send_to_shard(shard, ShardMessage::HandOverFailed { term });
    }
    result
}

/// Transfers every shard that this node leads to a replica that has caught up. Called before
/// shutdown.
pub(crate) async fn transfer_all_shards(node: &Node) {
    let until = Instant::now() + HAND_OVER_TIMEOUT;
    for (shard, _) in node.leaders().led_by(node.id()) {
        let Some(status) = node.shards().status(shard) else {
            continue;
        };
        let linked = node.linked_peers();
        let next = status
            .voters
            .iter()
            .copied()
            .find(|n| *n != node.id() && linked.contains(n) && has_caught_up(&status, *n));
        let Some(next) = next else { continue };
        match tokio::time::timeout_at(until, transfer_shard(node, shard, next)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::warn!(shard = shard.0, %error, "failed to transfer shard leadership; another replica will be elected after this node stops");
            }
            Err(_) => return,
        }
    }
}
