//! Checks of nodes, peer links and quorums.

use super::finding::{Check, Finding, Findings};
use super::identity;
use super::shards::awaited_nodes;
use super::text::{count, list, quote};
use crate::api::cluster::availability::{Activity, Availability, Member};
use warren_node::{Node, NodeInfo, RollbackStatus, ShardHealth, ShardState};

pub(super) fn check(node: &Node, cluster: &Availability, findings: &mut Findings) {
    if let Some(finding) = identity::awaited_voters(node) {
        findings.add(finding);
    } else if !cluster.has_quorum {
        findings.add(quorum_lost(node.name(), cluster));
    } else if let Some(finding) = sole_voter_waiting(node) {
        findings.add(finding);
    }
    super::shards::check(node, cluster, findings);
    identity::check(node.name(), cluster, findings);
    if let Some(finding) = identity::remembered_rollback(node) {
        findings.add(finding);
    }
    for member in cluster.down() {
        // A refusal means that the process runs, so advice to start it would mislead.
        if !(findings.is_for_monitor && identity::is_refused(cluster, &member.name)) {
            findings.add(no_response(node.name(), cluster, member));
        }
    }
    for (member, report) in cluster.running() {
        check_serving(node, cluster, member, report, findings);
        if findings.is_for_monitor {
            check_links(cluster, member, report, findings);
            check_lag(cluster, member, findings);
            check_drain(cluster, member, findings);
        }
    }
}

fn quorum_lost(me: &str, cluster: &Availability) -> Finding {
    let voters = cluster.members.iter().filter(|m| m.is_voter).count();
    let down = cluster
        .down()
        .filter(|m| m.is_voter && !cluster.is_up(m.id));
    let down: Vec<&str> = down.map(|member| member.name.as_str()).collect();
    let (up, needed) = (voters - down.len(), voters / 2 + 1);
    let summary = format!(
        "{me} has lost quorum: it reaches {up} of {voters} voting nodes and needs {needed}, with no \
         response from {}. It cannot route messages or change definitions.",
        list(&down)
    );
    let remedy = format!(
        "Start {} with the existing data, or restore UDP connectivity on the cluster port; service \
         resumes by itself. If this is a network partition, connect clients to the majority side. \
         Do not delete any data directory. If the data is lost, see \"Disaster recovery\" \
         in the manual.",
        list(&down)
    );
    Finding::error(Check::QuorumLost, summary, remedy).on_node(me)
}

/// Reports a sole voter whose rollback check waits for its drained peers. The members come from the
/// Raft log, because the routing table of a node that has crashed may not list them yet.
fn sole_voter_waiting(node: &Node) -> Option<Finding> {
    let (me, members) = (node.name(), node.metadata().status().members);
    let peers = members.iter().filter(|member| member.node != node.id());
    let is_waiting = node.metadata().rollback_status() == RollbackStatus::Pending
        && peers.clone().all(|peer| !peer.voter && !peer.linked);
    let names: Vec<&str> = peers.map(|peer| peer.name.as_str()).collect();
    (is_waiting && !names.is_empty()).then(|| {
        let names = list(&names);
        let summary = format!(
            "{me} is the only voter, but waits for {names} to confirm that its data is current."
        );
        let remedy = format!(
            "If this persists, start {names} with the existing data. If that is gone, stop {me} and \
             run `warren force-new-cluster` on it."
        );
        Finding::error(Check::QuorumLost, summary, remedy).on_node(me)
    })
}

fn no_response(me: &str, cluster: &Availability, member: &Member) -> Finding {
    let name = &member.name;
    let (check, state) = match member.activity {
        Activity::Unknown => return node_down(me, cluster, member),
        Activity::Lagging => return node_lagging(name),
        Activity::Slow => (Check::NodeNotServing, "did not respond in time"),
        Activity::MarkedDown => (Check::NodeDown, "is marked down and has not rejoined"),
    };
    let summary = format!("{name} is running and connected to {me}, but {state}.");
    let remedy = format!(
        "Stop no other node. If this persists, read the log of {name}, and check whether its \
         network, disk or CPU is saturated."
    );
    Finding::error(check, summary, remedy).on_node(name)
}

fn node_lagging(name: &str) -> Finding {
    let summary = format!(
        "{name} is running, but lags behind the metadata log. It keeps its connections and queues, \
         and routes again when it has caught up."
    );
    let remedy = format!(
        "Do not restart {name}, which would delete its in-memory queues. Connect new clients to \
         another node. If this persists, check the network, disk and CPU of {name}."
    );
    Finding::error(Check::NodeNotServing, summary, remedy).on_node(name)
}

