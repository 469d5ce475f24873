//! Graceful transfer of shard leadership, used by the placer and during shutdown.
//!
//! The leader first finishes its dead letters in flight, so that its successor repeats none. It then
//! logs which messages it has delivered, so that the successor marks only those as redelivered.

use crate::placement::PlacementView;
use crate::worker::ShardMessage;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;
use warren_consensus::TransferReason;
use warren_model::{NodeId, ShardId};
use warren_node_core::cluster::directory::assignment::preferred_leader_among;

/// How long to wait for the delivery state to be written to the log.
const PERSIST_TIMEOUT: Duration = Duration::from_millis(500);
/// Total time allowed for transferring all shards during shutdown.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the linked replica that should take over a shard, among those that `is_allowed` accepts.
pub(super) fn successor(
    placement: &PlacementView,
    shard: ShardId,
    reason: TransferReason,
    is_allowed: impl Fn(NodeId) -> bool,
) -> Option<NodeId> {
    let mut allowed = placement.cluster.linked_peers();
    allowed.retain(|node| is_allowed(*node));
    let is_allowed = |node| allowed.contains(&node);
    // The placement's next choice differs between shards, which spreads them over the peers.
    let preferred = {
        let table = placement.cluster.metadata().table().read();
        preferred_leader_among(&table, shard, is_allowed)
    };
    placement
        .shards
        .successor(shard, reason, preferred, is_allowed)
}

/// Transfers a shard's leadership to `to`, after persisting which messages were delivered.
pub(super) async fn transfer_shard(
    placement: &PlacementView,
    shard: ShardId,
    to: NodeId,
    reason: TransferReason,
) -> Result<(), warren_consensus::ChangeError> {
    let leading = || placement.shards.status(shard).and_then(|s| s.leading);
    let Some(term) = leading() else {
        return Ok(());
    };
    placement
        .workers
        .send_to_shard(shard, ShardMessage::HoldDeadLetters { term });
    // The drain must precede the handover, during which a `reject-publish` target in the same shard
    // admits nothing.
    if awaits_drain(reason) {
        placement.drain_shard(shard).await;
        if leading() != Some(term) {
            return Ok(());
        }
    }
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

/// Whether a transfer waits for the dead letters in flight. A fault leaves no time for that, and a
/// stopping node has already drained all its shards.
fn awaits_drain(reason: TransferReason) -> bool {
    match reason {
        TransferReason::Requested | TransferReason::ReplicaMove => true,
        TransferReason::BrokenLink
        | TransferReason::Evacuation
        | TransferReason::HungDisk
        | TransferReason::Leaving
        | TransferReason::Fenced => false,
    }
}

/// Transfers every shard that this node leads to a replica that has caught up. Called before
/// shutdown.
pub async fn transfer_all_shards(placement: &PlacementView) {
    let until = Instant::now() + HAND_OVER_TIMEOUT;
    for (shard, _) in placement.cluster.leaders().led_by(placement.cluster.id()) {
        let next = successor(placement, shard, TransferReason::Leaving, |_| true);
        let Some(next) = next else { continue };
        let transfer = transfer_shard(placement, shard, next, TransferReason::Leaving);
        match tokio::time::timeout_at(until, transfer).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::warn!(shard = shard.0, %error, "failed to transfer shard leadership; another replica will be elected after this node stops");
            }
            Err(_) => return,
        }
    }
}
