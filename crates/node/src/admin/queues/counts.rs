//! Collects message and consumer counts from queue leaders across the cluster: the rows of queue
//! listings, the totals of the overview, and the busiest queues.

use crate::admin::Admin;
use bytes::Bytes;
use futures::future::join_all;
use rkyv::rancor;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::command::QueueLocation;
use warren_model::{NodeId, QueueId, ShardId};
use warren_node_core::cluster::directory::leader_directory::LeaderDirectory;
use warren_node_core::cluster::directory::leaders::AnnouncedLeader;
use warren_node_core::cluster::rpc::AdminRequest;
use warren_node_core::stats::queue_load::{QueueLoad, QueueRanking, RankedQueue};
use warren_node_core::stats::queue_rows::{self, QueueStats, QueueStatsReport};
use warren_node_core::stats::queue_totals::MessageTotals;
use warren_node_core::tasks::SpawnBoxed as _;
use warren_node_shards::worker::queue_reports::{self, WantedRows};
use warren_queue::MessageCounts;
use warren_queue::stats::QueueSelection;
use warren_routing::Table;
use warren_transport::{Frame, ReplyTo};

/// How long a listing waits for a shard without a leader. A leadership transfer takes less than a
/// tenth of this.
const LEADER_WAIT_MAX: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// More rows than this are encoded on a blocking thread.
const INLINE_ROWS_MAX: usize = 4096;

/// Queue statistics collected from queue leaders.
#[derive(Debug, Default)]
pub struct QueueCounts {
    /// Statistics of the queues that have been in use.
    pub queues: BTreeMap<QueueId, (MessageCounts, QueueStats)>,
    /// Nodes that did not respond in time.
    pub unresponsive: BTreeSet<NodeId>,
    /// The node that responded as the leader of each shard.
    leaders: BTreeMap<ShardId, NodeId>,
    shard_totals: BTreeMap<ShardId, MessageTotals>,
    /// The totals of each node's unreplicated queues.
    node_totals: BTreeMap<NodeId, MessageTotals>,
    /// The busiest queues of each node, if they were requested.
    busiest: BTreeMap<NodeId, Vec<RankedQueue>>,
}

/// A request to the queue leaders.
#[derive(Clone, Copy)]
enum Query<'a> {
    Rows(WantedRows<'a>),
    /// The totals of these virtual hosts, and optionally their busiest queues.
    Totals(&'a BTreeSet<String>, Option<QueueRanking>),
}

/// The response to [`AdminRequest::QueueTotals`].
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TotalsResponse {
    pub(super) led_shards: Vec<u16>,
    pub(super) totals: Vec<(Option<u16>, MessageTotals)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) busiest: Option<Vec<RankedQueue>>,
}

impl From<TotalsResponse> for QueueStatsReport {
    fn from(response: TotalsResponse) -> Self {
        let totals = response.totals.into_iter();
        Self {
            led_shards: response.led_shards.into_iter().map(ShardId).collect(),
            queues: Vec::new(),
            totals: totals
                .map(|(shard, totals)| (shard.map(ShardId), totals))
                .collect(),
        }
    }
}

impl QueueCounts {
    /// Sums the result of [`Admin::queue_totals`] over the unreplicated queues, and the shards that
    /// `includes` accepts.
    pub fn total(&self, includes: impl Fn(ShardId) -> bool) -> MessageTotals {
        let shards = self
            .shard_totals
            .iter()
            .filter(|(shard, _)| includes(**shard));
        let mut sum = MessageTotals::default();
        for totals in shards
            .map(|(_, totals)| totals)
            .chain(self.node_totals.values())
        {
            sum.add(totals);
        }
        sum
    }

    /// Returns the result of [`Admin::queue_loads`] for each shard with its leader, and then for the
    /// unreplicated queues of each node.
    pub fn totals_by_leader(
        &self,
    ) -> impl Iterator<Item = (Option<ShardId>, NodeId, &MessageTotals)> {
        let shards = self
            .shard_totals
            .iter()
            .filter_map(|(shard, totals)| Some((Some(*shard), *self.leaders.get(shard)?, totals)));
        let nodes = self.node_totals.iter();
        shards.chain(nodes.map(|(node, totals)| (None, *node, totals)))
    }

