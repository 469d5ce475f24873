//! Applies the commands that change cluster membership, shard placement and the feature level.
//!
//! An incarnation is one run of a node. It ends with `NodeDown`, `NodeForgotten`, or the `NodeUp`
//! of a later incarnation. The same command then deletes the exclusive queues of its sessions, the
//! queues in its memory, their bindings, and any auto-delete exchanges left unused.
//!
//! A *silent* node is not up, so its work fails over, but its incarnation has not ended.
//!
//! Non-durable exchanges and non-durable replicated queues survive as long as any node is up or
//! silent. The first `NodeUp` that finds all other nodes down deletes them, because every incarnation
//! that could have seen them has ended. If all nodes are killed at once, the consensus layer marks
//! each as down or silent before the first may come up. The exchanges stay if any member is configured
//! to keep them.
//!
//! A node that was marked down during a partition comes up again with a new incarnation. It may repeat
//! the `NodeUp` of the old one before it learns of that. This is refused, because the node would accept
//! clients while it discards that incarnation's state.

use crate::command::apply::{ApplyOutput, TableEvent};
use crate::record;
use crate::replay_rules;
use crate::table::Table;
use crate::table::queue::Queue;
use warren_model::command::{NodeUp, Placement, QueueLocation};
use warren_model::{
    CommandOutcome, FeatureLevel, Incarnation, NodeId, QueueId, Refusal, SessionId, ShardId, mutant,
};

/// The most former members that the table records. The oldest are kept, because a cluster's first
/// nodes are those whose configuration lists no others.
const FORMER_MEMBERS_MAX: usize = 64;

/// The table's record of a cluster member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRecord {
    /// The node's id.
    pub id: NodeId,
    /// The node's configured name.
    pub name: String,
    /// QUIC address, `host:port`.
    pub address: String,
    /// The AMQP address shown to operators, as `host:port`.
    pub amqp: String,
    /// The HTTP address shown to operators, as `host:port`.
    pub http: String,
    /// The node's latest incarnation.
    pub incarnation: Incarnation,
    /// Whether the latest incarnation is up.
    pub up: bool,
    /// Whether the latest incarnation is in its grace period: it is not up, but keeps its queues and
    /// sessions.
    pub is_silent: bool,
}

impl NodeRecord {
    /// Returns whether the latest incarnation is up or silent.
    pub fn is_alive(&self) -> bool {
        self.up || self.is_silent
    }

    /// Returns whether `incarnation` has been superseded by a later one or marked down.
    pub fn has_ended(&self, incarnation: Incarnation) -> bool {
        self.incarnation > incarnation || (self.incarnation == incarnation && !self.is_alive())
    }

    /// Returns the most recent incarnation that has ended.
    pub fn last_ended(&self) -> Incarnation {
        if self.is_alive() {
            Incarnation(self.incarnation.0.saturating_sub(1))
        } else {
            self.incarnation
        }
    }
}

/// The target placement of a shard's replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlacementRecord {
    /// The nodes of the shard's first placement, which bootstrap its Raft group. Never changes.
    pub bootstrap_members: Vec<NodeId>,
    /// The nodes that should hold replicas, with the preferred leader first.
    pub replicas: Vec<NodeId>,
}

