//! Checks of the shards' quorums and replicas.
//!
//! A remedy names `ring recover` or `ring retire` only for a shard that those commands accept as
//! lost.

use super::finding::{Check, Finding, Findings};
use super::identity::{COMBINE_ALL_DATA, COMBINE_FORKED_DATA, has_fork, is_majority_rolled_back};
use super::text::{count, list};
use crate::api::cluster::availability::Availability;
use std::collections::BTreeSet;
use warren_model::NodeId;
use warren_node::{Node, NotLost, Remains, ReplicaState, ShardHealth, ShardState};

pub(super) fn check(node: &Node, cluster: &Availability, findings: &mut Findings) {
    for shard in &cluster.shards {
        if let Ok(remains) = &shard.loss {
            let queues = node.metadata().table().read().queues_in(shard.id);
            findings.add(shard_lost(cluster, shard, remains, queues.into()));
        }
    }
    check_quorums(cluster, findings);
    check_leaders(node.name(), cluster, findings);
    check_replicas(cluster, findings);
    check_node_count(node, cluster, findings);
}

fn shard_lost(
    cluster: &Availability,
    shard: &ShardHealth,
    remains: &Remains,
    queues: u64,
) -> Finding {
    let (number, affected) = (shard.id.0, count(queues, "queue"));
    let (rest, mut remedy) = match remains.survivors.first() {
        Some((survivor, _)) => (
            format!(
                "The most up-to-date intact one is on {}.",
                cluster.name_or_id(*survivor)
            ),
            format!(
                "If a former node still has its data, start it. Otherwise run `warrenctl ring \
                 recover {number}`, which keeps the queues and first shows what may be lost."
            ),
        ),
        None => (
            "None remains.".to_owned(),
            format!(
                "If a former node still has its data, start it. Otherwise export the definitions, \
                 and replace the shard with `warrenctl ring retire {number}`, which deletes its queues."
            ),
        ),
    };
    let damaged = shard
        .replicas
        .iter()
        .filter(|replica| replica.state == ReplicaState::Damaged);
    let damaged = names(cluster, damaged.map(|replica| replica.node));
    if is_majority_rolled_back(cluster) {
        // Both commands need a quorum of the metadata group.
        remedy = COMBINE_ALL_DATA.to_owned();
    } else if !damaged.is_empty() {
        remedy += &format!(
            " The damaged data of {damaged} may have other messages, so save it first with `warren export`."
        );
    }
    let summary = format!(
        "Shard {number}, with {affected}, is unavailable: it has lost a majority of its replicas \
         for good. {rest}"
    );
    Finding::error(Check::ShardLost, summary, remedy).with_weight(queues)
}

fn check_quorums(cluster: &Availability, findings: &mut Findings) {
    let shards = cluster.shards_in(ShardState::NoQuorum);
    let shards: Vec<&ShardHealth> = shards.filter(|shard| shard.loss.is_err()).collect();
    if shards.is_empty() {
        return;
    }
    let absent = names(cluster, shards.iter().copied().flat_map(awaited_nodes));
    let is_rolled_back = |shard: &&ShardHealth| matches!(shard.loss, Err(NotLost::RolledBack(_)));
    let (cause, remedy) = if absent.is_empty() && shards.iter().any(is_rolled_back) {
        let cause = "their newest replicas may be on nodes whose data was rolled back";
        (cause.to_owned(), COMBINE_ALL_DATA.to_owned())
    } else if absent.is_empty() {
        (
            "too few of their replicas work".to_owned(),
            "`warrenctl ring show` lists the shards and the states of their replicas. Check the \
             disks of nodes with stalled replicas, and wait for nodes that are starting."
                .to_owned(),
        )
    } else {
        (
            format!("without {absent}, too few of their replicas are up"),
            format!(
                "Start {absent} with the existing data, which keeps all confirmed messages. \
                 `warrenctl ring show` lists the shards. If the data is lost, see \"Disaster \
                 recovery\" in the manual."
            ),
        )
    };
    findings.add(unavailable(cluster, shards.len(), &cause, remedy));
}

/// Returns the nodes whose return may give a shard its quorum back. They include nodes that may hold
/// a replica which the survivors do not know of.
pub(super) fn awaited_nodes(shard: &ShardHealth) -> Vec<NodeId> {
    let absent = shard.replicas.iter().filter(|replica| {
        matches!(
            replica.state,
            ReplicaState::Down | ReplicaState::Unreachable | ReplicaState::Failed
        )
    });
    let mut nodes: Vec<NodeId> = absent.map(|replica| replica.node).collect();
    if let (true, Err(NotLost::Down(down))) = (nodes.is_empty(), &shard.loss) {
        nodes.clone_from(down);
    }
    nodes
}

