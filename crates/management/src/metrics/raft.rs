//! The metrics of this node's shard replicas, under the names that RabbitMQ uses for the Raft groups
//! of quorum queues. RabbitMQ 4.2 renamed them, and dashboards of both generations are in use.

use super::metric_type;
use crate::exposition::Exposition;
use warren_model::ShardId;
use warren_node::{Node, ShardStatus};

/// A metric of a replica: its names, its help text and its value.
type Position = (
    &'static [&'static str],
    &'static str,
    fn(&ShardStatus) -> u64,
);

pub(super) const POSITIONS: [Position; 6] = [
    (
        &["rabbitmq_raft_term", "rabbitmq_raft_term_total"],
        "Raft term",
        |s| s.term,
    ),
    (
        &[
            "rabbitmq_raft_snapshot_index",
            "rabbitmq_raft_log_snapshot_index",
        ],
        "Last index covered by a checkpoint",
        |s| s.checkpointed.unwrap_or(0),
    ),
    (
        &[
            "rabbitmq_raft_last_applied",
            "rabbitmq_raft_log_last_applied_index",
        ],
        "Last applied index",
        |s| s.applied.unwrap_or(0),
    ),
    (
        &[
            "rabbitmq_raft_commit_index",
            "rabbitmq_raft_log_commit_index",
        ],
        "Commit index",
        |s| s.committed.unwrap_or(0),
    ),
    (
        &[
            "rabbitmq_raft_last_written_index",
            "rabbitmq_raft_log_last_written_index",
        ],
        "Last written index",
        |s| s.last_log.unwrap_or(0),
    ),
    (
        &["warren_shard_log_purged_index"],
        "Last index removed from the log",
        |s| s.purged.unwrap_or(0),
    ),
];

/// Returns the status of each shard replica on this node.
pub(super) fn replicas(node: &Node) -> Vec<ShardStatus> {
    let shards = node.queue_leaders(&node.metadata().table().read()).shards();
    (0..shards)
        .filter_map(|shard| node.shard_status(ShardId(shard)))
        .collect()
}

pub(super) fn write_sums(out: &mut Exposition, replicas: &[ShardStatus]) {
    for (names, help, value_of) in POSITIONS {
        let help = format!("{help}, summed over this node's shard replicas");
        for name in names {
            out.family(name, metric_type(name), &help);
            out.sample(name, &[], replicas.iter().map(value_of).sum::<u64>());
        }
    }
}

pub(super) fn write_latency(out: &mut Exposition, node: &Node) {
    let (_, shards) = node.counters().commit_latency();
    let help = "Time from proposal to commit and apply of the last entry that this node committed as a shard's leader";
    out.gauge("rabbitmq_raft_commit_latency_seconds", help, shards.last);
    out.gauge(
        "rabbitmq_raft_entry_commit_latency_seconds",
        help,
        shards.last,
    );
}
