//! Resource alarms. This module measures the node's memory ([`watermarks`]) and [`disk`], exchanges the
//! results with its peers ([`reports`]), and keeps them in a [`ClusterResources`]. The rules for each
//! [`Writer`] are in [`warren_admission`], and every write asks [`Alarms::decide`].
//!
//! The [`Ledger`] decides the memory alarm. Before it is raised, the node [reclaims](crate::reclaim)
//! memory. A virtual host can have a [byte limit](vhosts), which blocks only
//! its own publishers. A shortage first blocks only its large [`holders`].
//!
//! Two kinds of writes keep state behind their verdict: partly received publishes [take turns](buffers),
//! and [additions] to the routing table have allowances.
//!
//! Invariant: every change that could end a wait wakes all sessions, and all [`Alarms::changes`].
//!
//! Cost: a decision is one atomic load while nothing is short.

pub mod additions;
mod allowances;
pub(crate) mod buffers;
pub mod disk;
pub mod holders;
mod reports;
pub mod status;
pub(crate) mod uncounted;
pub mod vhosts;
pub mod watermarks;

use crate::cluster::Cluster;
use crate::cluster::broadcast::StateBroadcaster;
use crate::cluster::inbox::InboxMessage;
use crate::cluster::messaging::Messenger;
use crate::reclaim::evictable::IdleValues;
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};
use warren_admission::{ClusterResources, NodeResources, Verdict, Writer};
use warren_consensus::NodeHealth;
use warren_memory::Ledger;
use warren_model::command::QueueLocation;
use warren_model::{NodeId, ShardId};
use warren_storage::Storage;

/// How often a write that waits for resources asks again without an event, because its destinations may
/// have changed.
pub const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A node's alarms and watermarks.
pub struct Alarms {
    cluster: Arc<Cluster>,
    messenger: Arc<Messenger>,
    storage: Arc<dyn Storage>,
    health: Arc<NodeHealth>,
    /// It changes under the routing table's lock, so a decision that reads the table uses a snapshot.
    resources: watch::Sender<Arc<ClusterResources>>,
    /// A copy of [`ClusterResources::admits_all_messages`].
    admits_all: AtomicBool,
    /// The version of the routing table whose placements the resources have.
    placements_version: Mutex<Option<u64>>,
    /// The number of changes that were announced to the sessions.
    announcements: AtomicU64,
    broadcaster: StateBroadcaster<NodeResources>,
    is_withdrawn: AtomicBool,
    allowances: Mutex<allowances::Allowances>,
    /// Locked before `resources`, if both are.
    vhosts: RwLock<vhosts::CountedVhosts>,
    /// Grows when a virtual host gains or loses its meter.
    meters_version: AtomicU64,
    /// Notified when the virtual hosts' bytes must be counted at once.
    pub recount: Arc<Notify>,
    tenants: holders::Tenants,
    pub idle_values: Arc<IdleValues>,
    turn: Mutex<Option<buffers::Turn>>,
    /// When a begun publish last finished during a buffer alarm.
    pub publish_finished_at: Mutex<Option<Instant>>,
    /// The node's memory ledger.
    pub memory: Arc<Ledger>,
    /// Notified for each change while memory is scarce.
    pub scarce: Notify,
    /// Likewise, for the cache of shared bodies.
    pub scarce_for_bodies: Arc<Notify>,
    disk_free_limit: AtomicU64,
    /// Locked during a check of the disk, so that an older result cannot replace a newer one.
    shortages: Mutex<disk::RecentShortages>,
}

impl Alarms {
    pub fn new(
        cluster: Arc<Cluster>,
        messenger: Arc<Messenger>,
        storage: Arc<dyn Storage>,
        health: Arc<NodeHealth>,
    ) -> Arc<Self> {
        let alarms = Arc::new(Self {
            memory: cluster.local.memory.clone(),
            scarce: Notify::new(),
            scarce_for_bodies: Arc::default(),
            disk_free_limit: cluster.settings().disk_free_limit_bytes.into(),
            shortages: Mutex::default(),
            resources: watch::Sender::new(ClusterResources::new(cluster.id()).into()),
            admits_all: AtomicBool::new(true),
            placements_version: Mutex::default(),
            announcements: AtomicU64::new(0),
            broadcaster: StateBroadcaster::default(),
            is_withdrawn: AtomicBool::new(false),
            allowances: allowances::Allowances::new(cluster.settings().table_allowance_bytes)
                .into(),
            vhosts: RwLock::default(),
            meters_version: AtomicU64::new(0),
            recount: Arc::default(),
            tenants: holders::Tenants::default(),
            idle_values: IdleValues::new(
                cluster.local.memory.clone(),
                cluster.settings().evictable_bytes_max,
            ),
            turn: Mutex::default(),
            publish_finished_at: Mutex::default(),
            cluster,
            messenger,
            storage,
            health,
        });
        alarms.memory.observe(Arc::<Self>::downgrade(&alarms));
        alarms.update_budget_limits();
        alarms
    }

    /// Returns whether every message may be written. A caller whose [`Writer`] is costly to build asks this first.
    #[inline]
    pub fn admits_all_messages(&self) -> bool {
        self.admits_all.load(Ordering::Relaxed)
    }

