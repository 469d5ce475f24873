//! Checks the members and the non-durable exchanges that disappear from the routing table, and the
//! members that lose their replicas by being marked absent.

use super::Incarnations;
use std::collections::BTreeSet;
use std::time::Duration;
use warren_model::NodeId;
use warren_node::Settings;
use warren_routing::{NodeRecord, Table};
use warren_transport::Timing;

/// Compares each version of the routing table with the last one that was observed.
#[derive(Default)]
pub(crate) struct TableChanges {
    last: Summary,
    /// The nodes that the operator has taken out of the cluster, and may therefore forget.
    dismissed: BTreeSet<NodeId>,
    /// The exchanges that a client has tried to delete.
    requested: BTreeSet<String>,
}

#[derive(Default)]
struct Summary {
    cluster: Option<u128>,
    index: u64,
    has_recovered_shard: bool,
    members: Vec<NodeRecord>,
    absent: BTreeSet<NodeId>,
    exchange_keepers: BTreeSet<NodeId>,
    non_durable: BTreeSet<String>,
}

impl Summary {
    fn of(table: &Table) -> Self {
        let non_durable = table
            .exchanges("/")
            .filter(|exchange| !exchange.durable && !exchange.auto_delete);
        let ids = table.nodes().map(|member| member.id);
        Self {
            cluster: table.cluster().map(|(id, _)| id),
            index: table.index(),
            has_recovered_shard: table.recoveries().next().is_some(),
            members: table.nodes().cloned().collect(),
            absent: ids.filter(|id| table.is_absent(*id)).collect(),
            exchange_keepers: table.exchange_keepers().clone(),
            non_durable: non_durable
                .map(|exchange| exchange.name.to_owned())
                .collect(),
        }
    }
}

impl TableChanges {
    pub(crate) fn record_exchange_delete(&mut self, name: &str) {
        self.requested.insert(name.to_owned());
    }

    /// Records the names of the nodes that the operator wants in the cluster.
    pub(crate) fn record_roster(&mut self, names: &[String]) {
        let others = self
            .last
            .members
            .iter()
            .filter(|member| !names.contains(&member.name));
        self.dismissed.extend(others.map(|member| member.id));
    }

    /// Returns whether a shard may have been recovered without this node, which is no member.
    pub(crate) fn may_have_missed_recovery(&self, name: &str) -> bool {
        self.last.has_recovered_shard && self.last.members.iter().all(|member| member.name != name)
    }

    /// Checks the table of a node that routes.
    pub(crate) fn observe(
        &mut self,
        table: &Table,
        settings: &Settings,
        incarnations: &Incarnations,
    ) -> Result<(), String> {
        // A forced recovery rewrites the table.
        if table.cluster().map(|(id, _)| id) != self.last.cluster {
            self.last = Summary::of(table);
        }
        if table.index() <= self.last.index {
            return Ok(());
        }
        let before = std::mem::replace(&mut self.last, Summary::of(table));
        let mut vanished = before.non_durable.difference(&self.last.non_durable);
        let vanished = vanished.find(|name| !self.requested.contains(*name));
        for member in &before.members {
            let (id, name, running) = (member.id, &member.name, incarnations.running(member.id));
            if table.node(id).is_none() && !self.dismissed.contains(&id) {
                if table.nodes().all(|other| other.name != *name) {
                    return Err(format!("{name} was removed without a replacement"));
                }
                if running.is_some() {
                    incarnations
                        .check_outage(id, Timing::new(settings.round_trip_max).node_down_after)
                        .map_err(|early| format!("{name} was replaced {early}"))?;
                }
            }
            if table.is_absent(id) && !before.absent.contains(&id) {
                incarnations
                    .check_outage(id, settings.restore_replicas_after.unwrap_or(Duration::MAX))
                    .map_err(|early| format!("{name} was marked absent {early}"))?;
            }
            if let Some(exchange) = vanished
                && before.exchange_keepers.contains(&id)
                && table.exchange_keepers().contains(&id)
            {
                return Err(format!(
                    "non-durable exchange '{exchange}' was deleted, although {name} keeps it"
                ));
            }
            if let Some(exchange) = vanished
                && member.is_alive()
                && running == Some(member.incarnation)
                && table.live_incarnation(id) == running
            {
                return Err(format!(
                    "non-durable exchange '{exchange}' was deleted, but {name} has neither restarted nor been marked down"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_model::command::NodeUp;
    use warren_model::{Command, Incarnation};
    use warren_routing::ApplyOutput;

    const FORGET: Command = Command::NodeForgotten { node: NodeId(1) };

    fn up(id: u64) -> Command {
        Command::NodeUp(NodeUp {
            node: NodeId(id),
            name: "n1".into(),
            address: String::new(),
            amqp: String::new(),
            http: String::new(),
            incarnation: Incarnation(1),
        })
    }

    /// Lets n1 route, calls `prepare`, and returns whether `commands` are then allowed.
    fn allows(commands: &[Command], prepare: fn(&mut TableChanges, &mut Incarnations)) -> bool {
        let (mut changes, mut incarnations) = (TableChanges::default(), Incarnations::default());
        let (mut table, settings) = (Table::default(), Settings::default());
        table.apply(1, &[up(1)], &mut ApplyOutput::default());
        incarnations.record_routing(0, NodeId(1), Incarnation(1));
        assert_eq!(changes.observe(&table, &settings, &incarnations), Ok(()));
        prepare(&mut changes, &mut incarnations);
        table.apply(2, commands, &mut ApplyOutput::default());
        changes.observe(&table, &settings, &incarnations).is_ok()
    }

    #[test]
    fn only_the_operator_removes_a_member() {
        assert!(!allows(&[FORGET], |changes, _| changes
            .record_roster(&["n1".into()])));
        assert!(allows(&[FORGET], |changes, _| changes.record_roster(&[])));
    }

    #[test]
    fn replacement_needs_an_exit_or_an_outage_with_a_quorum() {
        const LATER: Duration = Duration::from_secs(3);
        let replace = [FORGET, up(2)];
        assert!(!allows(&replace, |_, nodes| nodes.advance(LATER, false)));
        assert!(allows(&replace, |_, nodes| nodes.advance(LATER, true)));
        assert!(allows(&replace, |_, nodes| nodes.process_ended(0, LATER)));
    }
}
