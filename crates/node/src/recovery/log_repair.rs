//! The task that repairs damaged Raft log entries, whichever read has found them.
//!
//! Each round asks the peers for all damaged entries. For an entry that none of them has sent:
//!
//! | The entry | Remedy |
//! |---|---|
//! | is applied | The log is purged through it, once its live messages are stored elsewhere. |
//! | is not applied, and an intact voter is at least as up-to-date | The log is truncated before it, and the leader refills it. |
//! | is not applied, and the intact peers are behind and elect no leader | They adopt the entries that they lack. The previous row then applies. |
//! | is not applied, and this node leads or its reads keep failing | The replica stops, so that others take over. |
//! | is not applied, and no other node has a log of the shard | The entry is quarantined, and the rest of the log is replayed without it. |
//! | otherwise | Nothing is discarded, and the next round asks again. |
//!
//! A replay without an entry undoes the acknowledgements of later messages. The task therefore has
//! each sole replica checkpoint soon after it has changed, so that few entries need a replay.
//!
//! Cost: without damage, one lock of the log store four times per second, and those checkpoints.

use super::RecoveryAction;
use crate::admin::Admin;
use futures::future::join_all;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::Instant;
use warren_consensus::{HeartbeatSchedule, RepairOutcome, RollbackStatus};
use warren_model::{NodeId, ShardId};
use warren_node_core::cluster::rpc::AdminRequest;
use warren_node_shards::placement::refills::Refill;
use warren_node_shards::worker::MissingEntries;
use warren_shard_store::repair::{DamagedSource, is_entry_lost};
use warren_storage::StorageError;

const POLL_INTERVAL: Duration = HeartbeatSchedule::CHECK_INTERVAL;
/// The additional pause after a round that has left damage.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How long a remedy waits for peers that are down or damaged themselves. They may have the entry,
/// or need one that the remedy removes.
const PEER_WAIT: Duration = Duration::from_secs(10);
/// How long a peer may take to confirm that it has received an offer of entries.
const OFFER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long an I/O error must last before entries are discarded. Unlike a failed checksum, it may pass.
const IO_ERROR_WAIT: Duration = Duration::from_secs(60);
/// How often the shards without another replica checkpoint, if they have changed.
const SOLE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(30);

/// A shard's group, or `None` for the metadata group.
type Group = Option<ShardId>;

struct LogRepairer {
    admin: Arc<Admin>,
    action: Arc<OnceLock<RecoveryAction>>,
    damaged: BTreeMap<Group, DamagedLog>,
}

#[derive(Default)]
struct DamagedLog {
    /// The time of the first round in a row that left entries missing.
    missing_since: Option<Instant>,
    has_logged_missing: bool,
}

/// Runs until the node stops. Sets `action` if the node must restart.
pub(crate) async fn repair_logs(admin: Arc<Admin>, action: Arc<OnceLock<RecoveryAction>>) {
    let mut repairer = LogRepairer {
        admin: admin.clone(),
        action,
        damaged: BTreeMap::new(),
    };
    let metadata = admin.cluster.metadata();
    let mut checkpointed_at = Instant::now();
    while !admin.cluster.local.is_stopping() {
        let schedule = &admin.cluster.local.schedule;
        schedule.sleep_aligned(POLL_INTERVAL).await;
        let is_rolled_back = matches!(
            metadata.rollback_status(),
            RollbackStatus::RolledBack { .. }
        );
        if is_rolled_back || admin.storage.failure().is_some() {
            continue;
        }
        if checkpointed_at.elapsed() >= SOLE_CHECKPOINT_INTERVAL {
            checkpointed_at = Instant::now();
            checkpoint_sole_replicas(&admin);
        }
        if !admin.storage.log().damage().is_empty() {
            repairer.run_round().await;
        }
        let next = metadata.applied_index().map_or(0, |applied| applied + 1);
        if metadata.is_suspended() && metadata.damaged_entries().iter().all(|run| run.end <= next) {
            tracing::warn!("metadata log is readable again; restarting to apply it");
            return repairer.restart();
        }
        match admin.storage.log().damage().is_empty() {
            true => repairer.damaged.clear(),
            false => tokio::time::sleep(RETRY_PAUSE).await,
        }
    }
}

