//! Keeps the node's shards where the routing table wants them: opens and closes their groups, follows placements, brings leadership home.
//!
//! Flow: [`Placer::run`] wakes on changes of the table and now and then. The metadata group's
//! leader places shards that have no place yet, and those whose place the ring has changed, or of
//! which a queue asks for more replicas, or no queue does any more; every node opens the groups of
//! its replicas; the leader of a shard makes the group's members those of its placement, and hands
//! leadership to the preferred leader once that has caught up.
//! Invariants: a shard is founded once, by the nodes of its first placement; a replica is deleted
//! on the word of its shard's leader only; a node does one change at a time, so that moves are
//! paced.

use crate::lanes::{LEADER_LEASE, ShardMessage, open_replica, state_keys};
use crate::node::Node;
use crate::node::directory::owners::{RingAssignment, preferred_leader};
use crate::shards::hand_over;
use crate::wire::{LastLogIndex, NodeMessage};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use warren_consensus::{ChangeError, RollbackStatus, ShardStatus};
use warren_model::command::Placement;
use warren_model::{Command, NodeId, ShardId, planted};
use warren_placement::REPLICAS;
use warren_routing::Table;

/// How often the placer looks around without being woken.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long the first placement waits for nodes of the configuration that have not come yet.
const BOOTSTRAP_WAIT: Duration = Duration::from_secs(2);
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(5);
/// A replica that lacks at most so many entries has caught up; or as many as come in a moment.
const CAUGHT_UP_LAG_MAX: u64 = 64;
/// How long a shard is left alone after a change that did not come about.
const FAILURE_BACKOFF: Duration = Duration::from_secs(2);
/// How soon a shard is left again to a replica that has not kept it, by a node whose stored data is damaged.
const EVACUATION_BACKOFF: Duration = Duration::from_secs(10);

/// Does a node's part in keeping shards in their places.
pub(crate) struct Placer {
    node: Arc<Node>,
    bootstrap_seen: Option<Instant>,
    /// Shards of which there is something in the storage since before this start. A replica that is placed elsewhere by now may still be needed: it goes
    /// when the shard's leader says that it is no member.
    left_over: Option<BTreeSet<ShardId>>,
    /// Shards whose replicas have moved away from here: that this node was among the founders does not count any more.
    moved_away: BTreeSet<ShardId>,
    /// Shards that are left alone for a while.
    backoffs: BTreeMap<ShardId, Instant>,
    /// To whom shards were left because stored data is damaged here, and when: theirs may be, too.
    evacuated_to: BTreeMap<(ShardId, NodeId), Instant>,
    /// The one change of replicas that is under way. It may take long, and everything else goes on meanwhile: two nodes that each wait for the other to
    /// open a group would wait for ever.
    change: Option<ReplicaChange>,
}

/// A change of a shard's replicas.
struct ReplicaChange {
    shard: ShardId,
    placed: Vec<NodeId>,
    task: JoinHandle<Result<(), ChangeError>>,
}

impl Placer {
    /// Runs until the node stops.
    pub(crate) async fn run(node: Arc<Node>) {
        let mut placer = Self {
            node,
            bootstrap_seen: None,
            left_over: None,
            moved_away: BTreeSet::new(),
            backoffs: BTreeMap::new(),
            evacuated_to: BTreeMap::new(),
            change: None,
        };
        while !placer.node.is_stopping() {
            placer.update_placements().await;
            placer.open_and_close().await;
            placer.request_preferred_shards();
            placer.reconcile_led_shards().await;
            let _ = tokio::time::timeout(POLL_INTERVAL, placer.node.placer_inbox.woken()).await;
        }
    }

    /// As the metadata group's leader: places shards where the ring wants them.
    async fn update_placements(&mut self) {
        let status = self.node.metadata().status();
        if status.leader != Some(self.node.id()) || !status.has_lease {
            return;
        }
        let placements = {
            let table = self.node.metadata().table().read();
            let Some((_, shards)) = table.cluster() else {
                return;
            };
            let assignment = self.node.assignment(&table);
            let expected = self.node.config().peers.iter();
            let all_here = expected
                .filter(|peer| peer.name != self.node.name())
                .all(|peer| table.nodes().any(|n| n.name == peer.name));
            let since = *self.bootstrap_seen.get_or_insert_with(Instant::now);
            let is_new = table.placement(ShardId(0)).is_none();
            if is_new && !all_here && since.elapsed() < BOOTSTRAP_WAIT {
                return;
            }
            let mut placements = Vec::new();
            for shard in (0..shards).map(ShardId) {
                let replicas = wanted_replicas(&table, &assignment, shard);
                let placed = table.placement(shard);
                if !replicas.is_empty() && placed.is_none_or(|p| p.replicas != replicas) {
                    placements.push(Placement { shard, replicas });
                }
            }
            placements
        };
        if placements.is_empty() {
            return;
        }
        tracing::info!(shards = placements.len(), "shards are placed");
        let command = Command::PlaceShards { placements };
        if let Err(error) = self
            .node
            .metadata()
            .propose(command, PLACEMENT_TIMEOUT)
            .await
        {
            tracing::warn!(%error, "the placement of shards is not committed");
        }
    }

