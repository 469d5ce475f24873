//! The placer, a background task that makes this node's shard replicas and leaderships follow the
//! placements in the routing table.
//!
//! [`Placer::run`] wakes when its inputs change, and periodically while work is left. It has three
//! roles:
//!
//! - Every node runs the [`Planner`], which on the metadata leader updates the placements.
//! - Every node opens the Raft groups of its replicas and closes those that have moved away.
//! - A shard's leader changes the group's membership to match the placement, and transfers
//!   leadership to the preferred leader once that has caught up. A leader with a broken link
//!   transfers it to a replica that all nodes reach.
//!
//! A move waits until the target replicas have a connected majority on disks that do not hang. It also
//! waits until the shard's leader holds a lease, without which its table may show an earlier placement.
//! A leader with an outvoted table cannot get one, and does not wait.
//!
//! Invariants:
//! - A shard is bootstrapped once, by the nodes of its first placement.
//! - A replica is deleted only after the shard leader confirms its removal, or the shard is retired
//!   or [recovered](super::recoveries) from another replica. A corrupt one may be
//!   [refilled](super::refills).
//! - A node runs one membership change at a time, which paces replica moves.

use crate::placement::PlacementView;
use crate::placement::hand_over::{self, successor};
use crate::placement::planner::Planner;
use crate::placement::recoveries::Recoveries;
use crate::placement::steady_state::SteadyState;
use crate::worker::{ShardMessage, open_replica};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use warren_consensus::{ChangeError, Fitness, ShardStatus, TransferReason};
use warren_model::{NodeId, ShardId, mutant};
use warren_node_core::cluster::directory::assignment::{preferred_leader, preferred_leader_among};
use warren_node_core::cluster::wire::{LastLogIndex, NodeMessage};
use warren_node_core::health::faults::Fault;
use warren_node_core::tasks;
use warren_shard_store::checkpoint::state_keys;

/// How often the placer runs while work is left.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a shard is skipped after a failed operation.
const FAILURE_BACKOFF: Duration = Duration::from_secs(2);
/// How long a node that must not lead waits before transferring a shard again to a replica that did
/// not keep the leadership, unless that replica's node is known to be fit.
const EVACUATION_BACKOFF: Duration = Duration::from_secs(10);

/// Performs this node's share of shard placement.
pub struct Placer {
    placement: Arc<PlacementView>,
    planner: Planner,
    recoveries: Recoveries,
    /// Unopened shards with data from before this start. Even a replica that is now placed
    /// elsewhere may still be needed, so it is deleted only when the shard leader confirms its
    /// removal.
    left_over: Option<BTreeSet<ShardId>>,
    /// The number of shards that have been scanned for such data. The table may lag behind the
    /// shard logs after a start, so shards that it gains later are scanned too.
    scanned: u16,
    /// Shards whose replica has moved off this node. They must not be bootstrapped again, even
    /// though this node was a bootstrap member.
    moved_away: BTreeSet<ShardId>,
    /// Shards that are skipped until the given time.
    backoffs: BTreeMap<ShardId, Instant>,
    /// When each shard was transferred to each node because this one must not lead. That node may
    /// have the same problem.
    evacuated_to: BTreeMap<(ShardId, NodeId), Instant>,
    /// The membership change in flight. It runs in the background because it may take long, and
    /// because two nodes that each waited for the other to open a group would deadlock.
    change: Option<ReplicaChange>,
}

/// A change of a shard's Raft membership.
struct ReplicaChange {
    shard: ShardId,
    placed: Vec<NodeId>,
    task: JoinHandle<Result<(), ChangeError>>,
}

impl Placer {
    fn new(placement: Arc<PlacementView>) -> Self {
        Self {
            planner: Planner::new(placement.cluster.clone()),
            recoveries: Recoveries::new(placement.clone()),
            placement,
            left_over: None,
            scanned: 0,
            moved_away: BTreeSet::new(),
            backoffs: BTreeMap::new(),
            evacuated_to: BTreeMap::new(),
            change: None,
        }
    }

