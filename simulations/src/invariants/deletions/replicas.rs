//! Checks the deletion of a shard's replica, and the quarantine of a running node's data.

use crate::invariants::first_store_index;
use crate::options::node_name;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use warren_model::{NodeId, ShardId};
use warren_node::Node;
use warren_storage::memory::Disk;

/// The greatest age of the reports on which a quarantine relies: two requests that time out.
const REPORT_AGE_MAX: Duration = Duration::from_secs(5);

/// Follows the voters of each shard, and their logs on the disks.
#[derive(Default)]
pub(crate) struct Replicas {
    shards: BTreeMap<ShardId, Membership>,
    /// The first store index of each voter's log at the last observation. Deleting a replica raises it.
    voter_logs: BTreeMap<(usize, ShardId), u64>,
    /// When the peers of each node last had every quorum without it.
    dispensable_at: BTreeMap<usize, Duration>,
}

/// A shard's membership according to its last leader.
#[derive(Default)]
struct Membership {
    voter_sets: Vec<Vec<NodeId>>,
    /// Whether that node still leads.
    is_current: bool,
}

impl Replicas {
    /// Records that a process has ended. The next one may have another disk.
    pub(crate) fn process_ended(&mut self, number: usize) {
        self.voter_logs.retain(|(node, _), _| *node != number);
    }

    /// Records the shards' voters, and the nodes without which the running ones have every quorum.
    pub(crate) fn observe_quorums(
        &mut self,
        running: &[(usize, Arc<Node>)],
        routing: &[usize],
        now: Duration,
    ) {
        let tables = running.iter().map(|(_, node)| node.metadata().table());
        let Some(newest) = tables.max_by_key(|table| table.read().index()) else {
            return;
        };
        let active = Vec::from_iter(newest.read().active_shards());
        self.shards.retain(|shard, _| active.contains(shard));
        for shard in active {
            let replicas = running
                .iter()
                .filter_map(|(_, node)| node.shard_status(shard));
            let latest = replicas.max_by_key(|status| (status.term, status.leading));
            let leader = latest.filter(|status| status.leading == Some(status.term));
            let membership = self.shards.entry(shard).or_default();
            membership.is_current = leader.is_some();
            if let Some(leader) = leader {
                membership.voter_sets = leader.voter_sets;
            }
        }
        for (number, node) in running {
            let is_peer = |id: &&NodeId| {
                **id != node.id() && running.iter().any(|(_, peer)| peer.id() == **id)
            };
            let has_quorum = |voters: &Vec<NodeId>| {
                !voters.contains(&node.id())
                    || voters.iter().filter(is_peer).count() * 2 > voters.len()
            };
            let mut voter_sets = self.shards.values().flat_map(|shard| &shard.voter_sets);
            if routing.iter().any(|peer| peer != number) && voter_sets.all(has_quorum) {
                self.dispensable_at.insert(*number, now);
            }
        }
    }

    /// Checks that a node has deleted no intact replica of which it is a voter, and was one at the last
    /// observation.
    pub(crate) fn check_disk(
        &mut self,
        number: usize,
        id: NodeId,
        disk: &Disk,
        is_damaged: bool,
    ) -> Result<(), String> {
        for (&shard, membership) in &self.shards {
            let is_voter = membership.voter_sets.iter().any(|set| set.contains(&id));
            if is_damaged || !is_voter || !membership.is_current {
                self.voter_logs.remove(&(number, shard));
                continue;
            }
            let first = first_store_index(disk, u64::from(shard.0) + 1);
            let before = self.voter_logs.insert((number, shard), first);
            if before.is_some_and(|before| before < first) {
                let (name, shard) = (node_name(number), shard.0);
                return Err(format!(
                    "{name} deleted its intact replica of shard {shard} while it was a voter"
                ));
            }
        }
        Ok(())
    }

    /// Checks that the peers have a quorum without a running node that quarantines its data.
    pub(crate) fn check_quarantine(&self, number: usize, now: Duration) -> Result<(), String> {
        match self.dispensable_at.get(&number) {
            Some(at) if now <= *at + REPORT_AGE_MAX => Ok(()),
            _ => Err(format!(
                "{} quarantines its data, but its peers have no quorum without it",
                node_name(number)
            )),
        }
    }
}
