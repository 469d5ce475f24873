//! Applies the commands that change the inputs of shard placement. Each change advances the ring
//! epoch, and the metadata leader then plans a new placement.
//!
//! A pool never shrinks, and a queue never changes its shard.

use crate::command::apply::{ApplyOutput, TableEvent};
use crate::record::{self, ring::RingRecord};
use crate::table::Table;
use crate::table::digest::Digest;
use crate::table::ring::ShardOptions;
use warren_model::command::{DeclareQueue, QueueLocation};
use warren_model::ring::{
    NodeProfile, Pool, REPLICA_COUNTS, RecoveryEpoch, RingCommand, RingSettings, SHARDS_MAX,
    SHARDS_PER_NODE_MAX, ShardRecovery, WEIGHT_MAX,
};
use warren_model::{NodeId, QueueId, Refusal, ShardId};

/// The state before an import, which may create the first shards of a pool.
pub(crate) struct SavedShards {
    cluster: Option<(u128, u16)>,
    epoch: u64,
    digest: Digest,
}

impl Table {
    pub(crate) fn change_ring(
        &mut self,
        command: &RingCommand,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        let changes = applied.changes.len();
        match *command {
            RingCommand::Initialize(settings) => {
                self.set_ring_settings(self.ring.settings.unwrap_or(settings), applied)?;
            }
            RingCommand::SetReplicas(replicas) => {
                let settings = RingSettings {
                    replicas,
                    ..self.initialized_settings()?
                };
                self.set_ring_settings(settings, applied)?;
            }
            RingCommand::SetShardsPerNode(shards_per_node) => {
                let settings = RingSettings {
                    shards_per_node,
                    ..self.initialized_settings()?
                };
                self.set_ring_settings(settings, applied)?;
            }
            RingCommand::DescribeNode { node, ref profile } => {
                self.member_name(node)?;
                if profile.zone.as_deref() == Some("")
                    || !(1..=WEIGHT_MAX).contains(&profile.weight)
                {
                    return Err(Refusal::precondition_failed(format!(
                        "a zone must not be empty, and a weight must be in the range 1 to {WEIGHT_MAX}"
                    )));
                }
                self.set_profile(node, Some(profile.clone()), applied);
            }
            RingCommand::Grow { pool, shards } => self.grow_pool(pool, shards, applied)?,
            RingCommand::Pin { shard, node } => self.pin(shard, node, applied)?,
            RingCommand::Retire(shard) => self.retire(shard, applied)?,
            RingCommand::MarkAbsent { node, incarnation } => {
                let member = self.node(node);
                if member.is_some_and(|member| !member.up && member.incarnation == incarnation) {
                    self.set_absent(node, true, applied);
                }
            }
            RingCommand::SetLagging {
                node,
                incarnation,
                is_lagging,
            } => {
                if self.is_alive(node, incarnation) {
                    self.set_silent(node, false, applied);
                    self.set_lagging(node, is_lagging, applied);
                }
            }
            RingCommand::KeepExchanges { node, keeps } => {
                self.set_keeps_exchanges(node, keeps && self.node(node).is_some(), applied);
            }
            RingCommand::MarkSilent { node, incarnation } => {
                if self.is_up(node, incarnation) {
                    self.set_silent(node, true, applied);
                }
            }
            RingCommand::EndGracePeriod { node, incarnation } => {
                if self.is_silent(node) {
                    self.node_down(node, incarnation, applied)?;
                }
            }
            RingCommand::TakeOverQueue { node, queue } => {
                self.take_over_queue(node, queue, applied);
                return Ok(());
            }
            RingCommand::BeginRecovery {
                shard,
                epoch,
                survivor,
            } => self.begin_recovery(shard, epoch, survivor, applied)?,
            RingCommand::FinishRecovery { shard, epoch } => {
                self.finish_recovery(shard, epoch, applied);
            }
        }
        if applied.changes.len() > changes {
            self.ring_changed(applied);
        }
        Ok(())
    }

