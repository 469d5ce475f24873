//! Counts the bytes of the virtual hosts that have a `max-bytes` limit, or are blocked as large holders.
//!
//! Once a second, each node counts the queues that it leads, and fetches the last counts of its peers.
//! A shard's count stands until a leader reports another, so a failover unblocks no publisher. The count
//! of a node's in-memory queues stands for as long as the node may return with them. A node whose
//! publishers may have filled a virtual host since has all nodes count at once.
//!
//! Cost: nothing without such a virtual host. Otherwise a visit of the active queues and a request to each peer.

use super::Admin;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use warren_model::command::VhostLimit;
use warren_model::{FeatureLevel, NodeId, ShardId};
use warren_node_core::alarms::vhosts::VhostCount;
use warren_node_core::cluster::rpc::AdminRequest;
use warren_node_shards::worker::queue_reports::group_reports;
use warren_queue::stats::QueueSelection;

const INTERVAL: Duration = Duration::from_secs(1);
/// The least time between two counts, and that for each active queue.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_PER_QUEUE: Duration = Duration::from_micros(20);
/// An older count is not passed on, because its shards may have other leaders by now.
const COUNT_AGE_MAX: Duration = Duration::from_secs(4);

type BytesByVhost = BTreeMap<String, u64>;
/// The virtual hosts to count, each with its limit if it has one.
type Limits = BTreeMap<String, Option<u64>>;
/// The counts of one node's shards, and under `None` those of its in-memory queues.
type NodeCounts = Vec<(Option<u16>, BytesByVhost)>;

/// The queues that a count covers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum CountedGroup {
    Shard(ShardId),
    Node(NodeId),
}

/// This node's last counts.
#[derive(Default)]
pub(crate) struct VhostBytes {
    last: Mutex<Option<(Instant, NodeCounts)>>,
    /// When the workers may be asked again. Locked during a count, so that those for peers take turns.
    next_at: tokio::sync::Mutex<Option<Instant>>,
}

impl VhostBytes {
    pub(super) fn recent(&self) -> Option<NodeCounts> {
        let last = self.last.lock();
        let (at, counts) = last.as_ref()?;
        (at.elapsed() < COUNT_AGE_MAX).then(|| counts.clone())
    }
}

/// Keeps the node's alarms up to date with the virtual hosts' bytes, until the node stops.
pub(crate) async fn watch_vhost_bytes(admin: Weak<Admin>) {
    let (mut groups, mut is_urgent) = (BTreeMap::new(), false);
    while let Some(admin) = admin.upgrade().filter(|a| !a.cluster.local.is_stopping()) {
        let limits = admin.counted_vhosts();
        let is_current = is_urgent && admin.cluster.level() >= FeatureLevel::RESOURCE_SHARES;
        admin.alarms.begin_vhost_count();
        if limits.is_empty() {
            groups.clear();
        } else {
            admin.count_own_bytes(&limits).await;
            admin.collect_bytes(is_current, &mut groups).await;
        }
        (admin.alarms).finish_vhost_count(&sum_groups(&limits, &groups), is_current);
        let recount = admin.alarms.recount.clone();
        drop(admin);
        is_urgent = if limits.is_empty() {
            recount.notified().await;
            true
        } else {
            sleep(PAUSE_MIN).await;
            timeout(INTERVAL - PAUSE_MIN, recount.notified())
                .await
                .is_ok()
        };
    }
}

fn sum_groups(
    limits: &Limits,
    groups: &BTreeMap<CountedGroup, BytesByVhost>,
) -> BTreeMap<String, VhostCount> {
    BTreeMap::from_iter(limits.iter().map(|(vhost, limit)| {
        let sum = |selects: fn(&CountedGroup) -> bool| {
            let selected = groups.iter().filter(|(group, _)| selects(group));
            selected.filter_map(|(_, bytes)| bytes.get(vhost)).sum()
        };
        let count = VhostCount {
            bytes: sum(|_| true),
            in_memory_bytes: sum(|group| matches!(group, CountedGroup::Node(_))),
            limit: *limit,
        };
        (vhost.clone(), count)
    }))
}

impl Admin {
    pub(super) fn counted_vhosts(&self) -> Limits {
        let holders = self.alarms.share_blocks().into_iter();
        let mut counted = Limits::from_iter(holders.map(|block| (block.vhost.to_string(), None)));
        let table = self.cluster.metadata().table().read();
        counted.extend(table.all_vhost_limits().filter_map(|(vhost, _)| {
            let limit = table.effective_vhost_limit(vhost, VhostLimit::MaxBytes)?;
            Some((vhost.to_owned(), Some(limit)))
        }));
        counted
    }

    /// Replaces the counts in `groups` by those that the nodes report now. If they must be `current`, the
    /// peers count first.
    async fn collect_bytes(
        &self,
        current: bool,
        groups: &mut BTreeMap<CountedGroup, BytesByVhost>,
    ) {
        let until = Instant::now() + INTERVAL;
        let request = |node| match current && node != self.cluster.id() {
            true => &AdminRequest::CountVhostBytes,
            false => &AdminRequest::VhostBytes,
        };
        let reports = self
            .cluster
            .request_all(|node| {
                self.cluster
                    .admin_request::<NodeCounts>(node, request(node), until)
            })
            .await;
        for (node, counts) in reports.responses {
            groups.extend(counts.into_iter().map(|(shard, bytes)| {
                let shard = shard.map(|shard| CountedGroup::Shard(ShardId(shard)));
                (shard.unwrap_or(CountedGroup::Node(node)), bytes)
            }));
        }
        let table = self.cluster.metadata().table().read();
        groups.retain(|group, _| match *group {
            CountedGroup::Shard(shard) => table.placement(shard).is_some(),
            CountedGroup::Node(node) => table.live_incarnation(node).is_some(),
        });
    }

    /// Counts the messages of the queues that this node leads.
    pub(super) async fn count_own_bytes(&self, limits: &Limits) {
        let mut next_at = self.vhost_bytes.next_at.lock().await;
        if let Some(at) = next_at.filter(|at| *at > Instant::now()) {
            sleep_until(at).await;
        }
        let reports = group_reports(&self.workers, QueueSelection::Active, 0);
        let Ok(reports) = timeout(COUNT_AGE_MAX, reports).await else {
            return;
        };
        let mut counts: BTreeMap<Option<u16>, BytesByVhost> = BTreeMap::new();
        for group in reports.iter().filter(|group| group.has_quorum) {
            let of_group = counts.entry(group.shard.map(|s| s.0)).or_default();
            let idle = group.idle.limited_bytes.iter();
            for (vhost, bytes) in idle.chain(&group.active_limited_bytes) {
                if limits.contains_key(&**vhost) {
                    *of_group.entry(vhost.to_string()).or_default() += bytes;
                }
            }
        }
        *self.vhost_bytes.last.lock() = Some((Instant::now(), counts.into_iter().collect()));
        let active_queues: u32 = reports.iter().map(|group| group.rows.len() as u32).sum();
        *next_at = Some(Instant::now() + (PAUSE_PER_QUEUE * active_queues).min(INTERVAL / 4));
    }
}
