//! Checks for damaged messages that wait for a repair, and for those that were quarantined.

use super::finding::{Check, Finding, Findings};
use super::text::count;
use crate::api::cluster::availability::Availability;
use warren_node::QuarantinedMessages;

/// Maximum queues that a finding names. The notes on the node name all.
const NAMED_QUEUES_MAX: usize = 3;

pub(super) fn check(cluster: &Availability, findings: &mut Findings) {
    for (member, report) in cluster.running() {
        let (name, report) = (&member.name, &report.integrity.repairs);
        for replica in &report.damaged {
            let (shard, cause) = (
                replica.shard,
                findings.for_monitor(format!(" ({})", replica.cause)),
            );
            let (state, remedy) = match replica.lacking_messages {
                0 => (
                    "All its messages are recovered, but not yet stored again".to_owned(),
                    format!("Check the disk of {name}, and free up space on it if this persists."),
                ),
                lacking => (
                    format!(
                        "No intact copy of {} is reachable",
                        count(lacking, "message")
                    ),
                    format!(
                        "Start all nodes that are down, remove none, and check the disk of {name}. \
                         See \"Stored messages are damaged\" in the manual."
                    ),
                ),
            };
            let summary =
                format!("The replica of shard {shard} on {name} is damaged{cause}. {state}.");
            let finding = Finding::error(Check::MessagesDamaged, summary, remedy);
            findings.add(finding.on_node(name).with_weight(replica.lacking_messages));
        }
        if report.quarantined_log_entries > 0 {
            let summary = format!(
                "{name} has quarantined damaged log entries that had no other copy. Their messages \
                 are lost, and later messages may be delivered again."
            );
            let remedy = format!(
                "Read the notes in `chunks/set-aside` in the data directory of {name}, check the \
                 disk, then remove that directory. See \"A Raft log is damaged\" in the manual."
            );
            findings
                .add(Finding::warning(Check::MessagesQuarantined, summary, remedy).on_node(name));
        }
        if report.quarantined_messages > 0 {
            let describe = |loss: &QuarantinedMessages| {
                format!(
                    "{} from queue '{}' in vhost '{}'",
                    loss.messages, loss.queue, loss.vhost
                )
            };
            let queues: Vec<_> = report
                .quarantined
                .iter()
                .take(NAMED_QUEUES_MAX)
                .map(describe)
                .collect();
            let queues = findings.for_monitor(format!(", including {}", queues.join(" and ")));
            let summary = format!(
                "{name} has quarantined {} of which no replica had an intact copy{queues}.",
                count(report.quarantined_messages, "damaged message")
            );
            let remedy = format!(
                "Read the notes in `chunks/set-aside` in the data directory of {name}, publish the \
                 messages again if you can, check the disk, then remove that directory."
            );
            findings
                .add(Finding::warning(Check::MessagesQuarantined, summary, remedy).on_node(name));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::cluster::tests::running;
    use super::*;
    use warren_node::{DamagedReplica, NodeInfo, RepairReport};

    #[test]
    fn causes_and_queue_names_are_only_for_monitoring_users() {
        let mut node = NodeInfo::default();
        node.integrity.repairs = RepairReport {
            damaged: vec![DamagedReplica {
                shard: 4,
                sources: 1,
                lacking_messages: 2,
                cause: "secret".into(),
            }],
            quarantined_messages: 1,
            quarantined: vec![QuarantinedMessages {
                vhost: "/".into(),
                queue: "secret".into(),
                messages: 1,
            }],
            ..RepairReport::default()
        };
        let cluster = running(vec![node, NodeInfo::default()]);
        for is_for_monitor in [false, true] {
            let mut findings = Findings::new(is_for_monitor);
            check(&cluster, &mut findings);
            let found = findings.into_sorted().into_iter();
            let found = found.map(|found| (found.check, found.report.summary.contains("secret")));
            let expected = [Check::MessagesDamaged, Check::MessagesQuarantined];
            assert_eq!(
                Vec::from_iter(found),
                expected.map(|check| (check, is_for_monitor))
            );
        }
    }
}