    /// Opens the groups of which this node is to hold replicas, and closes those that have moved away.
    async fn open_and_close(&mut self) {
        let me = self.node.id();
        let (mut to_open, mut to_close) = (Vec::new(), Vec::new());
        let shards = self.node.metadata().table().read().cluster();
        let shards = shards.map_or(0, |(_, shards)| shards);
        let left_over = self.left_over(shards);
        let removals = self.node.placer_inbox.take_removals();
        {
            let table = self.node.metadata().table().read();
            for shard in (0..shards).map(ShardId) {
                let Some(placed) = table.placement(shard) else {
                    continue;
                };
                let is_open = self.node.shards().is_open(shard);
                let wanted = placed.replicas.contains(&me);
                let bootstraps =
                    placed.bootstrap_members.contains(&me) && !self.moved_away.contains(&shard);
                if !is_open
                    && (wanted || bootstraps || left_over.contains(&shard))
                    && !self.is_backing_off(shard)
                {
                    to_open.push((shard, bootstraps.then(|| placed.bootstrap_members.clone())));
                } else if is_open && !wanted {
                    to_close.push(shard);
                }
            }
        }
        for (shard, bootstrap) in to_open {
            if let Err(error) = open_replica(&self.node, shard, bootstrap).await {
                tracing::error!(shard = shard.0, %error, "this node's replica of a shard cannot be opened");
                self.back_off(shard);
                continue;
            }
            if let Some(left_over) = &mut self.left_over {
                left_over.remove(&shard);
            }
        }
        if let Some(left_over) = &self.left_over {
            *self.node.placer_inbox.unopened.lock() = Some(left_over.len());
        }
        for shard in to_close {
            self.close_if_removed(shard, removals.get(&shard).copied())
                .await;
        }
    }

    /// Closes and deletes the replica of a shard that is placed elsewhere, once the shard's leader says that the group goes on without it: who is removed may
    /// never be sent that, and what its own log says of it may be old. Until then it may be one of those that a majority needs, and asks.
    async fn close_if_removed(&mut self, shard: ShardId, removal: Option<LastLogIndex>) {
        let Some(status) = self.node.shards().status(shard) else {
            return;
        };
        // The word counts for what the replica was when it asked: one that is sent entries again is a member again.
        if removal == Some(LastLogIndex(status.last_log)) && status.leading.is_none() {
            tracing::info!(shard = shard.0, "the shard's replica has moved away");
            self.node.shards().close(shard).await;
            self.node.send_to_shard(shard, ShardMessage::Closed);
            self.moved_away.insert(shard);
            return;
        }
        if let Some(leader) = self.node.leaders().get(shard)
            && leader.node != self.node.id()
        {
            let last_log = LastLogIndex(status.last_log);
            self.node.send_to_node(
                leader.node,
                NodeMessage::MembershipQuery { shard, last_log },
            );
        }
    }

    /// See the field. Empty until the cluster is known.
    fn left_over(&mut self, shards: u16) -> BTreeSet<ShardId> {
        if shards > 0 && self.left_over.is_none() {
            let store = self.node.storage().state();
            let has_data = |shard: &ShardId| {
                state_keys::has_checkpoint(&*store, *shard)
                    .and_then(|kept| Ok(kept || self.node.shards().has_entries(*shard)?))
                    .unwrap_or_else(|error| {
                        tracing::error!(shard = shard.0, %error, "it cannot be read what there is of a shard");
                        false
                    })
            };
            self.left_over = Some((0..shards).map(ShardId).filter(has_data).collect());
        }
        self.left_over.clone().unwrap_or_default()
    }