impl Table {
    pub(crate) fn place_shards(
        &mut self,
        placements: &[Placement],
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        let shards = self.cluster.map_or(0, |(_, shards)| shards);
        for Placement { shard, replicas } in placements {
            let mut distinct = replicas.clone();
            distinct.sort_unstable();
            distinct.dedup();
            let all_members = replicas
                .iter()
                .all(|node| self.members.get(*node).is_some());
            if shard.0 >= shards
                || replicas.is_empty()
                || distinct.len() != replicas.len()
                || !all_members
            {
                return Err(Refusal::precondition_failed(format!(
                    "cannot place shard {} on {replicas:?}: the cluster has {shards} shards, and the replicas must be one or more distinct cluster members",
                    shard.0
                )));
            }
        }
        let mut changed = false;
        for Placement { shard, replicas } in placements {
            // The plan may predate the retirement.
            if self.is_retired(*shard) {
                continue;
            }
            let before = self.placements.get(shard).cloned();
            let bootstrap_members = before.as_ref().map_or_else(
                || replicas.clone(),
                |placed| placed.bootstrap_members.clone(),
            );
            let after = PlacementRecord {
                bootstrap_members,
                replicas: replicas.clone(),
            };
            if before.as_ref() == Some(&after) {
                continue;
            }
            changed = true;
            let before = before.as_ref().map(record::placement_value);
            let value = record::placement_value(&after);
            self.update_record(applied, record::placement_key(*shard), before, Some(value));
            self.placements.insert(*shard, after);
        }
        if changed {
            self.advance_epoch(applied);
            applied.events.push(TableEvent::ShardsPlaced);
        }
        Ok(())
    }

    pub(crate) fn bootstrap_cluster(
        &mut self,
        cluster: u128,
        shards: u16,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        if let Some((existing, _)) = self.cluster {
            return Err(Refusal::precondition_failed(format!(
                "cluster {existing:032x} is already bootstrapped"
            )));
        }
        if shards == 0 {
            return Err(Refusal::precondition_failed(
                "a cluster must have at least one shard",
            ));
        }
        self.cluster = Some((cluster, shards));
        self.put(
            applied,
            record::cluster_key(),
            record::cluster_value(cluster, shards),
        );
        self.put_vhost("/", applied)
    }

    /// Gives a bootstrapped cluster a new id. Only a forced recovery does so, outside the log.
    pub fn replace_cluster_id(&mut self, cluster: u128, applied: &mut ApplyOutput) {
        if let Some((before, shards)) = self.cluster {
            self.cluster = Some((cluster, shards));
            let [before, after] = [before, cluster].map(|id| record::cluster_value(id, shards));
            self.update_record(applied, record::cluster_key(), Some(before), Some(after));
        }
    }

    pub(crate) fn node_up(
        &mut self,
        up: &NodeUp,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        let namesake = self
            .members
            .iter()
            .find(|node| node.name == up.name && node.id != up.node);
        if let Some(namesake) = namesake.filter(|node| node.up) {
            return Err(Refusal::precondition_failed(format!(
                "node name '{}' is in use by node {}, which is up; stop that node or choose another name",
                up.name, namesake.id
            )));
        }
        let before = self.members.get(up.node).cloned();
        if let Some(ended) = before
            .as_ref()
            .filter(|node| node.incarnation > up.incarnation)
        {
            return Err(Refusal::precondition_failed(format!(
                "incarnation {} of node {} has ended: it was superseded by incarnation {}",
                up.incarnation.0, up.node, ended.incarnation.0
            )));
        }
        if replay_rules::node_down_is_final(self.level())
            && before
                .as_ref()
                .is_some_and(|node| node.has_ended(up.incarnation))
        {
            return Err(Refusal::precondition_failed(format!(
                "incarnation {} of node {} has ended: it was marked down",
                up.incarnation.0, up.node
            )));
        }
        let record = NodeRecord {
            id: up.node,
            name: up.name.clone(),
            address: up.address.clone(),
            amqp: up.amqp.clone(),
            http: up.http.clone(),
            incarnation: up.incarnation,
            up: true,
            is_silent: false,
        };
        let replaced = namesake.map(|node| node.id);
        if before.as_ref() == Some(&record) {
            return Ok(());
        }
        if let Some(replaced) = replaced {
            self.forget_node(replaced, applied);
        }
        if before
            .as_ref()
            .is_some_and(|node| node.incarnation < up.incarnation)
        {
            self.mark_down(up.node, applied);
        }
        if mutant!(TransientsDroppedEarly) {
            self.drop_transients(applied);
        }
        if !self.members.iter().any(NodeRecord::is_alive) {
            self.drop_transients(applied);
        }
        self.set_absent(up.node, false, applied);
        self.set_former_address(&up.name, None, applied);
        self.write_node(record, applied);
        self.members_changed(applied);
        Ok(())
    }

