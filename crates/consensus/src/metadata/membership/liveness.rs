//! The leader's decisions about nodes that have lost their lease.
//!
//! | Mark | Evidence | Effect |
//! |---|---|---|
//! | Lagging | The node is in contact, but behind the log | Its links move |
//! | Silent | No contact for a lease and `Config::node_down_after` | All of its work fails over |
//! | Down | No contact for `Config::grace_period`, lag for `Config::lag_max`, or a restart | Its incarnation ends |
//!
//! Only the last mark deletes anything. Time counts against a node only while this leader runs and has
//! a quorum, and starts again after any interruption.
//!
//! A mark may take any time to commit, and cannot be withdrawn. The node gets no lease meanwhile, so it
//! cannot resume work that the mark would then take away.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use warren_model::ring::RingCommand;
use warren_model::{Command, Incarnation, NodeId, mutant};
use warren_routing::NodeRecord;
use warren_transport::Hello;

use crate::metadata::lease::pace::Pace;
use crate::metadata::{Metadata, MetadataCore};

impl Metadata {
    /// Handles a peer's notice that applying an entry keeps it from responding.
    pub fn on_peer_busy(&self, peer: &Hello) {
        let table = self.table().read();
        // A restarted process must not keep its predecessor up.
        if table
            .node(peer.node)
            .is_some_and(|record| record.incarnation >= peer.incarnation)
        {
            self.core
                .lease_table
                .with(|leases| leases.record_busy(peer.node, Instant::now()));
        }
    }
}

/// The state of a node whose incarnation has not ended yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Liveness {
    Up,
    Lagging,
    Silent,
    /// Has the reason.
    Down(&'static str),
    /// A later process has replaced the incarnation.
    Restarted,
}

impl MetadataCore {
    /// Brings each node's mark in line with the evidence. This leader could not have heard from any
    /// node before `listening_since`.
    pub(super) async fn update_marks(&self, listening_since: Instant) {
        if self.has_lost_quorum() {
            return;
        }
        let started = Instant::now();
        for (node, incarnation) in self.restarted_nodes() {
            self.mark(node, incarnation, Liveness::Restarted).await;
        }
        for (record, marked) in self.live_nodes() {
            // A slow proposal may hide an outage that `listening_since` does not reflect yet.
            if started.elapsed() > self.config.lease / 5 {
                return;
            }
            let observed = self.observe(&record, listening_since);
            if let Some(liveness) = observed.filter(|observed| *observed != marked) {
                self.mark(record.id, record.incarnation, liveness).await;
            }
        }
    }

    /// Returns a node's state, or `None` without enough evidence to change its mark.
    fn observe(&self, record: &NodeRecord, listening_since: Instant) -> Option<Liveness> {
        let (node, report) = (record.id, self.last_seen_incarnation(record.id));
        let has_restarted = self.has_restarted(record);
        if node == self.me() {
            return (!has_restarted).then_some(Liveness::Up);
        }
        let (silence, silence_max) = (
            self.silence_of(node, listening_since),
            self.silence_max(node),
        );
        if silence > silence_max.max(self.grace_period()) {
            return Some(Liveness::Down("it has been silent for the grace period"));
        }
        if silence > silence_max {
            return Some(Liveness::Silent);
        }
        let is_in_contact = report.is_some_and(|(_, at)| at.elapsed() < self.config.lease);
        if record.is_silent && has_restarted {
            return Some(Liveness::Restarted);
        }
        let tolerates_lag = !mutant!(LaggingNodeMarkedDown);
        let lag_max = match tolerates_lag && !has_restarted {
            true => self.config.lag_max,
            false => silence_max,
        };
        match self.lease_table.with(|leases| leases.pace(node)) {
            _ if record.is_silent && !is_in_contact => None,
            Pace::Lagging { since } if self.quorum_time(since.max(listening_since)) > lag_max => {
                Some(Liveness::Down("it has lagged for too long"))
            }
            Pace::Lagging { .. } => tolerates_lag.then_some(Liveness::Lagging),
            Pace::KeepingUp => Some(Liveness::Up),
            Pace::Unknown => None,
        }
    }