    /// Returns the busiest queues that [`Admin::queue_loads`] has found, each after its leader.
    pub fn busiest_queues(
        &self,
        table: &Table,
        ranking: QueueRanking,
    ) -> Vec<(NodeId, RankedQueue)> {
        let leader_of = |id: u64| match table.queue_by_id(QueueId(id))?.place {
            QueueLocation::Shard(shard) => self.leaders.get(&shard).copied(),
            QueueLocation::Node(node, _) => Some(node),
        };
        // During a transfer, both leaders may have reported a queue.
        let led = self.busiest.iter().flat_map(|(node, queues)| {
            queues
                .iter()
                .filter(|(id, _)| leader_of(*id) == Some(*node))
        });
        let selected = ranking.select(led.copied().collect()).into_iter();
        selected
            .filter_map(|queue| Some((leader_of(queue.0)?, queue)))
            .collect()
    }

    /// Returns the node that reported on the queues at `location`, or `None` if no node did. Queues
    /// missing from that node's report are empty.
    pub fn reporting_node(
        &self,
        location: QueueLocation,
        leaders: &LeaderDirectory,
    ) -> Option<NodeId> {
        match location {
            QueueLocation::Shard(shard) => self.leaders.get(&shard).copied(),
            QueueLocation::Node(..) => leaders
                .leader_of(location)
                .filter(|node| !self.unresponsive.contains(node)),
        }
    }

    /// Returns whether a node responded as the leader of a shard.
    pub fn has_leader(&self, shard: ShardId) -> bool {
        self.leaders.contains_key(&shard)
    }

    fn add(&mut self, node: NodeId, report: Option<QueueStatsReport>) {
        let Some(report) = report else {
            self.unresponsive.insert(node);
            return;
        };
        self.unresponsive.remove(&node);
        let mut unreplicated = MessageTotals::default();
        for (shard, totals) in report.totals {
            match shard {
                Some(shard) if report.led_shards.contains(&shard) => {
                    self.shard_totals.insert(shard, totals);
                }
                Some(_) => {}
                None => unreplicated.add(&totals),
            }
        }
        self.node_totals.insert(node, unreplicated);
        self.leaders
            .extend(report.led_shards.into_iter().map(|shard| (shard, node)));
        let counted = report.queues.into_iter();
        self.queues
            .extend(counted.map(|(id, counts, stats)| (id, (counts, stats))));
    }

    /// Returns whether a shard's leadership is changing: no node responded as its leader, and its
    /// last known leader is not unresponsive.
    fn is_changing_leader(&self, shard: ShardId, last: Option<AnnouncedLeader>) -> bool {
        !self.leaders.contains_key(&shard)
            && last.is_none_or(|leader| !self.unresponsive.contains(&leader.node))
    }
}

impl Admin {
    async fn local_report(&self, rows: WantedRows<'_>) -> QueueStatsReport {
        match rows {
            WantedRows::Queues(ids) => queue_reports::local_report(&self.workers, ids).await,
            WantedRows::Selected(selection) => {
                queue_reports::selected_report(&self.workers, selection).await
            }
        }
    }

    /// Returns the statistics of the queues in use that this node leads.
    #[cfg(test)]
    pub(crate) async fn local_queue_counts(
        &self,
    ) -> BTreeMap<QueueId, (MessageCounts, QueueStats)> {
        let mut counts = QueueCounts::default();
        let report = self.local_report(WantedRows::Selected(QueueSelection::All));
        counts.add(self.cluster.id(), Some(report.await));
        counts.queues
    }

    /// Collects statistics for the given queues from their leaders, or for all queues from every
    /// node. Nodes that do not respond within `timeout` are skipped.
    ///
    /// Waits briefly for shards whose leadership is changing, because neither leader would report
    /// their queues.
    pub async fn queue_counts(&self, ids: Option<Vec<QueueId>>, timeout: Duration) -> QueueCounts {
        let all = WantedRows::Selected(QueueSelection::All);
        let rows = ids.as_deref().map_or(all, WantedRows::Queues);
        self.collect_counts(Query::Rows(rows), timeout).await
    }