    /// Of the shards that this node leads: members as placed, leadership to whom it belongs.
    async fn reconcile_led_shards(&mut self) {
        self.poll_change().await;
        let is_corrupt = self.node.storage_corruption().is_some();
        for (shard, _) in self.node.leaders().led_by(self.node.id()) {
            if self.node.is_stopping() {
                return;
            }
            if self.is_backing_off(shard) {
                continue;
            }
            let Some(status) = self.node.shards().status(shard) else {
                continue;
            };
            if status.leading.is_none() || (is_corrupt && self.evacuate(shard, &status).await) {
                continue;
            }
            let (placed, preferred, is_up) = {
                let table = self.node.metadata().table().read();
                let Some(placed) = table.placement(shard) else {
                    continue;
                };
                let me = table.node(self.node.id());
                (
                    placed.replicas.clone(),
                    preferred_leader(&table, shard),
                    me.is_some_and(|record| record.up),
                )
            };
            if !membership_matches(&status, &placed) {
                if !self.has_majority(&placed) {
                    continue;
                }
                // A node that is to have no replica lets another one make the change: a leader that
                // removes itself leaves the shard without one for an election.
                match self.successor(&status, &placed, preferred) {
                    Some(to) => {
                        self.transfer_leadership(shard, to).await;
                    }
                    None => self.begin_change(shard, placed),
                }
                continue;
            }
            let wanders = planted!(ShardsWander);
            let next = if wanders {
                placed.last().copied()
            } else {
                preferred
            };
            // While this node is marked down, which it will not be for long, others are preferred that are not meant to be.
            if let Some(to) = next
                && is_up
                && to != self.node.id()
                && has_caught_up(&status, to)
                && (wanders || self.node.placer_inbox.is_leadership_requested_by(shard, to))
                && let Err(error) = hand_over::transfer_shard(&self.node, shard, to).await
            {
                tracing::info!(shard = shard.0, %to, %error, "leadership is not handed over yet");
                self.back_off(shard);
            }
        }
    }

    /// Whether a majority of these nodes is here: a shard that moved to others would stand still.
    fn has_majority(&self, placed: &[NodeId]) -> bool {
        let linked = self.node.linked_peers();
        let is_reachable = |node: &&NodeId| **node == self.node.id() || linked.contains(node);
        placed.iter().filter(is_reachable).count() > placed.len() / 2
    }

    /// The next leader of a shard when this node is to have no replica of it: the preferred leader,
    /// or another one that votes already.
    fn successor(
        &self,
        status: &ShardStatus,
        placed: &[NodeId],
        preferred: Option<NodeId>,
    ) -> Option<NodeId> {
        if placed.contains(&self.node.id()) || status.changing {
            return None;
        }
        let linked = self.node.linked_peers();
        let is_eligible = |node: &NodeId| linked.contains(node) && has_caught_up(status, *node);
        let mut others = preferred.into_iter().chain(placed.iter().copied());
        others.find(is_eligible)
    }

    /// Leaves a shard to a replica that may have what is damaged here, if there is one: what cannot be read holds up its queue. False if this node leads on.
    async fn evacuate(&mut self, shard: ShardId, status: &ShardStatus) -> bool {
        let linked = self.node.linked_peers();
        let is_eligible = |node: &NodeId| {
            let left = self.evacuated_to.get(&(shard, *node));
            linked.contains(node)
                && has_caught_up(status, *node)
                && left.is_none_or(|left| left.elapsed() > EVACUATION_BACKOFF)
        };
        let Some(to) = status.voters.iter().copied().find(is_eligible) else {
            return false;
        };
        tracing::warn!(shard = shard.0, %to, "stored data is damaged here: another replica leads the shard");
        if self.transfer_leadership(shard, to).await {
            self.evacuated_to.insert((shard, to), Instant::now());
        }
        true
    }

    /// Whether another node leads now.
    async fn transfer_leadership(&mut self, shard: ShardId, to: NodeId) -> bool {
        let result = hand_over::transfer_shard(&self.node, shard, to).await;
        if let Err(error) = &result {
            tracing::info!(shard = shard.0, %to, %error, "leadership is not given up yet");
            self.back_off(shard);
        }
        result.is_ok()
    }

    /// Changes a shard's replicas, unless another change is under way.
    fn begin_change(&mut self, shard: ShardId, placed: Vec<NodeId>) {
        let is_new = |change: &ReplicaChange| change.shard == shard && change.placed != placed;
        if self.change.is_some() && !self.change.as_ref().is_some_and(is_new) {
            return;
        }
        // A change to an earlier placement ends when the next one begins.
        let (shards, to) = (self.node.shards().clone(), placed.clone());
        let task = tokio::spawn(async move { shards.set_replicas(shard, to).await });
        self.change = Some(ReplicaChange {
            shard,
            placed,
            task,
        });
    }