    /// See [`ClusterResources::decide`].
    #[inline]
    pub fn decide<L>(&self, writer: Writer<'_>, to: impl FnOnce() -> L) -> Verdict
    where
        L: IntoIterator<Item = QueueLocation>,
    {
        if self.admits_all_messages() && !matches!(writer, Writer::Declare) {
            return Ok(());
        }
        self.resources().decide(writer, to)
    }

    /// Returns a receiver of the changes that follow this call. Take it before asking for a verdict.
    pub(crate) fn changes(&self) -> Changes {
        Changes(self.resources.subscribe())
    }

    /// Waits for at most `wait_max` until `decide` lets a write proceed, and returns its last verdict.
    pub async fn wait_for(&self, wait_max: Duration, decide: impl Fn() -> Verdict) -> Verdict {
        let mut changes = self.changes();
        let admitted = async {
            let mut wait = None;
            while decide().is_err() {
                wait = Some(self.begin_wait());
                changes.next().await;
            }
            if let Some(wait) = wait {
                self.end_wait(wait);
            }
        };
        timeout(wait_max, admitted).await.or_else(|_| decide())
    }

    /// Marks the moment from which a write that a verdict holds back relies on an event.
    pub fn begin_wait(&self) -> WaitStart {
        WaitStart(self.announcements.load(Ordering::Relaxed))
    }

    /// Records that the same write may now proceed.
    ///
    /// # Panics
    /// In a simulation, if no event has announced that, so that [`RECHECK_INTERVAL`] cannot hide a missed
    /// wake-up. With several threads, the event may still be on its way.
    pub fn end_wait(&self, start: WaitStart) {
        let is_simulated = self.cluster.local.config.seed.is_some();
        assert!(
            !is_simulated || self.begin_wait() != start,
            "a blocked write was released without an event"
        );
    }

    /// Returns whether a shard does without this node's full disk.
    pub fn is_passive_in(&self, shard: ShardId) -> bool {
        self.health.is_passive_in(shard)
    }

    /// Returns whether this node's disk is so busy that an election takes seconds.
    pub(crate) fn is_log_saturated(&self) -> bool {
        self.health.is_log_saturated()
    }

    /// Updates this node's resources, and reports any change to its peers. `change` runs under a lock.
    pub fn update_own(&self, change: impl FnOnce(&mut NodeResources)) {
        self.update_node(self.cluster.id(), change);
        self.broadcast();
    }

    fn update_node(&self, node: NodeId, change: impl FnOnce(&mut NodeResources)) {
        self.update(|resources| {
            let before = resources.of_node(node);
            let mut after = before.clone();
            change(&mut after);
            if after != before {
                self.report_node(node, &before, &after);
                Arc::make_mut(resources).set_node(node, after);
            }
        });
    }

    /// Copies the current placements and links. The caller must not hold the routing table's lock.
    fn refresh_majorities(&self) {
        let mut usable = BTreeSet::from_iter(self.cluster.linked_peers());
        usable.retain(|peer| !self.health.is_peer_disk_hung(*peer));
        usable.extend((!self.is_withdrawn()).then(|| self.cluster.id()));
        let shared = self.cluster.metadata().table();
        let version = shared.version();
        let is_outdated = self.placements_version.lock().replace(version) != Some(version);
        let placements = is_outdated.then(|| {
            let table = shared.read();
            self.count_tenants(&table);
            let shards = (0..table.shard_count()).map(ShardId);
            let placed = |shard| Some((shard, table.placement(shard)?.replicas.clone()));
            shards.filter_map(placed).collect()
        });
        self.update(|resources| {
            if *resources.usable() != usable {
                Arc::make_mut(resources).set_usable(usable);
            }
            if let Some(placements) = placements {
                Arc::make_mut(resources).set_placements(placements);
            }
        });
    }

    /// Applies a change, and notifies the Raft groups and the waiting writers of its effect.
    fn update(&self, change: impl FnOnce(&mut Arc<ClusterResources>)) {
        let mut concerns_sessions = false;
        self.resources.send_if_modified(|after| {
            let before = after.clone();
            change(after);
            if Arc::ptr_eq(&before, after) || before == *after {
                return false;
            }
            let admits_all = after.admits_all_messages();
            concerns_sessions =
                !(self.admits_all.swap(admits_all, Ordering::Relaxed) && admits_all);
            self.health.set_passive(after.shards_needing_own_disk());
            if before.has_exhausted_disk() && !after.has_exhausted_disk() {
                self.allowances.lock().reset();
            }
            if before.blocking() != after.blocking() {
                status::log_blocking(after);
            }
            if status::log_share_blocks(before.share_blocks(), after.share_blocks()) {
                self.recount.notify_one();
            }
            true
        });
        if concerns_sessions {
            self.announcements.fetch_add(1, Ordering::Relaxed);
            self.messenger
                .broadcast_to_sessions(|| InboxMessage::AlarmsChanged);
        }
    }

    fn resources(&self) -> Arc<ClusterResources> {
        self.resources.borrow().clone()
    }

    fn own(&self) -> NodeResources {
        self.resources.borrow().of_node(self.cluster.id())
    }
}

/// See [`Alarms::begin_wait`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WaitStart(u64);

/// The changes of the cluster's resources.
pub struct Changes(watch::Receiver<Arc<ClusterResources>>);

impl Changes {
    /// Waits for a change since the last call, or for [`RECHECK_INTERVAL`].
    pub(crate) async fn next(&mut self) {
        if let Ok(Err(_)) = timeout(RECHECK_INTERVAL, self.0.changed()).await {
            // The node has been dropped.
            std::future::pending().await
        }
    }
}
