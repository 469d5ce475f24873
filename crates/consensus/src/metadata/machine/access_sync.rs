//! Syncs the applied state after a change of users, permissions or the addresses of nodes.
//!
//! The rest of the table is not used without a lease, so the state store may lag behind it. Logins
//! to the HTTP API must work without a quorum, though, and a node that starts alone cannot tell
//! which entries of its log are committed. It would accept a deleted user or an old password. It also
//! needs its peers' addresses to find a quorum, because they cannot find it if its own has changed too.
//!
//! Cost: at most one sync per batch of applied entries on a follower, and per entry on the leader.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use warren_routing::{Table, TableEvent};

use super::MetadataMachine;
use crate::metadata::shared_table::SharedTable;

/// How long applying waits for the sync. A slower store must not cost the node its lease.
const SYNC_TIMEOUT: Duration = Duration::from_millis(250);

/// Tracks the changes that are not yet durable in the state store.
pub(super) struct AccessSync {
    /// Whether a change has been applied since the last sync was requested.
    is_due: AtomicBool,
    /// Whether a sync has been requested and has not yet taken the pending changes.
    is_queued: AtomicBool,
    /// Held during a sync, so that a stalled store occupies only one blocking thread.
    running: tokio::sync::Mutex<()>,
    /// The nodes' addresses by name, as of the last change of the members.
    addresses: Mutex<BTreeMap<String, String>>,
}

impl AccessSync {
    pub(super) fn new(table: &Table) -> Self {
        let addresses = table
            .nodes()
            .map(|node| (node.name.clone(), node.address.clone()));
        Self {
            is_due: AtomicBool::new(false),
            is_queued: AtomicBool::new(false),
            running: tokio::sync::Mutex::default(),
            addresses: Mutex::new(addresses.collect()),
        }
    }

    /// Records the events of an applied entry.
    pub(super) fn record(&self, events: &[TableEvent], table: &SharedTable) {
        let changes_access = |event: &TableEvent| {
            matches!(
                event,
                TableEvent::UserChanged { .. }
                    | TableEvent::UserDeleted { .. }
                    | TableEvent::VhostDeleted { .. }
            )
        };
        let changes_members =
            |event: &TableEvent| matches!(event, TableEvent::MembersChanged { .. });
        let has_new_address =
            events.iter().any(changes_members) && self.update_addresses(&table.read());
        if has_new_address || events.iter().any(changes_access) {
            self.is_due.store(true, Ordering::Release);
        }
    }

    /// Returns whether a node has joined or moved. The log also names a new node, but if those entries
    /// are damaged, only the stored state shows that there is a peer to repair them.
    pub(super) fn update_addresses(&self, table: &Table) -> bool {
        let mut addresses = self.addresses.lock();
        let mut has_changed = false;
        for node in table.nodes() {
            let old = addresses.insert(node.name.clone(), node.address.clone());
            has_changed |= old.as_ref() != Some(&node.address);
        }
        has_changed
    }
}

impl MetadataMachine {
    /// Makes the recorded changes durable. Called before they are
    /// acknowledged. After [`SYNC_TIMEOUT`], the sync continues in the background.
    pub(super) async fn sync_access_changes(&self) {
        let access = &self.access_sync;
        if !access.is_due.swap(false, Ordering::AcqRel)
            || access.is_queued.swap(true, Ordering::AcqRel)
        {
            return;
        }
        let machine = self.clone();
        let sync = tokio::spawn(async move {
            let access = &machine.access_sync;
            let _running = access.running.lock().await;
            access.is_queued.store(false, Ordering::Release);
            if let Err(error) = machine.with_current_store(|store| store.sync()).await {
                tracing::debug!(%error, "failed to persist the users and addresses; the next entry stops the group");
            }
        });
        let _ = tokio::time::timeout(SYNC_TIMEOUT, sync).await;
    }
}
