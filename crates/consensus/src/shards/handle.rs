//! [`Shards`], the node's handle to its shard groups.
//!
//! The node uses it to open and close groups, propose entries, change replicas and leaders, and
//! forward the transport's requests. Opening and closing are serialised per shard.

use futures::FutureExt;
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use warren_model::{NodeId, ShardId};
use warren_storage::{LogStore, Storage, StorageError};
use warren_transport::{Frame, ReplyTo, TrafficClass, Transport};

use super::config::{ChangeError, ShardOpenError, ShardsConfig};
use super::group::{OpenGroupArgs, ShardGroup};
use super::heartbeats::{self, NodeHeartbeats};
use super::replica::Replica;
use super::serve;
use super::status::ShardStatus;
use crate::health::successor::TransferReason;
use crate::raft::blocking::BlockingPool;
use crate::raft::flow_control::Throttle;
use crate::raft::in_order;
use crate::raft::shared_bodies::BodyCache;
use crate::raft::wire::{ReplySender, Wire, WireSlot};
use crate::recovery::DataGenerations;
use crate::repair;

/// Handle to the shard groups running on this node. Clones refer to one set of groups.
#[derive(Clone)]
pub struct Shards {
    inner: Arc<Inner>,
}

/// The open groups.
pub(super) type Groups = RwLock<BTreeMap<ShardId, Arc<ShardGroup>>>;

struct Inner {
    config: Arc<ShardsConfig>,
    generations: DataGenerations,
    storage: Arc<dyn Storage>,
    wire: Arc<WireSlot>,
    throttle: Arc<Throttle>,
    runtime: tokio::runtime::Handle,
    groups: Arc<Groups>,
    heartbeats: Arc<NodeHeartbeats>,
    /// Per-shard locks, held while a shard is opened or closed.
    open_locks: Mutex<BTreeMap<ShardId, Arc<tokio::sync::Mutex<()>>>>,
    started: AtomicBool,
    stopped: AtomicBool,
}

impl fmt::Debug for Shards {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Shards({}, {} open)",
            self.inner.config.node,
            self.inner.groups.read().len()
        )
    }
}

impl Shards {
    /// Creates an empty set of groups on the storage that `generations` wraps. Must be called on
    /// the tokio runtime that will send the heartbeats.
    #[must_use]
    pub fn new(config: ShardsConfig, generations: DataGenerations) -> Self {
        let (config, wire, groups) = (Arc::new(config), Arc::default(), Arc::default());
        let heartbeats = NodeHeartbeats::new(
            Arc::downgrade(&groups),
            Arc::clone(&wire),
            Arc::clone(&config),
        );
        Self {
            inner: Arc::new(Inner {
                throttle: Arc::new(Throttle::new(config.snapshot_bytes_per_second)),
                config,
                storage: generations.storage(),
                generations,
                wire,
                runtime: tokio::runtime::Handle::current(),
                groups,
                heartbeats: Arc::new(heartbeats),
                open_locks: Mutex::default(),
                started: AtomicBool::new(false),
                stopped: AtomicBool::new(false),
            }),
        }
    }

    /// Starts the groups on `transport`. Groups may be opened earlier, but do not participate in
    /// Raft until this call. Call it once.
    pub fn start(&self, transport: Transport) {
        self.start_on(Arc::new(transport));
    }

    pub(crate) fn start_on(&self, wire: Arc<dyn Wire>) {
        let inner = &self.inner;
        if inner.stopped.load(Ordering::Acquire) {
            return;
        }
        inner.wire.set(Some(wire));
        // `open` inserts groups under this lock, so each group is started either here or there.
        let groups = inner.groups.read();
        inner.started.store(true, Ordering::Release);
        for group in groups.values() {
            group.run();
        }
        drop(inner.runtime.spawn(Arc::clone(&inner.heartbeats).run()));
    }

