//! Finds the peers whose reports a starting node awaits in the rollback check.
//!
//! The state store lags behind the log, so after a crash it may list nodes that have since stopped
//! or left, and the check would wait for them forever. The end of the log is therefore read too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use warren_model::ring::RingCommand;
use warren_model::{Command, Incarnation, NodeId};
use warren_storage::LogStore;

use crate::metadata::machine::MetadataMachine;
use crate::metadata::{Config, OpenError, WrongName};
use crate::raft::entry::{Malformed, ProposalBatch};
use crate::raft::log::{METADATA, RaftLog};
use crate::raft::{Entry, EntryPayload, Membership};
use crate::replay_rules;

/// The members at the end of the log, by name.
pub(crate) struct AwaitedMembers {
    /// Whether each member counts as a voter. Empty before bootstrap.
    pub(crate) members: BTreeMap<String, bool>,
    /// The members that were not up.
    pub(crate) absent: BTreeSet<String>,
}

/// Returns the members whose reports this node awaits.
///
/// A sole voter starts without any report, so that its drained peers can be stopped for good. A peer
/// that was still up counts as a voter then: it may since have been revived, and have entries that
/// this node's data lacks.
///
/// Fails if this node has peers, and they know it by another name.
pub(crate) fn awaited_members(
    config: &Config,
    machine: &MetadataMachine,
    store: Arc<dyn LogStore>,
) -> Result<AwaitedMembers, OpenError> {
    let mut logged = {
        let table = machine.table().read();
        LoggedMembers {
            membership: None,
            up: table.nodes().filter(|n| n.up).map(|n| n.id).collect(),
            ended: table.nodes().map(|n| (n.id, n.last_ended())).collect(),
            is_down_final: replay_rules::is_node_down_final(table.level()),
            names: table.nodes().map(|n| (n.id, n.name.clone())).collect(),
        }
    };
    let replayed = RaftLog::open_offline(store, METADATA).and_then(|log| {
        let applied = machine.applied();
        let replayed = log.replay(applied, |entry| {
            logged.apply(config, entry).map_err(Malformed::io)
        });
        if replayed.is_err() {
            // The entries after a damaged one may be the only sign that this node has peers.
            log.for_each_intact(applied.map_or(0, |id| id.index + 1), |entry| {
                if Some(entry.log_id) > applied {
                    let _ = logged.apply(config, entry);
                }
            });
        }
        replayed
    });
    // The log store now knows of the damage, so the group opens suspended.
    if let Err(error) = replayed {
        tracing::warn!(%error, "failed to read the membership from the metadata log");
    }
    let membership = logged
        .membership
        .take()
        .unwrap_or_else(|| machine.membership());
    Ok(logged.by_name(config, &membership)?)
}

/// The members as of the end of the log.
#[derive(Default)]
struct LoggedMembers {
    /// The last membership after the applied entry, if any.
    membership: Option<Membership>,
    up: BTreeSet<NodeId>,
    /// The last incarnation of each node that has ended.
    ended: BTreeMap<NodeId, Incarnation>,
    /// Whether the table refuses the `NodeUp` of such an incarnation.
    is_down_final: bool,
    /// The name under which each node was last up. A membership keeps the one that it joined with.
    names: BTreeMap<NodeId, String>,
}

impl LoggedMembers {
    fn by_name(
        &self,
        config: &Config,
        membership: &Membership,
    ) -> Result<AwaitedMembers, WrongName> {
        let mut voters: BTreeSet<NodeId> = membership.voter_ids().collect();
        if voters.iter().eq([&config.node]) {
            voters.extend(&self.up);
        }
        let (mut members, mut up) = (BTreeMap::<String, bool>::new(), BTreeSet::new());
        for (node, member) in membership.nodes() {
            let mut name = self.names.get(node).unwrap_or(&member.name);
            if *node == config.node {
                WrongName::check(&config.name, name, membership.nodes().count())?;
                name = &config.name;
            }
            // A replacement node shares the name of the node it replaces.
            *members.entry(name.clone()).or_default() |= voters.contains(node);
            up.extend(self.up.contains(node).then_some(name));
        }
        let absent = members.keys().filter(|name| !up.contains(name));
        Ok(AwaitedMembers {
            absent: absent.cloned().collect(),
            members,
        })
    }

    fn apply(&mut self, config: &Config, entry: Entry) -> Result<(), Malformed> {
        match entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Membership(membership) => self.membership = Some(membership),
            EntryPayload::Normal(payload) => {
                for proposal in ProposalBatch::decode(&payload, config.max_level)?.proposals {
                    let (command, _) = proposal.command.split_attribution();
                    self.apply_command(&command);
                }
            }
        }
        Ok(())
    }

    fn apply_command(&mut self, command: &Command) {
        if let Command::NodeUp(up) = command {
            if !self.is_down_final || self.ended.get(&up.node) < Some(&up.incarnation) {
                self.up.insert(up.node);
                self.names.insert(up.node, up.name.clone());
            }
        } else if let Command::NodeDown { node, incarnation } = command {
            self.up.remove(node);
            let ended = self.ended.entry(*node).or_insert(*incarnation);
            *ended = (*ended).max(*incarnation);
        } else if let Command::Ring(ring) = command {
            if let RingCommand::MarkSilent { node, .. } = &**ring {
                self.up.remove(node);
            } else if let RingCommand::SetLagging { node, .. } = &**ring {
                // This mark also brings a silent node up again.
                self.up.insert(*node);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_model::command::NodeUp;

    #[test]
    fn node_up_that_the_table_refuses_is_not_counted() {
        let node = NodeId(2);
        for (is_down_final, incarnation, is_up) in
            [(true, 1, false), (true, 2, true), (false, 1, true)]
        {
            let mut logged = LoggedMembers {
                is_down_final,
                ..LoggedMembers::default()
            };
            logged.apply_command(&Command::NodeDown {
                node,
                incarnation: Incarnation(1),
            });
            logged.apply_command(&Command::NodeUp(NodeUp {
                node,
                name: "n2".into(),
                address: String::new(),
                amqp: String::new(),
                http: String::new(),
                incarnation: Incarnation(incarnation),
            }));
            assert_eq!(logged.up.contains(&node), is_up);
        }
    }
}
