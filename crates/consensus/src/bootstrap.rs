//! How a node comes into a cluster: it founds one, waits for one to be founded, or joins the one that is there.
//!
//! A node is fresh when its storage has never held anything of a cluster. Only a fresh node may found or promise; one that
//! has lost its data is fresh under another identity, and cannot tell that it ever belonged to a cluster, but its peers can:
//! - The node with the least configured name founds, alone, and only when every configured node is linked, answers that it
//!   is fresh, and promises, which it does only to that name and for exactly its own set of configured nodes. So no node that
//!   belongs to a cluster can be overlooked, and nodes that are configured differently found nothing.
//! - A node that knows that its data was lost founds and promises nothing, fresh as it is.
//! - A fresh node that hears of a cluster asks its leader to become a member, under its new identity. The leader agrees
//!   once no node of that name is up; the former identity is removed when the new one has caught up (see `duties`).
//! - A node that is no member any more is sent nothing: it was removed, or the entry that made it one was overwritten. It
//!   learns that from the leader that it knows, or else asks around for another one, and joins again.
//!
//! After this only the stored membership counts; configured nodes are merely places to look for it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;
use warren_model::NodeId;
use warren_transport::Hello;

use crate::editions::RollbackStatus;
use crate::metadata::{BOOTSTRAP, MetadataCore, PRESENCE};
use crate::raft::Member;
use crate::wire::{LeaderHint, Reply, Request};

const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// Becoming a member takes a commit.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer without a lease than an election explains, in leases.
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

    /// Whether this node may found a cluster, or be one of its founders.
    pub(crate) fn may_bootstrap(&self) -> bool {
        self.is_fresh() && !self.config.rejoins
    }

    /// Looks for a cluster, or founds one, whenever this node belongs to none. Never ends.
    pub(crate) async fn bootstrap(self: Arc<Self>) {
        let mut leaseless_since = Instant::now();
        while !self.leaving.load(Ordering::Acquire) {
            if self.lease.is_valid() {
                leaseless_since = Instant::now();
            }
            if self.generations.rollback_status() != RollbackStatus::Participating {
                // It may be a copy of what a node had before it belonged to a cluster.
            } else if self.is_fresh() {
                self.join_or_bootstrap().await;
            } else if self.not_a_member.swap(false, Ordering::AcqRel) && self.may_rejoin() {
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

    /// A node that was removed while it was away may come back, unless another has its name: one of that name that is down was itself replaced. One that has only just
    /// joined may have been cut off before it heard of the end of the node that it replaces; who leads knows.
    fn may_rejoin(&self) -> bool {
        let is_new = self.opened_fresh.load(Ordering::Acquire);
        is_new
            || !self.machine.table().read().nodes().any(|record| {
                record.name == self.config.name && record.id != self.me() && record.up
            })
    }

    /// Joins a leader of this cluster that a peer knows and this node does not.
    async fn probe_for_leader(&self) {
        // To ask is a sign of life, which a node must not give whose storage has ended its group.
        if self.raft.metrics().borrow_watched().running_state.is_err() {
            return;
        }
        let own_cluster = self.machine.table().read().cluster().map(|(id, _)| id);
        let peers: Vec<NodeId> = self.links.lock().keys().copied().collect();
        for peer in peers {
            if let Some(Reply::ClusterInfo {
                leader: Some(leader),
                cluster,
                ..
            }) = self.send_request(peer, &Request::Probe, PROBE_TIMEOUT).await
                // A link that is older than this node's membership may lead into another cluster.
                && (own_cluster.is_none() || cluster == own_cluster)
                && Some(leader.node) != *self.leader.borrow()
                && self.may_rejoin()
            {
                self.join_through(peer, Some(leader)).await;
            }
        }
    }

    async fn join_or_bootstrap(&self) {
        let peers: Vec<Hello> = self.links.lock().values().cloned().collect();
        let mut fresh: BTreeMap<String, Hello> = BTreeMap::new();
        for peer in peers {
            match self
                .send_request(peer.node, &Request::Probe, PROBE_TIMEOUT)
                .await
            {
                Some(Reply::ClusterInfo { fresh: true, .. }) => {
                    drop(fresh.insert(peer.name.clone(), peer))
                }
                Some(Reply::ClusterInfo { leader, .. }) => {
                    return self.join_through(peer.node, leader).await;
                }
                Some(_) | None => {}
            }
        }
        let names = self.config.names();
        if names.first() != Some(&self.config.name) || !self.may_bootstrap() {
            return;
        }
        let others: Vec<&Hello> = names
            .iter()
            .filter(|name| **name != self.config.name)
            .filter_map(|name| fresh.get(name))
            .collect();
        if others.len() + 1 < names.len() {
            tracing::debug!(node = %self.config.name, fresh = others.len() + 1, of = names.len(), "waiting for all configured nodes to found a cluster");
            return;
        }
        for peer in &others {
            match self
                .send_request(
                    peer.node,
                    &Request::BootstrapPromise {
                        names: names.clone(),
                    },
                    PROBE_TIMEOUT,
                )
                .await
            {
                Some(Reply::Done) => {}
                Some(Reply::Refused(why)) => {
                    return tracing::error!(peer = %peer.name, %why, "a node refuses to be part of a new cluster");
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
                "two configured nodes have the same identity: one's data folder is a copy of the other's; wipe one"
            );
        }
        tracing::info!(node = %self.config.name, nodes = members.len(), "founding a cluster");
        match self.raft.initialize(members).await {
            Ok(()) => self.opened_fresh.store(false, Ordering::Release),
            Err(error) => tracing::warn!(%error, "no cluster was founded"),
        }
    }

    /// Joins by way of a node that is in a cluster.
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

    /// Asks a node to make this one a member. If that does not lead: who does, as it says.
    async fn request_join(&self, leader: NodeId) -> Option<NodeId> {
        let request = Request::Join {
            name: self.config.name.clone(),
            address: self.config.address.clone(),
        };
        match self.send_request(leader, &request, JOIN_TIMEOUT).await {
            Some(Reply::Joined) => tracing::debug!(node = %self.config.name, "is a member"),
            // It asks on, ten times a second: whoever reads the log is told once.
            Some(Reply::Refused(why)) => {
                let mut last_refusal = self.last_join_refusal.lock();
                if *last_refusal != why {
                    tracing::warn!(node = %self.config.name, %why, "may not join the cluster yet");
                    *last_refusal = why;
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

    /// Makes a node a member, if this node leads and nothing speaks against it.
    pub(crate) async fn admit_member(&self, node: NodeId, name: String, address: String) -> Reply {
        if self.lease_table.with(|ledger| ledger.leading()).is_none() {
            return Reply::NotLeader {
                leader: self.leader_hint(),
            };
        }
        let namesake = self
            .machine
            .table()
            .read()
            .nodes()
            .find(|record| record.name == name && record.id != node && record.up)
            .map(|record| record.id);
        if let Some(namesake) = namesake {
            return Reply::Refused(format!(
                "node {namesake} of the name '{name}' is still up; once it is marked down, node {node} may take its name"
            ));
        }
        // A node that was about to be removed may stay, and a new one is not taken for one that has
        // been silent for long.
        self.lease_table
            .with(|ledger| ledger.admit(node, Instant::now()));
        let is_member = {
            let metrics = self.raft.metrics();
            let latest = metrics.borrow_watched();
            latest.membership_config.get_node(&node).is_some()
        };
        if is_member {
            return Reply::Joined;
        }
        tracing::info!(%node, %name, "a node joins the cluster");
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