fn node_down(me: &str, cluster: &Availability, member: &Member) -> Finding {
    let name = &member.name;
    let mut without_quorum = cluster.shards_in(ShardState::NoQuorum);
    let involves = |shard: &ShardHealth| shard.replica(member.id).is_some();
    let awaits = |shard: &ShardHealth| awaited_nodes(shard).contains(&member.id);
    let if_lost = format!(
        "If it is lost for good, replace it with a node that has the same name and an empty data \
         directory, or remove it with `warrenctl cluster forget {}`.",
        quote(name)
    );
    let remedy = if !cluster.has_quorum {
        format!(
            "Start {name} with its data directory; it cannot be replaced without a quorum. If it \
             is running, read its log and check the network."
        )
    } else if without_quorum.any(|shard| involves(shard) || awaits(shard)) {
        format!(
            "Start {name} with its data directory, because shards have no quorum without it. If it \
             is running, read its log and check the network."
        )
    } else if member.is_absent && !cluster.shards.iter().any(involves) {
        format!(
            "The replicas of {name} have been restored on other nodes. Start it to give it its \
             share back. {if_lost}"
        )
    } else {
        format!(
            "Start {name}, and stop no other node until it is back. If it is running, read its log \
             and check the network. {if_lost}"
        )
    };
    let summary = format!("{name} is down, or unreachable from {me}.");
    Finding::error(Check::NodeDown, summary, remedy).on_node(name)
}

fn check_serving(
    node: &Node,
    cluster: &Availability,
    member: &Member,
    report: &NodeInfo,
    findings: &mut Findings,
) {
    let name = &member.name;
    if report.health.disk.hung_s.is_some() {
        // `partial_failures` reports it.
        return;
    }
    if let Some(failure) = report
        .storage_failure
        .as_ref()
        .or(report.replica_failure.as_ref())
    {
        let cause = findings.for_monitor(format!(": {failure}"));
        let remedy = match report.storage_failure {
            Some(_) => {
                "Check the node's disk. If it is full, enlarge it or delete files outside the data \
                 directory; the node then restarts by itself."
            }
            None => "Read the node's log for the cause, check its disk, then restart it.",
        };
        let summary = format!("Storage has failed on {name}{cause}.");
        findings.add(Finding::error(Check::StorageFailed, summary, remedy).on_node(name));
    } else if !report.is_serving && member.activity == Activity::Lagging {
        findings.add(node_lagging(name));
    } else if !report.is_serving && cluster.has_quorum {
        let reason = match member.id == node.id() {
            true => node.not_serving_reason(),
            false => {
                "it is starting, stopping, lagging, stalled or cut off from a leader".to_owned()
            }
        };
        let summary = format!("{name} is running but not serving clients: {reason}.");
        let remedy =
            format!("Connect clients to another node. If this persists, read the log of {name}.");
        findings.add(Finding::error(Check::NodeNotServing, summary, remedy).on_node(name));
    }
}

fn check_links(
    cluster: &Availability,
    member: &Member,
    report: &NodeInfo,
    findings: &mut Findings,
) {
    // Each pair of nodes is checked once, from the side with the lower name.
    let others = cluster.running().map(|(other, _)| other.name.as_str());
    let is_linked = |other: &str| report.links.iter().any(|link| link.peer == other);
    let missing = others.filter(|other| **other > *member.name && !is_linked(other));
    let missing: Vec<&str> = missing.collect();
    if !missing.is_empty() {
        let summary = format!("{} has no link to {}.", member.name, list(&missing));
        let remedy = "Allow UDP traffic in both directions between their cluster ports, and look \
             for a refused link in their logs.";
        findings.add(Finding::warning(Check::LinkMissing, summary, remedy).on_node(&member.name));
    }
}

fn check_lag(cluster: &Availability, member: &Member, findings: &mut Findings) {
    let reports = cluster.running().map(|(_, report)| report);
    let lags = reports.flat_map(|report| &report.replica_lags);
    let lags = lags.filter(|lag| lag.node == member.id.0 && lag.is_behind);
    let lags: Vec<u64> = lags.map(|lag| lag.entries).collect();
    let Some(&worst) = lags.iter().max() else {
        return;
    };
    let name = &member.name;
    let summary = format!(
        "{name} lags behind the leader in {}, by up to {worst} log entries.",
        count(lags.len() as u64, "shard")
    );
    let remedy = format!(
        "Stop no other node until `warrenctl ring show` shows no lag. If the lag does not shrink, \
         check the disk, CPU and network of {name}."
    );
    let finding = Finding::warning(Check::ReplicaLagging, summary, remedy);
    findings.add(finding.on_node(name).with_weight(worst));
}