    pub(crate) fn node_down(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        if self.is_alive(node, incarnation) {
            self.mark_down(node, applied);
            self.members_changed(applied);
        }
        Ok(())
    }

    /// Begins the grace period of a node that is up, or brings a silent node up again.
    pub(crate) fn set_silent(&mut self, node: NodeId, is_silent: bool, applied: &mut ApplyOutput) {
        let changes = |member: &&NodeRecord| member.is_alive() && member.is_silent != is_silent;
        let Some(member) = self.members.get(node).filter(changes).cloned() else {
            return;
        };
        let up = !is_silent;
        self.write_node(
            NodeRecord {
                up,
                is_silent,
                ..member
            },
            applied,
        );
        if is_silent {
            self.set_lagging(node, false, applied);
            self.remove_group_members_on(node, applied);
        } else {
            self.set_absent(node, false, applied);
        }
        self.reassign_links(applied);
        self.members_changed(applied);
    }

    pub(crate) fn node_forgotten(
        &mut self,
        node: NodeId,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        if let Some(member) = self.members.get(node).cloned() {
            // A node that was lost is likely to be replaced. A drained one may be put to other use.
            if replay_rules::records_former_members(self.level())
                && !self.members.is_draining(node)
                && self.ring.former_members.len() < FORMER_MEMBERS_MAX
            {
                self.set_former_address(&member.name, Some(member.address), applied);
            }
            self.erase_pins_of(node, applied);
            self.forget_node(node, applied);
            self.members_changed(applied);
        }
        Ok(())
    }

    pub(crate) fn move_shard(
        &mut self,
        shard: ShardId,
        to: NodeId,
        applied: &mut ApplyOutput,
    ) -> Result<CommandOutcome, Refusal> {
        self.check_shard_exists(shard)?;
        if let Some(pinned) = self.pinned_leader(shard) {
            return match pinned.id == to {
                true => Ok(CommandOutcome::Done),
                false => Err(Refusal::precondition_failed(format!(
                    "shard {} is pinned to node '{}'; unpin it first",
                    shard.0, pinned.name
                ))),
            };
        }
        if !self.members.get(to).is_some_and(|node| node.up) {
            return Ok(CommandOutcome::Retry);
        }
        // Moving a shard to the node that the ring prefers clears its override, so that the shard
        // follows later ring changes.
        let placed = self.placements.get(&shard);
        let is_ring_leader = placed.is_some_and(|placed| placed.replicas.first() == Some(&to));
        let from = if is_ring_leader {
            self.shard_overrides.remove(&shard)
        } else {
            self.shard_overrides.insert(shard, to)
        };
        let before = from.map(record::shard_value);
        let after = (!is_ring_leader).then(|| record::shard_value(to));
        if before == after {
            return Ok(CommandOutcome::Done);
        }
        self.update_record(applied, record::shard_key(shard), before, after);
        self.advance_epoch(applied);
        applied
            .events
            .push(TableEvent::ShardMoved { shard, from, to });
        Ok(CommandOutcome::Done)
    }

    pub(crate) fn session_closed(
        &mut self,
        session: SessionId,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        let queues: Vec<QueueId> = self
            .session_queues
            .get(&session)
            .into_iter()
            .flatten()
            .copied()
            .collect();
        self.delete_queues(&queues, applied);
        Ok(())
    }

    /// Starts or stops draining a node. Advances the epoch so that every node rebuilds the ring.
    pub(crate) fn drain_node(
        &mut self,
        node: NodeId,
        draining: bool,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        let Some(member) = self.members.get(node) else {
            return Err(Refusal::not_found(format!("no node {node} in the cluster")));
        };
        if self.members.is_draining(node) == draining {
            return Ok(());
        }
        if draining {
            self.check_drain(member)?;
            self.members.set_draining(node, true);
            self.put(applied, record::draining_key(node), record::empty_value());
        } else {
            self.erase_draining(node, applied);
        }
        self.members_changed(applied);
        Ok(())
    }

