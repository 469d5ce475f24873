//! Keeps the deduplication and last-value keys on a node within the limit of [`Pool::Keys`].
//!
//! Consumers cannot free most keys, so keys never raise the memory alarm. Instead, while they exceed
//! the budget, the virtual hosts with the most keys evict the oldest ones of their largest queues.
//! Only a queue's leader can decide that. The copies on followers count too, so a node that follows
//! large queues leaves less to those that it leads. A store evicts nothing: it refuses new keys instead.
//! Stored offsets count as keys, and a stream treats their names in the same way.
//!
//! Cost: a sum over the worker's shards per iteration, and nothing else within the budget.

use super::{QueueGroup, Worker, WorkerHandles, WorkerMessage};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use warren_admission::{KeyLimits, KeyRoom, KeySizes};
use warren_memory::Pool;
use warren_model::QueueId;
use warren_queue::shard::ShardState;

/// Eviction frees the budget divided by this number in addition to the excess, so that one log entry
/// evicts many keys.
const HEADROOM_DIVISOR: u64 = 16;
/// The minimum time between two evictions.
const EVICTION_INTERVAL: Duration = Duration::from_millis(50);
/// The time between attempts while the excess is in queues that other nodes lead.
const FUTILE_INTERVAL: Duration = Duration::from_secs(5);
/// How long a stalled worker may delay the evictions of the others.
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);
/// The minimum time between two warnings of one kind.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Makes the workers evict keys whenever the node's keys exceed their budget.
pub async fn enforce_key_budget(handles: Arc<WorkerHandles>) {
    let (memory, mut warn_at) = (&handles.alarms.memory, Instant::now());
    loop {
        handles.counters.keys.over_budget.notified().await;
        if handles.cluster.local.is_stopping() {
            return;
        }
        let (sender, mut reports) = mpsc::unbounded_channel();
        handles
            .workers
            .broadcast(|| WorkerMessage::KeySizes(sender.clone()));
        drop(sender);
        let mut sizes = KeySizes::default();
        while let Ok(Some(report)) = timeout(REPORT_TIMEOUT, reports.recv()).await {
            sizes.merge(report);
        }
        let (keys, budget) = (&handles.counters.keys, memory.limit(Pool::Keys));
        let limits = Arc::new(sizes.limits(budget, budget / HEADROOM_DIVISOR));
        let evicted = keys.evicted();
        if !limits.is_empty() {
            keys.set_limits(limits.clone());
            handles
                .workers
                .broadcast(|| WorkerMessage::LimitKeys(limits.clone()));
        }
        sleep(EVICTION_INTERVAL).await;
        // An excess that this node cannot evict must not keep its workers busy. Growth ends the wait.
        let (bytes, until) = (memory.used(Pool::Keys), Instant::now() + FUTILE_INTERVAL);
        let growth = match handles.key_room() {
            KeyRoom::Free | KeyRoom::Shared => budget / HEADROOM_DIVISOR,
            KeyRoom::Exhausted => 0,
        };
        while !limits.is_empty()
            && keys.evicted() == evicted
            && (budget + 1..=bytes + growth).contains(&memory.used(Pool::Keys))
        {
            let now = Instant::now();
            if now >= until {
                if now >= warn_at {
                    warn_at = now + WARNING_INTERVAL;
                    tracing::warn!(
                        bytes,
                        budget,
                        "the deduplication and last-value keys of queues that other nodes lead exceed half of the memory watermark; raise the watermark, or lower x-cache-size or x-cache-ttl"
                    );
                }
                break;
            }
            sleep(EVICTION_INTERVAL).await;
        }
    }
}

impl WorkerHandles {
    pub(super) fn key_room(&self) -> KeyRoom {
        let memory = &self.alarms.memory;
        KeyRoom::new(memory.used(Pool::Keys), memory.limit(Pool::Keys))
    }
}

impl QueueGroup {
    /// Returns how many copies of a queue's keys its leader's node holds.
    fn key_copies(self) -> u64 {
        match self {
            Self::Memory => 1,
            Self::Shard(_) => 2,
        }
    }
}

