//! Detects a full cluster restart. Non-durable exchanges and non-durable lazy queues must survive
//! while at least one node stays up, and no longer.
//!
//! The table deletes them at the first `NodeUp` command that finds no other node up. If all nodes
//! were killed at once, however, the table still lists them as up under their old incarnations, and
//! the first node to return would keep those objects. So while any exist, a starting node proposes
//! `NodeUp` only after the leader has established one of two things:
//! - Some node is still running under the incarnation in the table, so the cluster never stopped.
//! - No other node is up in the table any more.
//!
//! While neither holds, the leader immediately marks down the nodes that have restarted. It marks
//! unresponsive nodes as silent after the usual timeout.
//!
//! A silent node delays no start, but the table keeps the objects, because the node may only be paused.
//! They also stay if it never returns, because by then the clients of the other nodes rely on them.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;
use warren_model::ring::RingCommand;
use warren_model::{Command, Incarnation, NodeId};
use warren_routing::NodeRecord;

use super::presence::PROPOSE_TIMEOUT;
use crate::metadata::{DUTIES, MetadataCore};
use crate::raft::messages::{Reply, Request};
use crate::recovery::RollbackStatus;

/// Delay before a node repeats a refused `NodeUpCheck` request.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

impl MetadataCore {
    /// Records in the table whether this member keeps non-durable exchanges, so that all nodes decide
    /// alike. A new setting must precede `NodeUp`, which may delete them. Returns true if the table
    /// needed no change, and otherwise sleeps for `RETRY_INTERVAL`.
    pub(super) async fn record_exchange_setting(&self) -> bool {
        let (node, keeps) = (self.me(), self.config.keep_non_durable_exchanges);
        let is_outdated = {
            let table = self.machine.table().read();
            self.machine.table().has_served_level()
                && table.node(node).is_some()
                && table.exchange_keepers().contains(&node) != keeps
        };
        if !is_outdated {
            return true;
        }
        let has_leader = self.leader.borrow().is_some();
        if has_leader && self.generations.rollback_status() == RollbackStatus::Participating {
            let command = Command::Ring(Box::new(RingCommand::KeepExchanges { node, keeps }));
            self.propose(command, PROPOSE_TIMEOUT).await;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
        false
    }

    /// Whether this node may propose `NodeUp` now. Checks with the leader if necessary, and sleeps
    /// for `RETRY_INTERVAL` before returning false.
    pub(crate) async fn may_propose_node_up(&self) -> bool {
        // Only the leader's table is guaranteed to be up to date.
        let leader = *self.leader.borrow();
        let allowed = match leader {
            None => false,
            Some(leader) if leader == self.me() => self.is_continuity_known(self.me()),
            Some(leader) => {
                let reply = self.send_request(leader, &Request::NodeUpCheck, self.config.lease / 2);
                matches!(reply.await, Some(Reply::Done))
            }
        };
        if !allowed {
            tracing::debug!(node = %self.config.name, "waiting for the leader's permission to mark this node up");
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        allowed
    }

    /// Whether this node is the leader and knows if any node other than the starting `node` has
    /// stayed up throughout. A silent node is assumed to have, unless it reports a restart.
    pub(crate) fn is_continuity_known(&self, node: NodeId) -> bool {
        if self.lease_table.with(|ledger| ledger.leading()).is_none() {
            return false;
        }
        let now = Instant::now();
        let table = self.machine.table().read();
        let mut others = table
            .nodes()
            .filter(|record| record.id != node && (record.up || self.has_restarted(record)))
            .peekable();
        let known = others.peek().is_none()
            || others.any(|record| {
                self.last_seen_incarnation(record.id)
                    .is_some_and(|(incarnation, at)| {
                        incarnation <= record.incarnation
                            && now.saturating_duration_since(at) < self.config.lease
                    })
            })
            // Last, because it may visit all queues.
            || !table.has_replicated_transients();
        if !known {
            self.continuity_in_doubt.store(true, Ordering::Release);
            self.wakeups[DUTIES].notify_one();
        }
        known
    }

    /// Returns the nodes that have restarted but are still up in the table under an old
    /// incarnation. Empty unless a starting node is waiting for the leader's decision.
    pub(crate) fn restarted_nodes(&self) -> Vec<(NodeId, Incarnation)> {
        if !self.continuity_in_doubt.swap(false, Ordering::AcqRel) {
            return Vec::new();
        }
        let table = self.machine.table().read();
        let restarted = table.nodes().filter(|record| self.has_restarted(record));
        restarted
            .map(|record| (record.id, record.incarnation))
            .collect()
    }

    /// Whether a node that is not marked down has reported a later process than the table's.
    pub(super) fn has_restarted(&self, record: &NodeRecord) -> bool {
        let report = self.last_seen_incarnation(record.id);
        record.is_alive() && report.is_some_and(|(process, _)| process > record.incarnation)
    }

    /// Returns the process incarnation that `node` last reported to this leader, and when. The
    /// table's incarnation is higher if it was renewed since the process started.
    pub(super) fn last_seen_incarnation(&self, node: NodeId) -> Option<(Incarnation, Instant)> {
        if node == self.me() {
            return Some((self.config.incarnation, Instant::now()));
        }
        self.lease_table.with(|ledger| ledger.last_report(node))
    }
}
