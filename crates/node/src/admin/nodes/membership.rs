//! The operations that take a node out of service, with their guards: drain, revive and forget. The
//! HTTP API and the simulator both call them.
//!
//! A drained node stays up and keeps its client connections, but receives no new placements. Its
//! shard replicas, leaderships and vote move to the other nodes as fast as those can take them.
//!
//! A node can be forgotten only while it is down, because a running node would rejoin immediately.

use crate::admin::Admin;
use std::time::Duration;
use tokio::time::Instant;
use warren_consensus::ProposeError;
use warren_model::{Command, CommandOutcome, NodeId, Refusal};
use warren_node_core::audit::Actor;
use warren_node_core::proposals::Proposer;
use warren_routing::Table;

/// The pause before the nodes are queried again.
const RETRY_DELAY: Duration = Duration::from_millis(50);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for a command to commit, or for a failed node to be marked down.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a forgotten node to leave the metadata group. Shorter than the timeout of
/// an HTTP request.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(12);

/// The reason why a node was not drained, revived or forgotten.
#[derive(Clone, Debug, thiserror::Error)]
pub enum MembershipError {
    /// The cluster has no member with this name.
    #[error("no node '{name}' in the cluster")]
    UnknownNode {
        /// The requested name.
        name: String,
    },
    /// The drain would leave durable queues with one replica, and was not forced.
    #[error(
        "cannot drain node '{name}': durable queues would have one replica instead of {before}, on {}, and would be lost if that node's disk failed; add or revive another node first, or, if '{name}' is leaving the cluster, force the drain (force=true)",
        remaining.join(", ")
    )]
    SingleReplica {
        /// The node to drain.
        name: String,
        /// The current number of replicas.
        before: usize,
        /// The nodes that would still accept replicas.
        remaining: Vec<String>,
    },
    /// The node to forget is running.
    #[error(
        "node '{name}' is up and would rejoin immediately; drain it, wait for the drain to finish, and stop its process first"
    )]
    NodeIsUp {
        /// The node to forget.
        name: String,
    },
    /// Shards need the node to forget, and the removal was not forced.
    #[error(
        "{shards} shards have no quorum without node '{name}', and their messages would be lost; restart this node or other nodes that are down first, or force the removal (force=true)"
    )]
    ShardsWithoutQuorum {
        /// The node to forget.
        name: String,
        /// The number of those shards.
        shards: usize,
    },
    /// The routing table refused the change.
    #[error("{}", .0.text)]
    Refused(Refusal),
    /// The change was not acknowledged.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The routing table has forgotten the node, but the metadata group has not removed it yet.
    #[error(
        "node '{name}' is forgotten but still counts towards the quorum, because the membership change is not committed yet; keep the other nodes running and keep its data until it is no longer a member"
    )]
    StillMember {
        /// The forgotten node.
        name: String,
    },
}

impl From<Refusal> for MembershipError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

/// The replica counts of durable queues that do not request a specific count, before and after a
/// drain.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicaCounts {
    /// The count before the drain.
    pub before: usize,
    /// The count once the node is drained.
    pub after: usize,
    /// The count if no node were drained.
    pub at_most: usize,
}

/// A node that has been removed from the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Forgotten {
    /// The id that the node had.
    pub node: NodeId,
    /// The number of shards that have no quorum without it. Zero unless the removal was forced.
    pub shards_without_quorum: usize,
}

impl Admin {
    /// Starts moving all replicas and leaderships off a node. [`Self::is_drained`] reports the end.
    ///
    /// # Errors
    /// Without `force`, refuses if durable queues would be left with a single replica. Always
    /// refuses if no other node accepts replicas, or one that does is down.
    pub async fn drain_node(
        &self,
        actor: &Actor,
        name: &str,
        force: bool,
    ) -> Result<ReplicaCounts, MembershipError> {
        self.wait_for_failure_detection(|_| true).await;
        let node = self.member_id(name)?;
        let counts = {
            let table = self.cluster.metadata().table().read();
            let counts = ReplicaCounts::for_drain(&table, node);
            if counts.loses_redundancy() && !force {
                return Err(MembershipError::SingleReplica {
                    name: name.to_owned(),
                    before: counts.before,
                    remaining: takeover_nodes(&table, node),
                });
            }
            counts
        };
        let draining = true;
        self.commit_change::<MembershipError>(actor, Command::DrainNode { node, draining })
            .await?;
        Ok(counts)
    }

