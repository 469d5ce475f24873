//! One shard's Raft group on this node: opening, checkpointing and stopping. `Shards`
//! owns one per open shard.
//!
//! Besides openraft's tasks, a group runs two long-lived tasks. `watch_leadership` reports
//! leadership to the replica; it wakes on changes of vote, leader or membership, never for entries.
//! `purge_released` checkpoints and purges the log on request. A third task enables elections once
//! that is safe.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::RaftMetrics;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::NodeNotFound;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use warren_model::ring::RecoveryEpoch;
use warren_model::{NodeId, ShardId, mutant};
use warren_storage::StorageError;
use warren_transport::TrafficClass;

use super::append_space::AppendSpace;
use super::config::{ShardOpenError, ShardsConfig};
use super::leader_monitor::LeaderMonitor;
use super::leadership::LogHistory;
use super::machine::ShardMachine;
use super::pending_appends::PendingAppends;
use super::replica::Replica;
use super::replica_feed::{ReplicaFeed, ShardPosition};
use super::snapshots::SnapshotReceiver;
use super::status::{ReplicaStatus, ShardStatus};
use crate::raft::flow_control::Throttle;
use crate::raft::in_order::CallQueue;
use crate::raft::leadership::election_gate::ElectionGate;
use crate::raft::leadership::follower_acks::FollowerAcks;
use crate::raft::leadership::heartbeat_ack::HeartbeatAcker;
use crate::raft::leadership::vote_policy::VotePolicy;
use crate::raft::log::{self, OpenFailure, RaftLog};
use crate::raft::messages::GroupId;
use crate::raft::network::{GroupNetwork, NetworkConfig};
use crate::raft::position::LowerBounds;
use crate::raft::wire::WireSlot;
use crate::raft::{LogId, Member, Membership, MetricsReceiver, Spawner, TypeConfig};
use crate::recovery::{CommitGuard, DataGenerations};

pub(crate) type ShardRaft = openraft::Raft<TypeConfig, ShardMachine>;
pub(crate) type Metrics = RaftMetrics<TypeConfig>;