    /// Returns for how long this leader has had a quorum without any sign of life from `node`.
    pub(super) fn silence_of(&self, node: NodeId, listening_since: Instant) -> Duration {
        let contact = self
            .lease_table
            .with(|leases| leases.last_sign_of_life(node));
        contact.map_or(Duration::ZERO, |at| {
            self.quorum_time(at.max(listening_since))
        })
    }

    /// Returns the time from `since` to the quorum's last acknowledgement. An outage that this leader
    /// has not noticed yet therefore does not count either.
    fn quorum_time(&self, since: Instant) -> Duration {
        let elapsed = since.elapsed();
        let ack_age = self
            .quorum_ack()
            .map(|ack| self.config.lease_clock.since(ack));
        ack_age.map_or(Duration::ZERO, |age| elapsed.saturating_sub(age))
    }

    fn grace_period(&self) -> Duration {
        if mutant!(GracePeriodSkipped) {
            return Duration::ZERO;
        }
        self.config.grace_period
    }

    fn silence_max(&self, node: NodeId) -> Duration {
        // A node that only this leader cannot reach gets time for the leadership to move.
        let is_indirect = self.config.health.is_indirect_peer(node);
        (self.config.lease + self.config.node_down_after) * if is_indirect { 2 } else { 1 }
    }

    /// Proposes a mark once, and only in this term, because its evidence does not outlast the term.
    async fn mark(&self, node: NodeId, incarnation: Incarnation, liveness: Liveness) {
        match liveness {
            Liveness::Up => {
                tracing::info!(%node, "a silent or lagging node has caught up with the metadata log");
                self.propose_while_leading(lag_mark(node, incarnation, false))
                    .await;
            }
            Liveness::Lagging if self.withhold_lease(node) => {
                tracing::warn!(%node, "marking node as lagging: its links move, and it keeps its clients and queues");
                self.propose_withheld(node, lag_mark(node, incarnation, true))
                    .await;
            }
            Liveness::Silent if self.withhold_lease(node) => {
                tracing::warn!(%node, "marking node as silent: it keeps its clients and queues for the grace period");
                let mark = RingCommand::MarkSilent { node, incarnation };
                self.propose_withheld(node, Command::Ring(Box::new(mark)))
                    .await;
            }
            Liveness::Down(reason) if self.withhold_lease(node) => {
                tracing::warn!(%node, "marking node down: {reason}");
                self.propose_withheld(node, Command::NodeDown { node, incarnation })
                    .await;
            }
            Liveness::Lagging | Liveness::Silent | Liveness::Down(_) => {}
            // The incarnation cannot return, and the node's lease belongs to the new process.
            Liveness::Restarted => {
                tracing::warn!(%node, "marking node down: it has restarted");
                self.propose_while_leading(Command::NodeDown { node, incarnation })
                    .await;
            }
        }
    }

    /// Returns whether a node has had time to stop its links. If so, it gets no lease until its mark has
    /// a result, because it would start them again and accept clients. Later grants require it to apply
    /// the mark.
    fn withhold_lease(&self, node: NodeId) -> bool {
        let (delay, now) = (self.config.node_down_after, Instant::now());
        self.lease_table
            .with(|leases| leases.withhold(node, delay, now))
    }

    async fn propose_withheld(&self, node: NodeId, mark: Command) {
        // A proposal that times out may still commit, so only its result ends the refusal.
        let leases = Arc::downgrade(&self.lease_table);
        let resume = move || {
            if let Some(leases) = leases.upgrade() {
                leases.with(|leases| leases.stop_withholding(node));
            }
        };
        self.propose_while_leading_then(mark, resume).await;
    }

    /// Returns the nodes that are not down, with their marks.
    fn live_nodes(&self) -> Vec<(NodeRecord, Liveness)> {
        let table = self.machine.table().read();
        let mark = |record: &NodeRecord| match (record.is_silent, table.is_lagging(record.id)) {
            (true, _) => Liveness::Silent,
            (false, true) => Liveness::Lagging,
            (false, false) => Liveness::Up,
        };
        let live = table.nodes().filter(|record| record.is_alive());
        live.map(|record| (record.clone(), mark(record))).collect()
    }
}

fn lag_mark(node: NodeId, incarnation: Incarnation, is_lagging: bool) -> Command {
    Command::Ring(Box::new(RingCommand::SetLagging {
        node,
        incarnation,
        is_lagging,
    }))
}