fn checkpoint_sole_replicas(admin: &Admin) {
    let shards = admin.shards.shards().into_iter();
    for status in shards.filter_map(|shard| admin.shards.status(shard)) {
        if status.leading.is_some()
            && status.voters == [admin.cluster.id()]
            && status.learners.is_empty()
            && status.applied > status.checkpointed
        {
            // Entry 0 is a membership, so this releases no message.
            admin.shards.release(status.shard, 0);
        }
    }
}

impl LogRepairer {
    async fn run_round(&mut self) {
        let admin = self.admin.clone();
        let (cluster, metadata) = (&admin.cluster, admin.cluster.metadata());
        let mut groups: Vec<Group> = admin
            .shards
            .with_damaged_log()
            .into_iter()
            .map(Some)
            .collect();
        groups.extend((!metadata.damaged_entries().is_empty()).then_some(None));
        self.damaged.retain(|group, _| groups.contains(group));
        for group in groups
            .iter()
            .filter(|group| !self.damaged.contains_key(group))
        {
            let shard = group.map(|shard| shard.0);
            tracing::warn!(
                shard,
                "Raft log has damaged entries; fetching them from the peers; check the disk"
            );
        }
        let peers = Vec::from_iter(cluster.linked_peers());
        let repair = async |group: Group| match group {
            Some(shard) => admin.shards.repair_log(shard, &peers).await,
            None => metadata.repair_log(&peers).await,
        };
        let outcomes = join_all(groups.iter().copied().map(&repair)).await;
        for (group, outcome) in groups.into_iter().zip(outcomes) {
            self.damaged.entry(group).or_default();
            if let Err(error) = async { self.follow_up(group, outcome?).await }.await {
                let shard = group.map(|shard| shard.0);
                tracing::warn!(shard, %error, "failed to repair the Raft log; will retry");
            }
        }
    }

    async fn follow_up(&mut self, group: Group, mut outcome: RepairOutcome) -> io::Result<()> {
        let (shard, entries) = (group.map(|shard| shard.0), outcome.repaired);
        if entries > 0 {
            self.admin
                .integrity
                .repaired_log_entries
                .fetch_add(entries, Ordering::Relaxed);
            tracing::info!(shard, entries, "repaired damaged Raft log entries");
        }
        let is_conclusive = !outcome.is_inconclusive && self.are_replicas_linked(group);
        let log = self.damaged.entry(group).or_default();
        let Some(cause) = outcome.cause.take() else {
            log.missing_since = None;
            return Ok(());
        };
        let waited = log.missing_since.get_or_insert_with(Instant::now).elapsed();
        if !is_conclusive && waited < PEER_WAIT {
            return Ok(());
        }
        if !std::mem::replace(&mut log.has_logged_missing, true) {
            tracing::error!(shard, %cause, "no reachable peer has a damaged Raft log entry; keeping all data that is still needed");
        }
        let is_corrupt = matches!(cause, StorageError::Corrupt { .. });
        let has_failing_disk = !is_corrupt && waited >= IO_ERROR_WAIT;
        let successor = outcome.successor.filter(|_| is_corrupt || has_failing_disk);
        match group {
            Some(shard)
                if outcome.successor.is_none()
                    && !self.admin.shards.is_open(shard)
                    && is_entry_lost(&cause, waited) =>
            {
                // Peers that have a quorum catch up sooner, by electing a leader.
                if waited >= PEER_WAIT {
                    self.offer_entries(shard).await;
                }
                let runs = outcome.missing;
                let missing = MissingEntries {
                    runs,
                    cause,
                    waited,
                };
                self.admin
                    .placement
                    .inbox
                    .request_refill(shard, Refill::LostEntries(missing));
                Ok(())
            }
            Some(shard) => {
                self.remedy_shard(shard, outcome.missing, successor, has_failing_disk);
                Ok(())
            }
            None => self.remedy_metadata(&outcome.missing, successor).await,
        }
    }