/// Maximum number of appends in flight to one node.
const APPENDS_MAX: usize = 64;
/// Maximum bytes in flight to one node, not counting the last append. Enough to saturate a fast
/// link without exhausting memory when many groups catch a node up.
const APPEND_BYTES_MAX: usize = 4 << 20;
/// Time to wait for a checkpoint before requesting it again. openraft drops requests that arrive
/// while it is taking one.
const CHECKPOINT_RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// A shard's Raft group, running on this node.
pub(crate) struct ShardGroup {
    pub(super) shard: ShardId,
    pub(super) epoch: RecoveryEpoch,
    pub(super) config: Arc<ShardsConfig>,
    pub(super) generations: DataGenerations,
    pub(super) raft: ShardRaft,
    pub(super) feed: Arc<ReplicaFeed>,
    metrics: MetricsReceiver,
    log: RaftLog,
    pub(super) heartbeat_acker: Arc<HeartbeatAcker>,
    pub(super) acks: Arc<FollowerAcks>,
    pub(super) append_space: AppendSpace,
    pub(super) pending_appends: Arc<PendingAppends>,
    /// Keeps proposals in order on their way to openraft.
    pub(super) proposals: Arc<CallQueue>,
    /// The snapshot transfers to this node. Locked while one of their requests is being processed.
    pub(super) incoming: Arc<tokio::sync::Mutex<SnapshotReceiver>>,
    /// Where the log ended a moment ago. Maintained while this node leads.
    pub(super) log_history: Mutex<LogHistory>,
    /// Entries below this index may be purged once a checkpoint of the current state is durable.
    released_below: AtomicU64,
    release: Notify,
    /// Held during a change of the replica set.
    pub(super) changing: tokio::sync::Mutex<()>,
    /// Counts requested and cancelled replica changes. A change that is waiting for catch-up aborts
    /// when the count moves.
    pub(super) changes: watch::Sender<u64>,
    /// The last term in which this node started a leadership transfer.
    pub(super) handover_term: AtomicU64,
    stopped: AtomicBool,
    /// Whether openraft has stopped, on request or after a failure.
    pub(super) ended: AtomicBool,
    /// This replica neither votes nor stands for election before this time. Before the restart it
    /// may have acknowledged a leader, which relies on that for one lease period.
    votes_from: Instant,
    pub(super) vote_policy: Mutex<VotePolicy>,
    pub(super) commit_guard: CommitGuard,
    pub(super) leader_monitor: LeaderMonitor,
    pub(super) elections: ElectionGate,
    pub(super) wire: Arc<WireSlot>,
    /// Consecutive heartbeat intervals in which this leader had slow links and no lease.
    pub(super) stalled_ticks: AtomicU32,
    spawner: Spawner,
    runtime: tokio::runtime::Handle,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

/// The arguments for opening a group.
pub(crate) struct OpenGroupArgs {
    pub(crate) config: Arc<ShardsConfig>,
    pub(crate) generations: DataGenerations,
    pub(crate) wire: Arc<WireSlot>,
    pub(crate) throttle: Arc<Throttle>,
    pub(crate) runtime: tokio::runtime::Handle,
    pub(crate) shard: ShardId,
    pub(crate) replica: Arc<dyn Replica>,
    pub(crate) bootstrap_members: Option<Vec<NodeId>>,
}

impl ShardGroup {
    /// Loads the stored state, bootstraps the group if requested, and prepares it to run.
    pub(crate) async fn open(args: OpenGroupArgs) -> Result<Arc<Self>, ShardOpenError> {
        let OpenGroupArgs {
            config,
            generations,
            wire,
            throttle,
            runtime,
            shard,
            replica,
            bootstrap_members,
        } = args;
        let storage = generations.storage();
        let malformed = |reason: String| ShardOpenError::Malformed { shard, reason };
        let storage_error = |source: StorageError| ShardOpenError::Storage { shard, source };
        let raft_config = Arc::new(config.raft(shard)?);
        let is_being_cleared =
            log::is_being_cleared(&*storage.log(), shard).map_err(storage_error)?;
        let position = if is_being_cleared {
            // A removal was interrupted. Finish it, since the other replicas no longer rely on this
            // one.
            replica.delete_state().await.map_err(storage_error)?;
            ShardPosition::default()
        } else {
            match replica.position().map_err(storage_error)? {
                Some(bytes) => {
                    ShardPosition::decode(&bytes).map_err(|e| malformed(e.to_string()))?
                }
                None => ShardPosition::default(),
            }
        };
        let applied = position.applied;
        let feed = Arc::new(ReplicaFeed::new(config.node, replica, position));
        let gate: Arc<ReplicaFeed> = Arc::clone(&feed);
        let heartbeat_acker = Arc::new(HeartbeatAcker::new(config.lease, config.health.clone()));
        let log = RaftLog::open_shard(
            storage.log(),
            shard,
            gate,
            Arc::clone(&heartbeat_acker),
            config.blocking,
            Arc::clone(&config.replay_reads),
        )
        .await
        .map_err(|e| malformed(e.to_string()))?;
        let epoch = log.epoch().map_err(|e| malformed(e.to_string()))?;
        let purged = log.purged().map_err(|e| malformed(e.to_string()))?;
        let last_cleared = log.last_cleared().map_err(|e| malformed(e.to_string()))?;
        if purged > applied {
            return Err(malformed(format!(
                "log is purged through {purged:?}, but the state ends at {applied:?}"
            )));
        }
        let pristine = log.is_pristine().map_err(storage_error)?;
        if let Some(members) = bootstrap_members.filter(|members| members.contains(&config.node))
            && pristine
            && applied.is_none()
        {
            let membership = membership(&members).map_err(|e| malformed(e.to_string()))?;
            log.bootstrap(membership)
                .await
                .map_err(|e| malformed(e.to_string()))?;
        }
        let machine = ShardMachine::new(Arc::clone(&feed), log.clone());
        let running = machine.running();
        let acks = Arc::new(FollowerAcks::new(config.lease, config.lease_clock));
        let notified = Arc::clone(&feed);
        let network = GroupNetwork {
            wire: Arc::clone(&wire),
            config: network_config(shard, &config),
            bounds: Arc::new(generations.clone()),
            blocking: config.blocking,
            throttle,
            acks: Arc::clone(&acks),
            heartbeat_deferral: None,
            health: Arc::clone(&config.health),
            stall: log.replication_stall(),
            on_no_space: Some(Arc::new(move |index| notified.follower_lacks_space(index))),
            bodies: Arc::clone(&config.bodies),
        };
        let seed = config.seed ^ config.node.0 ^ (u64::from(shard.0) + 1).rotate_left(40);
        let spawner = Spawner::new(seed);
        let build = || {
            let (raft_config, network) = (Arc::clone(&raft_config), network.clone());
            let raft = ShardRaft::build(
                config.node,
                raft_config,
                network,
                log.clone(),
                machine.clone(),
            );
            spawner.scope(raft)
        };
        let raft = log.open_around_damage(applied, build).await;
        let raft = raft.map_err(|failure| open_error(shard, failure))?;
        running.store(true, Ordering::Release);
        generations.add_group(log::group_of(shard), raft.metrics());
        let elections = ElectionGate::new(
            raft.clone(),
            log::group_of(shard),
            Arc::new(generations.clone()),
            log.last_id(),
            last_cleared,
        );
        let votes_from = Instant::now()
            + if pristine {
                Duration::ZERO
            } else {
                config.lease
            };
        Ok(Arc::new(Self {
            shard,
            epoch,
            leader_monitor: LeaderMonitor::default(),
            wire,
            config,
            commit_guard: CommitGuard::new(
                log::group_of(shard),
                raft.metrics(),
                generations.clone(),
            ),
            generations,
            metrics: raft.metrics(),
            raft,
            feed,
            log,
            heartbeat_acker,
            acks,
            append_space: AppendSpace::new(shard, storage.budget().clone()),
            pending_appends: Arc::default(),
            proposals: Arc::default(),
            incoming: Arc::default(),
            log_history: Mutex::default(),
            released_below: AtomicU64::new(0),
            release: Notify::new(),
            changing: tokio::sync::Mutex::default(),
            changes: watch::Sender::new(0),
            handover_term: AtomicU64::new(0),
            stopped: AtomicBool::new(false),
            ended: AtomicBool::new(false),
            votes_from,
            vote_policy: Mutex::new(VotePolicy::for_shard(votes_from, last_cleared)),
            elections,
            stalled_ticks: AtomicU32::new(0),
            spawner,
            runtime,
            tasks: Mutex::default(),
        }))
    }

