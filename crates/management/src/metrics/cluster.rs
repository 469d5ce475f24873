//! The metrics of the routing table, the metadata group and this node's shard replicas.

use super::{Family, metric_type};
use crate::exposition::Exposition;
use warren_model::ShardId;
use warren_node::{Node, ShardStatus};

pub(super) fn write(out: &mut Exposition, node: &Node) {
    write_routing_table(out, node);
    write_metadata_group(out, node);
    write_commit_latency(out, node);
    write_shard_replicas(out, node);
}

fn write_routing_table(out: &mut Exposition, node: &Node) {
    // The status locks the table too.
    let status = node.metadata().status();
    let table = node.metadata().table().read();
    let ownership = node.queue_leaders(&table);
    let owned = ownership
        .shard_leaders()
        .flatten()
        .filter(|id| *id == node.id());
    let owned = owned.count();
    let exchanges: usize = table.vhosts().map(|v| table.exchange_count_of(v)).sum();
    // Every node has the whole table. Only the leader reports the count, so that the sum over the
    // cluster is correct.
    let leads = status.leader == Some(node.id());
    let if_leader = |n: usize| if leads { n } else { 0 };
    out.gauge(
        "rabbitmq_queues",
        "Queues in the cluster; reported by the metadata leader, 0 on other nodes",
        if_leader(table.queue_count()),
    );
    out.gauge(
        "warren_queues",
        "Queues in this node's routing table",
        table.queue_count(),
    );
    out.gauge(
        "warren_exchanges",
        "Exchanges in this node's routing table",
        exchanges,
    );
    out.gauge(
        "warren_bindings",
        "Bindings in this node's routing table",
        table.binding_count(),
    );
    out.gauge(
        "warren_vhosts",
        "Virtual hosts in this node's routing table",
        table.vhosts().count(),
    );
    out.gauge(
        "warren_users",
        "Users in this node's routing table",
        table.users().count(),
    );
    out.gauge(
        "warren_ring_epoch",
        "Epoch of the placement ring",
        ownership.epoch(),
    );
    let help = "Nodes in the cluster, whether up or down";
    out.gauge("warren_ring_members", help, table.nodes().count());
    let members = table.nodes().filter(|n| n.up).count();
    out.gauge(
        "warren_ring_members_up",
        "Placement ring members that are up",
        members,
    );
    out.gauge(
        "warren_shards",
        "Shards in the cluster",
        table.active_shards().count(),
    );
    out.gauge("warren_shards_owned", "Shards led by this node", owned);
}

fn write_metadata_group(out: &mut Exposition, node: &Node) {
    let status = node.metadata().status();
    out.gauge(
        "warren_raft_term",
        "Current Raft term of the metadata group",
        status.term,
    );
    out.gauge(
        "warren_raft_applied_index",
        "Last index of the metadata log that this node has applied",
        status.applied_index,
    );
    if let Some(committed) = status.committed_index {
        out.gauge(
            "warren_raft_committed_index",
            "Last index of the metadata log that this node knows to be committed",
            committed,
        );
    }
    let leads = status.leader == Some(node.id());
    out.gauge(
        "warren_raft_is_leader",
        "1 if this node is the metadata leader",
        u8::from(leads),
    );
    let has_leader = u8::from(status.leader.is_some());
    out.gauge(
        "warren_raft_has_leader",
        "1 if this node knows the metadata leader",
        has_leader,
    );
    let voters = status.members.iter().filter(|m| m.voter).count();
    out.gauge("warren_raft_voters", "Voters in the metadata group", voters);
    let has_lease = u8::from(status.has_lease);
    out.gauge(
        "warren_lease_held",
        "1 if this node holds a lease, which allows it to route messages",
        has_lease,
    );
}

/// Writes the commit latency histograms.
fn write_commit_latency(out: &mut Exposition, node: &Node) {
    let name = "warren_commit_seconds";
    let help = "Time from proposal to commit and apply. Group metadata: changes requested through this node, until every node with a lease has applied them. Group shards: entries of the shards that this node leads";
    out.family(name, "histogram", help);
    let (metadata, shards) = node.counters().commit_latency();
    out.histogram(name, ("group", "metadata"), &metadata);
    out.histogram(name, ("group", "shards"), &shards);
}

/// Writes sums over this node's shard replicas, under the names that RabbitMQ uses for the Raft
/// groups of quorum queues.
fn write_shard_replicas(out: &mut Exposition, node: &Node) {
    let all = {
        let table = node.metadata().table().read();
        node.queue_leaders(&table).shards()
    };
    let of_shard = |shard| node.shard_status(ShardId(shard));
    let groups: Vec<ShardStatus> = (0..all).filter_map(of_shard).collect();
    let families: [Family<ShardStatus, u64>; 7] = [
        (
            "rabbitmq_raft_term",
            "Sum of the Raft terms of this node's shard replicas",
            |s| s.term,
        ),
        (
            "rabbitmq_raft_term_total",
            "Sum of the Raft terms of this node's shard replicas",
            |s| s.term,
        ),
        (
            "rabbitmq_raft_log_snapshot_index",
            "Last index covered by a checkpoint, summed over shard replicas",
            |s| s.checkpointed.unwrap_or(0),
        ),
        (
            "rabbitmq_raft_log_last_applied_index",
            "Last applied index, summed over shard replicas",
            |s| s.applied.unwrap_or(0),
        ),
        (
            "rabbitmq_raft_log_commit_index",
            "Commit index, summed over shard replicas",
            |s| s.committed.unwrap_or(0),
        ),
        (
            "rabbitmq_raft_log_last_written_index",
            "Last written index, summed over shard replicas",
            |s| s.last_log.unwrap_or(0),
        ),
        (
            "warren_shard_log_purged_index",
            "Last index removed from the log, summed over shard replicas",
            |s| s.purged.unwrap_or(0),
        ),
    ];
    for (name, help, value_of) in families {
        out.family(name, metric_type(name), help);
        out.sample(name, &[], groups.iter().map(value_of).sum::<u64>());
    }
    let name = "warren_shard_groups";
    out.gauge(name, "Shard replicas on this node", groups.len());
    let failed = groups
        .iter()
        .filter(|group| group.failure.is_some())
        .count();
    let name = "warren_shard_groups_stopped";
    out.gauge(
        name,
        "Shard replicas on this node whose Raft group has stopped",
        failed,
    );
    let leaderless = node.placement().leaderless_replicas();
    let name = "warren_shard_groups_without_leader";
    out.gauge(
        name,
        "Shard replicas on this node that neither hear from a leader nor lead with a majority",
        leaderless,
    );
}
