//! Metrics of corrupt and quarantined data, and of states that differ between nodes.

use crate::exposition::Exposition;
use warren_node::{DifferingState, Node, RepairReport};

pub(super) fn write(out: &mut Exposition, node: &Node) {
    let report = node.admin().integrity();
    let name = "warren_differing_states";
    out.family(
        name,
        "gauge",
        "This node's routing table or shard replicas that differ from other nodes', by whether a majority has outvoted them",
    );
    for (state, is_shard) in [("routing_table", false), ("shard", true)] {
        for (verdict, is_outvoted) in [("outvoted", true), ("no_majority", false)] {
            let is_counted = |found: &&DifferingState| {
                found.shard.is_some() == is_shard && found.is_outvoted == is_outvoted
            };
            let count = report.differences.iter().filter(is_counted).count();
            out.sample(name, &[("state", state), ("verdict", verdict)], count);
        }
    }
    out.gauge(
        "warren_log_entries_damaged",
        "Raft log entries that this node has found damaged and has not repaired or purged yet",
        report.damaged_log_entries,
    );
    out.counter(
        "warren_log_entries_repaired_total",
        "Damaged Raft log entries that this node has replaced by intact copies",
        report.repaired_log_entries,
    );
    out.gauge(
        "warren_data_corrupt",
        "1 if this node has detected corrupt data and has not resynced yet",
        u8::from(report.corruption.is_some()),
    );
    out.gauge(
        "warren_data_quarantined",
        "1 while the data directory holds quarantined data",
        u8::from(report.has_quarantined_data),
    );
    write_repairs(out, &report.repairs);
}

fn write_repairs(out: &mut Exposition, report: &RepairReport) {
    let damaged = || report.damaged.iter();
    out.gauge(
        "warren_message_sources_damaged",
        "Chunks and log entries with messages that this node has not repaired yet",
        damaged().map(|replica| replica.sources).sum::<u64>(),
    );
    out.gauge(
        "warren_messages_damaged",
        "Damaged messages of which this node has not found an intact copy yet",
        damaged()
            .map(|replica| replica.lacking_messages)
            .sum::<u64>(),
    );
    out.counter(
        "warren_messages_repaired_total",
        "Damaged messages that this node has fetched from other replicas",
        report.fetched_messages,
    );
    out.gauge(
        "warren_messages_quarantined",
        "Messages that this node has removed because no replica had an intact copy, while it keeps their evidence",
        report.quarantined_messages,
    );
    out.gauge(
        "warren_log_entries_quarantined",
        "Unapplied log entries that this node has given up because no replica had an intact copy, while it keeps their evidence",
        report.quarantined_log_entries,
    );
    out.counter(
        "warren_scrub_bytes_total",
        "Bytes that the scrub has verified",
        report.scrubbed_bytes,
    );
    out.counter(
        "warren_scrub_passes_total",
        "Passes over all stored data that the scrub has completed",
        report.scrub_passes,
    );
}