    /// Starts participating in Raft. Further calls have no effect.
    pub(crate) fn run(self: &Arc<Self>) {
        let mut tasks = self.tasks.lock();
        if !tasks.is_empty() || self.stopped.load(Ordering::Acquire) {
            return;
        }
        let group = Arc::clone(self);
        tasks.push(self.spawn(async move {
            group.raft.run();
            group.watch_leadership().await;
        }));
        let group = Arc::clone(self);
        tasks.push(self.spawn(async move {
            if !group.generations.wait_participating().await {
                return;
            }
            // A sole voter need not wait: there is no other leader that an earlier process of this
            // node could have acknowledged.
            let wait = group.votes_from.saturating_duration_since(Instant::now());
            let is_alone = |metrics: &Metrics| Self::is_only_voter(metrics).filter(|only| *only);
            if group.wait_for_metrics(wait, is_alone).await.is_none() {
                tokio::time::sleep_until(group.votes_from).await;
            } else if mutant!(StandsOnOldMembership) {
                // Bypasses the gate, whose pause would otherwise often hide the missing check.
                let _ = group.raft.trigger().elect(false).await;
            }
            group.elections.start();
        }));
        let group = Arc::clone(self);
        tasks.push(self.spawn(async move { group.purge_released().await }));
    }

    /// Spawns a task that may call openraft on the group's runtime.
    pub(super) fn spawn<F>(&self, task: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        // Boxed futures share one instance of tokio's task harness, which saves compile time.
        let task = futures::FutureExt::boxed(task);
        self.runtime.spawn(self.spawner.scope(task))
    }

