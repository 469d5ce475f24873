//! The interface through which the metadata group notifies its node.

/// Callbacks from the metadata group to its node. Those about entries are called in log order, one
/// at a time. None may block.
pub trait MetadataHooks: Send + Sync + 'static {
    /// Called after an entry has been applied to the table and before it is acknowledged or
    /// reported to the leader.
    fn applied(&self, index: u64, events: &[warren_routing::TableEvent]);

    /// Called after [`Self::applied`] with the changes of a command, on one node of the cluster
    /// and not again after a restart. That node is the proposer, or a survivor if the command marks
    /// its proposer down. `sequence` identifies the proposal to [`crate::Metadata::author`].
    fn report_changes(&self, _sequence: u64, _changes: &[warren_routing::RecordChange]) {}

    /// Returns the time for the routing history, in milliseconds since the Unix epoch.
    fn now_ms(&self) -> u64 {
        0
    }

    /// Called when [`crate::Metadata::is_table_confirmed`] has become true.
    fn table_confirmed(&self) {}

    /// Called just before a snapshot replaces the table with `next`, so that the node can compare them.
    fn replacing(&self, _next: &warren_routing::Table) {}

    /// Called after a snapshot has replaced the whole table. This node has not seen the individual
    /// entries, so all state derived from the table must be rebuilt.
    fn replaced(&self, index: u64) {
        self.applied(index, &[]);
    }
}