    /// Returns the location of a new queue. That is the proposer's choice, unless a shard of the client's
    /// node takes the queue, or it belongs in a reduced pool that the proposer did not know. The first such
    /// queue creates the pool, with a shard for each node that is up.
    pub(crate) fn locate_in_pool(
        &mut self,
        declare: &DeclareQueue,
        applied: &mut ApplyOutput,
    ) -> QueueLocation {
        let QueueLocation::Shard(proposed) = declare.location else {
            return declare.location;
        };
        let pool = self.pool_for(declare);
        if pool == self.pool_of(proposed) {
            let preferred = (pool == Pool::General).then(|| self.client_shard(declare, proposed));
            return QueueLocation::Shard(preferred.flatten().unwrap_or(proposed));
        }
        let nodes = self.nodes().filter(|n| n.up && !self.is_draining(n.id));
        let nodes = u16::try_from(nodes.count().max(1)).unwrap_or(SHARDS_MAX);
        // At the shard limit, the queue goes to the proposed shard or the next active one.
        if !self.pools().contains_key(&pool) && self.grow_pool(pool, nodes, applied).is_ok() {
            self.ring_changed(applied);
        }
        let shards = self.pools().remove(&pool).unwrap_or_default();
        let emptiest = shards
            .into_iter()
            .min_by_key(|shard| self.queues_in(*shard));
        let fallback = || self.active_shards().find(|shard| *shard >= proposed);
        QueueLocation::Shard(emptiest.or_else(fallback).unwrap_or(proposed))
    }

    pub(crate) fn save_shards(&self) -> SavedShards {
        SavedShards {
            cluster: self.cluster,
            epoch: self.epoch,
            digest: self.digest,
        }
    }

    /// Removes the shards that a refused import added. Its other changes must have been undone.
    pub(crate) fn restore_shards(&mut self, saved: SavedShards) {
        if self.cluster != saved.cluster {
            (self.cluster, self.epoch, self.digest) = (saved.cluster, saved.epoch, saved.digest);
            let shards = self.shard_count();
            self.ring.options.retain(|shard, _| shard.0 < shards);
        }
    }

    pub(crate) fn check_shard_exists(&self, shard: ShardId) -> Result<(), Refusal> {
        if self.is_retired(shard) {
            return Err(Refusal::precondition_failed(format!(
                "shard {} is retired",
                shard.0
            )));
        }
        let shards = self.shard_count();
        if shard.0 < shards {
            return Ok(());
        }
        Err(Refusal::precondition_failed(format!(
            "shard {} does not exist: the cluster has {shards} shards",
            shard.0
        )))
    }

    pub(crate) fn set_profile(
        &mut self,
        node: NodeId,
        profile: Option<NodeProfile>,
        applied: &mut ApplyOutput,
    ) {
        let before = self.ring.profiles.remove(&node);
        self.ring
            .profiles
            .extend(profile.clone().map(|profile| (node, profile)));
        let record = |profile| RingRecord::Profile(node, profile);
        self.write_ring_record(before.map(record), profile.map(record), applied);
    }

    pub(crate) fn set_absent(&mut self, node: NodeId, is_absent: bool, applied: &mut ApplyOutput) {
        let was_absent = self.ring.absent.remove(&node);
        self.ring.absent.extend(is_absent.then_some(node));
        let [before, after] =
            [was_absent, is_absent].map(|is| is.then_some(RingRecord::Absent(node)));
        self.write_ring_record(before, after, applied);
    }

    pub(crate) fn set_keeps_exchanges(
        &mut self,
        node: NodeId,
        keeps: bool,
        applied: &mut ApplyOutput,
    ) {
        let kept = self.ring.exchange_keepers.remove(&node);
        self.ring.exchange_keepers.extend(keeps.then_some(node));
        let [before, after] =
            [kept, keeps].map(|is| is.then_some(RingRecord::KeepsExchanges(node)));
        self.write_ring_record(before, after, applied);
    }

