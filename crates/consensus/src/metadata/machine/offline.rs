//! Loads and replaces the metadata group's state on a stopped node, for [`crate::offline`].

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use warren_model::{FeatureLevel, Incarnation, NodeId};
use warren_routing::changes::ChangeLog;
use warren_routing::{Table, TableEvent};
use warren_storage::StateStore;

use super::{
    LOG_ID, MEMBERSHIP, MetadataMachine, TABLE, archive_log_id, archive_membership, changes,
    checksum,
};
use crate::metadata::MetadataHooks;
use crate::metadata::shared_table::SharedTable;
use crate::raft::blocking::BlockingPool;
use crate::raft::entry::{Malformed, MembershipRecord};
use crate::raft::log::RaftLog;
use crate::raft::{LogId, Membership};

struct NoHooks;

impl MetadataHooks for NoHooks {
    fn applied(&self, _: u64, _: &[TableEvent]) {}
}

/// The metadata group's state after the last entry of its log.
pub(crate) struct LoadedState {
    pub(crate) table: Arc<SharedTable>,
    pub(crate) history: StoredHistory,
    pub(crate) voters: BTreeSet<NodeId>,
    /// The id of that entry.
    pub(crate) end: Option<LogId>,
}

/// A routing history, and the store that has its older blocks.
pub(crate) struct StoredHistory {
    pub(crate) log: ChangeLog,
    store: Arc<dyn StateStore>,
}

/// Applies the rest of `log` to the stored state. Writes nothing.
pub(crate) fn load(state: Arc<dyn StateStore>, log: &RaftLog) -> io::Result<LoadedState> {
    let machine = MetadataMachine::open(
        NodeId::default(),
        Incarnation::default(),
        FeatureLevel::NEWEST,
        (state, BlockingPool::Threads),
        Arc::new(NoHooks),
        Arc::new(|_, _| {}),
    );
    let machine = machine.map_err(io::Error::other)?;
    let end = log.replay(machine.applied(), |entry| {
        let applied = machine.apply_in_place(entry.log_id, entry.payload);
        drop(machine.position.lock().pending.take());
        applied.map(drop).map_err(Malformed::io)
    })?;
    let voters = machine.position.lock().membership.voter_ids().collect();
    let history = StoredHistory {
        log: std::mem::take(&mut machine.position.lock().history),
        store: Arc::clone(&machine.mirror.store),
    };
    Ok(LoadedState {
        table: machine.table,
        history,
        voters,
        end,
    })
}

/// Atomically and durably replaces the stored state by the given one, as of `id`.
pub(crate) fn replace(
    state: &dyn StateStore,
    table: &Table,
    history: &StoredHistory,
    membership: &Membership,
    id: LogId,
) -> io::Result<()> {
    let membership = archive_membership(&MembershipRecord::new(Some(id), membership));
    let position = [
        (vec![LOG_ID], archive_log_id(id).map_err(Malformed::io)?),
        (vec![MEMBERSHIP], membership.map_err(Malformed::io)?),
    ];
    let records = table
        .records()
        .map(|(key, value)| ([&[TABLE][..], &key].concat(), value));
    let blocks = changes::read(&*history.store, history.log.view(), |reader| {
        reader.blocks()
    });
    let blocks = blocks
        .map_err(io::Error::other)?
        .into_iter()
        .flat_map(changes::parts)
        .map(|(key, part)| (key, part.into()));
    let all = position.into_iter().chain(records).chain(blocks);
    checksum::replace(state, all)
        .and_then(|()| state.sync())
        .map_err(io::Error::other)
}