    pub(super) fn me(&self) -> NodeId {
        self.config.node
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }

    /// Whether this node is the only voter, or `None` while the voters are unknown.
    pub(super) fn is_only_voter(metrics: &Metrics) -> Option<bool> {
        let mut voters = metrics.membership_config.voter_ids();
        let first = voters.next()?;
        Some(first == metrics.id && voters.next().is_none())
    }

    /// Reads the payload of a log entry.
    pub(crate) fn read(&self, index: u64) -> Result<Option<Bytes>, StorageError> {
        self.log.payload(index)
    }

    /// Returns the last entry that has left the log store.
    pub(super) fn last_deleted(&self) -> Option<u64> {
        self.log.indexes().ok()?.start.checked_sub(1)
    }

    /// Allows entries up to `through` to be purged once a checkpoint of the current state is
    /// durable. The checkpoint is taken even if `through` has not advanced, because it also frees
    /// data that the replica stores outside the log.
    pub(crate) fn release(&self, through: u64) {
        let below = through.saturating_add(1);
        self.released_below.fetch_max(below, Ordering::AcqRel);
        self.release.notify_one();
    }

    /// Checkpoints and purges as the replica releases entries. Runs until openraft stops.
    async fn purge_released(self: Arc<Self>) {
        let mut snapshots = self.raft.watch_snapshot_progress();
        loop {
            self.release.notified().await;
            let below = self.released_below.load(Ordering::Acquire);
            // The released entries are redundant only in the state as of the release. An earlier
            // checkpoint does not do, even at the same index: the replica may have moved data out
            // of the log since.
            let (applied, _) = self.feed.progress();
            let Some(applied) = applied else { continue };
            let earlier = self.feed.checkpoints_started();
            loop {
                if self.raft.trigger().snapshot().await.is_err() {
                    return;
                }
                let covered = async {
                    self.feed.wait_for_checkpoint_after(earlier).await;
                    // openraft purges only what it knows to be covered.
                    let covers =
                        |last: &Option<LogId>| last.is_some_and(|last| last.index >= applied);
                    snapshots.wait_until(covers).await
                };
                match tokio::time::timeout(CHECKPOINT_RETRY_INTERVAL, covered).await {
                    Ok(Ok(_)) => break,
                    Ok(Err(_)) => return,
                    Err(_) => {}
                }
            }
            debug_assert!(
                self.feed.progress().1 >= Some(applied),
                "entries are purged before their checkpoint is durable"
            );
            if let Some(through) = below.checked_sub(1)
                && (self.log.purge_hidden(through).await.is_err()
                    || self.raft.trigger().purge_log(through).await.is_err())
            {
                return;
            }
        }
    }

    /// Calls `read` with openraft's current metrics.
    pub(super) fn with_metrics<R>(&self, read: impl FnOnce(&Metrics) -> R) -> R {
        read(&self.metrics.borrow_watched())
    }

    /// Waits until `check` returns a value for openraft's metrics. Returns `None` on timeout or if
    /// openraft stops.
    pub(super) async fn wait_for_metrics<R>(
        &self,
        timeout: Duration,
        mut check: impl FnMut(&Metrics) -> Option<R>,
    ) -> Option<R> {
        let mut metrics = self.metrics.clone();
        let waiting = async {
            loop {
                let found = check(&metrics.borrow_and_update());
                if found.is_some() {
                    return found;
                }
                metrics.changed().await.ok()?;
            }
        };
        tokio::time::timeout(timeout, waiting).await.ok().flatten()
    }

