//! Ranks the survivors of a cluster in which some nodes were rolled back.
//!
//! Raft's order of logs holds within one history. Rolled-back nodes that elect a leader start a second
//! history, whose later terms would outrank any number of messages in the first. The histories cannot
//! be merged, so the copy that has received more messages wins.
//!
//! Cost: after a rollback, one more replay of each replica's log.

use super::stored_cluster::Survivor;
use super::stored_shard::StoredShard;
use std::collections::BTreeMap;
use warren_consensus::{DataGenerations, DataHistory, StoredGenerations};
use warren_model::{NodeId, ShardId};

/// Returns for each survivor whether its data was rolled back, by its own record or another's. That
/// includes a node which has replicated with a rolled-back one.
pub(super) fn find_rolled_back(survivors: &[(NodeId, Survivor)]) -> Vec<bool> {
    let read = |(node, survivor): &(NodeId, Survivor)| {
        let log = survivor.storage.log();
        Some((
            *node,
            StoredGenerations::read(|group, name| log.get_record(group, name).ok()?)?,
        ))
    };
    let all: BTreeMap<_, _> = survivors.iter().filter_map(read).collect();
    let is_rolled_back = |survivor: &(NodeId, Survivor)| {
        DataGenerations::new(survivor.1.storage.clone()).has_diverged()
            || read(survivor).is_some_and(|(node, stored)| {
                all.values().any(|other| {
                    !stored.own.contains(other.known(node))
                        || has_followed_rollback(&stored, other, &all)
                })
            })
    };
    survivors.iter().map(is_rolled_back).collect()
}

/// Returns whether two nodes know different copies of a member, and `one` knows the restored copy.
fn has_followed_rollback(
    one: &StoredGenerations,
    other: &StoredGenerations,
    all: &BTreeMap<NodeId, StoredGenerations>,
) -> bool {
    let Some(member) = one.peers.find_fork(&other.peers) else {
        return false;
    };
    // Without that member's data, either side may be taken, because the messages decide the ranking.
    let rank = |node: &StoredGenerations| {
        let has_followed = all.get(&member).map(|copy| node.has_followed(member, copy));
        (
            has_followed,
            node.peers.get(member).map(DataHistory::latest),
        )
    };
    rank(one) > rank(other)
}

/// Returns whether the rolled-back survivors have received more messages than the others, in the
/// shards of which both have a replica.
pub(super) fn have_rolled_back_more(
    survivors: &[(NodeId, Survivor)],
    rolled_back: &[bool],
    shards: impl Iterator<Item = ShardId>,
) -> bool {
    let received = |shard, side: bool| {
        let members = survivors
            .iter()
            .zip(rolled_back)
            .filter(|(_, is)| **is == side);
        // The caller reports unreadable replicas.
        let replicas = members
            .filter_map(|((_, survivor), _)| StoredShard::read(&*survivor.storage, shard).ok()?);
        replicas
            .map(|replica| i128::from(replica.received_count(|_| true)))
            .max()
    };
    let leads = shards.filter_map(|shard| Some(received(shard, true)? - received(shard, false)?));
    leads.sum::<i128>() > 0
}