    /// Checks that the other nodes can take over a member's replicas.
    ///
    /// # Errors
    /// If no other node accepts replicas, or one that does is down.
    pub fn check_drain(&self, member: &NodeRecord) -> Result<(), Refusal> {
        let others = || {
            let all = self.members.iter();
            all.filter(|other| other.id != member.id && !self.members.is_draining(other.id))
        };
        if others().next().is_none() {
            return Err(Refusal::precondition_failed(format!(
                "cannot drain node '{}': no other node can take over its replicas; add or revive a node first",
                member.name
            )));
        }
        // A shard would lose its quorum if it moved to nodes that are down.
        if let Some(down) = others().find(|other| !other.up) {
            return Err(Refusal::precondition_failed(format!(
                "cannot drain node '{}' while node '{}' is down: replicas could move to that node; restart or forget '{}' first",
                member.name, down.name, down.name
            )));
        }
        Ok(())
    }

    fn erase_draining(&mut self, node: NodeId, applied: &mut ApplyOutput) {
        if self.members.set_draining(node, false) {
            let value = record::empty_value();
            self.erase(applied, record::draining_key(node), &value);
        }
    }

    fn forget_node(&mut self, node: NodeId, applied: &mut ApplyOutput) {
        self.mark_down(node, applied);
        self.erase_draining(node, applied);
        self.set_profile(node, None, applied);
        self.set_keeps_exchanges(node, false, applied);
        self.set_absent(node, false, applied);
        if let Some(member) = self.members.remove(node) {
            self.erase(
                applied,
                record::node_key(node),
                &record::node_value(&member),
            );
        }
    }

    /// If the node is alive, marks it down, clears its shard overrides and deletes its incarnation's
    /// queues. The node remains a member.
    fn mark_down(&mut self, node: NodeId, applied: &mut ApplyOutput) {
        let Some(member) = self
            .members
            .get(node)
            .filter(|member| member.is_alive())
            .cloned()
        else {
            return;
        };
        let incarnation = member.incarnation;
        self.write_node(
            NodeRecord {
                up: false,
                is_silent: false,
                ..member
            },
            applied,
        );
        let overridden: Vec<ShardId> = self
            .shard_overrides
            .iter()
            .filter(|(_, leader)| **leader == node)
            .map(|(shard, _)| *shard)
            .collect();
        for shard in overridden {
            self.erase_override(shard, applied);
        }
        self.set_lagging(node, false, applied);
        self.remove_group_members_on(node, applied);
        self.delete_lost_queues(&self.queues_of_incarnation(node, incarnation), applied);
    }

    /// Returns the exclusive and in-memory queues of an incarnation, sorted by id.
    pub(crate) fn queues_of_incarnation(
        &self,
        node: NodeId,
        incarnation: Incarnation,
    ) -> Vec<QueueId> {
        let exclusive = self.exclusive_queues_of(node, incarnation);
        let in_memory = self
            .memory_queues
            .get(&(node, incarnation))
            .into_iter()
            .flatten();
        let mut queues: Vec<QueueId> = exclusive.chain(in_memory).copied().collect();
        queues.sort_unstable();
        queues.dedup();
        queues
    }

    /// Returns the node that has a queue's messages or its owner, if that node is silent or down.
    pub(crate) fn absent_node_of(&self, queue: &Queue) -> Option<&NodeRecord> {
        let host = match queue.place {
            QueueLocation::Node(node, _) => Some(node),
            QueueLocation::Shard(_) => None,
        };
        let owner = queue.exclusive.map(|session| session.node);
        let nodes = host.into_iter().chain(owner);
        nodes
            .filter_map(|node| self.members.get(node))
            .find(|node| !node.up)
    }