    /// Runs until the node stops.
    pub async fn run(placement: Arc<PlacementView>) {
        let mut placer = Self::new(placement);
        let mut awaits_first_lease = true;
        while !placer.placement.cluster.local.is_stopping() {
            // Observed first, so that a change during the round causes another.
            let inputs = SteadyState::observe(&placer.placement);
            let is_planned = placer.planner.propose_changes().await;
            placer.refill_damaged().await;
            placer.open_and_close().await;
            placer.set_election_orders();
            placer.request_preferred_shards();
            placer.reconcile_led_shards().await;
            let woken = placer.placement.inbox.woken();
            if let Some(inputs) = inputs.filter(|_| is_planned && placer.is_settled()) {
                tokio::select! {
                    biased;
                    () = woken => {}
                    () = inputs.changed(&placer.placement) => {}
                }
            } else if awaits_first_lease {
                // Nothing is planned without a lease, which follows the wake-up for this node's join.
                let routable = placer
                    .placement
                    .cluster
                    .metadata()
                    .wait_routable(POLL_INTERVAL);
                tokio::select! {
                    biased;
                    () = woken => {}
                    has_lease = routable => awaits_first_lease = !has_lease,
                }
            } else {
                let _ = tokio::time::timeout(POLL_INTERVAL, woken).await;
            }
        }
    }

    /// Returns whether every shard has its preferred leader, and this node's replicas match their
    /// placements.
    fn is_settled(&self) -> bool {
        let (cluster, shards) = (&self.placement.cluster, &self.placement.shards);
        let status_of = |shard| Some((shard, shards.status(shard)?));
        let open: BTreeMap<_, _> = shards.shards().into_iter().filter_map(status_of).collect();
        let table = cluster.metadata().table().read();
        let is_in_place = |shard| {
            let Some(placed) = table.placement(shard) else {
                return table.is_retired(shard) && !open.contains_key(&shard);
            };
            let is_wanted = placed.replicas.contains(&cluster.id());
            let leader = cluster.leaders().get(shard).map(|leader| leader.node);
            leader == preferred_leader(&table, shard)
                && !self.is_backing_off(shard)
                && !self.recoveries.is_held(&table, shard)
                && table.recovery(shard).survivor.is_none()
                && open.get(&shard).map_or(!is_wanted, |status| {
                    is_wanted && membership_matches(status, &placed.replicas)
                })
        };
        self.change.is_none()
            && self.left_over.as_ref().is_some_and(BTreeSet::is_empty)
            && (0..table.shard_count()).map(ShardId).all(is_in_place)
    }

    /// Returns whether a new placer starts a membership change in its first round.
    #[cfg(feature = "testing")]
    pub async fn starts_change(placement: Arc<PlacementView>) -> bool {
        let mut placer = Self::new(placement);
        placer.reconcile_led_shards().await;
        placer.change.is_some()
    }

    /// Discards the damaged data that has been requested. The replicas are then opened again.
    async fn refill_damaged(&mut self) {
        for (shard, refill) in self.placement.inbox.take_refills() {
            let table = self.placement.cluster.metadata().table();
            if self.recoveries.is_held(&table.read(), shard) {
                continue;
            }
            let was_open = self.placement.shards.is_open(shard);
            let failures = &self.placement.inbox.open_failures;
            let had_damaged_entry = failures.has_damaged_entry(shard);
            if let Err(error) = self.placement.refill(shard, refill).await {
                tracing::error!(shard = shard.0, %error, "failed to refill a damaged shard replica; will retry");
            }
            if had_damaged_entry && !failures.has_damaged_entry(shard) {
                self.backoffs.remove(&shard);
            }
            if was_open && !self.placement.shards.is_open(shard) {
                self.left_over.get_or_insert_default().insert(shard);
            }
        }
    }