    /// Like [`Self::queue_counts`], for at least the selected queues.
    pub async fn selected_queue_counts(
        &self,
        selection: QueueSelection,
        timeout: Duration,
    ) -> QueueCounts {
        let query = Query::Rows(WantedRows::Selected(selection));
        self.collect_counts(query, timeout).await
    }

    /// Like [`Self::queue_counts`], but collects only [the totals](QueueCounts::total) of the queues in
    /// `vhosts`.
    pub async fn queue_totals(&self, vhosts: &BTreeSet<String>, timeout: Duration) -> QueueCounts {
        self.collect_counts(Query::Totals(vhosts, None), timeout)
            .await
    }

    /// Like [`Self::queue_totals`] for all virtual hosts. With a `ranking`, each node adds its
    /// [busiest queues](QueueCounts::busiest_queues).
    pub async fn queue_loads(
        &self,
        ranking: Option<QueueRanking>,
        timeout: Duration,
    ) -> QueueCounts {
        let vhosts = {
            let table = self.cluster.metadata().table().read();
            table.vhosts().map(str::to_owned).collect()
        };
        self.collect_counts(Query::Totals(&vhosts, ranking), timeout)
            .await
    }

    async fn collect_counts(&self, query: Query<'_>, timeout: Duration) -> QueueCounts {
        let ids = match query {
            Query::Rows(WantedRows::Queues(ids)) => Some(ids),
            Query::Rows(WantedRows::Selected(_)) | Query::Totals(..) => None,
        };
        let started = Instant::now();
        let leader_wait = timeout.min(LEADER_WAIT_MAX);
        let mut counts = QueueCounts::default();
        loop {
            let shards = self.shards_of(ids);
            let with_leaders = shards
                .into_iter()
                .map(|s| (s, self.cluster.leaders().get(s)));
            let mut changing: Vec<(ShardId, Option<AnnouncedLeader>)> = with_leaders.collect();
            let left = timeout.saturating_sub(started.elapsed());
            self.query_leaders(query, ids, left, &mut counts).await;
            changing.retain(|(shard, last)| counts.is_changing_leader(*shard, *last));
            if changing.is_empty() || started.elapsed() >= leader_wait {
                return counts;
            }
            let has_new_leader = |(shard, last): &(ShardId, Option<AnnouncedLeader>)| {
                let now = self.cluster.leaders().get(*shard);
                now.is_some() && now != *last
            };
            while !changing.iter().all(has_new_leader) && started.elapsed() < leader_wait {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Returns the shards of the given queues, or all placed shards if `ids` is `None`.
    fn shards_of(&self, ids: Option<&[QueueId]>) -> BTreeSet<ShardId> {
        let table = self.cluster.metadata().table().read();
        let Some(ids) = ids else {
            let all = (0..self.cluster.assignment(&table).shards()).map(ShardId);
            return all.filter(|s| table.placement(*s).is_some()).collect();
        };
        let places = ids
            .iter()
            .filter_map(|id| Some(table.queue_by_id(*id)?.place));
        places
            .filter_map(|location| match location {
                QueueLocation::Shard(shard) => Some(shard),
                QueueLocation::Node(..) => None,
            })
            .collect()
    }

    async fn query_leaders(
        &self,
        query: Query<'_>,
        ids: Option<&[QueueId]>,
        timeout: Duration,
        counts: &mut QueueCounts,
    ) {
        let requests = {
            let table = self.cluster.metadata().table().read();
            let assignment = self.cluster.assignment(&table);
            requests_by_node(
                &table,
                |location| self.cluster.leader_of(&assignment, location),
                ids,
            )
        };
        let pending = requests.into_iter().map(|(node, wanted)| async move {
            let ids: Option<Vec<QueueId>> = wanted
                .as_ref()
                .map(|ids| ids.iter().copied().map(QueueId).collect());
            let requested_shards = ids.as_deref().map(|ids| self.shards_of(Some(ids)));
            let own_rows = |ids| Query::Rows(WantedRows::Queues(ids));
            let query = ids.as_deref().map_or(query, own_rows);
            let (mut report, busiest) = self.query_node(node, query, timeout).await.unzip();
            // The node may have just taken over another shard. Its report omits that shard's
            // queues, which would then count as empty.
            if let Some((report, shards)) = report.as_mut().zip(requested_shards) {
                report.led_shards.retain(|shard| shards.contains(shard));
            }
            (node, report, busiest)
        });
        for (node, report, busiest) in join_all(pending).await {
            counts.add(node, report);
            counts.busiest.extend(busiest.map(|queues| (node, queues)));
        }
    }

    /// Returns a node's report, and its busiest queues if the query asks for them.
    async fn query_node(
        &self,
        node: NodeId,
        query: Query<'_>,
        timeout: Duration,
    ) -> Option<(QueueStatsReport, Vec<RankedQueue>)> {
        let (cluster, is_local) = (&self.cluster, node == self.cluster.id());
        let (vhosts, ranking) = match query {
            Query::Rows(rows) if is_local => {
                return Some((self.local_report(rows).await, Vec::new()));
            }
            Query::Rows(rows) => {
                let report = queue_reports::remote_report(cluster, node, rows, timeout).await?;
                return Some((report, Vec::new()));
            }
            Query::Totals(vhosts, ranking) => (vhosts, ranking),
        };
        let until = Instant::now() + timeout;
        let mut response: TotalsResponse = if is_local {
            self.local_totals_by_shard(vhosts, ranking).await
        } else {
            let vhosts = vhosts.clone();
            let request = AdminRequest::QueueTotals { vhosts, ranking };
            cluster.admin_request(node, &request, until).await?
        };
        let busiest = match (response.busiest.take(), ranking) {
            (None, Some(ranking)) => self.rank_rows_of(node, ranking, until).await?,
            (busiest, _) => busiest.unwrap_or_default(),
        };
        Some((response.into(), busiest))
    }

    /// Ranks the queues of a node of release 1.1.0, which can only list them all.
    async fn rank_rows_of(
        &self,
        node: NodeId,
        ranking: QueueRanking,
        until: Instant,
    ) -> Option<Vec<RankedQueue>> {
        let all = WantedRows::Selected(QueueSelection::All);
        let left = until.saturating_duration_since(Instant::now());
        let report = queue_reports::remote_report(&self.cluster, node, all, left).await?;
        let rows = report.queues.iter();
        let loads = rows.map(|(id, counts, stats)| (id.0, QueueLoad::of_queue(counts, stats)));
        Some(ranking.select(loads.collect()))
    }
}

/// Returns the queue ids to request from each node. Specific queues are requested only from their
/// leaders, so that the query never waits for an unrelated node.
fn requests_by_node(
    table: &Table,
    leader_of: impl Fn(QueueLocation) -> Option<NodeId>,
    ids: Option<&[QueueId]>,
) -> BTreeMap<NodeId, Option<Vec<u64>>> {
    let Some(ids) = ids else {
        return table
            .nodes()
            .filter(|n| n.up)
            .map(|n| (n.id, None))
            .collect();
    };
    let mut requests: BTreeMap<NodeId, Option<Vec<u64>>> = BTreeMap::new();
    for &id in ids {
        if let Some(leader) = table
            .queue_by_id(id)
            .and_then(|queue| leader_of(queue.place))
        {
            requests
                .entry(leader)
                .or_default()
                .get_or_insert_default()
                .push(id.0);
        }
    }
    requests
}

/// Handles a peer's request for rows, off the control thread.
pub(crate) fn handle_request(admin: &Arc<Admin>, frame: Frame, reply: ReplyTo) {
    let ids: Option<Vec<QueueId>> =
        match rkyv::from_bytes::<Option<Vec<u64>>, rancor::Error>(&frame.head) {
            Ok(ids) => ids.map(|ids| ids.into_iter().map(QueueId).collect()),
            Err(error) => {
                tracing::warn!(%error, "dropped an invalid request for queue counts from a peer");
                return;
            }
        };
    let (runtime, admin) = (&admin.cluster.local.runtime, admin.clone());
    runtime.spawn_boxed(async move {
        let selected = WantedRows::Selected(queue_rows::split_tag(&frame.bulk).1);
        let rows = ids.as_deref().map_or(selected, WantedRows::Queues);
        let report = admin.local_report(rows).await;
        let is_large = report.queues.len() > INLINE_ROWS_MAX;
        let respond = move || send_rows(&report, queue_rows::split_tag(&frame.bulk).0, reply);
        if is_large {
            admin.cluster.local.spawn_blocking(respond);
        } else {
            respond();
        }
    });
}

fn send_rows(report: &QueueStatsReport, format: &[u8], reply: ReplyTo) {
    let led: Vec<u16> = report.led_shards.iter().map(|shard| shard.0).collect();
    let encoded = (
        rkyv::to_bytes::<rancor::Error>(&led),
        queue_rows::encode(format, &report.queues),
    );
    if let (Ok(head), Ok(bulk)) = encoded {
        reply.send(Frame {
            head: Bytes::copy_from_slice(&head),
            bulk: Bytes::copy_from_slice(&bulk),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_model::command::{DeclareQueue, NodeUp};
    use warren_model::{Command, CommandOutcome, Incarnation, SessionId};
    use warren_node_core::cluster::directory::assignment::RingAssignment;
    use warren_routing::ApplyOutput;

    fn up(node: u64) -> Command {
        let text = |what: &str| format!("{what}{node}");
        Command::NodeUp(NodeUp {
            node: NodeId(node),
            name: text("n"),
            address: text("a"),
            amqp: text("q"),
            http: text("h"),
            incarnation: Incarnation(1),
        })
    }

    fn declare(name: &str, node: u64) -> Command {
        let session = SessionId {
            node: NodeId(node),
            incarnation: Incarnation(1),
            number: 1,
        };
        Command::DeclareQueue(DeclareQueue {
            vhost: "/".into(),
            name: name.into(),
            durable: false,
            exclusive: false,
            auto_delete: false,
            server_named: false,
            arguments: vec![],
            session,
            location: QueueLocation::Node(NodeId(node), Incarnation(1)),
        })
    }

    #[test]
    fn only_queue_leaders_are_queried() {
        let mut table = Table::new();
        let commands = [
            Command::BootstrapCluster {
                cluster: 1,
                shards: 1,
            },
            Command::PutVhost { name: "/".into() },
            up(1),
            up(2),
            up(3),
            declare("a", 1),
            declare("b", 3),
            declare("c", 3),
        ];
        let outcomes = table.apply(1, &commands, &mut ApplyOutput::default());
        let ids: Vec<QueueId> = outcomes
            .iter()
            .filter_map(|o| {
                if let CommandOutcome::Queue { id, .. } = o {
                    Some(*id)
                } else {
                    None
                }
            })
            .collect();
        let [a, b, c] = ids[..] else {
            panic!("{outcomes:?}")
        };
        let assignment = RingAssignment::from_table(&table);
        let serving = |location| match location {
            QueueLocation::Node(node, incarnation) => assignment.node_if_alive(node, incarnation),
            QueueLocation::Shard(_) => None,
        };
        let gone = QueueId(u64::MAX);
        assert_eq!(
            requests_by_node(&table, serving, Some(&[a, b, c, gone])),
            BTreeMap::from([
                (NodeId(1), Some(vec![a.0])),
                (NodeId(3), Some(vec![b.0, c.0]))
            ])
        );
        assert_eq!(
            requests_by_node(&table, serving, Some(&[c])),
            BTreeMap::from([(NodeId(3), Some(vec![c.0]))])
        );
        assert!(requests_by_node(&table, serving, Some(&[])).is_empty());
        assert_eq!(
            requests_by_node(&table, serving, None),
            [1, 2, 3].map(|n| (NodeId(n), None)).into()
        );
        table.apply(
            2,
            &[Command::NodeDown {
                node: NodeId(3),
                incarnation: Incarnation(1),
            }],
            &mut ApplyOutput::default(),
        );
        assert_eq!(
            requests_by_node(&table, serving, None),
            [1, 2].map(|n| (NodeId(n), None)).into()
        );
    }
}
