//! Answers requests for the statistics of a worker's queues.
//!
//! A leader has the totals of its idle queues ready. The rows of individual queues are collected one
//! slice per iteration, and concurrent requests take turns. The totals and the list of queues are
//! taken at the same moment, so each queue counts once even if it becomes idle or active meanwhile.
//!
//! For the overview, the aggregated metrics and the history, nodes exchange only sums.

use super::{QueueGroup, Worker};
use std::collections::BTreeMap;
use tokio::sync::oneshot;
use warren_model::command::QueueLocation;
use warren_model::mqtt::Store;
use warren_model::{QueueId, ShardId};
use warren_node_core::stats::queue_rows::{GroupReport, QueueStatsReport};
use warren_queue::stats::QueueSelection;
use warren_transport::Timing;

/// Maximum queues that one iteration visits.
const QUEUES_PER_SLICE: usize = 1024;

/// A request for the totals of the idle queues, and the rows of the selected ones.
pub struct ReportRequest {
    pub(crate) selection: QueueSelection,
    /// How many of its longest idle queues each leader lists.
    pub(crate) longest_max: usize,
    pub(crate) reply: oneshot::Sender<Vec<GroupReport>>,
}

/// A request in progress.
pub(super) struct PendingReport {
    request: ReportRequest,
    /// The groups that have yet to start.
    groups: Vec<QueueGroup>,
    current: Option<GroupScan>,
    complete: Vec<GroupReport>,
}

struct GroupScan {
    group: QueueGroup,
    term: u64,
    unvisited: std::vec::IntoIter<QueueId>,
    report: GroupReport,
}

impl Worker {
    /// Returns statistics for the given queues, of which there must be few.
    pub(super) fn counts(&mut self, ids: &[QueueId]) -> QueueStatsReport {
        let shards = self.leaders.keys().filter_map(|group| group.shard());
        let led_shards = shards.filter(|shard| self.has_quorum(*shard)).collect();
        let mut queues = Vec::new();
        self.with_each_leader(|leader, context| {
            for &id in ids {
                let numbers = leader.queue_stats(id, context);
                queues.extend(numbers.map(|(counts, stats)| (id, counts, stats.into())));
            }
        });
        let table = self.handles.cluster.metadata().table().read();
        queues.retain(|(id, ..)| !table.is_history(*id));
        QueueStatsReport {
            led_shards,
            queues,
            totals: Vec::new(),
        }
    }

    /// Returns the number and the bytes of the values in the stores of one kind that this worker leads.
    pub(super) fn store_size(&self, store: Store) -> (u64, u64) {
        let table = self.handles.cluster.metadata().table().read();
        let sizes = table.store_queues(store).filter_map(|queue| {
            let QueueLocation::Shard(shard) = queue.place else {
                return None;
            };
            let active = self.leaders.get(&QueueGroup::Shard(shard))?;
            active.leader.store_size(queue.id)
        });
        sizes.fold((0, 0), |sum, size| (sum.0 + size.0, sum.1 + size.1))
    }

    pub(super) fn begin_report(&mut self, request: ReportRequest) {
        self.reports.push_back(PendingReport {
            request,
            groups: self.groups(),
            current: None,
            complete: Vec::new(),
        });
    }

    /// Continues the request whose turn it is. Returns whether any is left.
    pub(super) fn continue_reports(&mut self) -> bool {
        if let Some(mut pending) = self.reports.pop_front()
            && !pending.request.reply.is_closed()
        {
            if self.advance_report(&mut pending) {
                drop(pending.request.reply.send(pending.complete));
            } else {
                self.reports.push_back(pending);
            }
        }
        !self.reports.is_empty()
    }

    /// Visits one slice of queues, and returns whether the report is complete.
    fn advance_report(&mut self, pending: &mut PendingReport) -> bool {
        let mut budget = QUEUES_PER_SLICE;
        while budget > 0 {
            let Some(mut scan) = pending.current.take() else {
                let Some(&group) = pending.groups.last() else {
                    return true;
                };
                let active = self.leaders.get(&group);
                if active.is_some_and(|active| active.reconciliation.is_taking_over) {
                    return false;
                }
                pending.groups.pop();
                pending.current = self.begin_scan(group, &pending.request);
                continue;
            };
            // A leader that has been replaced reports nothing.
            let active = self.leaders.get(&scan.group);
            if active.is_none_or(|active| active.leader.term() != scan.term) {
                continue;
            }
            let ids: Vec<QueueId> = scan.unvisited.by_ref().take(budget).collect();
            budget -= ids.len();
            if pending.request.selection == QueueSelection::Active {
                self.add_limited_bytes(&mut scan, &ids);
            }
            self.add_rows(&mut scan, ids, pending.request.selection);
            if scan.unvisited.len() > 0 {
                pending.current = Some(scan);
            } else {
                if pending.request.selection == QueueSelection::Active {
                    let deleted = self.leaders[&scan.group].leader.deleted_queue_ids();
                    self.add_limited_bytes(&mut scan, &deleted);
                }
                scan.report.has_quorum = scan.group.shard().is_none_or(|s| self.has_quorum(s));
                pending.complete.push(scan.report);
            }
        }
        false
    }

    fn begin_scan(&mut self, group: QueueGroup, request: &ReportRequest) -> Option<GroupScan> {
        let leader = &mut self.leaders.get_mut(&group)?.leader;
        leader.read_missing_heads();
        Some(GroupScan {
            group,
            term: leader.term(),
            unvisited: leader.select_queues(request.selection).into_iter(),
            report: GroupReport {
                shard: group.shard(),
                has_quorum: false,
                idle: leader.idle_summary(request.longest_max, self.now.wall_ms),
                active_limited_bytes: BTreeMap::new(),
                rows: Vec::new(),
            },
        })
    }

    fn add_limited_bytes(&mut self, scan: &mut GroupScan, ids: &[QueueId]) {
        let totals = &mut scan.report.active_limited_bytes;
        self.with_leader(scan.group, |leader, context| {
            for id in ids {
                if let Some((vhost, bytes)) = leader.limited_bytes(*id, context) {
                    *totals.entry(vhost.clone()).or_default() += bytes;
                }
            }
        });
    }

    fn add_rows(&mut self, scan: &mut GroupScan, mut ids: Vec<QueueId>, selection: QueueSelection) {
        {
            let table = self.handles.cluster.metadata().table().read();
            // A history has no statistics, but an operator must learn of its abandoned restore.
            let replica = scan
                .group
                .shard()
                .and_then(|shard| self.replicas.get(&shard));
            let replica = replica.filter(|_| selection == QueueSelection::Notable);
            let progress = |id| replica?.state.queue(id)?.load_progress();
            ids.retain(|id| !table.is_history(*id) || progress(*id).is_some());
        }
        self.with_leader(scan.group, |leader, context| {
            for id in ids {
                if let Some((counts, stats)) = leader.queue_stats(id, context)
                    && selection.includes(&counts, &stats)
                {
                    scan.report.rows.push((id, counts, stats.into()));
                }
            }
        });
    }

    fn has_quorum(&self, shard: ShardId) -> bool {
        self.handles
            .shards
            .has_leader_lease(shard, Timing::REPLICA_SILENCE)
    }
}
