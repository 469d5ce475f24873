//! The leader's decisions about nodes that have lost their lease.
//!
//! A silent node is marked down, which ends its incarnation. One that stays in contact but lags behind
//! the log is only marked as lagging, which moves its links. It is marked down if it has not caught up
//! after `Config::lag_max`.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use warren_model::ring::RingCommand;
use warren_model::{Command, FeatureLevel, Incarnation, NodeId, mutant};
use warren_transport::Hello;

use crate::metadata::lease::pace::Pace;
use crate::metadata::{Metadata, MetadataCore};

impl Metadata {
    /// Handles a peer's notice that applying an entry keeps it from responding.
    pub fn on_peer_busy(&self, peer: &Hello) {
        let table = self.table().read();
        // A restarted process must not keep its predecessor up.
        if (table.node(peer.node)).is_some_and(|record| record.incarnation >= peer.incarnation) {
            (self.core.lease_table).with(|leases| leases.record_busy(peer.node, Instant::now()));
        }
    }
}

impl MetadataCore {
    /// Marks down the nodes that are silent, have lagged for too long, or are known to have restarted.
    /// This node could not have heard from any before `listening_since`.
    pub(super) async fn mark_down(&self, listening_since: Instant) {
        if self.has_lost_quorum() {
            return;
        }
        let mut failed = self.nodes_up();
        failed.retain(|&(node, incarnation)| {
            node != self.me() && self.has_failed(node, incarnation, listening_since)
        });
        for (node, incarnation) in failed.into_iter().chain(self.restarted_nodes()) {
            tracing::warn!(%node, "marking node down: unresponsive, lagging or restarted");
            // Propose once and only in this term. To a partitioned leader all peers look
            // unresponsive, and it must not mark them down after it reconnects.
            self.propose_while_leading(Command::NodeDown { node, incarnation })
                .await;
        }
    }

    fn has_failed(&self, node: NodeId, incarnation: Incarnation, listening_since: Instant) -> bool {
        let (contact, pace, report) = self.lease_table.with(|leases| {
            let contact = leases.last_sign_of_life(node);
            (contact, leases.pace(node), leases.last_report(node))
        });
        let silence_max = self.silence_max(node);
        let has_restarted = report.is_some_and(|(process, _)| process > incarnation);
        let lag_max = match self.tolerates_lag() && !has_restarted {
            true => self.config.lag_max,
            false => silence_max,
        };
        contact.is_some_and(|at| at.max(listening_since).elapsed() > silence_max)
            || matches!(pace, Pace::Lagging { since } if since.elapsed() > lag_max)
    }

    fn silence_max(&self, node: NodeId) -> Duration {
        // A node that only this leader cannot reach gets time for the leadership to move.
        let is_indirect = self.config.health.is_indirect_peer(node);
        (self.config.lease + self.config.node_down_after) * if is_indirect { 2 } else { 1 }
    }

    /// Whether the links of a lagging node can move while it stays up.
    fn tolerates_lag(&self) -> bool {
        if mutant!(LaggingNodeMarkedDown) {
            return false;
        }
        self.machine.table().level() >= FeatureLevel::LAGGING_NODES
    }

    /// Marks the nodes that lag, and removes the mark from those that have caught up.
    pub(super) async fn update_lag_marks(&self) {
        if !self.tolerates_lag() || self.has_lost_quorum() {
            return;
        }
        for (node, incarnation) in self.nodes_up() {
            let is_marked = self.machine.table().read().is_lagging(node);
            let pace = match node == self.me() {
                true => Pace::KeepingUp,
                false => self.lease_table.with(|leases| leases.pace(node)),
            };
            match (pace, is_marked) {
                (Pace::Lagging { .. }, false) => self.mark_lagging(node, incarnation).await,
                (Pace::KeepingUp, true) => {
                    tracing::info!(%node, "a lagging node has caught up with the metadata log");
                    self.propose_while_leading(lag_mark(node, incarnation, false))
                        .await;
                }
                (Pace::Lagging { .. }, true) | (Pace::KeepingUp, false) | (Pace::Unknown, _) => {}
            }
        }
    }

    /// Marks a node once it has had time to stop its links. It gets no lease meanwhile, because it
    /// would start them again. Later grants require it to apply the mark.
    async fn mark_lagging(&self, node: NodeId, incarnation: Incarnation) {
        let (grace, now) = (self.config.node_down_after, Instant::now());
        if (self.lease_table).with(|leases| leases.withhold(node, grace, now)) {
            tracing::warn!(%node, "marking node as lagging: its links move, and it keeps its clients and queues");
            // A proposal that times out may still commit, so only its result ends the refusal.
            let leases = Arc::downgrade(&self.lease_table);
            let resume = move || {
                if let Some(leases) = leases.upgrade() {
                    leases.with(|leases| leases.stop_withholding(node));
                }
            };
            self.propose_while_leading_then(lag_mark(node, incarnation, true), resume)
                .await;
        }
    }

    fn nodes_up(&self) -> Vec<(NodeId, Incarnation)> {
        let table = self.machine.table().read();
        let up = table.nodes().filter(|record| record.up);
        up.map(|record| (record.id, record.incarnation)).collect()
    }
}

fn lag_mark(node: NodeId, incarnation: Incarnation, is_lagging: bool) -> Command {
    Command::Ring(Box::new(RingCommand::SetLagging {
        node,
        incarnation,
        is_lagging,
    }))
}
