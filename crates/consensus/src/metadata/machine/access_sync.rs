//! Syncs the applied state after a change of users or permissions.
//!
//! The rest of the table is not used without a lease, so the state store may lag behind it. Logins
//! to the HTTP API must work without a quorum, though, and a node that starts alone cannot tell
//! which entries of its log are committed. It would accept a deleted user or an old password.
//!
//! Cost: at most one sync per batch of applied entries on a follower, and per entry on the leader.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use warren_routing::TableEvent;

use super::MetadataMachine;

/// How long applying waits for the sync. A slower store must not cost the node its lease.
const SYNC_TIMEOUT: Duration = Duration::from_millis(250);

/// Tracks the changes of users and permissions that are not yet durable in the state store.
#[derive(Default)]
pub(super) struct AccessSync {
    /// Whether a change has been applied since the last sync was requested.
    is_due: AtomicBool,
    /// Whether a sync has been requested and has not yet taken the pending changes.
    is_queued: AtomicBool,
    /// Held during a sync, so that a stalled store occupies only one blocking thread.
    running: tokio::sync::Mutex<()>,
}

impl AccessSync {
    /// Records the events of an applied entry.
    pub(super) fn record(&self, events: &[TableEvent]) {
        let changes_access = |event: &TableEvent| {
            matches!(
                event,
                TableEvent::UserChanged { .. }
                    | TableEvent::UserDeleted { .. }
                    | TableEvent::VhostDeleted { .. }
            )
        };
        if events.iter().any(changes_access) {
            self.is_due.store(true, Ordering::Release);
        }
    }
}

impl MetadataMachine {
    /// Makes the applied changes of users and permissions durable. Called before they are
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
                tracing::debug!(%error, "failed to persist the users; the next entry stops the group");
            }
        });
        let _ = tokio::time::timeout(SYNC_TIMEOUT, sync).await;
    }
}
