//! The `balanced-placement` and `shard-growth` invariants, which the `placement` scenario checks once
//! all faults have ended.

use std::collections::BTreeSet;
use warren_model::{NodeId, ShardId};
use warren_node::Node;
use warren_routing::Table;

/// The stateless check that shards are spread evenly, over zones, and as pinned.
#[derive(Debug, Default)]
pub struct Balance;

/// The stateless check that the cluster has enough shards, and that all of them run as placed.
#[derive(Debug, Default)]
pub struct Growth;

impl Balance {
    /// The invariant's name.
    pub const NAME: &str = "balanced-placement";

    pub(crate) fn check(node: &Node) -> Result<(), String> {
        let table = node.metadata().table().read();
        let profile = |id| table.node_profile(id).cloned().unwrap_or_default();
        let zone = |id: &NodeId| profile(*id).zone.unwrap_or_else(|| id.to_string());
        let nodes: Vec<NodeId> = table.nodes().map(|member| member.id).collect();
        let zones = nodes.iter().map(zone).collect::<BTreeSet<_>>().len();
        let count = nodes.len().min(table.default_replicas().into());
        let leaders = node.queue_leaders(&table);
        let mut pins = 0;
        for (shard, leader) in (0..).map(ShardId).zip(leaders.shard_leaders()) {
            let replicas = replicas_of(&table, shard);
            let used = replicas.iter().map(zone).collect::<BTreeSet<_>>().len();
            // Five replicas in three zones need all of them too.
            if replicas.len() != count || used < zones.min(count) {
                return Err(format!(
                    "shard {} is on {replicas:?}, in {used} of {zones} zones",
                    shard.0
                ));
            }
            if let Some(pinned) = table.pinned_leader(shard) {
                pins += 1;
                if leader != Some(pinned.id) {
                    return Err(format!(
                        "shard {} is pinned to {} but led by {leader:?}",
                        shard.0, pinned.name
                    ));
                }
            }
        }
        let loads = |holds: fn(&[NodeId], &NodeId) -> bool| -> Vec<(usize, usize)> {
            let load = |id: &NodeId| {
                let held = table.placed_on(*id).filter(|(_, p)| holds(&p.replicas, id));
                (held.count(), profile(*id).weight.into())
            };
            nodes.iter().map(load).collect()
        };
        check_even("leaders", &loads(|replicas, id| replicas[0] == *id), pins)?;
        let is_uniform = zones == nodes.len() && nodes.iter().all(|id| profile(*id).weight == 1);
        match is_uniform {
            true => check_even("replicas", &loads(|_, _| true), pins),
            false => Ok(()),
        }
    }
}

impl Growth {
    /// The invariant's name.
    pub const NAME: &str = "shard-growth";

    pub(crate) fn check(node: &Node, shards_per_node: u16) -> Result<(), String> {
        let table = node.metadata().table().read();
        let (shards, nodes) = (table.shard_count(), table.nodes().count());
        if usize::from(shards) < nodes * usize::from(shards_per_node) {
            return Err(format!("{nodes} nodes have only {shards} shards"));
        }
        let leaders = node.queue_leaders(&table);
        let all = (0..).map(ShardId).zip(leaders.shard_leaders());
        for (shard, leader) in all.filter(|(shard, _)| !table.is_retired(*shard)) {
            let placed: BTreeSet<NodeId> = replicas_of(&table, shard).iter().copied().collect();
            let voters = node.shard_status(shard).map(|status| status.voters);
            let voters = voters.map(BTreeSet::from_iter);
            let expected = placed.contains(&node.id()).then_some(&placed);
            if leader.is_none() || voters.as_ref() != expected {
                return Err(format!(
                    "shard {} is placed on {placed:?}, but has the leader {leader:?} and the voters {voters:?}",
                    shard.0
                ));
            }
        }
        Ok(())
    }
}

fn replicas_of(table: &Table, shard: ShardId) -> &[NodeId] {
    table
        .placement(shard)
        .map_or(&[], |placed| &placed.replicas)
}

/// Checks that moving one slot to another node would not bring the `(load, weight)` pairs closer to
/// proportion. A node with at most `pins` slots may be unable to give any up.
fn check_even(what: &str, loads: &[(usize, usize)], pins: usize) -> Result<(), String> {
    let should_give = |(load, weight): &(usize, usize)| {
        let should_take =
            |(other, its): &(usize, usize)| (2 * load - 1) * its > (2 * other + 1) * weight;
        *load > pins && loads.iter().any(should_take)
    };
    match loads.iter().any(should_give) {
        true => Err(format!("the nodes' {what} and weights are {loads:?}")),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn difference_of_two_is_detected_unless_weights_or_pins_explain_it() {
        assert!(check_even("", &[(2, 1), (1, 1)], 0).is_ok());
        assert!(check_even("", &[(3, 1), (1, 1)], 2).is_err());
        assert!(check_even("", &[(4, 2), (2, 1)], 0).is_ok());
        assert!(check_even("", &[(2, 1), (0, 1)], 2).is_ok());
    }
}
