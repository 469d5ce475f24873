//! Checks for faults that leave all nodes running: hung and slow disks, broken links, packet loss and
//! frequent elections.

use super::finding::{Check, Finding, Findings};
use super::text::{count, duration};
use crate::api::cluster::availability::Availability;
use std::collections::BTreeMap;
use warren_node::{ElectionLog, HealthReport};

/// A disk is slow if the median log write takes this long.
const SLOW_SYNC_MS: u64 = 100;
/// This many recent elections in one group are frequent. A start and a failure cause one each.
const FREQUENT_ELECTIONS_MIN: u64 = 4;

pub(super) fn check(cluster: &Availability, findings: &mut Findings) {
    for (member, report) in cluster.running() {
        check_disk(&member.name, &report.health, findings);
        if findings.is_for_monitor {
            check_links(cluster, &member.name, &report.health.broken_links, findings);
            check_packet_loss(&member.name, &report.health.lossy_links, findings);
        }
    }
    for member in cluster.down() {
        let mut reports = cluster.running().map(|(_, report)| &report.health);
        if reports.any(|report| report.hung_peers.contains(&member.name)) {
            let detail = "the node is running, but its syncs do not complete";
            findings.add(disk_hung(&member.name, detail));
        }
    }
    if findings.is_for_monitor {
        check_elections(cluster, findings);
    }
}

fn check_disk(name: &str, health: &HealthReport, findings: &mut Findings) {
    let disk = health.disk;
    let sync_ms = disk.sync_us / 1000;
    if let Some(hung_s) = disk.hung_s {
        let detail = format!(
            "a sync or another operation has been pending for {}",
            duration(hung_s)
        );
        findings.add(disk_hung(name, &detail));
    } else if let Some(retry_s) = health.leadership_retry_s
        && findings.is_for_monitor
    {
        let summary = format!(
            "{name} does not take its shards back, because its disk is too slow to win their \
             elections. It tries again in {}.",
            duration(retry_s)
        );
        let remedy = "Check the volume's IOPS and throughput limits, and what else uses it. The \
             other nodes lead these shards until the disk is faster.";
        let finding = Finding::warning(Check::DiskSlow, summary, remedy);
        findings.add(finding.on_node(name).with_weight(sync_ms));
    } else if sync_ms >= SLOW_SYNC_MS && findings.is_for_monitor {
        let summary = format!(
            "The disk of {name} is slow: a sync takes about {sync_ms} ms, which delays confirms \
             and elections."
        );
        let remedy = "Check the volume's IOPS and throughput limits, and what else uses it. If \
             publishers saturate it, use a faster disk or add nodes.";
        let finding = Finding::warning(Check::DiskSlow, summary, remedy);
        findings.add(finding.on_node(name).with_weight(sync_ms));
    }
}

fn disk_hung(name: &str, detail: &str) -> Finding {
    let summary =
        format!("The disk of {name} hangs: {detail}. Its replicas do not count towards a quorum.");
    let remedy = format!(
        "Check the volume and the kernel log of {name}, and stop no other node. {name} takes its \
         shards back by itself when the disk responds."
    );
    Finding::error(Check::DiskHung, summary, remedy).on_node(name)
}

/// Reports the broken links to nodes that did not respond, which would otherwise appear to be
/// down. The cluster checks report a missing link between two nodes that both responded.
fn check_links(cluster: &Availability, name: &str, broken: &[String], findings: &mut Findings) {
    for peer in cluster.down().filter(|peer| broken.contains(&peer.name)) {
        let peer = &peer.name;
        let summary =
            format!("{name} has no link to {peer}, which is running and linked to other nodes.");
        let remedy = format!(
            "Do not restart or forget {peer}. Allow UDP traffic in both directions between the \
             cluster ports of {name} and {peer}, and look for a refused link in their logs."
        );
        findings.add(Finding::warning(Check::LinkMissing, summary, remedy).on_node(name));
    }
}

