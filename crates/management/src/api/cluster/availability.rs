//! Determines which nodes are running, and which Raft groups have a quorum and a leader.
//!
//! The routing table and the leader directory record only what has been announced. Nothing is
//! announced when a leader dies, and a node without a quorum cannot mark its peers up or down. The
//! status routes and the doctor therefore read [`Availability`], which checks those records against
//! the nodes that respond right now. The shards come from the node's status model.
//!
//! Invariants:
//! - A node is up if it responded, or if it is known to run and is not marked down. This node always
//!   responds.
//! - A leader is named only if it is up and its group has a quorum.

use crate::limits::PEER_TIMEOUT;
use warren_model::NodeId;
use warren_node::{
    DiskAlarmScope, Node, NodeInfo, NodeResponses, ReplicaState, ShardHealth, ShardState,
    ShardSurvey,
};
use warren_routing::Table;

/// Returns the nodes that are up, which includes running nodes that are missing from `reports`.
pub(crate) fn nodes_up<T>(node: &Node, reports: &NodeResponses<T>) -> Vec<NodeId> {
    let heard = node.admin().running_without_report(reports);
    let has_lease = node.metadata().status().has_lease;
    let table = node.metadata().table().read();
    let is_up =
        |id| reports.has_responded(id) || Activity::of(id, &table, has_lease, &heard).is_up();
    let members = table.nodes().map(|record| record.id);
    members.filter(|id| is_up(*id)).collect()
}

/// The state of the cluster as observed from this node.
pub(crate) struct Availability {
    /// The report of each node that responded.
    pub(crate) reports: NodeResponses<NodeInfo>,
    /// The members, sorted by name.
    pub(crate) members: Vec<Member>,
    /// Whether the metadata group has a quorum that this node is in contact with.
    pub(crate) has_quorum: bool,
    /// The metadata leader.
    pub(crate) leader: Option<NodeId>,
    /// The shards that are not retired, in ascending order.
    pub(crate) shards: Vec<ShardHealth>,
}

/// A member of the cluster.
pub(crate) struct Member {
    pub(crate) id: NodeId,
    pub(crate) name: String,
    pub(crate) is_voter: bool,
    pub(crate) is_draining: bool,
    /// Whether the node has been down for so long that its replicas move to other nodes.
    pub(crate) is_absent: bool,
    pub(crate) activity: Activity,
}

/// What is known about a member apart from its report.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Activity {
    Unknown,
    /// It is in contact with the metadata leader, but lags behind the log.
    Lagging,
    /// It sends packets, but has not responded in time.
    Slow,
    /// It sends packets, but is marked down.
    MarkedDown,
}

impl Activity {
    fn of(id: NodeId, table: &Table, has_lease: bool, heard: &[NodeId]) -> Self {
        match table.node(id).filter(|_| heard.contains(&id)) {
            // Without a lease, the mark may be stale.
            _ if has_lease && table.is_lagging(id) => Self::Lagging,
            Some(record) if record.up => Self::Slow,
            Some(_) => Self::MarkedDown,
            None => Self::Unknown,
        }
    }

    fn is_up(self) -> bool {
        matches!(self, Self::Lagging | Self::Slow)
    }
}

impl Availability {
    /// Queries all nodes. Needs no quorum.
    pub(crate) async fn observe(node: &Node) -> Self {
        Self::observe_with(node, node.placement().survey()).await
    }

    /// Like [`Self::observe`], but waits briefly for shards whose leadership is changing.
    pub(crate) async fn observe_after_elections(node: &Node) -> Self {
        Self::observe_with(node, node.placement().survey_after_elections()).await
    }

    async fn observe_with(node: &Node, survey: impl Future<Output = ShardSurvey>) -> Self {
        // Run both concurrently, because each may wait for an unresponsive node.
        let (reports, survey) = tokio::join!(node.admin().processes(PEER_TIMEOUT), survey);
        let heard = node.admin().running_without_report(&reports);
        Self::combine(node, reports, survey, &heard)
    }

    /// Combines the nodes' reports with a survey from the same time.
    pub(crate) fn new(node: &Node, reports: NodeResponses<NodeInfo>, survey: ShardSurvey) -> Self {
        Self::combine(node, reports, survey, &[])
    }

