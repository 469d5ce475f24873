//! The remedies for damaged entries in the metadata group's log. The node chooses among them.
//!
//! A node needs this group in order to start, and needs to start in order to reach its peers. If an
//! entry after the stored table is damaged, the group therefore opens *suspended*: it has that table,
//! but neither votes nor accepts entries. The node restarts once the log is [repaired](crate::repair).

use std::io;
use std::ops::Range;

use openraft::async_runtime::watch::WatchReceiver;
use warren_model::NodeId;

use super::Metadata;
use crate::raft::LogId;
use crate::repair::{GroupState, LogRepair, RepairOutcome};

impl Metadata {
    /// Whether the group was opened with damage in the entries that it has yet to apply. It then
    /// does not participate in Raft until the node restarts.
    #[must_use]
    pub fn is_suspended(&self) -> bool {
        self.core.log.is_suspended()
    }

    /// Returns the runs of entries that are known to be damaged, in ascending order.
    #[must_use]
    pub fn damaged_entries(&self) -> Vec<Range<u64>> {
        self.core.log.damaged_runs()
    }

    /// Returns the index of the last entry that the table includes.
    #[must_use]
    pub fn applied_index(&self) -> Option<u64> {
        self.core.machine.applied().map(|id| id.index)
    }

    /// Tries once to replace each damaged entry by the copy of one of `peers`.
    ///
    /// # Errors
    /// Fails if the log's records cannot be read, or it cannot be written.
    pub async fn repair_log(&self, peers: &[NodeId]) -> io::Result<RepairOutcome> {
        let group_state = || self.group_state();
        self.repair_of(&group_state).run(peers).await
    }

    /// Like [`crate::Shards::discard_damaged_tail`]. Has no effect unless the group is suspended.
    ///
    /// # Errors
    /// As for [`Self::repair_log`].
    pub async fn discard_damaged_tail(
        &self,
        missing: &[Range<u64>],
        successor: NodeId,
    ) -> io::Result<Option<u64>> {
        let group_state = || self.group_state();
        let (repair, applied) = (self.repair_of(&group_state), self.core.machine.applied());
        repair.discard_tail(applied, missing, successor).await
    }

    /// Takes the next step towards purging the log through the applied entry `index`. Call it until
    /// the entry is gone.
    ///
    /// # Errors
    /// Fails if the group has stopped.
    pub async fn purge_through(&self, index: u64) -> io::Result<()> {
        let core = &self.core;
        let (purged, snapshot) = {
            let metrics = core.raft.metrics();
            let latest = metrics.borrow_watched();
            (latest.purged, latest.snapshot)
        };
        let covers = |id: Option<LogId>| id.is_some_and(|id| id.index >= index);
        // A purge ends at an entry whose id is known.
        core.log.purge_hidden(index + 1).await?;
        let trigger = core.raft.trigger();
        let requested = match (covers(purged), covers(snapshot)) {
            (true, true | false) => Ok(()),
            (false, true) => trigger.purge_log(index).await,
            (false, false) => trigger.snapshot().await,
        };
        requested.map_err(io::Error::other)
    }

    fn group_state(&self) -> GroupState {
        match self.is_suspended() {
            true => GroupState::Closed,
            false => GroupState::Open(self.core.elections.last_log_id()),
        }
    }

    fn repair_of<'a>(&'a self, group_state: &'a (dyn Fn() -> GroupState + Sync)) -> LogRepair<'a> {
        LogRepair {
            log: self.core.log.clone(),
            wire: &self.core.wire,
            group_state,
            // The group is opened only once per process.
            open_lock: std::sync::Arc::default(),
        }
    }
}
