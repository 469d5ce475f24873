//! Maintains this node's presence in the cluster.
//!
//! The presence task proposes `NodeUp` whenever the routing table's record of this node is missing
//! or outdated, and keeps the transport's peer list and cluster id current. The module also
//! implements graceful shutdown.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;
use warren_model::change::Origin;
use warren_model::command::NodeUp;
use warren_model::{Backoff, Command, CommandOutcome, Incarnation, NodeId};
use warren_transport::{Hello, PeerAddress};

use crate::metadata::{MetadataCore, PRESENCE};
use crate::raft::messages::Request;
use crate::recovery::RollbackStatus;

pub(super) const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node that is shutting down waits for the cluster to mark it down.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Backoff before a flapping node is marked up again. It doubles from the minimum to the maximum
/// with each `NodeUp` within `FLAP_WINDOW`.
const FLAP_PAUSE: Backoff = Backoff::from_millis(250, 8_000);
const FLAP_WINDOW: Duration = Duration::from_secs(60);

impl MetadataCore {
    /// Keeps this node up in the table and the transport's peer list current. Runs until the node
    /// shuts down.
    pub(crate) async fn maintain_presence(self: Arc<Self>) {
        let mut known_peers = Vec::new();
        let mut known_cluster = None;
        let mut rechecked = BTreeMap::new();
        let mut recent_ups: VecDeque<Instant> = VecDeque::new();
        while !self.leaving.load(Ordering::Acquire) {
            let peers = self.peers();
            if peers != known_peers {
                if let Some(wire) = self.wire.get() {
                    wire.set_peers(peers.clone());
                }
                known_peers = peers;
            }
            let cluster = self
                .machine
                .table()
                .read()
                .cluster()
                .map(|(cluster, _)| cluster);
            if let Some(cluster) = cluster.filter(|_| cluster != known_cluster) {
                if let Some(wire) = self.wire.get() {
                    wire.set_cluster(cluster);
                }
                known_cluster = Some(cluster);
                if !self.machine.table().has_served_level() {
                    tracing::info!(
                        level = %self.machine.table().level(),
                        "waiting for the metadata leader to raise the cluster feature level; if a node runs an older release, stop all nodes and upgrade them together"
                    );
                }
            }
            self.recheck_namesakes(&mut rechecked);
            if !self.record_exchange_setting().await {
                continue;
            }
            if let Some(up) = self.pending_node_up() {
                if !self.may_propose_node_up().await {
                    continue;
                }
                let now = Instant::now();
                recent_ups.retain(|at| now - *at < FLAP_WINDOW);
                if !recent_ups.is_empty() {
                    tokio::time::sleep(FLAP_PAUSE.nth(recent_ups.len() - 1)).await;
                }
                if self.propose_node_up(up).await {
                    recent_ups.push_back(Instant::now());
                }
            }
            self.wait_for_wakeup(PRESENCE).await;
        }
    }

    /// Closes the link of a non-member that has a member's name, so that the next handshake checks it
    /// against a current table. The transport has one link per name, so a replaced node would keep its
    /// successor out. A node that may join must keep its next link, so `rechecked` maps each member to
    /// the namesake whose link was closed.
    fn recheck_namesakes(&self, rechecked: &mut BTreeMap<NodeId, NodeId>) {
        let Some(wire) = self.wire.get().filter(|_| self.lease.is_valid()) else {
            return;
        };
        let namesakes: Vec<(NodeId, NodeId)> = {
            let table = self.machine.table().read();
            rechecked.retain(|member, _| table.node(*member).is_some());
            let with_member = |peer: &Hello| {
                let member = table.nodes().find(|record| record.name == peer.name)?;
                (peer.cluster.is_some() && member.id != peer.node).then_some((member.id, peer.node))
            };
            self.links.lock().values().filter_map(with_member).collect()
        };
        for (member, peer) in namesakes {
            if !self.is_raft_member(peer) && rechecked.insert(member, peer) != Some(peer) {
                wire.close_link(peer, "the name belongs to another member");
            }
        }
    }

    /// Waits for the peers' reports on this node's data, and then keeps them informed of its
    /// generations.
    pub(crate) async fn exchange_generations(&self) {
        let should_retain = |node| {
            let table = self.machine.table().read();
            table.cluster().is_none()
                || table.node(node).is_some()
                || self.links.lock().contains_key(&node)
        };
        let exchange = self.generations.exchange(
            || self.broadcast_generations(),
            should_retain,
            self.config.blocking,
        );
        futures::join!(exchange, self.watch_awaited_voters());
    }

    pub(crate) fn broadcast_generations(&self) {
        for (node, notification) in self.generations.outgoing_reports() {
            self.send_notification(node, &notification);
        }
    }