fn check_drain(cluster: &Availability, member: &Member, findings: &mut Findings) {
    if !member.is_draining {
        return;
    }
    let name = &member.name;
    let replicas = cluster.reports.get(member.id).and_then(|r| r.replicas);
    let (summary, remedy) = match replicas {
        Some(0) => (
            format!("{name} is drained and holds no replicas."),
            format!(
                "After maintenance, run `warrenctl cluster revive {}`.",
                quote(name)
            ),
        ),
        Some(_) | None => (
            format!("{name} is being drained."),
            "Keep it running until `warrenctl ring plan` shows no pending moves.".to_owned(),
        ),
    };
    findings.add(Finding::warning(Check::NodeDrained, summary, remedy).on_node(name));
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use warren_model::NodeId;
    use warren_node::{NodeResponses, PeerTraffic, ReplicaLag};

    /// Builds a cluster of running nodes named `node1`, `node2` and so on.
    pub(in super::super) fn running(reports: Vec<NodeInfo>) -> Availability {
        let responses: Vec<_> = (1..).map(NodeId).zip(reports).collect();
        let members = responses.iter().map(|(id, _)| Member {
            id: *id,
            name: format!("node{}", id.0),
            is_voter: true,
            is_draining: false,
            is_absent: false,
            activity: Activity::Unknown,
        });
        Availability {
            members: members.collect(),
            reports: NodeResponses {
                responses,
                unresponsive: Vec::new(),
            },
            has_quorum: true,
            leader: None,
            shards: Vec::new(),
        }
    }

    fn summaries(findings: Findings) -> Vec<String> {
        let all = findings.into_sorted().into_iter();
        all.map(|finding| finding.report.summary).collect()
    }

    #[test]
    fn lag_is_reported_per_node_and_ignores_entries_in_flight() {
        let lag = |shard, node, entries, is_behind| ReplicaLag {
            shard,
            node,
            entries,
            is_behind,
        };
        let leader = NodeInfo {
            replica_lags: vec![
                lag(0, 2, 900, true),
                lag(1, 2, 70, true),
                lag(0, 3, 5, false),
            ],
            ..NodeInfo::default()
        };
        let cluster = running(vec![leader, NodeInfo::default(), NodeInfo::default()]);
        let mut findings = Findings::new(true);
        for member in &cluster.members {
            check_lag(&cluster, member, &mut findings);
        }
        assert_eq!(
            summaries(findings),
            ["node2 lags behind the leader in 2 shards, by up to 900 log entries."]
        );
    }

    #[test]
    fn only_a_node_without_signs_of_life_is_to_be_started() {
        for (activity, summary, is_up) in [
            (Activity::Unknown, "is down, or unreachable", false),
            (Activity::Lagging, "is running, but lags", true),
            (Activity::Slow, "but did not respond in time", true),
            (Activity::MarkedDown, "but is marked down", false),
        ] {
            let mut cluster = running(vec![NodeInfo::default(); 2]);
            cluster.reports.responses.pop();
            cluster.members[1].activity = activity;
            let report = no_response("node1", &cluster, &cluster.members[1]).report;
            assert!(report.summary.contains(summary), "{}", report.summary);
            assert_eq!(
                report.remedy.contains("Start"),
                activity == Activity::Unknown
            );
            assert_eq!(cluster.is_up(NodeId(2)), is_up);
        }
    }

    #[test]
    fn missing_link_is_reported_once() {
        let linked_to = |peers: &[&str]| {
            let links = peers.iter().map(|peer| PeerTraffic {
                peer: (*peer).to_owned(),
                ..PeerTraffic::default()
            });
            NodeInfo {
                links: links.collect(),
                ..NodeInfo::default()
            }
        };
        let cluster = running(vec![
            linked_to(&["node2", "node3"]),
            linked_to(&["node1"]),
            linked_to(&["node1"]),
        ]);
        let mut findings = Findings::new(true);
        for (member, report) in cluster.running() {
            check_links(&cluster, member, report, &mut findings);
        }
        assert_eq!(summaries(findings), ["node2 has no link to node3."]);
    }
}