    pub(crate) fn set_lagging(
        &mut self,
        node: NodeId,
        is_lagging: bool,
        applied: &mut ApplyOutput,
    ) {
        let was_lagging = self.ring.lagging.remove(&node);
        self.ring.lagging.extend(is_lagging.then_some(node));
        let [before, after] =
            [was_lagging, is_lagging].map(|is| is.then_some(RingRecord::Lagging(node)));
        self.write_ring_record(before, after, applied);
        if is_lagging {
            self.reassign_links_of(Some(node), applied);
        }
    }

    pub(crate) fn set_former_address(
        &mut self,
        name: &str,
        address: Option<String>,
        applied: &mut ApplyOutput,
    ) {
        let before = self.ring.former_members.remove(name);
        let entry = address.clone().map(|address| (name.to_owned(), address));
        self.ring.former_members.extend(entry);
        let record = |address| RingRecord::FormerMember {
            name: name.to_owned(),
            address,
        };
        self.write_ring_record(before.map(record), address.map(record), applied);
    }

    /// Removes the pins to a node that leaves for good.
    pub(crate) fn erase_pins_of(&mut self, node: NodeId, applied: &mut ApplyOutput) {
        let is_pinned = |shard: &ShardId| self.pinned_leader(*shard).is_some_and(|n| n.id == node);
        let pinned: Vec<ShardId> = self
            .ring
            .options
            .keys()
            .copied()
            .filter(is_pinned)
            .collect();
        for shard in pinned {
            self.set_shard_options(shard, self.pool_of(shard), None, applied);
        }
    }

    fn pin(
        &mut self,
        shard: ShardId,
        node: Option<NodeId>,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        self.check_shard_exists(shard)?;
        let name = node.map(|node| self.member_name(node)).transpose()?;
        if name.is_some() {
            self.erase_override(shard, applied);
        }
        self.set_shard_options(shard, self.pool_of(shard), name, applied);
        Ok(())
    }

    pub(super) fn erase_override(&mut self, shard: ShardId, applied: &mut ApplyOutput) {
        if let Some(transferred_to) = self.shard_overrides.remove(&shard) {
            let value = record::shard_value(transferred_to);
            self.erase(applied, record::shard_key(shard), &value);
        }
    }

    /// Deletes the queues in the same command, because clients may declare more at any time.
    fn retire(&mut self, shard: ShardId, applied: &mut ApplyOutput) -> Result<(), Refusal> {
        self.check_shard_exists(shard)?;
        let mut queues: Vec<QueueId> = self.queues_at(QueueLocation::Shard(shard)).collect();
        queues.sort_unstable();
        let history = queues.iter().find(|id| self.histories.contains_key(*id));
        if let Some(history) = history.and_then(|id| self.queue_by_id(*id)) {
            return Err(Refusal::precondition_failed(format!(
                "shard {} holds the history of exchange '{}' in vhost '{}'; delete that exchange first",
                shard.0, history.name, history.vhost
            )));
        }
        let pool = self.pool_of(shard);
        self.grow_pool(pool, self.pool_size(pool) + 1, applied)?;
        queues.retain(|id| !self.delete_store(*id, applied));
        self.delete_queues(&queues, applied);
        self.erase_override(shard, applied);
        if let Some(placed) = self.placements.remove(&shard) {
            self.erase(
                applied,
                record::placement_key(shard),
                &record::placement_value(&placed),
            );
        }
        self.set_shard_options(shard, Pool::Retired, None, applied);
        Ok(())
    }

    fn begin_recovery(
        &mut self,
        shard: ShardId,
        epoch: RecoveryEpoch,
        survivor: NodeId,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        self.check_shard_exists(shard)?;
        self.member_name(survivor)?;
        if self.recovery(shard).epoch.0.checked_add(1) != Some(epoch.0) {
            return Err(Refusal::precondition_failed(format!(
                "shard {} has been recovered in the meantime; check its state",
                shard.0
            )));
        }
        let survivor = Some(survivor);
        self.set_recovery(shard, ShardRecovery { epoch, survivor }, applied);
        Ok(())
    }

