//! Determines which nodes are running, and which Raft groups have a quorum and a leader.
//!
//! The routing table and the leader directory record only what has been announced. Nothing is
//! announced when a leader dies, and a node without a quorum cannot mark its peers up or down. The
//! status routes and the doctor therefore read [`Availability`], which checks those records against
//! the nodes that respond right now.
//!
//! Invariants:
//! - A node is up exactly if it responded. This node always does.
//! - A leader is named only if it is up and its group has a quorum.

use crate::PEER_TIMEOUT;
use warren_model::{NodeId, ShardId};
use warren_node::{Node, NodeInfo, NodeResponses};

/// The state of the cluster as observed from this node.
pub(crate) struct Availability {
    /// The report of each node that is up.
    pub(crate) reports: NodeResponses<NodeInfo>,
    /// The members, sorted by name.
    pub(crate) members: Vec<Member>,
    /// Whether the metadata group has a quorum that this node is in contact with.
    pub(crate) has_quorum: bool,
    /// The metadata leader.
    pub(crate) leader: Option<NodeId>,
    /// The shards that are not retired, in ascending order.
    pub(crate) shards: Vec<ShardAvailability>,
}

/// A member of the cluster.
pub(crate) struct Member {
    pub(crate) id: NodeId,
    pub(crate) name: String,
    pub(crate) is_voter: bool,
    pub(crate) is_draining: bool,
}

/// The replicas and the leader of one shard.
pub(crate) struct ShardAvailability {
    pub(crate) id: ShardId,
    /// The nodes that the shard is placed on; empty until it is placed.
    pub(crate) replicas: Vec<NodeId>,
    pub(crate) leader: Option<NodeId>,
    /// The node that should lead, if it is up.
    pub(crate) preferred: Option<NodeId>,
    pub(crate) state: ShardState,
}

/// Whether a shard serves its queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShardState {
    /// The shard has a leader, and all its replicas are up.
    Running,
    /// The shard has a leader, but a replica is down.
    Degraded,
    /// A majority of the replicas is up, but none of them is known to lead.
    NoLeader,
    /// No majority of the replicas is up.
    NoQuorum,
}

impl ShardState {
    fn new(replicas: usize, replicas_up: usize, is_leader_up: bool) -> Self {
        if replicas > 0 && replicas_up * 2 <= replicas {
            Self::NoQuorum
        } else if !is_leader_up {
            Self::NoLeader
        } else if replicas_up < replicas {
            Self::Degraded
        } else {
            Self::Running
        }
    }

    /// Returns the name used in the HTTP API.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Degraded => "degraded",
            Self::NoLeader => "no-leader",
            Self::NoQuorum => "no-quorum",
        }
    }
}

impl Availability {
    /// Queries all nodes. Takes at most `PEER_TIMEOUT`, and needs no quorum.
    pub(crate) async fn observe(node: &Node) -> Self {
        Self::from_reports(node, node.admin().processes(PEER_TIMEOUT).await)
    }

    /// Combines the nodes' reports with the current routing table and leader directory.
    pub(crate) fn from_reports(node: &Node, reports: NodeResponses<NodeInfo>) -> Self {
        let is_up = |id: &NodeId| reports.has_responded(*id);
        let status = node.metadata().status();
        let voters = status.members.iter().filter(|member| member.voter);
        let voters: Vec<NodeId> = voters.map(|member| member.node).collect();
        let leader = status.leader.filter(is_up);
        // Another leader that renews this node's lease may reach voters that this node cannot.
        let has_quorum = voters.iter().filter(|id| is_up(id)).count() * 2 > voters.len()
            || status.has_lease && leader.is_some_and(|leader| leader != node.id());

        let table = node.metadata().table().read();
        let members = table.nodes().map(|record| Member {
            id: record.id,
            name: record.name.clone(),
            is_voter: voters.contains(&record.id),
            is_draining: table.is_draining(record.id),
        });
        let mut members: Vec<Member> = members.collect();
        members.sort_by(|a, b| a.name.cmp(&b.name));

        let directory = node.queue_leaders(&table);
        let announced = directory.shard_leaders().zip(directory.preferred());
        let shards = (0..).map(ShardId).zip(announced);
        let shards = shards.filter(|(id, _)| !table.is_retired(*id));
        let shards = shards.map(|(id, (leader, preferred))| {
            let replicas = table.placement(id).map(|placed| placed.replicas.clone());
            let replicas = replicas.unwrap_or_default();
            let leader = leader.filter(is_up);
            let replicas_up = replicas.iter().filter(|id| is_up(id)).count();
            let state = ShardState::new(replicas.len(), replicas_up, leader.is_some());
            ShardAvailability {
                id,
                replicas,
                leader: leader.filter(|_| state != ShardState::NoQuorum),
                preferred: preferred.filter(is_up),
                state,
            }
        });
        Self {
            shards: shards.collect(),
            members,
            has_quorum,
            leader: leader.filter(|_| has_quorum),
            reports,
        }
    }

    pub(crate) fn is_up(&self, id: NodeId) -> bool {
        self.reports.has_responded(id)
    }

    pub(crate) fn name(&self, id: NodeId) -> Option<&str> {
        let member = self.members.iter().find(|member| member.id == id);
        member.map(|member| member.name.as_str())
    }

    /// Returns the members that are up, each with its report.
    pub(crate) fn running(&self) -> impl Iterator<Item = (&Member, &NodeInfo)> {
        let members = self.members.iter();
        members.filter_map(|member| Some((member, self.reports.get(member.id)?)))
    }

    /// Returns the members that did not respond.
    pub(crate) fn down(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !self.is_up(member.id))
    }

    /// Returns the shards in the given state.
    pub(crate) fn shards_in(&self, state: ShardState) -> impl Iterator<Item = &ShardAvailability> {
        self.shards.iter().filter(move |shard| shard.state == state)
    }

    /// Returns the number of shards that a node leads.
    pub(crate) fn shards_led(&self, id: NodeId) -> usize {
        let leaders = self.shards.iter().map(|shard| shard.leader);
        leaders.filter(|leader| *leader == Some(id)).count()
    }
}

#[cfg(test)]
mod tests {
    use super::ShardState::{self, *};

    #[test]
    fn shard_needs_majority_whatever_its_recorded_leader() {
        assert_eq!(ShardState::new(3, 3, true), Running);
        assert_eq!(ShardState::new(3, 2, true), Degraded);
        assert_eq!(ShardState::new(3, 2, false), NoLeader);
        assert_eq!(ShardState::new(3, 1, true), NoQuorum);
        assert_eq!(ShardState::new(2, 1, true), NoQuorum);
        assert_eq!(ShardState::new(0, 0, false), NoLeader);
    }
}