    /// `heard` lists the nodes that send packets but no report.
    fn combine(
        node: &Node,
        reports: NodeResponses<NodeInfo>,
        survey: ShardSurvey,
        heard: &[NodeId],
    ) -> Self {
        let status = node.metadata().status();
        let table = node.metadata().table().read();
        let activity = |id| Activity::of(id, &table, status.has_lease, heard);
        let is_up = |id: &NodeId| reports.has_responded(*id) || activity(*id).is_up();
        let voters = status.members.iter().filter(|member| member.voter);
        let voters: Vec<NodeId> = voters.map(|member| member.node).collect();
        let leader = status.leader.filter(is_up);
        // Another leader that renews this node's lease may reach voters that this node cannot.
        let has_quorum = voters.iter().filter(|id| is_up(id)).count() * 2 > voters.len()
            || status.has_lease && leader.is_some_and(|leader| leader != node.id());

        let members = table.nodes().map(|record| Member {
            id: record.id,
            name: record.name.clone(),
            is_voter: voters.contains(&record.id),
            is_draining: table.is_draining(record.id),
            is_absent: table.is_absent(record.id),
            activity: activity(record.id),
        });
        let mut members: Vec<Member> = members.collect();
        members.sort_by(|a, b| a.name.cmp(&b.name));

        Self {
            shards: survey.shards,
            members,
            has_quorum,
            leader: leader.filter(|_| has_quorum),
            reports,
        }
    }

    /// Returns whether a shard's quorum needs a replica that has no room to catch up. No leader then commits
    /// anything.
    pub(crate) fn waits_for_room(&self, shard: &ShardHealth) -> bool {
        let lacks_room = |node: NodeId| {
            let report = self.reports.get(node);
            // Without a leader, no replica is known to be behind.
            (shard.leader.is_none() || shard.replica(node) == Some(ReplicaState::CatchingUp))
                && report.is_some_and(|report| report.shards_without_room.contains(&shard.id.0))
        };
        let stores =
            |node| shard.replica(node).is_some_and(ReplicaState::is_working) && !lacks_room(node);
        shard.voter_sets.iter().flatten().copied().any(lacks_room) && !shard.has_majority(stores)
    }

    /// Returns whether a node leads no shards because its disk is full.
    pub(crate) fn is_passive(&self, id: NodeId) -> bool {
        self.reports.get(id).is_some_and(|report| {
            report.low_on_disk && report.disk_alarm_scope != DiskAlarmScope::AllShards
        })
    }

    pub(crate) fn is_up(&self, id: NodeId) -> bool {
        self.reports.has_responded(id)
            || self
                .members
                .iter()
                .any(|member| member.id == id && member.activity.is_up())
    }

    pub(crate) fn name(&self, id: NodeId) -> Option<&str> {
        let member = self.members.iter().find(|member| member.id == id);
        member.map(|member| member.name.as_str())
    }

    /// Returns a node's name, or its id if it has been forgotten.
    pub(crate) fn name_or_id(&self, id: NodeId) -> String {
        self.name(id).map_or_else(|| id.to_string(), str::to_owned)
    }

    /// Returns the members that responded, each with its report.
    pub(crate) fn running(&self) -> impl Iterator<Item = (&Member, &NodeInfo)> {
        let members = self.members.iter();
        members.filter_map(|member| Some((member, self.reports.get(member.id)?)))
    }

    /// Returns the members that did not respond.
    pub(crate) fn down(&self) -> impl Iterator<Item = &Member> {
        self.members
            .iter()
            .filter(|member| !self.reports.has_responded(member.id))
    }

    /// Returns the shards in the given state.
    pub(crate) fn shards_in(&self, state: ShardState) -> impl Iterator<Item = &ShardHealth> {
        self.shards.iter().filter(move |shard| shard.state == state)
    }

    /// Returns the number of shards that a node leads.
    pub(crate) fn shards_led(&self, id: NodeId) -> usize {
        let leaders = self.shards.iter().map(|shard| shard.leader);
        leaders.filter(|leader| *leader == Some(id)).count()
    }
}