    /// Has no effect if another recovery has begun since that of `epoch`.
    fn finish_recovery(&mut self, shard: ShardId, epoch: RecoveryEpoch, applied: &mut ApplyOutput) {
        let recovery = self.recovery(shard);
        if recovery.epoch == epoch && recovery.survivor.is_some() {
            let survivor = None;
            self.set_recovery(shard, ShardRecovery { epoch, survivor }, applied);
        }
    }

    fn set_recovery(&mut self, shard: ShardId, recovery: ShardRecovery, applied: &mut ApplyOutput) {
        let before = self.ring.recoveries.insert(shard, recovery);
        let record = |recovery| RingRecord::Recovery(shard, recovery);
        self.write_ring_record(before.map(record), Some(record(recovery)), applied);
    }

    fn pool_size(&self, pool: Pool) -> u16 {
        self.pools().get(&pool).map_or(0, Vec::len) as u16
    }

    fn grow_pool(
        &mut self,
        pool: Pool,
        wanted: u16,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        self.initialized_settings()?;
        let size = self.pool_size(pool);
        let Some((cluster, before)) = self.cluster.filter(|_| size < wanted) else {
            return Ok(());
        };
        let after = before.saturating_add(wanted - size);
        if after > SHARDS_MAX {
            return Err(Refusal::precondition_failed(format!(
                "a cluster can have at most {SHARDS_MAX} shards"
            )));
        }
        self.cluster = Some((cluster, after));
        let [old, new] = [before, after].map(|shards| record::cluster_value(cluster, shards));
        self.update_record(applied, record::cluster_key(), Some(old), Some(new));
        for shard in (before..after).map(ShardId) {
            self.set_shard_options(shard, pool, None, applied);
        }
        Ok(())
    }

    fn set_ring_settings(
        &mut self,
        settings: RingSettings,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        if !REPLICA_COUNTS.contains(&settings.replicas) {
            return Err(Refusal::precondition_failed(
                "the default number of replicas must be 1, 3 or 5",
            ));
        }
        if settings.shards_per_node > SHARDS_PER_NODE_MAX {
            return Err(Refusal::precondition_failed(format!(
                "the number of shards per node must be at most {SHARDS_PER_NODE_MAX}"
            )));
        }
        let before = self.ring.settings.replace(settings);
        let [before, after] = [before, Some(settings)].map(|s| s.map(RingRecord::Settings));
        self.write_ring_record(before, after, applied);
        Ok(())
    }

    fn set_shard_options(
        &mut self,
        shard: ShardId,
        pool: Pool,
        pinned_to: Option<String>,
        applied: &mut ApplyOutput,
    ) {
        let options = Some(ShardOptions { pool, pinned_to });
        let options = options.filter(|options| *options != ShardOptions::default());
        let before = self.ring.options.remove(&shard);
        self.ring
            .options
            .extend(options.clone().map(|options| (shard, options)));
        let record = |options| RingRecord::Options(shard, options);
        self.write_ring_record(before.map(record), options.map(record), applied);
    }

    fn write_ring_record(
        &mut self,
        before: Option<RingRecord>,
        after: Option<RingRecord>,
        applied: &mut ApplyOutput,
    ) {
        match [before, after].map(|record| record.map(|record| record.encode())) {
            [None, Some((key, value))] => self.put(applied, key, value),
            [Some((key, old)), None] => self.erase(applied, key, &old),
            [Some((_, old)), Some((key, new))] if old != new => {
                self.update_record(applied, key, Some(old), Some(new));
            }
            [None, None] | [Some(_), Some(_)] => {}
        }
    }

    fn ring_changed(&mut self, applied: &mut ApplyOutput) {
        self.advance_epoch(applied);
        applied.events.push(TableEvent::ShardsPlaced);
    }

    fn initialized_settings(&self) -> Result<RingSettings, Refusal> {
        self.ring.settings.ok_or_else(|| {
            Refusal::precondition_failed(
                "the cluster does not use balanced placement yet; retry when all nodes are upgraded",
            )
        })
    }

    fn member_name(&self, node: NodeId) -> Result<String, Refusal> {
        let name = self.node(node).map(|member| member.name.clone());
        name.ok_or_else(|| Refusal::not_found(format!("no node {node} in the cluster")))
    }
}
