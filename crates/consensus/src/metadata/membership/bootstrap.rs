//! The task that brings a node into a cluster: it bootstraps one, waits for a peer to do so, or
//! joins an existing one. The leader's side of a join is here too.
//!
//! A node is *fresh* if its storage has never held cluster data. Only a fresh node may bootstrap a
//! cluster or promise to be a bootstrap member. A node that has lost its data is fresh and has a
//! new id. It may be unaware that it once belonged to a cluster, but its peers know:
//! - Only the node whose configured name sorts first bootstraps, and only when every configured
//!   node is connected, reports that it is fresh, and promises. A node promises only to that first
//!   name, and only for exactly its own set of configured nodes. An existing member therefore
//!   cannot be overlooked, and nodes with different configurations never form a cluster.
//! - A node that knows it has lost its data neither bootstraps nor promises, although it is fresh.
//! - A fresh node that discovers a cluster requests membership from the leader under its new id.
//!   The leader accepts once no other node with that name is up. The leader's background task
//!   removes the old id when the new node has caught up.
//! - A node that is no longer a member receives no Raft traffic: it was removed, or the entry that
//!   added it was overwritten. It learns this from the last leader it knew, or probes its peers for
//!   another leader, and joins again. The leader decides whether the name is free, because the
//!   node's own table may still list its predecessor.
//!
//! Once a node has joined, only the stored membership counts. The configured nodes are then merely
//! addresses at which to look for the cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;
use warren_model::NodeId;
use warren_transport::Hello;

use crate::metadata::{BOOTSTRAP, MetadataCore, PRESENCE};
use crate::raft::Member;
use crate::raft::messages::{LeaderHint, Reply, Request};
use crate::recovery::RollbackStatus;

/// Longer than a probe, because a join must commit a membership entry.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of lease periods without a lease after which a node probes its peers for another leader.
/// An ordinary election takes less.
const PROBE_AFTER_LEASES: u32 = 2;

impl MetadataCore {
    /// Whether this node has never belonged to a cluster.
    pub(crate) fn is_fresh(&self) -> bool {
        if !self.opened_fresh.load(Ordering::Acquire) {
            return false;
        }
        let metrics = self.raft.metrics();
        let latest = metrics.borrow_watched();
        latest.membership_config.nodes().next().is_none() && latest.last_log_index.is_none()
    }

    /// Whether the membership is still the first entry of the log, and lists only this node. A forced
    /// recovery writes a later entry.
    pub(crate) fn has_always_been_alone(&self) -> bool {
        let metrics = self.raft.metrics();
        let membership = &metrics.borrow_watched().membership_config;
        membership.log_id().is_some_and(|id| id.index == 0)
            && membership.nodes().all(|(node, _)| *node == self.me())
    }

    /// Whether `node` is a voter or learner in the latest membership, which may be uncommitted.
    pub(crate) fn is_raft_member(&self, node: NodeId) -> bool {
        let metrics = self.raft.metrics();
        let latest = metrics.borrow_watched();
        latest.membership_config.get_node(&node).is_some()
    }

    /// Whether this node may bootstrap a cluster or be a bootstrap member.
    pub(crate) fn may_bootstrap(&self) -> bool {
        self.is_fresh() && !self.config.rejoins
    }

    /// Joins or bootstraps a cluster whenever this node belongs to none. Runs until the node shuts
    /// down.
    pub(crate) async fn bootstrap(self: Arc<Self>) {
        let mut leaseless_since = Instant::now();
        while !self.leaving.load(Ordering::Acquire) {
            if self.lease.is_valid() {
                leaseless_since = Instant::now();
            }
            if self.generations.rollback_status() != RollbackStatus::Participating {
                // Wait for the rollback check: the data may be a backup taken before the node
                // joined a cluster.
            } else if self.is_fresh() {
                self.join_or_bootstrap().await;
            } else if self.not_a_member.swap(false, Ordering::AcqRel) {
                let leader = *self.leader.borrow();
                if let Some(leader) = leader {
                    self.join(leader).await;
                }
            } else if leaseless_since.elapsed() > self.config.lease * PROBE_AFTER_LEASES {
                self.probe_for_leader().await;
                leaseless_since = Instant::now();
            }
            self.wait_for_wakeup(BOOTSTRAP).await;
        }
    }

    /// Probes the peers for a leader of this cluster other than the one this node knows, and joins
    /// through it.
    async fn probe_for_leader(&self) {
        // A join request counts as a sign of life, so a node whose Raft group has stopped on a
        // storage error, or whose disk hangs, must not send one.
        let has_stopped = self.raft.metrics().borrow_watched().running_state.is_err();
        if has_stopped || self.config.health.is_disk_hung() {
            return;
        }
        let own_cluster = self.machine.table().read().cluster().map(|(id, _)| id);
        let peers: Vec<NodeId> = self.links.lock().keys().copied().collect();
        for peer in peers {
            if let Some(Reply::ClusterInfo {
                leader: Some(leader),
                cluster,
                ..
            }) = self.send_request(peer, &Request::Probe, self.config.probe_timeout()).await
                // A link opened before this node became a member may lead to a different cluster.
                && (own_cluster.is_none() || cluster == own_cluster)
                && Some(leader.node) != *self.leader.borrow()
            {
                self.join_through(peer, Some(leader)).await;
            }
        }
    }