    /// Takes note of a change's end. One that waits for a node that is not linked is given up: others may go on.
    async fn poll_change(&mut self) {
        let Some(change) = &self.change else { return };
        if !change.task.is_finished() {
            let (me, linked) = (self.node.id(), self.node.linked_peers());
            let is_reachable = |node: &NodeId| *node == me || linked.contains(node);
            if !change.placed.iter().all(is_reachable) {
                self.node.shards().cancel_change(change.shard);
            }
            return;
        }
        let Some(ReplicaChange { shard, task, .. }) = self.change.take() else {
            return;
        };
        match task.await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::info!(shard = shard.0, %error, "the shard's replicas are not changed yet");
                self.back_off(shard);
            }
            // The runtime is going.
            Err(_) => {}
        }
    }

    /// Tells the leaders of shards that this node should lead, once it is linked with every node that is up: sooner, it would not hear from all of them
    /// what their consumers hold. While stored data is damaged here, or may be older than it was,
    /// the others lead.
    fn request_preferred_shards(&self) {
        if self.node.storage_corruption().is_some()
            || self.node.metadata().rollback_status() != RollbackStatus::Participating
        {
            return;
        }
        let me = self.node.id();
        let wanted: Vec<ShardId> = {
            let table = self.node.metadata().table().read();
            let linked = self.node.linked_peers();
            let mut up = table.nodes().filter(|n| n.up && n.id != me);
            if !up.all(|n| linked.contains(&n.id)) {
                return;
            }
            let shards = table.cluster().map_or(0, |(_, shards)| shards);
            (0..shards)
                .map(ShardId)
                .filter(|shard| preferred_leader(&table, *shard) == Some(me))
                .collect()
        };
        for shard in wanted {
            if let Some(leader) = self.node.leaders().get(shard)
                && leader.node != me
            {
                self.node
                    .send_to_node(leader.node, NodeMessage::LeadershipRequest { shard });
            }
        }
    }

    fn back_off(&mut self, shard: ShardId) {
        self.backoffs
            .insert(shard, Instant::now() + FAILURE_BACKOFF);
    }

    fn is_backing_off(&self, shard: ShardId) -> bool {
        self.backoffs
            .get(&shard)
            .is_some_and(|until| Instant::now() < *until)
    }
}

/// Where the ring wants a shard's replicas now, the preferred leader first. Its placement follows.
pub(crate) fn wanted_replicas(
    table: &Table,
    assignment: &RingAssignment,
    shard: ShardId,
) -> Vec<NodeId> {
    let wanted = usize::try_from(table.group_size(shard)).unwrap_or(usize::MAX);
    assignment.ring.replicas(shard, REPLICAS.max(wanted))
}

fn membership_matches(status: &ShardStatus, placed: &[NodeId]) -> bool {
    let (mut voters, mut placed) = (status.voters.clone(), placed.to_vec());
    voters.sort_unstable();
    placed.sort_unstable();
    !status.changing && status.learners.is_empty() && voters == placed
}

pub(crate) fn has_caught_up(status: &ShardStatus, node: NodeId) -> bool {
    let matched = status
        .replicas
        .iter()
        .find(|replica| replica.node == node)
        .and_then(|replica| replica.matched);
    let near = status
        .last_log
        .unwrap_or(0)
        .saturating_sub(CAUGHT_UP_LAG_MAX);
    let enough = status
        .last_log_before
        .map_or(near, |before| near.min(before));
    status.voters.contains(&node) && matched.is_some_and(|at| at >= enough)
}

/// Whether this node leads a shard of which another node is no member (any more), and should not become one.
pub(crate) fn has_removed(leader: &Node, shard: ShardId, node: NodeId) -> bool {
    let table = leader.metadata().table().read();
    let is_placed = table
        .placement(shard)
        .is_none_or(|placed| placed.replicas.contains(&node));
    drop(table);
    !is_placed
            && leader.shards().status(shard).is_some_and(|status| {
                status.leading.is_some()
                    && !status.changing
                    && !status.voters.contains(&node)
                    && !status.learners.contains(&node)
            })
            // A later leader may have made it a member again.
            && leader.shards().has_leader_lease(shard, LEADER_LEASE)
}
