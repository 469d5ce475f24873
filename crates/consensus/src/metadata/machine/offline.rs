//! Loads and replaces the metadata group's state on a stopped node, for [`crate::offline`].

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use warren_model::{FeatureLevel, Incarnation, NodeId};
use warren_routing::{Table, TableEvent};
use warren_storage::StateStore;

use super::{
    LOG_ID, MEMBERSHIP, MetadataMachine, TABLE, archive_log_id, archive_membership, checksum,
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

/// Returns the routing table and the voters after the last entry of `log`, and that entry's id.
/// Writes nothing.
pub(crate) fn load(
    state: Arc<dyn StateStore>,
    log: &RaftLog,
) -> io::Result<(Arc<SharedTable>, BTreeSet<NodeId>, Option<LogId>)> {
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
        let applied = machine.apply_entry(entry.log_id, entry.payload);
        machine.position.lock().outstanding.clear();
        applied.map(drop).map_err(Malformed::io)
    })?;
    let voters = machine.position.lock().membership.voter_ids().collect();
    Ok((machine.table, voters, end))
}

/// Atomically and durably replaces the stored state by `table` and `membership`, both as of `id`.
pub(crate) fn replace(
    state: &dyn StateStore,
    table: &Table,
    membership: &Membership,
    id: LogId,
) -> io::Result<()> {
    let membership = archive_membership(&MembershipRecord::new(Some(id), membership));
    let position = [
        (vec![LOG_ID], archive_log_id(id).map_err(Malformed::io)?),
        (vec![MEMBERSHIP], membership.map_err(Malformed::io)?),
    ];
    let records = (table.records()).map(|(key, value)| ([&[TABLE][..], &key].concat(), value));
    checksum::replace(state, position.into_iter().chain(records), table.level())
        .and_then(|()| state.sync())
        .map_err(io::Error::other)
}
