//! Detects membership changes for the audit log by comparing successive versions of the routing
//! table's node list.
//!
//! Every node tracks the list, but only the current leader of the metadata group writes records.
//! Each change therefore appears in one node's audit log.

use crate::audit;
use crate::auth::AccessControl;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use warren_model::NodeId;
use warren_routing::{NodeRecord, Table};

type Nodes = BTreeMap<NodeId, NodeRecord>;

/// The node list as of the last comparison.
#[derive(Debug)]
pub struct Roster(Mutex<Nodes>);

/// A change to one node's membership or state.
#[derive(Debug, PartialEq, Eq)]
struct RosterChange<'a> {
    action: &'static str,
    node: &'a NodeRecord,
    detail: String,
}

impl Roster {
    pub fn new(table: &Table) -> Self {
        Self(Mutex::new(nodes(table)))
    }
}

fn nodes(table: &Table) -> Nodes {
    let all = table.nodes();
    all.map(|record| (record.id, record.clone())).collect()
}

fn changes<'a>(before: &'a Nodes, after: &'a Nodes) -> Vec<RosterChange<'a>> {
    let mut all = Vec::new();
    let mut add = |action, node, detail| {
        all.push(RosterChange {
            action,
            node,
            detail,
        });
    };
    let named = |nodes: &'a Nodes, name: &str| nodes.values().find(|record| record.name == name);
    for (id, node) in before {
        // If another node has taken this name, the change is reported below as a replacement.
        if !after.contains_key(id) && named(after, &node.name).is_none() {
            add("node.leave", node, format!("id {id}"));
        }
    }
    for (id, node) in after {
        let state = format!("id {id}, incarnation {}", node.incarnation.0);
        match before.get(id) {
            Some(record) => {
                let is_other = record.incarnation != node.incarnation;
                if record.up && !node.up {
                    add("node.down", node, state);
                } else if node.up && (!record.up || is_other) {
                    add("node.up", node, state);
                }
            }
            None => match named(before, &node.name) {
                Some(lost) => add(
                    "node.replace",
                    node,
                    format!("{state}, in place of id {}", lost.id),
                ),
                None => add("node.join", node, state),
            },
        }
    }
    all
}

impl AccessControl {
    /// Updates the roster from the routing table and logs the changes. The metadata leader also
    /// writes them to the audit log.
    pub fn audit_membership(&self, roster: &Roster) {
        let after = nodes(&self.cluster.metadata().table().read());
        let mut seen = roster.0.lock();
        let before = std::mem::replace(&mut *seen, after);
        let is_leader = self.cluster.metadata().leader() == Some(self.cluster.id());
        for RosterChange {
            action,
            node,
            detail,
        } in changes(&before, &seen)
        {
            tracing::info!(
                action,
                node = node.name,
                address = node.address,
                detail,
                "cluster membership changed"
            );
            if is_leader {
                audit::member_changed(action, &node.name, &node.address, &detail);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_model::Incarnation;

    fn seen(all: &[(u64, &str, u64, bool)]) -> Nodes {
        let node = |&(id, name, incarnation, up): &(u64, &str, u64, bool)| NodeRecord {
            is_silent: false,
            id: NodeId(id),
            name: name.into(),
            address: "a:1".into(),
            amqp: String::new(),
            http: String::new(),
            incarnation: Incarnation(incarnation),
            up,
        };
        all.iter().map(node).map(|n| (n.id, n)).collect()
    }

    #[test]
    fn each_membership_change_is_reported_once() {
        let before = seen(&[(1, "a", 1, true), (2, "b", 1, true), (3, "c", 4, false)]);
        let reported = |after: &[(u64, &str, u64, bool)]| -> Vec<(&'static str, String)> {
            let after = seen(after);
            let all = changes(&before, &after);
            all.iter()
                .map(|c| (c.action, c.node.name.clone()))
                .collect()
        };
        let is = |action, name: &str| vec![(action, name.to_owned())];
        let (a, b, c) = ((1, "a", 1, true), (2, "b", 1, true), (3, "c", 4, false));
        assert_eq!(reported(&[a, b, c]), []);
        assert_eq!(
            reported(&[a, b, c, (4, "d", 1, true)]),
            is("node.join", "d")
        );
        assert_eq!(reported(&[a, b]), is("node.leave", "c"));
        assert_eq!(reported(&[a, b, (3, "c", 5, true)]), is("node.up", "c"));
        assert_eq!(reported(&[a, b, (3, "c", 4, true)]), is("node.up", "c"));
        assert_eq!(reported(&[a, (2, "b", 2, true), c]), is("node.up", "b"));
        assert_eq!(reported(&[a, (2, "b", 1, false), c]), is("node.down", "b"));
        assert_eq!(
            reported(&[a, b, (9, "c", 1, true)]),
            is("node.replace", "c")
        );
    }
}
