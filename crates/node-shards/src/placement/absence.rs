//! Decides when a node has been down for so long that its replicas should move to spare nodes. The
//! [`Planner`](super::planner::Planner) then marks it absent, which takes it off the ring until it is
//! up again.
//!
//! Every node measures the time on its own monotonic clock, so a new metadata leader need not start
//! over unless it has restarted.

use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::ring::RingCommand;
use warren_model::{Incarnation, NodeId, mutant};
use warren_node_core::cluster::directory::plan::has_majority_up;
use warren_routing::Table;

/// For how long each member has been down. Time without a lease does not count, because the member
/// could not have rejoined without a quorum.
#[derive(Default)]
pub(super) struct Downtimes {
    since: BTreeMap<(NodeId, Incarnation), Instant>,
    paused_at: Option<Instant>,
}

impl Downtimes {
    /// Stops counting until the next update.
    pub(super) fn pause(&mut self, now: Instant) {
        self.paused_at.get_or_insert(now);
    }

    pub(super) fn is_paused(&self) -> bool {
        self.paused_at.is_some()
    }

    pub(super) fn update(&mut self, table: &Table, now: Instant) {
        let paused = self.paused_at.take().map_or(Duration::ZERO, |at| now - at);
        let down = table.nodes().filter(|node| !node.up);
        let down = down.map(|node| (node.id, node.incarnation));
        let since = down.map(|key| (key, self.since.get(&key).map_or(now, |at| *at + paused)));
        self.since = since.collect();
    }

    /// Returns the command that marks a node absent, if one has been down for `limit` and another
    /// node can take over one of its replicas.
    pub(super) fn next_absence(
        &self,
        table: &Table,
        mut limit: Duration,
        now: Instant,
    ) -> Option<RingCommand> {
        if mutant!(AbsentAtOnce) {
            limit = Duration::ZERO;
        }
        let (&(node, incarnation), since) = self.since.iter().find(|((node, _), since)| {
            now - **since >= limit && !table.is_absent(*node) && has_spare_for(table, *node)
        })?;
        tracing::warn!(%node, down_s = (now - *since).as_secs(), "node has been down for too long; restoring its replicas on other nodes");
        Some(RingCommand::MarkAbsent { node, incarnation })
    }
}

