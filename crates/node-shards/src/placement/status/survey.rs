//! Collects the nodes' reports, and turns them into a [`ShardSurvey`].

use super::report::NodeReport;
use super::shard::{Evidence, ShardHealth, ShardRecord, ShardState};
use crate::placement::PlacementView;
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;
use warren_model::{NodeId, ShardId};
use warren_node_core::cluster::rpc::AdminRequest;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait before reporting a shard as leaderless. An election takes less.
const LEADER_WAIT: Duration = Duration::from_millis(700);
/// How long a replica may take to store what its leader has, and still count as current.
const PROGRESS_WAIT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The state of the shards, as observed from one node.
#[derive(Clone, Debug, Default)]
pub struct ShardSurvey {
    /// The shards that are not retired, in ascending order.
    pub shards: Vec<ShardHealth>,
    /// The nodes that responded and can route.
    pub(crate) routing: BTreeSet<NodeId>,
    /// The nodes that may stop at any moment.
    leaving: BTreeSet<NodeId>,
    /// Whether every node that is known to run is stopping, or waits for its turn to stop.
    pub(crate) are_all_stopping: bool,
    /// Whether every node that was asked responded.
    is_complete: bool,
}

impl ShardSurvey {
    /// Returns one shard, unless it is retired or does not exist.
    pub fn shard(&self, id: ShardId) -> Option<&ShardHealth> {
        let at = self.shards.binary_search_by_key(&id, |shard| shard.id);
        self.shards.get(at.ok()?)
    }

    /// Returns whether a node has responded, has caught up with the metadata group, and is not about
    /// to stop.
    pub fn is_dependable(&self, node: NodeId) -> bool {
        self.routing.contains(&node) && !self.leaving.contains(&node)
    }
}

impl PlacementView {
    /// Asks all reachable nodes about their replicas, and returns the state of every shard. Needs
    /// no quorum, and takes at most four seconds.
    pub async fn survey(&self) -> ShardSurvey {
        self.survey_of(None).await
    }

    /// Like [`Self::survey`], for one shard. Returns `None` if it is retired or does not exist.
    pub async fn survey_shard(&self, shard: ShardId) -> Option<ShardHealth> {
        self.survey_of(Some(shard)).await.shards.pop()
    }

    /// Like [`Self::survey`], but waits briefly for shards whose leadership is changing.
    pub async fn survey_after_elections(&self) -> ShardSurvey {
        let until = Instant::now() + LEADER_WAIT;
        loop {
            let survey = self.survey().await;
            let is_electing = survey
                .shards
                .iter()
                .any(|shard| shard.state == ShardState::NoLeader);
            // Do not retry for an unresponsive node, which has already used up its timeout.
            if !is_electing || !survey.is_complete || Instant::now() >= until {
                return survey;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Like [`Self::survey_after_elections`], but a replica is current only if it has, within a second,
    /// all that its leader had at the start. A leader tolerates a lag of some entries, and with large
    /// messages or a slow link those can take minutes to send.
    pub async fn survey_progress(&self) -> ShardSurvey {
        let mut survey = self.survey_after_elections().await;
        let until = Instant::now() + PROGRESS_WAIT;
        let mut targets = BTreeMap::new();
        loop {
            let mut is_any_behind = false;
            for shard in &mut survey.shards {
                if let Some(end) = shard.leader_log_end() {
                    let target = *targets.entry(shard.id).or_insert(end);
                    is_any_behind |= shard.require_log_end(target);
                }
            }
            if !is_any_behind || !survey.is_complete || Instant::now() >= until {
                return survey;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            survey = self.survey_after_elections().await;
        }
    }

    async fn survey_of(&self, only: Option<ShardId>) -> ShardSurvey {
        let (me, linked) = (self.cluster.id(), self.cluster.linked_peers());
        let members: BTreeSet<NodeId> = {
            let table = self.cluster.metadata().table().read();
            table.nodes().map(|node| node.id).collect()
        };
        let peers = linked.into_iter().filter(|node| members.contains(node));
        let asked: Vec<NodeId> = peers.chain([me]).collect();
        let mut reports = self.collect_reports(&asked, only).await;
        let is_complete = reports.len() == asked.len();
        if !is_complete {
            // A node may have failed a moment ago, when its peers still counted it.
            let responsive: Vec<NodeId> = reports.into_keys().collect();
            reports = self.collect_reports(&responsive, only).await;
        }
        let (records, evidence) = self.combine_with_table(reports, only);
        let routing = evidence
            .reports
            .iter()
            .filter(|(_, report)| report.may_route);
        ShardSurvey {
            shards: records
                .into_iter()
                .map(|record| ShardHealth::new(&record, &evidence))
                .map(|shard| {
                    shard.with_broken_links(|from, to| self.health.is_link_broken(from, to))
                })
                .collect(),
            routing: routing.map(|(node, _)| *node).collect(),
            leaving: evidence
                .reports
                .keys()
                .copied()
                .filter(|node| evidence.is_leaving(*node))
                .collect(),
            are_all_stopping: is_complete && evidence.are_all_stopping(),
            is_complete,
        }
    }

    fn combine_with_table(
        &self,
        reports: BTreeMap<NodeId, NodeReport>,
        only: Option<ShardId>,
    ) -> (Vec<ShardRecord>, Evidence) {
        let is_table_current = self.cluster.metadata().may_route();
        let table = self.cluster.metadata().table().read();
        let shards = table
            .active_shards()
            .filter(|shard| only.is_none_or(|only| only == *shard));
        let records = shards.map(|id| ShardRecord {
            id,
            placed: table
                .placement(id)
                .map_or_else(Vec::new, |placed| placed.replicas.clone()),
            announced: self.cluster.leaders().get(id).map(|leader| leader.node),
            recovery: table.recovery(id),
        });
        let evidence = Evidence {
            members: table.nodes().map(|node| (node.id, node.up)).collect(),
            is_table_current,
            reports,
        };
        (records.collect(), evidence)
    }

    async fn collect_reports(
        &self,
        nodes: &[NodeId],
        only: Option<ShardId>,
    ) -> BTreeMap<NodeId, NodeReport> {
        let until = Instant::now() + RESPONSE_TIMEOUT;
        let requests = nodes.iter().map(|&node| async move {
            Some((node, self.request_report(node, only, until).await?))
        });
        join_all(requests).await.into_iter().flatten().collect()
    }

    async fn request_report(
        &self,
        node: NodeId,
        only: Option<ShardId>,
        until: Instant,
    ) -> Option<NodeReport> {
        if node == self.cluster.id() {
            return Some(self.local_report(only));
        }
        let shard = only.map(|shard| shard.0);
        let request = AdminRequest::Replicas { shard };
        self.cluster.admin_request(node, &request, until).await
    }
}