impl Worker {
    /// Updates the node's total at the end of an iteration.
    ///
    /// The replica of a shard that this worker leads counts as a second copy of the leader's keys.
    /// It lags behind, so its own size would cause another eviction for the same excess.
    pub(super) fn report_keys(&mut self) {
        let led = self
            .leaders
            .iter()
            .map(|(group, active)| group.key_copies() * active.leader.key_bytes());
        let followed = self.followed().map(ShardState::key_bytes);
        let bytes = led.chain(followed).chain(self.offset_sizes()).sum();
        self.memory.keys.set(bytes);
        if bytes > 0 && self.handles.alarms.memory.is_full(Pool::Keys) {
            self.handles.counters.keys.over_budget.notify_one();
        }
    }

    /// Returns the memory of the keys of each queue that has any.
    pub(super) fn key_sizes(&self) -> KeySizes {
        let mut sizes = KeySizes::default();
        for (group, active) in self.leaders.iter() {
            for (_, vhost, bytes) in active.leader.key_sizes() {
                sizes.add(vhost, group.key_copies() * bytes);
            }
        }
        let table = self.handles.cluster.metadata().table().read();
        // The keys of a queue that is being deleted belong to no virtual host.
        let vhost_of = |id| table.queue_by_id(id).map_or("", |queue| queue.vhost);
        let followed = self.followed().flat_map(ShardState::queues);
        for (id, index) in followed.filter(|(_, index)| index.key_bytes() > 0) {
            sizes.add(vhost_of(id), index.key_bytes());
        }
        let states = self.replicas.values().map(|replica| &replica.state);
        for state in states.filter(|state| state.offset_bytes() > 0) {
            let mut offsets = BTreeMap::<&str, u64>::new();
            for (id, index) in state.queues().filter(|(_, index)| index.offset_bytes() > 0) {
                *offsets.entry(vhost_of(id)).or_default() += index.offset_bytes();
            }
            for (vhost, bytes) in offsets {
                sizes.add(vhost, bytes);
            }
        }
        sizes
    }

    /// Returns the memory of the stored offsets in each shard. A leader has no copy of them.
    fn offset_sizes(&self) -> impl Iterator<Item = u64> {
        let replicas = self.replicas.values();
        replicas.map(|replica| replica.state.offset_bytes())
    }

    fn followed(&self) -> impl Iterator<Item = &ShardState> {
        let replicas = self.replicas.iter();
        replicas
            .filter(|(shard, _)| !self.leaders.contains_key(&QueueGroup::Shard(**shard)))
            .map(|(_, replica)| &replica.state)
    }

    /// Evicts keys from each queue that this worker leads whose keys exceed their limit.
    pub(super) fn limit_keys(&mut self, limits: &KeyLimits) {
        let mut evicted: Vec<(u64, QueueId)> = Vec::new();
        let pauses_all_stores = self.handles.key_room() == KeyRoom::Exhausted;
        for group in self.groups() {
            self.with_leader(group, |leader, context| {
                let large = leader.key_sizes().filter_map(|(id, vhost, bytes)| {
                    let bytes_max = match pauses_all_stores && leader.store_size(id).is_some() {
                        true => 0,
                        false => limits.get(vhost)? / group.key_copies(),
                    };
                    (bytes > bytes_max).then_some((id, bytes_max))
                });
                for (id, bytes_max) in large.collect::<Vec<_>>() {
                    evicted.push((leader.limit_keys(id, bytes_max, context), id));
                }
            });
        }
        let keys = evicted.iter().map(|(keys, _)| keys).sum();
        self.handles.counters.keys.count_evicted(keys);
        if let Some((1.., id)) = evicted.iter().max()
            && self.now.monotonic >= self.memory.warn_at
        {
            self.memory.warn_at = self.now.monotonic + WARNING_INTERVAL;
            let table = self.handles.cluster.metadata().table().read();
            tracing::warn!(
                queue = table.queue_by_id(*id).map(|view| view.name.to_owned()),
                queues = evicted.len(),
                keys,
                budget = self.handles.alarms.memory.limit(Pool::Keys),
                "evicting the oldest deduplication or last-value keys, because keys fill half of the memory watermark; raise the watermark, or lower x-cache-size or x-cache-ttl"
            );
        }
    }
}
