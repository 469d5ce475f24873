//! Checks for corrupt and quarantined data, and for states that differ between nodes.

use super::finding::{Check, Finding, Findings};
use super::text::list;
use crate::api::cluster::availability::Availability;
use warren_node::DifferingState;

const RESYNC: &str = "It quarantines its data and resyncs by itself, once all other nodes are up \
     and every queue has a quorum without it. If this persists, its log names the obstacle.";
const NO_PEER: &str = "It has no peer to recover from, so keep a copy of its data directory.";

pub(super) fn check(cluster: &Availability, findings: &mut Findings) {
    let is_alone = cluster.members.len() == 1;
    for (member, report) in cluster.running() {
        let (name, report) = (&member.name, &report.integrity);
        for state in &report.differences {
            findings.add(differing_state(cluster, name, state));
        }
        if report.damaged_log_entries > 0 {
            let summary = format!("The Raft logs on {name} have damaged entries.");
            let remedy = match is_alone {
                true => format!(
                    "Check the disk of {name}. {NO_PEER} See \"A Raft log is damaged\" in the manual."
                ),
                false => format!(
                    "Check the disk of {name}, and start all nodes that are down: {name} fetches \
                     the entries from them. Keep its data directory."
                ),
            };
            findings.add(Finding::error(Check::LogDamaged, summary, remedy).on_node(name));
        }
        let is_outvoted = report.differences.iter().any(|state| state.is_outvoted);
        if let Some(corruption) = report.corruption.as_ref().filter(|_| !is_outvoted) {
            let cause = findings.for_monitor(format!(" ({corruption})"));
            let summary = format!("Stored data on {name} is corrupt{cause}.");
            let outlook = if is_alone { NO_PEER } else { RESYNC };
            let remedy = format!("Check the disk of {name}. {outlook}");
            findings.add(Finding::error(Check::DataCorrupt, summary, remedy).on_node(name));
        }
        if report.has_quarantined_data {
            let summary = format!(
                "{name} has quarantined its earlier data, and cannot recover by itself a second time."
            );
            let remedy = format!(
                "Read `damaged/reason.txt` in the data directory of {name}, and check the disk if \
                 the data was corrupt. If a shard was recovered without this node or another node \
                 was rolled back, the data may hold the only copy of some messages: save them with \
                 `warren export DIR --data-dir DATA_DIR/damaged`. Remove `damaged` only after that, \
                 and once every queue is available and has all its replicas."
            );
            findings.add(Finding::warning(Check::DataQuarantined, summary, remedy).on_node(name));
        }
    }
}

fn differing_state(cluster: &Availability, name: &str, state: &DifferingState) -> Finding {
    let peers = cluster.members.iter();
    let peers = peers.filter(|member| state.peers.contains(&member.id.0));
    let peers = list(&peers.map(|peer| peer.name.as_str()).collect::<Vec<_>>());
    let (check, subject, inspect) = match state.shard {
        None => (
            Check::RoutingTableDiffers,
            "routing table".to_owned(),
            "`warrenctl routing diff` lists the differences.",
        ),
        Some(shard) => (
            Check::ReplicaDiffers,
            format!("replica of shard {shard}"),
            "The nodes' logs have the checksums.",
        ),
    };
    let (outcome, remedy) = if state.is_outvoted {
        let remedy = format!("Keep {name} running. {RESYNC}");
        ("which are the majority", remedy)
    } else {
        let remedy = format!(
            "Start all nodes that are down, but add no node and restart none. \
             {inspect} See \"Nodes have different data\" in the manual."
        );
        (
            "and neither has a majority, so nothing is discarded",
            remedy,
        )
    };
    let summary = format!("The {subject} on {name} differs from that on {peers}, {outcome}.");
    Finding::error(check, summary, remedy).on_node(name)
}

#[cfg(test)]
mod tests {
    use super::super::cluster::tests::running;
    use super::*;
    use warren_node::{IntegrityReport, NodeInfo};

    fn findings_for(integrity: IntegrityReport) -> Vec<(Check, String)> {
        let first = NodeInfo {
            integrity,
            ..NodeInfo::default()
        };
        let cluster = running(vec![first, NodeInfo::default(), NodeInfo::default()]);
        let mut findings = Findings::new(false);
        check(&cluster, &mut findings);
        let all = findings.into_sorted().into_iter();
        all.map(|found| (found.check, found.report.summary))
            .collect()
    }

    #[test]
    fn differences_are_reported_with_and_without_majority() {
        assert_eq!(findings_for(IntegrityReport::default()), []);
        let state = |shard, peers: &[u64], is_outvoted| DifferingState {
            shard,
            peers: peers.to_vec(),
            is_outvoted,
        };
        let found = findings_for(IntegrityReport {
            corruption: Some("follows from the outvoted table".into()),
            differences: vec![state(None, &[2, 3], true), state(Some(4), &[3], false)],
            ..IntegrityReport::default()
        });
        let table = "The routing table on node1 differs from that on node2 and node3, which are \
             the majority.";
        let shard = "The replica of shard 4 on node1 differs from that on node3, and neither has a \
             majority, so nothing is discarded.";
        assert_eq!(
            found,
            [
                (Check::RoutingTableDiffers, table.to_owned()),
                (Check::ReplicaDiffers, shard.to_owned())
            ]
        );
    }

    #[test]
    fn damaged_log_entries_are_reported_until_repaired() {
        let with = |damaged_log_entries| {
            findings_for(IntegrityReport {
                damaged_log_entries,
                repaired_log_entries: 3,
                ..IntegrityReport::default()
            })
        };
        let summary = "The Raft logs on node1 have damaged entries.".to_owned();
        assert_eq!(
            (with(2), with(0)),
            (vec![(Check::LogDamaged, summary)], vec![])
        );
    }

    #[test]
    fn single_node_is_not_promised_a_repair_from_peers() {
        let mut node = NodeInfo::default();
        (
            node.integrity.corruption,
            node.integrity.damaged_log_entries,
        ) = (Some("bad".into()), 1);
        let mut findings = Findings::new(false);
        check(&running(vec![node]), &mut findings);
        let found = findings.into_sorted().into_iter();
        assert_eq!(
            found
                .filter(|found| found.report.remedy.contains(NO_PEER))
                .count(),
            2
        );
    }

    #[test]
    fn cause_of_corruption_is_only_for_monitoring_users() {
        let found = findings_for(IntegrityReport {
            corruption: Some("/var/lib/warren".into()),
            ..IntegrityReport::default()
        });
        let summary = "Stored data on node1 is corrupt.".to_owned();
        assert_eq!(found, [(Check::DataCorrupt, summary)]);
    }
}
