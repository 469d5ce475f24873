//! The orderly hand-over of a shard's leadership.

use crate::lanes::ShardMessage;
use crate::node::Node;
use crate::shards::placer::has_caught_up;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;
use warren_model::{NodeId, ShardId};

/// How long it may take to write down what was delivered.
const PERSIST_TIMEOUT: Duration = Duration::from_millis(500);
/// How long an orderly hand-over may take in all.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(3);

/// Hands a shard's leadership over in order: what was delivered is written down first.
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
    // The lane answers when that is in the log, or no longer leads.
    let _ = tokio::time::timeout(PERSIST_TIMEOUT, written).await;
    let result = node.shards().transfer(shard, to).await;
    if result.is_err() {
        node.send_to_shard(shard, ShardMessage::HandOverFailed { term });
    }
    result
}

/// Before this node stops: hands all shards over that it leads, each to a replica that has caught up.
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
                tracing::warn!(shard = shard.0, %error, "a shard's leadership was not handed over; another replica takes it over when this node is gone");
            }
            Err(_) => return,
        }
    }
}