    /// Opens the Raft groups that this node must host, and closes those that have moved away.
    async fn open_and_close(&mut self) {
        let me = self.placement.cluster.id();
        let (mut to_open, mut to_close) = (Vec::new(), Vec::new());
        let shards = self.placement.cluster.metadata().table().read().cluster();
        let shards = shards.map_or(0, |(_, shards)| shards);
        for detached in self.recoveries.advance().await {
            self.left_over.get_or_insert_default().insert(detached);
        }
        let left_over = self.left_over(shards);
        let removals = self.placement.inbox.take_removals();
        {
            let table = self.placement.cluster.metadata().table().read();
            for shard in (0..shards).map(ShardId) {
                let placed = table.placement(shard);
                // A left-over replica of a retired shard is opened too, because closing deletes it.
                if placed.is_none() && !table.is_retired(shard) {
                    continue;
                }
                if self.recoveries.is_held(&table, shard) {
                    continue;
                }
                let is_open = self.placement.shards.is_open(shard);
                let wanted = placed.is_some_and(|placed| placed.replicas.contains(&me));
                let founders = placed
                    .map(|placed| &placed.bootstrap_members)
                    .filter(|founders| founders.contains(&me) && !self.moved_away.contains(&shard));
                let is_needed = wanted || founders.is_some() || left_over.contains(&shard);
                if is_open || !is_needed {
                    self.placement.inbox.open_failures.clear(shard);
                }
                if !is_open && is_needed && !self.is_backing_off(shard) {
                    to_open.push((shard, founders.cloned()));
                } else if is_open && !wanted {
                    to_close.push(shard);
                }
            }
        }
        for (shard, bootstrap) in to_open {
            if let Err(error) = open_replica(
                &self.placement.shards,
                &self.placement.workers,
                shard,
                bootstrap,
            )
            .await
            {
                if self.placement.cluster.local.is_stopping() {
                    return;
                }
                tracing::error!(shard = shard.0, %error, "failed to open the local shard replica; will retry");
                self.placement.inbox.open_failures.record(shard, error);
                self.back_off(shard);
                continue;
            }
            if let Some(left_over) = &mut self.left_over {
                left_over.remove(&shard);
            }
        }
        self.placement
            .inbox
            .adopting
            .lock()
            .retain(|shard, _| self.is_backing_off(*shard));
        if let Some(left_over) = &self.left_over {
            *self.placement.inbox.unopened.lock() = Some(left_over.len());
        }
        for shard in to_close {
            self.close_if_removed(shard, removals.get(&shard).copied())
                .await;
        }
    }

    /// Closes and deletes a replica that is placed elsewhere, once the shard leader has confirmed
    /// its removal; until then, queries the leader.
    ///
    /// The replica cannot decide this itself: a removed member may never receive the entry that
    /// removes it, and its own log may be stale. Until the confirmation, a quorum may still need
    /// it.
    async fn close_if_removed(&mut self, shard: ShardId, removal: Option<LastLogIndex>) {
        let Some(status) = self.placement.shards.status(shard) else {
            return;
        };
        // The confirmation is valid only if the log has not grown since the query. A replica that
        // receives entries again has been re-added.
        let mut is_removed =
            removal == Some(LastLogIndex(status.last_log)) && status.leading.is_none();
        if mutant!(ReplicaDeletedEarly) {
            is_removed = status.leading.is_none();
        }
        let is_retired = self
            .placement
            .cluster
            .metadata()
            .table()
            .read()
            .is_retired(shard);
        if is_removed || is_retired {
            let cause = if is_retired {
                "shard was retired"
            } else {
                "shard replica moved to another node"
            };
            tracing::info!(shard = shard.0, "{cause}; closing the local replica");
            self.placement.shards.close(shard).await;
            self.placement
                .workers
                .send_to_shard(shard, ShardMessage::Closed);
            self.moved_away.insert(shard);
            return;
        }
        if let Some(leader) = self.placement.cluster.leaders().get(shard)
            && leader.node != self.placement.cluster.id()
        {
            let last_log = LastLogIndex(status.last_log);
            self.placement.cluster.send_to_node(
                leader.node,
                NodeMessage::MembershipQuery { shard, last_log },
            );
        }
    }

    /// Returns the unopened shards that have local data, scanning each shard's storage once. Empty
    /// until the shard count is known.
    fn left_over(&mut self, shards: u16) -> BTreeSet<ShardId> {
        if shards > self.scanned {
            let store = self.placement.storage.state();
            let has_data = |shard: &ShardId| {
                state_keys::has_checkpoint(&*store, *shard)
                    .and_then(|kept| Ok(kept || self.placement.shards.has_entries(*shard)?))
                    .unwrap_or_else(|error| {
                        tracing::error!(shard = shard.0, %error, "failed to read local shard state");
                        false
                    })
            };
            let found = (self.scanned..shards).map(ShardId).filter(has_data);
            self.left_over.get_or_insert_default().extend(found);
            self.scanned = shards;
        }
        self.left_over.clone().unwrap_or_default()
    }

