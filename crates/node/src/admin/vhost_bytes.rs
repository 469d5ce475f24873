//! Counts the bytes of the virtual hosts that have a `max-bytes` limit.
//!
//! Once a second, each node counts the queues that it leads, and fetches the last counts of its peers.
//! A shard's count stands until a leader reports another, so a failover unblocks no publisher. The count
//! of a node's in-memory queues stands for as long as the node may return with them.
//!
//! Cost: nothing without such a limit. Otherwise a visit of the active queues and a request to each peer.

use super::Admin;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use warren_model::command::VhostLimit;
use warren_model::{NodeId, ShardId};
use warren_node_core::cluster::rpc::AdminRequest;
use warren_node_shards::worker::queue_reports::group_reports;
use warren_queue::stats::QueueSelection;

const INTERVAL: Duration = Duration::from_secs(1);
/// An older count is not passed on, because its shards may have other leaders by now.
const COUNT_AGE_MAX: Duration = Duration::from_secs(4);

type BytesByVhost = BTreeMap<String, u64>;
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
    limits_changed: Arc<Notify>,
}

impl VhostBytes {
    /// Starts the next count at once.
    pub(crate) fn notify_limits_changed(&self) {
        self.limits_changed.notify_one();
    }

    pub(super) fn recent(&self) -> Option<NodeCounts> {
        let last = self.last.lock();
        let (at, counts) = last.as_ref()?;
        (at.elapsed() < COUNT_AGE_MAX).then(|| counts.clone())
    }
}

/// Keeps the node's alarms up to date with the virtual hosts' bytes, until the node stops.
pub(crate) async fn watch_vhost_bytes(admin: Weak<Admin>) {
    let mut groups = BTreeMap::new();
    while let Some(admin) = admin.upgrade().filter(|a| !a.cluster.local.is_stopping()) {
        let limits = admin.byte_limits();
        if limits.is_empty() {
            groups.clear();
        } else {
            admin.collect_bytes(&limits, &mut groups).await;
        }
        let usage = limits.iter().map(|(vhost, limit)| {
            let bytes = groups.values().filter_map(|group| group.get(vhost)).sum();
            (vhost.clone(), bytes, *limit)
        });
        admin.alarms.set_vhost_usage(usage);
        let changed = admin.vhost_bytes.limits_changed.clone();
        drop(admin);
        if limits.is_empty() {
            changed.notified().await;
        } else {
            let _ = timeout(INTERVAL, changed.notified()).await;
        }
    }
}

impl Admin {
    fn byte_limits(&self) -> BytesByVhost {
        let table = self.cluster.metadata().table().read();
        let limit_of = |(vhost, _): (&str, _)| {
            let limit = table.effective_vhost_limit(vhost, VhostLimit::MaxBytes)?;
            Some((vhost.to_owned(), limit))
        };
        table.all_vhost_limits().filter_map(limit_of).collect()
    }

    /// Replaces the counts in `groups` by those that the nodes report now.
    async fn collect_bytes(
        &self,
        limits: &BytesByVhost,
        groups: &mut BTreeMap<CountedGroup, BytesByVhost>,
    ) {
        if let Ok(own) = timeout(COUNT_AGE_MAX, self.count_local_bytes(limits)).await {
            *self.vhost_bytes.last.lock() = Some((Instant::now(), own));
        }
        let (request, until) = (AdminRequest::VhostBytes, Instant::now() + INTERVAL);
        let reports = self
            .cluster
            .request_all(|node| {
                self.cluster
                    .admin_request::<NodeCounts>(node, &request, until)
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

    /// Counts the messages of this node's queues, and of its streams and histories without a size limit.
    async fn count_local_bytes(&self, limits: &BytesByVhost) -> NodeCounts {
        let mut counts: BTreeMap<Option<u16>, BytesByVhost> = BTreeMap::new();
        for group in group_reports(&self.workers, QueueSelection::Active, 0).await {
            if !group.has_quorum {
                continue;
            }
            let of_group = counts.entry(group.shard.map(|s| s.0)).or_default();
            let idle = group.idle.limited_bytes.iter();
            for (vhost, bytes) in idle.chain(&group.active_limited_bytes) {
                if limits.contains_key(&**vhost) {
                    *of_group.entry(vhost.to_string()).or_default() += bytes;
                }
            }
        }
        counts.into_iter().collect()
    }
}
