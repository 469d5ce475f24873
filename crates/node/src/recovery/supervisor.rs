//! Turns the faults of a node's storage into one event for the program that runs the node.
//!
//! There are three faults: failed writes, rolled-back data and corrupt data. Each has one remedy,
//! which is postponed while it is unsafe or impossible. The faults are checked in that order, and
//! one whose remedy is postponed does not hold up the others.

use super::RecoveryAction;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;
use warren_consensus::HeartbeatSchedule;
use warren_storage::StorageError;

/// The minimum time between a storage failure and the restart, which limits the restart rate.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// What the program running a node must do now to recover its storage.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RecoveryEvent {
    /// Restart with the same data. The node no longer participates in Raft, so a graceful shutdown
    /// may not complete.
    Restart,
    /// Shut down, quarantine the data and restart empty. The peers have all data.
    Quarantine {
        /// Why the data is unusable.
        reason: String,
    },
}

/// The facts that recovery needs from the program running a node.
pub trait RecoveryHost {
    /// Whether data from an earlier quarantine still exists, which prevents another.
    fn has_quarantined_data(&self) -> bool;
    /// Whether enough disk space is free to open the storage again.
    fn has_space_to_restart(&self) -> bool;
}

/// The faults that a node has detected so far.
pub(crate) struct Faults {
    pub(crate) failure: Option<StorageError>,
    /// The action after a rollback, once it is safe for the cluster.
    pub(crate) rollback: Option<RecoveryAction>,
    /// A description of corrupt data, found by a read, by opening a replica or by a comparison with
    /// the peers.
    pub(crate) corruption: Option<String>,
}

/// Waits until one of `faults` can be remedied. Logs each fault once while it waits, and keeps
/// `has_quarantined_data` current.
///
/// `has_peers` returns whether the cluster has other members. The configuration is not enough: the
/// first node of a cluster that has grown may list only itself.
pub(crate) async fn supervise(
    host: &impl RecoveryHost,
    schedule: &HeartbeatSchedule,
    faults: impl Fn() -> Faults,
    has_peers: impl Fn() -> bool,
    may_quarantine: impl AsyncFn() -> bool,
    has_quarantined_data: &AtomicBool,
) -> RecoveryEvent {
    has_quarantined_data.store(host.has_quarantined_data(), Ordering::Release);
    let mut failed_at = None;
    let (mut logged_rollback, mut logged_corruption) = (false, false);
    loop {
        schedule
            .sleep_aligned(HeartbeatSchedule::CHECK_INTERVAL)
            .await;
        // Only a restart adds quarantined data, so a node without any need not poll its disk.
        if has_quarantined_data.load(Ordering::Acquire) {
            has_quarantined_data.store(host.has_quarantined_data(), Ordering::Release);
        }
        let Faults {
            failure,
            rollback,
            corruption,
        } = faults();
        if let Some(failure) = failure {
            let since = *failed_at.get_or_insert_with(|| {
                let outlook = restart_outlook(&failure);
                tracing::error!(%failure, "storage failed; not participating in Raft{outlook}");
                Instant::now()
            });
            if since.elapsed() >= RESTART_DELAY && host.has_space_to_restart() {
                return RecoveryEvent::Restart;
            }
        }
        match rollback {
            Some(RecoveryAction::Restart) => return RecoveryEvent::Restart,
            Some(RecoveryAction::Quarantine(reason)) if !host.has_quarantined_data() => {
                let reason = reason.to_owned();
                return RecoveryEvent::Quarantine { reason };
            }
            Some(RecoveryAction::Quarantine(reason)) if !logged_rollback => {
                logged_rollback = true;
                tracing::error!(
                    "{reason}, but quarantined data already exists; not participating in Raft; check the disk, then move the `damaged` directory out of the data directory"
                );
            }
            Some(RecoveryAction::Quarantine(_)) | None => {}
        }
        if let Some(corruption) = corruption {
            let resync_blocker = if !has_peers() {
                "there is no peer to resync from"
            } else if host.has_quarantined_data() {
                "quarantined data already exists; check the disk, then move the `damaged` directory out of the data directory"
            } else if !may_quarantine().await {
                "the cluster still needs this node; it will resync once all peers are up, have caught up and have an intact copy of everything"
            } else {
                return RecoveryEvent::Quarantine { reason: corruption };
            };
            if !std::mem::replace(&mut logged_corruption, true) {
                tracing::error!(%corruption, resync_blocker, "stored data is corrupt; serving only the intact data until this node can resync");
            }
        }
    }
}

/// Returns the end of a message about a failed write. Other failures state their own remedy.
pub(crate) fn restart_outlook(failure: &StorageError) -> &'static str {
    match matches!(failure.root(), StorageError::Full { .. }) {
        true => "; will restart once enough disk space is free",
        false => "",
    }
}