    /// Returns the event for a queue that is lost with `node`, or with all nodes.
    pub(crate) fn loss_of(&self, queue: &Queue, node: Option<&NodeRecord>) -> TableEvent {
        TableEvent::QueueLost {
            id: queue.id,
            vhost: self.vhost_name(queue.vhost).to_string(),
            name: queue.name.to_string(),
            node: node.map(|node| node.name.clone()),
            is_exclusive: queue.exclusive.is_some(),
        }
    }

    /// Returns the queues that are exclusive to the sessions of an incarnation.
    pub(crate) fn exclusive_queues_of(
        &self,
        node: NodeId,
        incarnation: Incarnation,
    ) -> impl Iterator<Item = &QueueId> {
        let [first, last] = [0, u64::MAX].map(|number| SessionId {
            node,
            incarnation,
            number,
        });
        let sessions = self.session_queues.range(first..=last);
        sessions.flat_map(|(_, queues)| queues)
    }

    fn write_node(&mut self, node: NodeRecord, applied: &mut ApplyOutput) {
        let (key, value) = (record::node_key(node.id), record::node_value(&node));
        let before = self.members.put(node);
        let before = before.as_ref().map(record::node_value);
        self.update_record(applied, key, before, Some(value));
    }

    fn members_changed(&mut self, applied: &mut ApplyOutput) {
        self.advance_epoch(applied);
        applied
            .events
            .push(TableEvent::MembersChanged { epoch: self.epoch });
    }

    pub(crate) fn advance_epoch(&mut self, applied: &mut ApplyOutput) {
        let before = (self.epoch > 0).then(|| record::number_value(self.epoch));
        self.epoch += 1;
        let value = record::number_value(self.epoch);
        self.update_record(applied, record::epoch_key(), before, Some(value));
    }

    pub(crate) fn raise_feature_level(&mut self, level: FeatureLevel, applied: &mut ApplyOutput) {
        if level <= self.level() {
            return;
        }
        applied.events.push(TableEvent::LevelRaised);
        let begins_shares =
            self.level() < FeatureLevel::RESOURCE_SHARES && level >= FeatureLevel::RESOURCE_SHARES;
        let value = record::level_value(level);
        let before = self.level.replace(level).map(record::level_value);
        self.update_record(applied, record::level_key(), before, Some(value));
        self.add_all_system_exchanges(applied);
        self.recompile_policies();
        if begins_shares {
            self.record_exemptions(applied);
        }
    }

    /// Deletes all non-durable queues, and the non-durable exchanges unless a member keeps them.
    fn drop_transients(&mut self, applied: &mut ApplyOutput) {
        for vhost in Vec::from_iter(self.visible_vhosts()) {
            let queues = self.vhosts[vhost]
                .queues
                .values()
                .map(|slot| &self.queues[*slot])
                .filter(|queue| !queue.durable);
            let losses = queues.clone().map(|queue| self.loss_of(queue, None));
            applied.events.extend(losses);
            let queues: Vec<QueueId> = queues.map(|queue| queue.id).collect();
            self.delete_queues(&queues, applied);
            if !self.exchange_keepers().is_empty() {
                continue;
            }
            let exchanges: Vec<u32> = self.vhosts[vhost].exchanges.values().copied().collect();
            // Report them first, because each deletion removes bindings of the others.
            let all = exchanges.iter().map(|slot| &self.exchanges[*slot]);
            for exchange in all.filter(|exchange| !exchange.durable) {
                applied.events.push(TableEvent::ExchangeLost {
                    vhost: self.vhost_name(vhost).to_string(),
                    name: exchange.name.to_string(),
                    was_bound: exchange.outgoing.len > 0,
                });
            }
            for slot in exchanges {
                // Deleting an earlier exchange may have cascaded to this one.
                if self
                    .exchanges
                    .get(slot)
                    .is_some_and(|exchange| !exchange.durable)
                {
                    self.delete_exchange(slot, applied);
                }
            }
        }
    }
}
