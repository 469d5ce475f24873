//! The report of what the survivors hold, which both offline commands print.

use warren_node::{ShardReport, StoredCluster};

/// Describes each shard, and names the queues whose messages are lost.
pub(super) fn describe(cluster: &StoredCluster) -> String {
    let shards = cluster.shards();
    let mut lines = vec![
        format!(
            "Definitions: as last seen by node '{}'.\n",
            cluster.table_source()
        ),
        format!(
            "{:<5}  {:<8}  {:>6}  {:>10}  from",
            "shard", "state", "queues", "messages"
        ),
    ];
    lines.extend(shards.iter().map(shard_line));
    lines.push(String::new());
    lines.extend(shards.iter().flat_map(|shard| shard.unreadable.clone()));
    let lost: Vec<_> = shards
        .iter()
        .filter(|shard| shard.source.is_none())
        .collect();
    lines.push(format!(
        "{} of {} shards are held, and {} are lost.",
        shards.len() - lost.len(),
        shards.len(),
        lost.len()
    ));
    let mut emptied: Vec<_> = lost.iter().flat_map(|shard| &shard.queues).collect();
    emptied.sort();
    if !emptied.is_empty() {
        lines.push("These queues lose all their messages, unless --survivor names the data of a node that has them:".into());
        lines.extend(
            emptied
                .iter()
                .map(|queue| format!("  {:?} in vhost {:?}", queue.name, queue.vhost)),
        );
    }
    if let rolled_back @ [_, ..] = &cluster.rolled_back()[..] {
        lines.push(format!(
            "The data of {} was rolled back. Messages confirmed before and after that cannot be merged:\nsave the copies that are not used with `warren export`, without --survivor.",
            rolled_back.join(", ")
        ));
    }
    lines.push(WARNING.into());
    lines.join("\n")
}

const WARNING: &str = "\
Recent confirms may be missing: the lost nodes could confirm messages and changes on their own.
Acknowledged messages may be delivered again. Only a shard marked complete has all it confirmed.";

fn shard_line(shard: &ShardReport) -> String {
    let state = match (&shard.source, shard.is_complete) {
        (None, _) => "lost",
        (Some(_), false) => "held",
        (Some(_), true) => "complete",
    };
    format!(
        "{:<5}  {state:<8}  {:>6}  {:>10}  {}",
        shard.shard.0,
        shard.queues.len(),
        shard.queues.iter().map(|queue| queue.messages).sum::<u64>(),
        shard.source.as_deref().unwrap_or("-")
    )
}
