//! Finds the peers whose reports a starting node awaits in the rollback check.
//!
//! The state store lags behind the log, so after a crash it may list nodes that have since stopped
//! or left, and the check would wait for them forever. The end of the log is therefore read too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use warren_model::{Command, NodeId};
use warren_storage::LogStore;

use crate::metadata::Config;
use crate::metadata::machine::MetadataMachine;
use crate::raft::entry::{Malformed, ProposalBatch};
use crate::raft::log::{METADATA, RaftLog};
use crate::raft::{Entry, EntryPayload, Membership};

/// Returns the members' names, and whether each counts as a voter. Empty before bootstrap.
///
/// A sole voter starts without any report, so that its drained peers can be stopped for good. A peer
/// that was still up counts as a voter then: it may since have been revived, and have entries that
/// this node's data lacks.
pub(crate) fn awaited_members(
    config: &Config,
    machine: &MetadataMachine,
    store: Arc<dyn LogStore>,
) -> BTreeMap<String, bool> {
    let up = {
        let table = machine.table().read();
        table.nodes().filter(|n| n.up).map(|n| n.id).collect()
    };
    let mut logged = LoggedMembers {
        membership: None,
        up,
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
    machine.members(&config.name, logged.membership.as_ref(), &logged.up)
}

/// The members as of the end of the log.
struct LoggedMembers {
    /// The last membership after the applied entry, if any.
    membership: Option<Membership>,
    up: BTreeSet<NodeId>,
}

impl LoggedMembers {
    fn apply(&mut self, config: &Config, entry: Entry) -> Result<(), Malformed> {
        match entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Membership(membership) => self.membership = Some(membership),
            EntryPayload::Normal(payload) => {
                for proposal in ProposalBatch::decode(&payload, config.max_level)?.proposals {
                    let (command, _) = proposal.command.split_attribution();
                    if let Command::NodeUp(up) = &command {
                        self.up.insert(up.node);
                    } else if let Command::NodeDown { node, .. } = &command {
                        self.up.remove(node);
                    }
                }
            }
        }
        Ok(())
    }
}