    /// Asks the peers to adopt the entries by which the shard's log is ahead of theirs.
    async fn offer_entries(&self, shard: ShardId) {
        let cluster = &self.admin.cluster;
        let (shard, from) = (shard.0, cluster.id().0);
        let request = AdminRequest::AdoptEntries { shard, from };
        let until = Instant::now() + OFFER_TIMEOUT;
        let offer = |peer| cluster.admin_request::<()>(peer, &request, until);
        // The next round repeats an offer that is lost.
        join_all(cluster.linked_peers().into_iter().map(offer)).await;
    }

    /// Whether the routing table is current, and all replicas of the group are linked.
    fn are_replicas_linked(&self, group: Group) -> bool {
        let cluster = &self.admin.cluster;
        let (linked, is_current) = (cluster.linked_peers(), cluster.metadata().may_route());
        let table = cluster.metadata().table().read();
        let nodes: Vec<NodeId> = match group {
            Some(shard) => table
                .placement(shard)
                .map_or_else(Vec::new, |p| p.replicas.clone()),
            None => table.nodes().map(|node| node.id).collect(),
        };
        let is_linked = |node: &NodeId| *node == cluster.id() || linked.contains(node);
        is_current && nodes.iter().all(is_linked)
    }

    fn remedy_shard(
        &self,
        shard: ShardId,
        missing: Vec<Range<u64>>,
        successor: Option<NodeId>,
        has_failing_disk: bool,
    ) {
        let status = self.admin.shards.status(shard);
        let applied = status.as_ref().and_then(|status| status.applied);
        if let Some(index) = last_applied(&missing, applied) {
            self.admin
                .workers
                .report_damage(shard, DamagedSource::Entry(index));
        }
        let me = self.admin.cluster.id();
        let blocks_others =
            status.is_some_and(|status| status.leader == Some(me) && status.voters.len() > 1);
        // On a disk that fails all reads, a follower would store entries for ever and apply none.
        let must_stop = blocks_others || has_failing_disk;
        if has_unapplied(&missing, applied) && (successor.is_some() || must_stop) {
            let refill = Refill::Tail { missing, successor };
            self.admin.placement.inbox.request_refill(shard, refill);
        }
    }

    async fn remedy_metadata(
        &self,
        missing: &[Range<u64>],
        successor: Option<NodeId>,
    ) -> io::Result<()> {
        let (me, metadata) = (self.admin.cluster.id(), self.admin.cluster.metadata());
        if metadata.is_suspended() {
            if let Some(successor) = successor
                && let Some(index) = metadata.discard_damaged_tail(missing, successor).await?
            {
                tracing::warn!(
                    index,
                    "no peer has the damaged metadata log entry any more; discarded the log from there on"
                );
            }
            return Ok(());
        }
        let applied = metadata.applied_index();
        if let Some(index) = last_applied(missing, applied) {
            metadata.purge_through(index).await?;
        }
        let blocks_others = metadata.leader() == Some(me) && metadata.status().members.len() > 1;
        if has_unapplied(missing, applied) && (successor.is_some() || blocks_others) {
            // The group cannot be reopened within the process.
            self.restart();
        }
        Ok(())
    }

    fn restart(&self) {
        self.action.get_or_init(|| RecoveryAction::Restart);
    }
}

/// Returns the last of the `missing` entries that is applied.
fn last_applied(missing: &[Range<u64>], applied: Option<u64>) -> Option<u64> {
    let applied = applied?;
    let run = missing.iter().rfind(|run| run.start <= applied)?;
    Some(applied.min(run.end - 1))
}

fn has_unapplied(missing: &[Range<u64>], applied: Option<u64>) -> bool {
    missing
        .last()
        .is_some_and(|run| Some(run.end - 1) > applied)
}
