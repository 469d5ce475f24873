//! The grace period of silent nodes, as other nodes than the metadata leader use it.

use super::Cluster;
use std::time::Duration;
use warren_model::ring::RingCommand;
use warren_model::{Command, Incarnation, NodeId, QueueId};

/// Callers check their condition again after this time.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(2);

impl Cluster {
    /// Returns whether a peer is silent according to a current routing table. It will then return or be
    /// marked down, so a wait for either needs no timeout.
    pub fn is_in_grace_period(&self, peer: NodeId) -> bool {
        self.metadata().may_route() && self.metadata().table().read().is_silent(peer)
    }

    /// Tries once to delete a silent peer's temporary queue, which a client wants to declare here. A peer
    /// that has returned meanwhile keeps it.
    pub async fn take_over_queue(&self, node: NodeId, queue: QueueId) {
        let command = Command::Ring(Box::new(RingCommand::TakeOverQueue { node, queue }));
        if let Err(error) = self.metadata().propose(command, PROPOSAL_TIMEOUT).await {
            tracing::warn!(%node, %error, "failed to take over a queue of a silent node");
        }
    }

    /// Tries once to mark a silent peer down. A peer that has returned meanwhile is not affected.
    pub(crate) async fn end_grace_period(
        &self,
        node: NodeId,
        incarnation: Incarnation,
        reason: &str,
    ) {
        tracing::warn!(%node, "ending the grace period of a silent node: {reason}");
        let command = Command::Ring(Box::new(RingCommand::EndGracePeriod { node, incarnation }));
        if let Err(error) = self.metadata().propose(command, PROPOSAL_TIMEOUT).await {
            tracing::warn!(%node, %error, "failed to end the grace period");
        }
    }
}
