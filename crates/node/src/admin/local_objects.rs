//! The statistics of individual queues and exchanges on this node, for per-object metrics.
//!
//! Reading an idle queue's statistics reopens it. A scrape therefore chooses its queues from
//! [`Admin::local_backlogs`], and reads only those.

use crate::admin::Admin;
use std::collections::BTreeMap;
use warren_model::QueueId;
use warren_model::command::QueueLocation;
use warren_node_core::stats::meter::MessageStats;
use warren_node_core::stats::queue_rows::QueueStats;
use warren_node_shards::worker::queue_reports::{group_reports, local_report};
use warren_queue::MessageCounts;
use warren_queue::stats::QueueSelection;

impl Admin {
    /// Returns the number of messages in each local queue that is in use or has parked messages, and
    /// in the `longest_max` longest idle queues of each shard.
    pub async fn local_backlogs(&self, longest_max: usize) -> BTreeMap<QueueId, u64> {
        let mut groups = group_reports(&self.workers, QueueSelection::Active, longest_max).await;
        if groups
            .iter()
            .flat_map(|group| group.idle.vhosts.values())
            .any(|sums| sums.parked > 0)
        {
            groups.extend(group_reports(&self.workers, QueueSelection::Parked, 0).await);
        }
        let mut backlogs = BTreeMap::new();
        for group in groups {
            for (id, counts) in group.idle.longest {
                backlogs.insert(id, counts.ready + counts.unacked);
            }
            for (id, counts, stats) in group.rows {
                backlogs.insert(id, counts.ready + counts.unacked + stats.details().parked);
            }
            tokio::task::yield_now().await;
        }
        backlogs
    }

    /// Returns the statistics of a few local queues, in order. They are `None` unless this node
    /// leads the queue's shard with a quorum, because another node may have taken over.
    pub async fn local_queue_stats(
        &self,
        queues: &[(QueueId, QueueLocation)],
    ) -> Vec<Option<(MessageCounts, QueueStats)>> {
        let ids: Vec<QueueId> = queues.iter().map(|(id, _)| *id).collect();
        let report = local_report(&self.workers, &ids).await;
        let rows = report.queues.into_iter();
        let mut used: BTreeMap<_, _> = rows
            .map(|(id, counts, stats)| (id, (counts, stats)))
            .collect();
        let stats = queues.iter().map(|(id, location)| {
            let is_led = match location {
                QueueLocation::Shard(shard) => report.led_shards.contains(shard),
                QueueLocation::Node(..) => true,
            };
            is_led.then(|| used.remove(id).unwrap_or_default())
        });
        stats.collect()
    }

    /// Returns the virtual host, name and local publish counts of up to `limit` exchanges that sort
    /// after `after`.
    pub fn local_exchange_stats(
        &self,
        after: Option<(String, String)>,
        limit: usize,
    ) -> Vec<(String, String, MessageStats)> {
        self.counters.traffic.stats_after(after, limit)
    }
}
