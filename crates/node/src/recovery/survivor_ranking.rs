//! Ranks the survivors of a cluster in which some nodes were rolled back.
//!
//! Raft's order of logs holds within one history. Rolled-back nodes that elect a leader start a second
//! history, whose later terms would outrank any number of messages in the first. The histories cannot
//! be merged, so the copy that has received more messages wins.
//!
//! Cost: after a rollback, one more replay of each replica's log.

use super::stored_cluster::Survivor;
use super::stored_shard::StoredShard;
use warren_consensus::DataGenerations;
use warren_model::{NodeId, ShardId};

/// Returns for each survivor whether its data was rolled back, by its own record or another's.
pub(super) fn find_rolled_back(survivors: &[(NodeId, Survivor)]) -> Vec<bool> {
    let open = |(node, survivor): &(NodeId, Survivor)| {
        (*node, DataGenerations::new(survivor.storage.clone()))
    };
    let all: Vec<_> = survivors.iter().map(open).collect();
    let is_rolled_back = |(node, own): &(NodeId, DataGenerations)| {
        let mut known = all
            .iter()
            .filter_map(|(_, other)| Some(other.stored_evidence_for(*node)?.known));
        let history = own.stored_evidence_for(*node).map(|own| own.history);
        own.has_diverged()
            || history.is_some_and(|history| known.any(|known| !history.contains(known)))
    };
    all.iter().map(is_rolled_back).collect()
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