    /// Returns the peers to connect to: Raft members, the table's nodes (whose addresses are the
    /// most recent), and the configured seeds.
    ///
    /// A node whose address changes announces it to the others. If all addresses change at once,
    /// only the configuration has the new ones, so its addresses are listed second as a fallback.
    pub(crate) fn peers(&self) -> Vec<PeerAddress> {
        let mut peers: BTreeMap<String, String> = BTreeMap::new();
        {
            let metrics = self.raft.metrics();
            let membership = metrics.borrow_watched().membership_config.clone();
            let table = self.machine.table().read();
            // The membership keeps the first name of a node that was renamed while it was alone.
            let unlisted = membership
                .nodes()
                .filter(|(node, _)| table.node(**node).is_none());
            peers.extend(unlisted.map(|(_, member)| (member.name.clone(), member.address.clone())));
        }
        peers.extend(
            self.machine
                .table()
                .read()
                .nodes()
                .map(|record| (record.name.clone(), record.address.clone())),
        );
        if let Some(hint) = &*self.hinted_leader.lock() {
            peers
                .entry(hint.name.clone())
                .or_insert_with(|| hint.address.clone());
        }
        let from_cluster = peers
            .into_iter()
            .map(|(name, address)| PeerAddress { name, address });
        let mut all: Vec<PeerAddress> = from_cluster.collect();
        let configured = self.config.seeds.iter();
        let others = configured.filter(|seed| !all.contains(seed)).cloned();
        all.extend(others.collect::<Vec<_>>());
        all.retain(|peer| peer.name != self.config.name);
        all
    }

    fn target_incarnation(&self) -> Incarnation {
        Incarnation(self.incarnation.load(Ordering::Acquire))
    }

    pub(crate) fn is_marked_down(&self) -> bool {
        let target = self.target_incarnation();
        let table = self.machine.table().read();
        let record = table.node(self.me());
        record.is_some_and(|record| record.has_ended(target))
    }

    /// Returns the `NodeUp` command to propose, if the table's record of this node is missing or
    /// outdated and the node is ready to be marked up.
    fn pending_node_up(&self) -> Option<NodeUp> {
        let up = NodeUp {
            node: self.me(),
            name: self.config.name.clone(),
            address: self.config.address.clone(),
            amqp: self.config.amqp.clone(),
            http: self.config.http.clone(),
            incarnation: self.target_incarnation(),
        };
        (*self.leader.borrow())?;
        if self.generations.rollback_status() != RollbackStatus::Participating {
            return None;
        }
        // `NodeUp` must not be applied under the rules of an old level.
        if !self.machine.table().has_served_level() {
            return None;
        }
        let table = self.machine.table().read();
        table.cluster()?;
        let due = match table.node(self.me()) {
            None => true,
            Some(record) if record.incarnation < up.incarnation => true,
            // The node was marked down and must call `renew_incarnation` first. If it is only
            // silent, the leader brings it up.
            Some(record) if record.incarnation > up.incarnation || !record.up => false,
            Some(record) => {
                (&record.name, &record.address, &record.amqp, &record.http)
                    != (&up.name, &up.address, &up.amqp, &up.http)
            }
        };
        due.then_some(up)
    }

    async fn propose_node_up(&self, up: NodeUp) -> bool {
        let incarnation = up.incarnation;
        match self.propose(Command::NodeUp(up), PROPOSE_TIMEOUT).await {
            // The node is about to log that, and to renew its incarnation.
            Some(CommandOutcome::Refused(_)) if self.is_marked_down() => false,
            Some(CommandOutcome::Refused(refusal)) => {
                tracing::warn!(node = %self.config.name, reason = %refusal.text, "failed to mark this node up; retrying");
                false
            }
            Some(CommandOutcome::Done | CommandOutcome::Retry | CommandOutcome::Queue { .. }) => {
                tracing::info!(node = %self.config.name, incarnation = incarnation.0, "node is up");
                true
            }
            None => false,
        }
    }

    /// Proposes a command on this node's own behalf. Returns `None` if it is not acknowledged in
    /// time.
    pub(crate) async fn propose(
        &self,
        command: Command,
        timeout: Duration,
    ) -> Option<CommandOutcome> {
        let command = self.attribute_to(&Origin::default())(command);
        let receiver = self.proposer.propose([command], timeout).pop()?;
        let proposed = receiver.await.ok()?.inspect_err(|error| tracing::debug!(node = %self.config.name, %error, "proposal was not acknowledged")).ok()?;
        self.wait_applied(proposed.index).await;
        Some(proposed.outcome)
    }

    /// Marks this node down, transfers leadership and releases the lease. In this order, no peer
    /// has to wait for this node.
    pub(crate) async fn leave(&self) {
        if self.leaving.swap(true, Ordering::AcqRel) {
            return;
        }
        self.wake_all_tasks();
        self.lease.release();
        let is_up = self.generations.rollback_status() == RollbackStatus::Participating
            && self
                .machine
                .table()
                .read()
                .node(self.me())
                .is_some_and(|record| record.is_alive());
        if is_up && self.leader.borrow().is_some() {
            let down = Command::NodeDown {
                node: self.me(),
                incarnation: self.target_incarnation(),
            };
            self.propose(down, LEAVE_TIMEOUT).await;
        }
        if *self.leader.borrow() == Some(self.me()) {
            self.hand_over(|_| true).await;
        }
        let leader = *self.leader.borrow();
        if let Some(leader) = leader.filter(|leader| *leader != self.me()) {
            self.send_request(
                leader,
                &Request::Release {
                    incarnation: self.config.incarnation,
                },
                LEAVE_TIMEOUT / 4,
            )
            .await;
        }
    }
}