fn check_packet_loss(name: &str, lossy: &[(String, u64)], findings: &mut Findings) {
    if lossy.is_empty() {
        return;
    }
    let describe = |(peer, percent): &(String, u64)| format!("{percent} % to {peer}");
    let losses: Vec<String> = lossy.iter().map(describe).collect();
    let summary = format!(
        "Packets from {name} are being lost, which limits throughput: {}.",
        losses.join(", ")
    );
    let remedy = "Check the interface, the route and the UDP buffers of the node that the lossy links \
         have in common, and connect its clients to other nodes meanwhile.";
    let finding = Finding::warning(Check::PacketLoss, summary, remedy);
    findings.add(finding.on_node(name).with_weight(lossy.len() as u64));
}

fn check_elections(cluster: &Availability, findings: &mut Findings) {
    let mut by_group: BTreeMap<Option<u16>, u64> = BTreeMap::new();
    for (_, report) in cluster.running() {
        for (group, elections) in &report.health.recent_elections {
            let sum = by_group.entry(*group).or_default();
            *sum = sum.saturating_add(*elections);
        }
    }
    by_group.retain(|_, elections| *elections >= FREQUENT_ELECTIONS_MIN);
    let Some((group, most)) = by_group.iter().max_by_key(|(_, elections)| **elections) else {
        return;
    };
    let group = group.map_or("the metadata group".into(), |shard| {
        format!("shard {shard}")
    });
    let summary = format!(
        "Elections are frequent in {}: {group} has had {most} unplanned elections in the last {}.",
        count(by_group.len() as u64, "Raft group"),
        duration(ElectionLog::WINDOW.as_secs())
    );
    let remedy = "Look for nodes that restart, pause or lack CPU time, for stalling disks and for \
         packet loss. If the nodes are far apart, raise cluster.round_trip_max_ms.";
    findings.add(Finding::warning(Check::FrequentElections, summary, remedy));
}

#[cfg(test)]
mod tests {
    use super::super::cluster::tests::running;
    use super::*;
    use warren_node::{DiskReport, NodeInfo};

    fn summaries(reports: Vec<HealthReport>) -> Vec<String> {
        let node = |health| NodeInfo {
            health,
            ..NodeInfo::default()
        };
        let mut findings = Findings::new(true);
        check(
            &running(reports.into_iter().map(node).collect()),
            &mut findings,
        );
        let all = findings.into_sorted().into_iter();
        all.map(|finding| finding.report.summary).collect()
    }

    #[test]
    fn hung_disk_comes_before_slow_disk_and_fast_disk_is_not_reported() {
        let disk = |(hung_s, sync_us)| HealthReport {
            disk: DiskReport { hung_s, sync_us },
            ..HealthReport::default()
        };
        let disks = [(None, 99_000), (None, 250_000), (Some(12), 250_000)];
        let found = summaries(disks.map(disk).into());
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].starts_with("The disk of node3 hangs"));
        assert!(found[1].starts_with("The disk of node2 is slow: a sync takes about 250 ms"));
    }

    #[test]
    fn node_that_backs_off_says_why() {
        let backing_off = HealthReport {
            leadership_retry_s: Some(16),
            ..HealthReport::default()
        };
        let found = summaries(vec![backing_off]);
        assert!(
            found[0]
                .starts_with("node1 does not take its shards back, because its disk is too slow"),
            "{found:?}"
        );
    }

    #[test]
    fn elections_are_added_up_per_group() {
        let won = |recent: &[(Option<u16>, u64)]| HealthReport {
            recent_elections: recent.to_vec(),
            ..HealthReport::default()
        };
        let spread = won(&[(None, 3), (Some(1), 3), (Some(2), 3)]);
        assert_eq!(summaries(vec![spread.clone()]), [""; 0]);
        assert_eq!(
            summaries(vec![spread, won(&[(None, 1), (Some(2), 2)])]),
            [
                "Elections are frequent in 2 Raft groups: shard 2 has had 5 unplanned elections in the last 5 minutes."
            ]
        );
    }
}
