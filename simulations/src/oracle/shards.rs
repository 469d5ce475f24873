//! Observes the shard leaders, for the invariants that depend on their changes.

use super::{ObservedNode, Oracle, OracleState};
use crate::invariants::{Moves, ObservedShard, Role};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use warren_model::{NodeId, ShardId};
use warren_node::Node;

/// A leader that lost its majority steps down at most this long after the majority returns.
const STEP_DOWN_DELAY: Duration = Duration::from_secs(1);

impl Oracle {
    /// Observes the shard leaders on which all fault-free nodes agree, and checks that no shard has
    /// moved without a reason.
    pub(crate) fn observe_shards(&self) {
        let now = self.now();
        let running = self.running();
        for (_, node) in &running {
            self.observe_roles(node);
            if node.alarms().low().disk {
                self.state().moves.observe_disk_alarm(now, node.id());
            }
        }
        let healthy = running.iter().filter(|(node, _)| !self.is_faulted(*node));
        let mut views = healthy.map(|(_, node)| shard_leaders_seen_by(node));
        let Some(mut agreed) = views.next() else {
            return;
        };
        for view in views {
            let other = |shard: &u16| view.get(shard);
            agreed.retain(|shard, seen| other(shard) == Some(seen));
        }
        self.state().steady_state.observe_shards(now, &agreed);
        if self.state().has_operator {
            return;
        }
        let links = running
            .iter()
            .map(|(_, node)| (node.id(), members_linked_to(node)));
        let links = links.collect();
        self.state().moves.observe_links(now, &links);
        for (shard, seen) in agreed {
            let verdict = {
                let mut state = self.state();
                let OracleState { moves, nodes, .. } = &mut *state;
                // A node that lost its data cannot vote until the others have readmitted it.
                let is_starting = |seen: &ObservedNode| seen.starts > 0 && !seen.has_routed;
                let absent = |since| {
                    nodes
                        .iter()
                        .filter(move |seen| seen.faulted_until >= since || is_starting(seen))
                };
                moves.check(now, shard, seen, |leader, since| {
                    let entry = running.iter().find(|(_, node)| node.id() == leader);
                    let led = entry.is_some_and(|(node, _)| nodes[*node].faulted_until < since);
                    // Without a majority, no leader lasts.
                    !led || absent(since.saturating_sub(STEP_DOWN_DELAY)).count() > 1
                })
            };
            self.report_if_failed(Moves::NAME, verdict);
        }
    }

    /// Records a node's own view of its Raft role in each shard.
    pub(super) fn observe_roles(&self, node: &Node) {
        let cluster = node
            .metadata()
            .table()
            .read()
            .cluster()
            .map(|(_, shards)| shards);
        let shards = (0..cluster.unwrap_or(0)).map(ShardId);
        for status in shards.filter_map(|shard| node.shard_status(shard)) {
            let role = match status.leader {
                Some(leader) if leader == node.id() => Role::Leader(status.term),
                Some(_) => Role::Follower,
                None => Role::Leaderless(status.term),
            };
            self.state()
                .moves
                .observe_role(status.shard.0, node.id(), role);
        }
    }

    /// Records that an operator has moved a shard to a node.
    pub(crate) fn record_shard_move(&self, shard: ShardId, to: NodeId) {
        let now = self.now();
        self.state().moves.record_manual_move(now, shard.0, to);
    }
}

/// Returns the shards that have a leader, according to `node`.
fn shard_leaders_seen_by(node: &Node) -> BTreeMap<u16, ObservedShard> {
    let table = node.metadata().table().read();
    let ownership = node.queue_leaders(&table);
    let pairs = (0..).zip(ownership.shard_leaders().zip(ownership.preferred()));
    let seen = pairs.filter_map(|(shard, (leader, preferred))| {
        let replicas = table.placement(ShardId(shard))?.replicas.clone();
        let leader = leader?;
        let seen = ObservedShard {
            leader,
            preferred,
            replicas,
        };
        Some((shard, seen))
    });
    seen.collect()
}

/// Returns a node and the members to which it is linked.
fn members_linked_to(node: &Node) -> BTreeSet<NodeId> {
    let members = node.metadata().status().members.into_iter();
    let linked = members.filter(|member| member.linked);
    linked.map(|member| member.node).collect()
}