fn has_spare_for(table: &Table, down: NodeId) -> bool {
    table.placed_on(down).any(|(_, placed)| {
        let mut running = table.nodes().filter(|n| n.up && !table.is_draining(n.id));
        has_majority_up(table, &placed.replicas)
            && running.any(|n| !placed.replicas.contains(&n.id))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_model::command::{NodeUp, Placement};
    use warren_model::ring::RingSettings;
    use warren_model::{Command, ShardId};
    use warren_node_core::cluster::directory::assignment::RingAssignment;
    use warren_routing::ApplyOutput;

    const LIMIT: Duration = Duration::from_secs(600);

    fn apply(table: &mut Table, command: Command) {
        table.apply(table.index() + 1, &[command], &mut ApplyOutput::default());
    }

    fn start(table: &mut Table, node: u64, incarnation: u64) {
        let up = NodeUp {
            node: NodeId(node),
            name: node.to_string(),
            address: String::new(),
            amqp: String::new(),
            http: String::new(),
            incarnation: Incarnation(incarnation),
        };
        apply(table, Command::NodeUp(up));
    }

    /// Records the plan, checks that it is stable, and returns it.
    fn place(table: &mut Table) -> Vec<Vec<NodeId>> {
        let plan = RingAssignment::from_table(table).plan(table).to_vec();
        let placements = (0..).map(ShardId).zip(plan.clone());
        let placements = placements.map(|(shard, replicas)| Placement { shard, replicas });
        let placements = placements.collect();
        apply(table, Command::PlaceShards { placements });
        assert_eq!(*RingAssignment::from_table(table).plan(table), plan);
        plan
    }

    fn cluster(nodes: u64, replicas: u8) -> Table {
        let mut table = Table::new();
        let (cluster, shards, level) = (1, 20, warren_model::FeatureLevel::NEWEST.0);
        apply(&mut table, Command::BootstrapCluster { cluster, shards });
        apply(&mut table, Command::RaiseLevel { level });
        let settings = RingCommand::Initialize(RingSettings {
            replicas,
            shards_per_node: 0,
            initial_shards: shards,
        });
        apply(&mut table, Command::Ring(Box::new(settings)));
        (1..=nodes).for_each(|node| start(&mut table, node, 1));
        table
    }

    /// Marks `nodes` down, lets the limit pass, and applies the commands that are then due.
    fn fail(table: &mut Table, nodes: &[u64]) {
        for node in nodes.iter().copied().map(NodeId) {
            let incarnation = Incarnation(1);
            apply(table, Command::NodeDown { node, incarnation });
        }
        let (mut downtimes, now) = (Downtimes::default(), Instant::now());
        downtimes.update(table, now);
        downtimes.update(table, now + LIMIT / 2);
        assert_eq!(downtimes.next_absence(table, LIMIT, now + LIMIT / 2), None);
        while let Some(command) = downtimes.next_absence(table, LIMIT, now + LIMIT) {
            apply(table, Command::Ring(Box::new(command)));
        }
    }

    #[test]
    fn replicas_move_to_spare_nodes_and_return_with_their_node() {
        let mut table = cluster(4, 3);
        place(&mut table);
        fail(&mut table, &[4]);
        for replicas in place(&mut table) {
            assert!(replicas.len() == 3 && !replicas.contains(&NodeId(4)));
        }
        start(&mut table, 4, 2);
        place(&mut table);
        assert_eq!(table.placed_on(NodeId(4)).count(), 15);
    }

    #[test]
    fn time_without_a_lease_is_no_downtime() {
        let mut table = cluster(4, 3);
        place(&mut table);
        let (node, incarnation) = (NodeId(4), Incarnation(1));
        apply(&mut table, Command::NodeDown { node, incarnation });
        let (mut downtimes, now) = (Downtimes::default(), Instant::now());
        downtimes.update(&table, now);
        downtimes.pause(now + LIMIT / 2);
        downtimes.update(&table, now + LIMIT * 2);
        let is_due = |after| downtimes.next_absence(&table, LIMIT, now + after).is_some();
        assert_eq!([LIMIT * 2, LIMIT * 5 / 2].map(is_due), [false, true]);
    }

    #[test]
    fn nothing_moves_without_spare_node_or_quorum() {
        for (nodes, replicas) in [(3, 3), (5, 5), (3, 1)] {
            let mut table = cluster(nodes, replicas);
            let before = place(&mut table);
            fail(&mut table, &[3]);
            assert!(!table.is_absent(NodeId(3)));
            assert_eq!(place(&mut table), before);
        }
    }

    #[test]
    fn shard_without_quorum_keeps_its_placement() {
        let mut table = cluster(5, 3);
        let before = place(&mut table);
        fail(&mut table, &[4, 5]);
        let failed = |replicas: &[NodeId]| replicas.iter().filter(|node| node.0 >= 4).count();
        assert!(before.iter().any(|replicas| failed(replicas) == 2));
        for (before, after) in before.iter().zip(place(&mut table)) {
            match failed(before) {
                2 => assert_eq!(*before, after),
                _ => assert_eq!((after.len(), failed(&after)), (3, 0)),
            }
        }
    }

    #[test]
    fn replica_count_never_falls_for_lack_of_spare_nodes() {
        let mut table = cluster(6, 5);
        place(&mut table);
        fail(&mut table, &[5, 6]);
        for replicas in place(&mut table) {
            let running = replicas.iter().filter(|node| node.0 < 5);
            assert_eq!((replicas.len(), running.count()), (5, 4));
        }
    }
}
