//! Sums the statistics of the queues that this node leads. The cost follows the number of active
//! queues, because each leader has the totals of its idle ones ready.

use super::counts::TotalsResponse;
use crate::admin::Admin;
use std::collections::{BTreeMap, BTreeSet};
use warren_node_core::stats::meter::add_stats;
use warren_node_core::stats::queue_load::{QueueLoad, QueueRanking};
use warren_node_core::stats::queue_rows::{GroupReport, QueueStats, QueueStatsEntry};
use warren_node_core::stats::queue_totals::{MessageTotals, NodeQueueTotals};
use warren_node_shards::worker::queue_reports;
use warren_queue::stats::{QueueMaxima, QueueSelection, QueueSums};
use warren_routing::QueueView;

/// Number of queues looked up per acquisition of the routing table lock.
const CHUNK: usize = 512;

impl Admin {
    /// Returns the totals of the queues that this node leads.
    pub async fn local_queue_totals(&self) -> NodeQueueTotals {
        let mut totals = NodeQueueTotals::default();
        for group in self.active_groups().await {
            for sums in group.idle.vhosts.values() {
                totals.sums += *sums;
            }
            totals.maxima.include(group.idle.maxima);
            for (_, counts, stats) in &group.rows {
                totals.sums += QueueSums::of(counts, stats.details(), *stats.total());
                totals.maxima.include(QueueMaxima::of(stats.details()));
            }
            tokio::task::yield_now().await;
        }
        totals
    }

    /// Returns the totals of this node's queues in each virtual host.
    pub(crate) async fn local_totals_by_vhost(&self) -> BTreeMap<String, MessageTotals> {
        let mut totals: BTreeMap<String, MessageTotals> = BTreeMap::new();
        for group in self.active_groups().await {
            for (vhost, sums) in &group.idle.vhosts {
                totals.entry(vhost.to_string()).or_default().add_idle(sums);
            }
            self.visit_rows(&group.rows, |queue, (_, counts, stats)| {
                totals
                    .entry(queue.vhost.to_owned())
                    .or_default()
                    .add_queue(counts, stats);
            })
            .await;
        }
        totals
    }

    /// Returns the totals of this node's queues in `vhosts`, and the busiest of them if requested.
    pub(crate) async fn local_totals_by_shard(
        &self,
        vhosts: &BTreeSet<String>,
        ranking: Option<QueueRanking>,
    ) -> TotalsResponse {
        let (mut report, mut loads) = (TotalsResponse::default(), Vec::new());
        let longest_max = ranking.map_or(0, |ranking| ranking.count);
        let groups =
            queue_reports::group_reports(&self.workers, QueueSelection::Active, longest_max);
        for group in groups.await {
            // Without a quorum, another node may have taken over.
            let is_ranked = ranking.is_some() && group.has_quorum;
            let mut totals = MessageTotals::default();
            for (vhost, sums) in &group.idle.vhosts {
                if vhosts.contains(&**vhost) {
                    totals.add_idle(sums);
                }
            }
            self.visit_rows(&group.rows, |queue, (id, counts, stats)| {
                if vhosts.contains(queue.vhost) {
                    totals.add_queue(counts, stats);
                    loads.extend(is_ranked.then(|| (id.0, QueueLoad::of_queue(counts, stats))));
                }
            })
            .await;
            if is_ranked {
                let table = self.cluster.metadata().table().read();
                for (id, counts) in &group.idle.longest {
                    if table
                        .queue_by_id(*id)
                        .is_some_and(|queue| vhosts.contains(queue.vhost))
                    {
                        loads.push((id.0, QueueLoad::of_queue(counts, &QueueStats::default())));
                    }
                }
            }
            report
                .led_shards
                .extend(group.led_shard().map(|shard| shard.0));
            report
                .totals
                .push((group.shard.map(|shard| shard.0), totals));
        }
        // Like unreplicated queues, these counters belong to the node and to no shard.
        let mut outcomes = MessageTotals::default();
        for (vhost, stats) in self.local_vhost_outcomes() {
            if vhosts.contains(&vhost) {
                add_stats(&mut outcomes.stats, &stats);
            }
        }
        report.totals.push((None, outcomes));
        report.busiest = ranking.map(|ranking| ranking.select(loads));
        report
    }

    /// Passes each row whose queue still exists to `visit`, yielding between chunks.
    pub(crate) async fn visit_rows(
        &self,
        rows: &[QueueStatsEntry],
        mut visit: impl FnMut(&QueueView<'_>, &QueueStatsEntry),
    ) {
        for chunk in rows.chunks(CHUNK) {
            tokio::task::yield_now().await;
            let table = self.cluster.metadata().table().read();
            for row in chunk {
                if let Some(queue) = table.queue_by_id(row.0) {
                    visit(&queue, row);
                }
            }
        }
    }

    async fn active_groups(&self) -> Vec<GroupReport> {
        queue_reports::group_reports(&self.workers, QueueSelection::Active, 0).await
    }
}