    /// For each shard that this node leads, aligns the membership with the placement and transfers
    /// leadership to the preferred leader.
    async fn reconcile_led_shards(&mut self) {
        self.poll_change().await;
        for (shard, _) in self
            .placement
            .cluster
            .leaders()
            .led_by(self.placement.cluster.id())
        {
            if self.placement.cluster.local.is_stopping() {
                return;
            }
            if self.is_backing_off(shard) {
                continue;
            }
            let Some(status) = self.placement.shards.status(shard) else {
                continue;
            };
            if status.leading.is_none() {
                continue;
            }
            // A transfer can take seconds, during which a fault may begin or end.
            let stance = self.placement.health.stance();
            if let Some(fault) = stance.shard_transfer(TransferReason::Evacuation)
                && self.evacuate(shard, fault).await
            {
                continue;
            }
            let may_follow_table = self.may_follow_table();
            let (placed, preferred, is_up) = {
                let table = self.placement.cluster.metadata().table().read();
                let Some(placed) = table.placement(shard) else {
                    continue;
                };
                let me = table.node(self.placement.cluster.id());
                (
                    placed.replicas.clone(),
                    preferred_leader(&table, shard),
                    me.is_some_and(|record| record.up),
                )
            };
            let placed_successor = |reason| {
                successor(&self.placement, shard, reason, |node| {
                    placed.contains(&node)
                })
            };
            if let Some(fault) = stance.shard_transfer(TransferReason::BrokenLink)
                && let Some(to) = placed_successor(TransferReason::BrokenLink)
            {
                tracing::info!(shard = shard.0, %to, "{fault}; transferring shard leadership to a node that all can reach");
                self.transfer_leadership(shard, to, TransferReason::BrokenLink)
                    .await;
                continue;
            }
            if !membership_matches(&status, &placed) {
                if !may_follow_table {
                    continue;
                }
                // Moving a shard to nodes without a working majority would stall it. Without a lease,
                // the change would fail and only keep other shards from their turn.
                if !self.placement.health.could_commit(&placed)
                    || !self.placement.shards.is_sole_leader(shard)
                {
                    continue;
                }
                // If this node is being removed, let another replica make the change. A leader that
                // removes itself leaves the shard without a leader until the next election.
                if !placed.contains(&self.placement.cluster.id())
                    && !status.changing
                    && let Some(to) = placed_successor(TransferReason::ReplicaMove)
                {
                    self.transfer_leadership(shard, to, TransferReason::ReplicaMove)
                        .await;
                } else {
                    self.begin_change(shard, placed);
                }
                continue;
            }
            if mutant!(ShardsWander) {
                if let Some(&to) = placed.last().filter(|_| is_up) {
                    self.transfer_if_eligible(shard, to).await;
                }
                continue;
            }
            // Skip this while the node is briefly marked down, because the preferred leader is then
            // only a stand-in.
            if let Some(to) = preferred
                && is_up
                && self.placement.inbox.is_leadership_requested_by(shard, to)
            {
                self.transfer_if_eligible(shard, to).await;
            }
        }
    }

    /// Returns whether replicas may be moved to where the local routing table places them.
    ///
    /// Without a lease, the table may be older than a shard's membership. Following it would undo a
    /// move, and delete the replicas that the move has added. An outvoted table is the exception: its
    /// node gets no lease before it resyncs, and cannot resync while it has a shard's only replica.
    fn may_follow_table(&self) -> bool {
        let metadata = self.placement.cluster.metadata();
        metadata.may_route()
            || metadata
                .table_difference()
                .is_some_and(|table| table.is_outvoted)
    }

    /// Transfers leadership to the preferred leader `to`, unless it would only lose the shard again.
    async fn transfer_if_eligible(&mut self, shard: ShardId, to: NodeId) {
        let reason = TransferReason::Requested;
        if successor(&self.placement, shard, reason, |node| node == to).is_some()
            && let Err(error) = hand_over::transfer_shard(&self.placement, shard, to, reason).await
        {
            tracing::info!(shard = shard.0, %to, %error, "failed to transfer leadership to the preferred leader; will retry");
            self.back_off(shard);
        }
    }

    /// Transfers a shard away from this node's corrupt data, full disk or stale routing table, which would block
    /// queues. Returns false if no replica is eligible to take over.
    async fn evacuate(&mut self, shard: ShardId, fault: &Fault) -> bool {
        let is_due = |node| {
            let backoff = match self.placement.health.shared.fitness(node) == Fitness::Fit {
                // Such a node did not hand the shard back, but lost an election.
                true => FAILURE_BACKOFF,
                false => EVACUATION_BACKOFF,
            };
            let left = self.evacuated_to.get(&(shard, node));
            left.is_none_or(|left| left.elapsed() > backoff)
        };
        let Some(to) = successor(&self.placement, shard, TransferReason::Evacuation, is_due) else {
            return false;
        };
        tracing::warn!(shard = shard.0, %to, "{fault}; transferring shard leadership to another replica");
        if self
            .transfer_leadership(shard, to, TransferReason::Evacuation)
            .await
        {
            self.evacuated_to.insert((shard, to), Instant::now());
        }
        true
    }