    /// Runs a shard's group on this node. Does nothing if the group is already open.
    ///
    /// If `bootstrap_members` includes this node and nothing was ever stored here for the group,
    /// the group is bootstrapped with exactly those nodes. All of them must be given identical
    /// lists. Otherwise the group resumes from storage, or waits to be contacted by its leader.
    ///
    /// # Errors
    /// Fails if the stored data cannot be read or the node is shutting down.
    // Boxed so that crates that await the future do not compile openraft again.
    pub fn open(
        &self,
        shard: ShardId,
        replica: Arc<dyn Replica>,
        bootstrap_members: Option<Vec<NodeId>>,
    ) -> BoxFuture<'_, Result<(), ShardOpenError>> {
        self.unboxed_open(shard, replica, bootstrap_members).boxed()
    }

    async fn unboxed_open(
        &self,
        shard: ShardId,
        replica: Arc<dyn Replica>,
        bootstrap_members: Option<Vec<NodeId>>,
    ) -> Result<(), ShardOpenError> {
        let inner = &self.inner;
        let lock = self.open_lock(shard);
        let _one_at_a_time = lock.lock().await;
        if self.is_open(shard) {
            return Ok(());
        }
        if inner.stopped.load(Ordering::Acquire) {
            return Err(ShardOpenError::Stopped);
        }
        let threads = inner.config.threads.as_ref();
        let runtime = threads.map_or(&inner.runtime, |threads| threads.runtime_of(shard));
        let opening = ShardGroup::open(OpenGroupArgs {
            config: Arc::clone(&inner.config),
            generations: inner.generations.clone(),
            wire: Arc::clone(&inner.wire),
            throttle: Arc::clone(&inner.throttle),
            runtime: runtime.clone(),
            shard,
            replica,
            bootstrap_members,
        });
        let opened = runtime.spawn(opening).await;
        let group = opened.map_err(|error| ShardOpenError::Raft {
            shard,
            reason: error.to_string(),
        })??;
        let rejected = {
            let mut groups = inner.groups.write();
            if inner.stopped.load(Ordering::Acquire) {
                true
            } else {
                if inner.started.load(Ordering::Acquire) {
                    group.run();
                }
                groups.insert(shard, Arc::clone(&group));
                false
            }
        };
        if rejected {
            group.stop().await;
            return Err(ShardOpenError::Stopped);
        }
        Ok(())
    }

    pub(super) fn open_lock(&self, shard: ShardId) -> Arc<tokio::sync::Mutex<()>> {
        Arc::clone(self.inner.open_locks.lock().entry(shard).or_default())
    }

    pub(super) fn group(&self, shard: ShardId) -> Option<Arc<ShardGroup>> {
        self.inner.groups.read().get(&shard).cloned()
    }

    pub(super) fn node(&self) -> NodeId {
        self.inner.config.node
    }

    pub(super) fn wire(&self) -> &WireSlot {
        &self.inner.wire
    }

    pub(super) fn blocking_pool(&self) -> BlockingPool {
        self.inner.config.blocking
    }

    pub(super) fn log_store(&self) -> Arc<dyn LogStore> {
        self.inner.storage.log()
    }

    /// Whether the shard's group is open on this node.
    #[must_use]
    pub fn is_open(&self, shard: ShardId) -> bool {
        self.inner.groups.read().contains_key(&shard)
    }

    /// Whether this node's storage has log entries for the shard, regardless of whether its group
    /// is open.
    ///
    /// # Errors
    /// Fails if the storage cannot be read.
    pub fn has_entries(&self, shard: ShardId) -> Result<bool, StorageError> {
        crate::raft::log::has_entries(&*self.inner.storage.log(), shard)
    }

    /// Returns the shards whose groups are open on this node, in ascending order.
    #[must_use]
    pub fn shards(&self) -> Vec<ShardId> {
        self.inner.groups.read().keys().copied().collect()
    }

    /// Proposes an entry without waiting. `term` is the term from [`super::Leadership::Leading`].
    /// The entries applied from one term are always a prefix of those proposed in it, in call
    /// order. The payload is the concatenation of `parts`.
    ///
    /// If this returns true, either the entry is applied or the replica receives
    /// [`super::Leadership::Following`]. If it returns false, this node no longer leads in `term`
    /// and the entry is never applied.
    #[must_use]
    pub fn propose(&self, shard: ShardId, term: u64, parts: &[Bytes]) -> bool {
        self.group(shard)
            .is_some_and(|group| group.propose(term, parts))
    }

    /// Reads the payload of a log entry, or returns `None` if the entry is not in the log. Blocks
    /// on the disk if the entry is not cached.
    ///
    /// # Errors
    /// Fails if the storage cannot be read, and with [`StorageError::Closed`] if the group is not
    /// open. An opening group already applies entries, so callers would take `None` for damage.
    pub fn read(&self, shard: ShardId, index: u64) -> Result<Option<Bytes>, StorageError> {
        self.group(shard).ok_or(StorageError::Closed)?.read(index)
    }

    /// Declares that the replica's current state no longer needs the entries up to `through`. The
    /// group checkpoints the state and then purges them. Consecutive calls may share a checkpoint.
    pub fn release(&self, shard: ShardId, through: u64) {
        if let Some(group) = self.group(shard) {
            group.release(through);
        }
    }

    /// Whether this node leads the shard and a quorum has acknowledged it within the last `lease`.
    /// If `lease` is at most [`ShardsConfig::lease`], no other node can have been elected.
    #[must_use]
    pub fn has_leader_lease(&self, shard: ShardId, lease: Duration) -> bool {
        self.group(shard)
            .is_some_and(|group| group.has_leader_lease(lease))
    }

    /// Whether this node leads the shard, and no successor can have been elected. The lease is
    /// shortened by 5 %, to allow for clock drift.
    #[must_use]
    pub fn is_sole_leader(&self, shard: ShardId) -> bool {
        self.has_leader_lease(shard, self.inner.config.lease * 19 / 20)
    }

    /// Sets the order in which a shard's replicas stand for election when its leader fails.
    pub fn set_election_order(&self, shard: ShardId, replicas: &[NodeId]) {
        if let Some(group) = self.group(shard) {
            group.leader_monitor.set_preference(replicas);
        }
    }

    /// Whether the shard is open on a thread that has stalled for long. If no peers can take over, its
    /// heartbeats continue nevertheless.
    #[must_use]
    pub fn is_thread_stalled(&self, shard: ShardId) -> bool {
        self.group(shard)
            .is_some_and(|group| group.is_thread_stalled())
    }

    /// Whether none of this node's replicas stores entries: its log hangs, or its state store hangs
    /// and no shard needs it.
    #[must_use]
    pub fn have_all_withdrawn(&self) -> bool {
        let groups: Vec<_> = self.inner.groups.read().values().cloned().collect();
        self.inner.config.health.is_log_hung() || groups.iter().all(|group| group.should_withdraw())
    }

    /// Returns the current status of a shard's group, or `None` if it is not open on this node.
    #[must_use]
    pub fn status(&self, shard: ShardId) -> Option<ShardStatus> {
        Some(self.group(shard)?.status())
    }

    /// Returns the voter that should take over a shard from this node, among those that `is_allowed`
    /// accepts. `preferred` wins among equally fit ones.
    pub fn successor(
        &self,
        shard: ShardId,
        reason: TransferReason,
        preferred: Option<NodeId>,
        is_allowed: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        self.group(shard)?.successor(reason, preferred, is_allowed)
    }

    /// Makes `replicas` the shard's replica set. Call it on the leader.
    ///
    /// New replicas are added as learners, catch up, and become voters by joint consensus; the
    /// others are removed. Each new replica must open the group, without bootstrapping it. A leader
    /// that is not in the set transfers leadership.
    ///
    /// The call may be repeated after an error, with any set. The change continues if the future is
    /// dropped. A change that is waiting for replicas to catch up is cancelled by the next one.
    ///
    /// # Errors
    /// Fails if this node is not the leader or the change does not complete.
    pub async fn set_replicas(
        &self,
        shard: ShardId,
        replicas: Vec<NodeId>,
    ) -> Result<(), ChangeError> {
        self.change(
            shard,
            |group| async move { group.set_replicas(replicas).await },
        )
        .await
    }

    /// Cancels a replica change that is waiting for new replicas to catch up. That change returns
    /// an error, and its completed steps are not undone.
    pub fn cancel_change(&self, shard: ShardId) {
        if let Some(group) = self.group(shard) {
            group.cancel_change();
        }
    }

    /// Transfers leadership to the replica on `to`, and returns once that node leads. Call it on
    /// the leader, whose replica first receives [`super::Leadership::Following`]. The transfer
    /// continues if the future is dropped.
    ///
    /// # Errors
    /// Fails if this node is not the leader, `to` is not a voter, or another node is elected.
    pub async fn transfer(&self, shard: ShardId, to: NodeId) -> Result<(), ChangeError> {
        self.change(shard, |group| async move { group.transfer(to).await })
            .await
    }

    async fn change<F>(
        &self,
        shard: ShardId,
        change: impl FnOnce(Arc<ShardGroup>) -> F,
    ) -> Result<(), ChangeError>
    where
        F: Future<Output = Result<(), ChangeError>> + Send + 'static,
    {
        let Some(group) = self.group(shard) else {
            return Err(ChangeError::NotOpen { shard });
        };
        let task = group.spawn(change(Arc::clone(&group)));
        task.await.unwrap_or_else(|error| {
            Err(ChangeError::Refused {
                shard,
                reason: error.to_string(),
            })
        })
    }

    /// Stops all groups without transferring leadership.
    pub async fn shutdown(&self) {
        let groups = {
            let mut groups = self.inner.groups.write();
            self.inner.stopped.store(true, Ordering::Release);
            std::mem::take(&mut *groups)
        };
        futures::future::join_all(groups.values().map(|group| group.stop())).await;
        self.inner.wire.set(None);
    }

    /// Stops a shard's group and removes its state and log, because this node is no longer a
    /// replica. The vote is kept.
    ///
    /// The group may be reopened if the node becomes a replica again. Anything left behind by a
    /// crash or disk failure is removed then.
    pub async fn close(&self, shard: ShardId) {
        let lock = self.open_lock(shard);
        let _one_at_a_time = lock.lock().await;
        let Some(group) = self.inner.groups.write().remove(&shard) else {
            return;
        };
        group.stop().await;
        if let Err(error) = group.clear().await {
            tracing::error!(shard = shard.0, %error, "failed to delete the data of a removed shard replica");
        }
    }

    /// Stops a shard's group and keeps its data. The group may be opened again.
    pub async fn detach(&self, shard: ShardId) {
        let lock = self.open_lock(shard);
        let _one_at_a_time = lock.lock().await;
        let group = self.inner.groups.write().remove(&shard);
        if let Some(group) = group {
            group.stop().await;
        }
    }

    /// Stops a shard's group and keeps all its data, because other replicas rely on its votes and
    /// acknowledged entries. The group stays registered but inactive: [`Self::open`] has no effect
    /// on it until the node restarts.
    pub async fn halt(&self, shard: ShardId) {
        let lock = self.open_lock(shard);
        let _one_at_a_time = lock.lock().await;
        if let Some(group) = self.group(shard) {
            group.stop().await;
        }
    }

    /// Handles a one-way message on a shard traffic class. This version defines none.
    pub fn on_message(&self, from: NodeId, class: TrafficClass, frame: Frame) {
        tracing::warn!(%from, ?class, ?frame, "unexpected message on a shard traffic class");
    }

    /// Handles a request on [`TrafficClass::Shard`] or [`TrafficClass::ShardHeartbeat`].
    pub fn on_request(&self, from: NodeId, class: TrafficClass, frame: Frame, reply: ReplyTo) {
        self.serve(from, class, frame, ReplySender::Transport(reply));
    }

    pub(crate) fn serve(
        &self,
        from: NodeId,
        class: TrafficClass,
        frame: Frame,
        reply_to: ReplySender,
    ) {
        if frame.head == repair::protocol::HEAD {
            let generations = self.inner.generations.clone();
            let reply = repair::protocol::respond(generations, self.blocking_pool(), frame.bulk);
            let send = async move { reply_to.send_frame(reply.await) };
            return drop(self.inner.runtime.spawn(send));
        }
        // Use weak references: the groups own the gate in which the request may wait.
        let groups = Arc::downgrade(&self.inner.groups);
        let heartbeats = Arc::downgrade(&self.inner.heartbeats);
        self.inner.generations.enter(from, move || {
            if frame.head == heartbeats::HEAD {
                if let Some(heartbeats) = heartbeats.upgrade() {
                    heartbeats.handle_request(from, &frame.bulk, reply_to);
                }
                return;
            }
            let find = |shard| groups.upgrade()?.read().get(&shard).cloned();
            serve::handle_request(find, from, class, frame, reply_to);
        });
    }

    /// Waits until `bytes` may be sent within the rate limit that this node's snapshots share.
    pub async fn throttle_snapshot(&self, bytes: usize) {
        self.inner.throttle.acquire(bytes).await;
    }

    /// Returns the most that should be sent at once within that limit.
    #[must_use]
    pub fn snapshot_burst_bytes(&self) -> usize {
        self.inner.throttle.burst_bytes()
    }

    /// Returns the cache of the message bodies that several shards replicate.
    pub fn bodies(&self) -> &Arc<BodyCache> {
        &self.inner.config.bodies
    }

    /// Handles a new link to `node`: replication that is backing off retries immediately.
    pub fn on_link_up(&self, node: NodeId) {
        for group in self.inner.groups.read().values() {
            let raft = group.raft.clone();
            let mut reset = Box::pin(async move {
                // Fails only if openraft has stopped.
                let _ = raft.trigger().reset_backoff([node]).await;
            });
            if in_order::poll_first(&mut reset).is_pending() {
                drop(group.spawn(reset));
            }
        }
    }
}
