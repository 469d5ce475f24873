//! Decides whether a shard without a quorum is lost for good, which `ring retire` and
//! `ring recover` require. The module does no I/O.
//!
//! A node that is down may return with its data, so only the operator can declare it lost, by
//! forgetting or replacing it.

use super::shard::{ReplicaHealth, ReplicaState, ShardView};
use std::cmp::Reverse;
use warren_consensus::LogPosition;
use warren_model::NodeId;
use warren_node_core::cluster::quorum::has_majority;

/// The surviving replicas of a lost shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remains {
    /// The intact replicas with the ends of their logs, the most up-to-date first.
    pub survivors: Vec<(NodeId, LogPosition)>,
    /// Whether every quorum included a survivor, so that the first has every confirmed message.
    pub is_complete: bool,
}

/// Why a shard does not count as lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NotLost {
    /// This node leads the shard.
    HasLeader(NodeId),
    /// Enough replicas work to elect a leader.
    CanElect,
    /// These nodes may be running, but have not reported their replicas.
    Unreported(Vec<NodeId>),
    /// These members are down, and may hold replicas.
    Down(Vec<NodeId>),
    /// The shard's only replica is on the only member that is down.
    SoleReplicaDown(NodeId),
    /// The replicas on these nodes have stopped, and may work after a restart.
    Failed(Vec<NodeId>),
    /// These nodes do not vote after a rollback, but may have messages that all other replicas lack.
    RolledBack(Vec<NodeId>),
}

/// Assesses a shard whose responding replicas cannot elect a leader.
pub(super) fn assess(
    view: &ShardView<'_>,
    voter_sets: &[Vec<NodeId>],
    replicas: &[ReplicaHealth],
) -> Result<Remains, NotLost> {
    let evidence = view.evidence;
    let nodes = replicas.iter().map(|replica| replica.node);
    let involved = distinct(nodes.chain(view.record.announced));
    let in_state = |nodes: &[NodeId], state| -> Vec<NodeId> {
        let nodes = nodes.iter().copied();
        nodes
            .filter(|node| view.own_state(*node) == state)
            .collect()
    };
    // The survivors may have missed changes of the membership, so any running node may hold a
    // replica.
    let all = distinct(evidence.members.keys().chain(&involved).copied());
    let mut unreported = in_state(&all, ReplicaState::Unreachable);
    unreported.extend(in_state(&all, ReplicaState::Starting));
    refuse_if_any(unreported, NotLost::Unreported)?;
    refuse_if_any(in_state(&all, ReplicaState::Failed), NotLost::Failed)?;

    let mut survivors: Vec<_> = view.holders().map(|(node, _, end)| (node, end)).collect();
    survivors.sort_by_key(|(node, end)| (Reverse(*end), *node));
    // A rollback is relative to the node's own past, and the other replicas may be older still.
    let best = survivors.first().map(|(_, end)| *end);
    let may_be_ahead = |node: NodeId| match view.report_of(node) {
        Some(replica) => replica.log_end() > best,
        None => involved.contains(&node),
    };
    let ahead = evidence
        .responses()
        .filter(|(node, report)| report.is_rolled_back && may_be_ahead(*node));
    refuse_if_any(ahead.map(|(node, _)| node).collect(), NotLost::RolledBack)?;
    let has_all = |node: NodeId| {
        view.holders()
            .any(|(holder, report, _)| holder == node && report.is_complete)
    };
    // A replica that is being refilled may have stopped at an old membership. Unless the best
    // survivor is complete, the voters are unknown.
    let are_voters_known = survivors.first().is_some_and(|(node, _)| has_all(*node));
    // While the configuration is joint, the lost voters may have gone on to the new set alone.
    let could_commit_alone = |set| has_majority(std::slice::from_ref(set), |node| !has_all(node));
    let is_complete = are_voters_known && !voter_sets.iter().any(could_commit_alone);
    // Voters that could commit without the survivors could also add a replica on any node, and the
    // placement may have moved away from that node since.
    let possible_holders = if is_complete { &involved } else { &all };
    if let ([only], []) = (replicas, &survivors[..])
        && in_state(&all, ReplicaState::Down) == [only.node]
    {
        return Err(NotLost::SoleReplicaDown(only.node));
    }
    refuse_if_any(
        in_state(possible_holders, ReplicaState::Down),
        NotLost::Down,
    )?;
    Ok(Remains {
        is_complete,
        survivors,
    })
}

fn distinct(nodes: impl Iterator<Item = NodeId>) -> Vec<NodeId> {
    let mut nodes: Vec<NodeId> = nodes.collect();
    nodes.sort_unstable();
    nodes.dedup();
    nodes
}

fn refuse_if_any(nodes: Vec<NodeId>, reason: fn(Vec<NodeId>) -> NotLost) -> Result<(), NotLost> {
    match nodes.is_empty() {
        true => Ok(()),
        false => Err(reason(nodes)),
    }
}