fn check_leaders(me: &str, cluster: &Availability, findings: &mut Findings) {
    let leaderless = cluster.shards_in(ShardState::NoLeader);
    let (without_room, electing): (Vec<_>, Vec<_>) =
        leaderless.partition(|shard| cluster.waits_for_room(shard));
    if let shards @ 1.. = without_room.len() {
        let cause = "their quorum needs a replica that has no disk space to catch up";
        let remedy = "Free disk space on the nodes that log `no disk space to catch up`, or start \
             the nodes that are down.";
        findings.add(unavailable(cluster, shards, cause, remedy.to_owned()));
    }
    if let shards @ 1.. = electing.len() {
        let cause = "enough replicas are up, but they have not elected a leader";
        let remedy = "An election takes about a second. If this persists, find the shards with \
             `warrenctl ring show` and read the logs of their nodes.";
        findings.add(unavailable(cluster, shards, cause, remedy.to_owned()));
    }
    if let shards @ 1.. = cluster.shards_in(ShardState::Unreachable).count() {
        let leaders = cluster
            .shards_in(ShardState::Unreachable)
            .filter_map(|shard| {
                let Err(NotLost::HasLeader(leader)) = shard.loss else {
                    return None;
                };
                Some(leader)
            });
        let leaders = names(cluster, leaders);
        let cause = format!("their leaders are running on {leaders}, which {me} cannot reach");
        let remedy = format!(
            "Restore UDP connectivity between {me} and {leaders}, or connect clients to another node."
        );
        findings.add(unavailable(cluster, shards, &cause, remedy));
    }
}

fn unavailable(cluster: &Availability, shards: usize, cause: &str, remedy: String) -> Finding {
    let all = count(cluster.shards.len() as u64, "shard");
    let summary = format!("The durable queues in {shards} of {all} are unavailable: {cause}.");
    let remedy = if has_fork(cluster) {
        COMBINE_FORKED_DATA.to_owned()
    } else {
        remedy
    };
    Finding::error(Check::ShardsUnavailable, summary, remedy)
}

/// Reports available shards that have fewer working voters than their placement has nodes.
fn check_replicas(cluster: &Availability, findings: &mut Findings) {
    let shards = cluster.shards_in(ShardState::Degraded);
    let short = shards.filter(|shard| shard.working_voters() < shard.placed.len());
    let short: Vec<&ShardHealth> = short.collect();
    let Some(worst) = short.iter().min_by_key(|shard| shard.working_voters()) else {
        return;
    };
    let missing = short.iter().flat_map(|shard| {
        let placed = shard
            .replicas
            .iter()
            .filter(move |replica| shard.placed.contains(&replica.node));
        placed.filter(|replica| !replica.is_voter || !replica.state.is_working())
    });
    let nodes = names(cluster, missing.map(|replica| replica.node));
    let summary = format!(
        "Replicas are missing in {} of {}, on {nodes}. Shard {} has only {} of {}.",
        short.len(),
        count(cluster.shards.len() as u64, "shard"),
        worst.id.0,
        worst.working_voters(),
        count(worst.placed.len() as u64, "replica"),
    );
    let remedy = format!(
        "Stop no other node until `warrenctl cluster await-ready` succeeds. If `warrenctl ring \
         show` shows no progress, check the process, the disk and the log of {nodes}."
    );
    findings.add(Finding::warning(Check::ReplicasMissing, summary, remedy));
}

/// Reports a cluster with too few members for the default number of replicas. A node that has
/// always been alone is not meant to be redundant.
fn check_node_count(node: &Node, cluster: &Availability, findings: &mut Findings) {
    let table = node.metadata().table().read();
    let (members, wanted) = (cluster.members.len(), usize::from(table.default_replicas()));
    let was_replicated = |shard: &ShardHealth| {
        table
            .placement(shard.id)
            .is_some_and(|placed| placed.bootstrap_members.len() > 1)
    };
    if members >= wanted || (members <= 1 && !cluster.shards.iter().any(was_replicated)) {
        return;
    }
    let summary = format!(
        "Durable queues have {members} of {wanted} replicas, because the cluster has only {}.",
        count(members as u64, "node")
    );
    let remedy = format!(
        "Add a node with `warrenctl cluster prepare-join NAME --address HOST:PORT`, or lower the \
         count with `warrenctl ring set replicas {}`.",
        if members >= 3 { 3 } else { 1 }
    );
    findings.add(Finding::warning(Check::ReplicasMissing, summary, remedy));
}

/// Lists nodes by name, each once.
fn names(cluster: &Availability, nodes: impl Iterator<Item = NodeId>) -> String {
    let nodes: BTreeSet<NodeId> = nodes.collect();
    let mut names: Vec<String> = nodes.into_iter().map(|id| cluster.name_or_id(id)).collect();
    names.sort_unstable();
    list(&names.iter().map(String::as_str).collect::<Vec<_>>())
}