    pub(crate) fn status(&self) -> ShardStatus {
        let (applied, checkpointed) = self.feed.progress();
        self.with_metrics(|metrics| ShardStatus {
            shard: self.shard,
            leader: metrics.current_leader,
            leading: self.feed.leading(),
            term: metrics.current_term,
            last_log: metrics.last_log_index,
            last_log_before: self
                .feed
                .leading()
                .and_then(|_| self.log_history.lock().before()),
            committed: metrics.cluster_committed.map(|id| id.index),
            applied,
            checkpointed,
            purged: metrics.purged.map(|id| id.index),
            voters: metrics.membership_config.voter_ids().collect(),
            voter_sets: voter_sets(metrics),
            learners: metrics
                .membership_config
                .membership()
                .non_write_voter_ids()
                .collect(),
            changing: metrics
                .membership_config
                .membership()
                .get_joint_config()
                .len()
                > 1
                || metrics.membership_config.log_id()
                    != metrics.committed_membership_config.log_id(),
            replicas: metrics
                .replication
                .iter()
                .flatten()
                .map(|(node, matched)| ReplicaStatus {
                    node: *node,
                    matched: matched.map(|id| id.index),
                    acked_ago: self
                        .acked_ago(metrics, *node)
                        .filter(|_| !self.has_hung_disk(*node)),
                })
                .collect(),
            failure: metrics
                .running_state
                .as_ref()
                .err()
                .map(ToString::to_string),
        })
    }

    /// Stops the group immediately, except that writes in progress complete. The replica is
    /// notified that it is not the leader.
    pub(crate) async fn stop(&self) {
        self.stopped.store(true, Ordering::Release);
        self.ended.store(true, Ordering::Release);
        self.log.stop_waiting();
        let tasks = std::mem::take(&mut *self.tasks.lock());
        for task in tasks {
            task.abort();
            // The task was aborted or had already finished.
            drop(task.await);
        }
        let term = self.with_metrics(|metrics| metrics.current_term);
        self.feed.update_leadership(None, term, None);
        let raft = self.raft.clone();
        if self
            .spawn(async move { raft.shutdown().await })
            .await
            .is_err()
        {
            tracing::warn!(
                shard = self.shard.0,
                "shard group task had failed before shutdown"
            );
        }
    }

    /// Removes the state and the log of a stopped group.
    pub(crate) async fn clear(&self) -> std::io::Result<()> {
        // A restored backup has forgotten entries, and its lower bound is dropped after this.
        let bound = self.generations.enforced_bound(log::group_of(self.shard));
        if let Some(bound) = bound {
            self.log.raise_last_cleared(bound.last()).await?;
        }
        let through = self.log.begin_clearing().await?;
        let forgotten = self.feed.delete_state().await;
        forgotten.map_err(std::io::Error::other)?;
        self.log.finish_clearing(through).await
    }
}

fn open_error(shard: ShardId, failure: OpenFailure) -> ShardOpenError {
    match failure {
        OpenFailure::Damaged(index) => ShardOpenError::DamagedEntry { shard, index },
        OpenFailure::Other(reason) => ShardOpenError::Raft { shard, reason },
    }
}

/// Returns the voter sets of the newest membership, which takes effect as soon as it is in the log,
/// and of the committed one, which applies again if that entry is lost.
fn voter_sets(metrics: &Metrics) -> Vec<Vec<NodeId>> {
    let both = [
        &metrics.membership_config,
        &metrics.committed_membership_config,
    ];
    let sets = both
        .into_iter()
        .flat_map(|membership| membership.membership().get_joint_config());
    let mut sets: Vec<Vec<NodeId>> = sets.map(|set| set.iter().copied().collect()).collect();
    sets.sort_unstable();
    sets.dedup();
    sets
}

/// Builds a membership in which all `members` vote.
fn membership(members: &[NodeId]) -> Result<Membership, NodeNotFound<NodeId>> {
    let voters = members.iter().copied().collect();
    let nodes: std::collections::BTreeMap<NodeId, Member> = members
        .iter()
        .map(|node| (*node, Member::default()))
        .collect();
    Membership::new(vec![voters], nodes)
}

fn network_config(shard: ShardId, config: &ShardsConfig) -> NetworkConfig {
    NetworkConfig {
        group: GroupId::Shard(shard),
        heartbeats: TrafficClass::ShardHeartbeat,
        appends: TrafficClass::Shard,
        snapshots: TrafficClass::Shard,
        announces_commits: false,
        appends_max: APPENDS_MAX,
        append_bytes_max: APPEND_BYTES_MAX,
        timeout: config.lease,
        append_timeout: config.append_timeout,
    }
}