    /// Makes a drained node eligible for replicas, leaderships and a vote again.
    ///
    /// # Errors
    /// Fails if the node is unknown or the change does not commit.
    pub async fn revive_node(&self, actor: &Actor, name: &str) -> Result<(), MembershipError> {
        let (node, draining) = (self.member_id(name)?, false);
        self.commit_change(actor, Command::DrainNode { node, draining })
            .await
    }

    /// Permanently removes a node that is down, and waits until it has left the metadata group.
    ///
    /// # Errors
    /// Refuses a node that is up and, without `force`, one that a shard needs for its quorum.
    pub async fn forget_node(
        &self,
        actor: &Actor,
        name: &str,
        force: bool,
    ) -> Result<Forgotten, MembershipError> {
        let deadline = Instant::now() + REMOVAL_TIMEOUT;
        self.wait_for_failure_detection(|_| true).await;
        let (node, name) = (self.member_id(name)?, name.to_owned());
        let metadata = self.cluster.metadata();
        if metadata.table().read().node(node).is_some_and(|n| n.up) {
            return Err(MembershipError::NodeIsUp { name });
        }
        let survey = self.placement.survey_after_elections().await;
        let shards = survey
            .shards
            .iter()
            .filter(|shard| shard.may_need(node))
            .count();
        if shards > 0 && !force {
            return Err(MembershipError::ShardsWithoutQuorum { name, shards });
        }
        self.commit_change::<MembershipError>(actor, Command::NodeForgotten { node })
            .await?;
        let mut version = metadata.table().version();
        while metadata.status().members.iter().any(|m| m.node == node) {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(MembershipError::StillMember { name });
            }
            // A change of the membership is a log entry too.
            metadata.wait_applied(version + 1, left).await;
            version = metadata.table().version();
        }
        Ok(Forgotten {
            node,
            shards_without_quorum: shards,
        })
    }

    /// Returns whether the drain of a running node has finished, so that it can be stopped.
    pub async fn is_drained(&self, name: &str) -> bool {
        let Ok(node) = self.member_id(name) else {
            return false;
        };
        let reports = self.processes(RESPONSE_TIMEOUT).await;
        let replicas = reports.get(node).and_then(|report| report.replicas);
        self.has_drained(&self.cluster.metadata().table().read(), node, replicas)
    }

    /// Like [`Self::is_drained`], for a `table` that the caller has locked and the number of
    /// `replicas` that the node has reported.
    pub fn has_drained(&self, table: &Table, node: NodeId, replicas: Option<u64>) -> bool {
        if !table.is_draining(node) || replicas != Some(0) {
            return false;
        }
        let leaders = self.cluster.queue_leaders(table);
        let leads = leaders.shard_leaders().any(|leader| leader == Some(node));
        !leads && table.placed_on(node).next().is_none() && !self.needs_vote_of(table, node)
    }

    /// Returns whether the metadata group could lose its quorum if the drained `node` stopped,
    /// together with any other drained nodes.
    fn needs_vote_of(&self, table: &Table, node: NodeId) -> bool {
        let stays = |id: &&NodeId| table.node(**id).is_some() && !table.is_draining(**id);
        let voters = self.cluster.metadata().settled_voters();
        voters.is_none_or(|voters| {
            voters.contains(&node) && voters.iter().filter(stays).count() * 2 <= voters.len()
        })
    }

    /// Waits until every node selected by `filter` either responds or is marked down. Returns false
    /// on timeout, when one of them is still listed as up but is unresponsive.
    pub async fn wait_for_failure_detection(&self, filter: impl Fn(NodeId) -> bool) -> bool {
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        while Instant::now() < deadline {
            let reports = self.processes(RESPONSE_TIMEOUT).await;
            let is_settled = {
                let table = self.cluster.metadata().table().read();
                let mut selected = table.nodes().filter(|member| filter(member.id));
                selected.all(|member| !member.up || reports.has_responded(member.id))
            };
            if is_settled {
                return true;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        false
    }

    fn member_id(&self, name: &str) -> Result<NodeId, MembershipError> {
        let table = self.cluster.metadata().table().read();
        let found = table.nodes().find(|member| member.name == name);
        found
            .map(|member| member.id)
            .ok_or_else(|| MembershipError::UnknownNode {
                name: name.to_owned(),
            })
    }

    /// Commits an operator's change, and turns a refusal into an error.
    pub(crate) async fn commit_change<E: From<ProposeError> + From<Refusal>>(
        &self,
        actor: &Actor,
        command: Command,
    ) -> Result<(), E> {
        let proposer = Proposer {
            cluster: self.cluster.clone(),
            counters: self.counters.clone(),
        };
        let proposed = proposer.propose_for(&|| actor.clone(), command, CHANGE_TIMEOUT);
        match proposed.await?.outcome {
            CommandOutcome::Refused(refusal) => Err(refusal.into()),
            CommandOutcome::Done | CommandOutcome::Queue { .. } | CommandOutcome::Retry => Ok(()),
        }
    }
}

impl ReplicaCounts {
    /// Returns the counts for a drain of node `id`.
    pub fn for_drain(table: &Table, id: NodeId) -> Self {
        let undrained = || table.nodes().filter(|node| !table.is_draining(node.id));
        let capped = |nodes: usize| nodes.min(table.default_replicas().into());
        Self {
            before: capped(undrained().count()),
            after: capped(undrained().filter(|node| node.id != id).count()),
            at_most: capped(table.nodes().count()),
        }
    }

    /// Returns whether the drain leaves a single replica where there were more, so that one disk
    /// failure would lose messages. The routing table refuses to drain the last node.
    pub fn loses_redundancy(self) -> bool {
        self.before > 1 && self.after == 1
    }
}

/// Returns the sorted names of the other nodes that can take over the replicas of node `id`.
pub fn takeover_nodes(table: &Table, id: NodeId) -> Vec<String> {
    let others = table
        .nodes()
        .filter(|member| member.id != id && !table.is_draining(member.id));
    let mut names: Vec<String> = others.map(|member| member.name.clone()).collect();
    names.sort_unstable();
    names
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_model::Incarnation;
    use warren_model::command::NodeUp;
    use warren_routing::ApplyOutput;

    /// Builds the routing table of a cluster with `nodes` nodes.
    fn table_with(nodes: u64) -> Table {
        let up = |node| {
            Command::NodeUp(NodeUp {
                node: NodeId(node),
                name: node.to_string(),
                address: String::new(),
                amqp: String::new(),
                http: String::new(),
                incarnation: Incarnation(1),
            })
        };
        let mut commands = vec![Command::BootstrapCluster {
            cluster: 1,
            shards: 1,
        }];
        commands.extend((1..=nodes).map(up));
        let mut table = Table::new();
        table.apply(1, &commands, &mut ApplyOutput::default());
        table
    }

    #[test]
    fn drain_to_single_replica_loses_redundancy() {
        let drained = |nodes: u64, drained: &[u64]| {
            let mut table = table_with(nodes);
            let drain = |node: &u64| Command::DrainNode {
                node: NodeId(*node),
                draining: true,
            };
            let commands: Vec<Command> = drained.iter().map(drain).collect();
            table.apply(2, &commands, &mut ApplyOutput::default());
            let replica_counts = ReplicaCounts::for_drain(&table, NodeId(1));
            let counts = (
                replica_counts.before,
                replica_counts.after,
                replica_counts.at_most,
            );
            (counts, replica_counts.loses_redundancy())
        };
        assert_eq!(drained(5, &[]), ((3, 3, 3), false));
        assert_eq!(drained(3, &[]), ((3, 2, 3), false));
        assert_eq!(drained(3, &[2]), ((2, 1, 3), true));
        assert_eq!(drained(2, &[]), ((2, 1, 2), true));
        assert_eq!(
            drained(2, &[1]),
            ((1, 1, 2), false),
            "the node is already drained"
        );
        assert_eq!(
            drained(2, &[2]),
            ((1, 0, 2), false),
            "draining the last node is refused elsewhere"
        );
    }
}