    /// Makes one attempt to join a cluster that a peer belongs to or, if all configured nodes are
    /// fresh, to bootstrap one.
    async fn join_or_bootstrap(&self) {
        let peers: Vec<Hello> = self.links.lock().values().cloned().collect();
        let mut fresh: BTreeMap<String, Hello> = BTreeMap::new();
        let mut has_member = false;
        for peer in peers {
            match self
                .send_request(peer.node, &Request::Probe, self.config.probe_timeout())
                .await
            {
                Some(Reply::ClusterInfo { fresh: true, .. }) => {
                    drop(fresh.insert(peer.name.clone(), peer))
                }
                // Another peer may know a leader. This one may be a former member that a forced
                // recovery left out.
                Some(Reply::ClusterInfo { leader: None, .. }) => has_member = true,
                Some(Reply::ClusterInfo { leader, .. }) => {
                    return self.join_through(peer.node, leader).await;
                }
                Some(_) | None => {}
            }
        }
        let names = self.config.names();
        if has_member || names.first() != Some(&self.config.name) || !self.may_bootstrap() {
            return;
        }
        let others: Vec<&Hello> = names
            .iter()
            .filter(|name| **name != self.config.name)
            .filter_map(|name| fresh.get(name))
            .collect();
        if others.len() + 1 < names.len() {
            tracing::debug!(node = %self.config.name, fresh = others.len() + 1, of = names.len(), "waiting for all configured nodes before bootstrapping the cluster");
            return;
        }
        for peer in &others {
            match self
                .send_request(
                    peer.node,
                    &Request::BootstrapPromise {
                        names: names.clone(),
                    },
                    self.config.probe_timeout(),
                )
                .await
            {
                Some(Reply::Done) => {}
                Some(Reply::Refused(reason)) => {
                    return tracing::error!(peer = %peer.name, %reason, "failed to bootstrap the cluster: a peer refused to be a bootstrap member");
                }
                Some(_) | None => return,
            }
        }
        self.initialize_membership(&others).await;
    }

    async fn initialize_membership(&self, others: &[&Hello]) {
        let mut members: BTreeMap<NodeId, Member> = others
            .iter()
            .map(|peer| {
                (
                    peer.node,
                    Member {
                        name: peer.name.clone(),
                        address: peer.address.clone(),
                    },
                )
            })
            .collect();
        members.insert(
            self.me(),
            Member {
                name: self.config.name.clone(),
                address: self.config.address.clone(),
            },
        );
        if members.len() != others.len() + 1 {
            return tracing::error!(
                "failed to bootstrap the cluster: two configured nodes have the same identity because one data directory is a copy of the other; wipe one of them"
            );
        }
        tracing::info!(node = %self.config.name, nodes = members.len(), "bootstrapping a new cluster");
        match self.raft.initialize(members).await {
            Ok(()) => self.opened_fresh.store(false, Ordering::Release),
            Err(error) => tracing::warn!(%error, "failed to bootstrap the cluster"),
        }
    }

    /// Joins the cluster of `peer` through the leader it named. If there is no link to that leader
    /// yet, has one opened first.
    async fn join_through(&self, peer: NodeId, leader: Option<LeaderHint>) {
        let Some(leader) = leader else { return };
        if leader.node == self.me() {
            return;
        }
        if peer != leader.node && !self.links.lock().contains_key(&leader.node) {
            *self.hinted_leader.lock() = Some(leader);
            return self.wakeups[PRESENCE].notify_one();
        }
        self.join(leader.node).await;
    }

    async fn join(&self, leader: NodeId) {
        if let Some(next) = self.request_join(leader).await {
            self.request_join(next).await;
        }
    }

    /// Sends a join request to `leader`. If that node is not the leader, returns the node it
    /// redirects to.
    async fn request_join(&self, leader: NodeId) -> Option<NodeId> {
        let request = Request::Join {
            name: self.config.name.clone(),
            address: self.config.address.clone(),
        };
        match self.send_request(leader, &request, JOIN_TIMEOUT).await {
            Some(Reply::Joined) => tracing::debug!(node = %self.config.name, "joined the cluster"),
            // The request is retried ten times per second, so log each reason only once.
            Some(Reply::Refused(reason)) => {
                let mut last_refusal = self.last_join_refusal.lock();
                if *last_refusal != reason {
                    tracing::warn!(node = %self.config.name, %reason, "request to join the cluster was refused; retrying");
                    *last_refusal = reason;
                }
            }
            Some(Reply::NotLeader { leader: next }) => {
                let redirect = next.as_ref().map(|hint| hint.node);
                *self.hinted_leader.lock() = next;
                self.wakeups[PRESENCE].notify_one();
                return redirect.filter(|next| *next != leader && *next != self.me());
            }
            Some(_) | None => {}
        }
        None
    }

    /// Handles a join request: adds the node as a learner, provided that this node is the leader
    /// and no other node with that name is up.
    pub(crate) async fn admit_member(&self, node: NodeId, name: String, address: String) -> Reply {
        if self.lease_table.with(|ledger| ledger.leading()).is_none() {
            return Reply::NotLeader {
                leader: self.leader_hint(),
            };
        }
        // A new node at the address of a silent one shows that its process has ended.
        let keeps_name = |record: &warren_routing::NodeRecord| {
            record.up || record.is_silent && record.address != address
        };
        let has_namesake = self
            .machine
            .table()
            .read()
            .nodes()
            .any(|record| record.name == name && record.id != node && keeps_name(record));
        if has_namesake {
            return Reply::Refused(format!(
                "another node named '{name}' is still up; this node can take the name once that node is marked down"
            ));
        }
        // Cancel any pending removal of the node, and reset its last-seen time so that a new node
        // is not mistaken for an unresponsive one.
        self.lease_table
            .with(|ledger| ledger.admit(node, Instant::now()));
        if self.is_raft_member(node) {
            return Reply::Joined;
        }
        tracing::info!(%name, id = node.to_string(), "adding a node to the cluster");
        match self
            .raft
            .add_learner(node, Member { name, address }, false)
            .await
        {
            Ok(_) => Reply::Joined,
            Err(error) => Reply::Refused(error.to_string()),
        }
    }
}