    /// Transfers a shard's leadership and returns whether that succeeded.
    async fn transfer_leadership(
        &mut self,
        shard: ShardId,
        to: NodeId,
        reason: TransferReason,
    ) -> bool {
        let result = hand_over::transfer_shard(&self.placement, shard, to, reason).await;
        if let Err(error) = &result {
            tracing::info!(shard = shard.0, %to, %error, "failed to transfer shard leadership; will retry");
            self.back_off(shard);
        }
        result.is_ok()
    }

    /// Starts a membership change, unless one is in flight that this one does not supersede.
    fn begin_change(&mut self, shard: ShardId, placed: Vec<NodeId>) {
        let is_new = |change: &ReplicaChange| change.shard == shard && change.placed != placed;
        if self.change.is_some() && !self.change.as_ref().is_some_and(is_new) {
            return;
        }
        // Starting a change ends any change of this shard to an earlier placement.
        let (shards, to) = (self.placement.shards.clone(), placed.clone());
        let task = tasks::spawn(async move { shards.set_replicas(shard, to).await });
        self.change = Some(ReplicaChange {
            shard,
            placed,
            task,
        });
    }

    /// Collects the result of a finished membership change. Aborts a change that waits for an
    /// unlinked node or a hung disk, so that other changes can proceed.
    async fn poll_change(&mut self) {
        let Some(change) = &self.change else { return };
        if !change.task.is_finished() {
            if !change
                .placed
                .iter()
                .all(|node| self.placement.health.is_usable(*node))
            {
                self.placement.shards.cancel_change(change.shard);
            }
            return;
        }
        let Some(ReplicaChange { shard, task, .. }) = self.change.take() else {
            return;
        };
        match task.await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::info!(shard = shard.0, %error, "failed to change shard membership; will retry");
                self.back_off(shard);
            }
            // The runtime is shutting down.
            Err(_) => {}
        }
    }

    /// Lets the next preferred leader of each shard stand first, which saves a transfer after a failover.
    fn set_election_orders(&self) {
        for shard in self.placement.shards.shards() {
            let (table, mut order) = (self.placement.cluster.metadata().table().read(), Vec::new());
            while let Some(next) = preferred_leader_among(&table, shard, |n| !order.contains(&n)) {
                order.push(next);
            }
            drop(table);
            self.placement.shards.set_election_order(shard, &order);
        }
    }

    /// Requests leadership of the shards for which this node is the preferred leader.
    ///
    /// Waits until this node is linked to every node that is up, because otherwise it could not
    /// learn about all unacked messages.
    fn request_preferred_shards(&self) {
        if !self.placement.health.stance().may_ask_for_shards() {
            return;
        }
        let me = self.placement.cluster.id();
        let wanted: Vec<ShardId> = {
            let table = self.placement.cluster.metadata().table().read();
            let linked = self.placement.cluster.linked_peers();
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
        let other_leader = |shard| {
            let leader = self.placement.cluster.leaders().get(shard);
            leader.filter(|leader| leader.node != me)
        };
        let with_term = |shard| Some((shard, other_leader(shard)?.term));
        let wanted = wanted.into_iter().filter_map(with_term).collect();
        for shard in self.placement.health.select_leadership_requests(wanted) {
            if let Some(leader) = other_leader(shard) {
                self.placement
                    .cluster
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

fn membership_matches(status: &ShardStatus, placed: &[NodeId]) -> bool {
    let (mut voters, mut placed) = (status.voters.clone(), placed.to_vec());
    voters.sort_unstable();
    placed.sort_unstable();
    !status.changing && status.learners.is_empty() && voters == placed
}

/// Returns whether the local node `leader` leads the shard, and `node` is neither a member nor
/// placed to become one.
pub fn has_removed(leader: &PlacementView, shard: ShardId, node: NodeId) -> bool {
    let table = leader.cluster.metadata().table().read();
    let is_placed = table
        .placement(shard)
        .is_none_or(|placed| placed.replicas.contains(&node));
    drop(table);
    !is_placed
            && leader.shards.status(shard).is_some_and(|status| {
                status.leading.is_some()
                    && !status.changing
                    && !status.voters.contains(&node)
                    && !status.learners.contains(&node)
            })
            // Require a valid leader lease: a later leader may have added the node again.
            && leader.shards.is_sole_leader(shard)
}
