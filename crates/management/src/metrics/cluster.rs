//! The metrics of the routing table, the metadata group and this node's shard replicas.

use super::raft;
use crate::exposition::Exposition;
use warren_node::Node;

pub(super) fn write(out: &mut Exposition, node: &Node) {
    write_routing_table(out, node);
    write_metadata_group(out, node);
    write_commit_latency(out, node);
    write_shard_replicas(out, node);
}

pub(super) fn write_routing_table(out: &mut Exposition, node: &Node) {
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
    out.histogram(name, &[("group", "metadata")], &metadata);
    out.histogram(name, &[("group", "shards")], &shards);
}

fn write_shard_replicas(out: &mut Exposition, node: &Node) {
    let groups = raft::replicas(node);
    raft::write_sums(out, &groups);
    raft::write_latency(out, node);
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
