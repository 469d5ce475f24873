//! [`Fault`], the conditions that make this node a worse leader or a worse host for clients.
//!
//! Cost: observing them reads each detector's last result. It takes no lock on the routing table, and
//! never waits for the disk.

use super::Health;
use super::policy::Stance;
use std::fmt;
use warren_consensus::{DiskState, NodeHealth, RollbackStatus};
use warren_storage::StorageError;

/// A condition of this node. If several have the same effect, the first is named as its cause.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Fault {
    /// The storage accepts no more writes.
    FailedStorage(StorageError),
    HungDisk {
        pending_s: u64,
        /// Whether the other metadata voters have a majority on working disks.
        is_dispensable: bool,
    },
    StalledThread,
    /// The round trips to the peers are too long for a shard's lease.
    SlowNetwork(String),
    /// The named peers serve queues, and only other nodes reach them.
    UnreachableQueues(String),
    /// A link to a member that other nodes reach is broken, or this node is the worse end of a lossy one.
    BadLink,
    CorruptData,
    /// The disk is full, and some shards have a majority with room without it.
    FullDisk,
    /// The peers route without this node, or a message has waited too long for its routing table.
    StaleTable,
    /// The data may be an older copy.
    PossibleRollback,
    /// One of the last two sampled log writes was so slow that an election would take seconds.
    SaturatedDisk,
    /// A stall of the disk, a bad link or a full disk is within its [`HoldDown`](super::hold_down::HoldDown).
    Recovering,
}

impl Health {
    /// Returns the reactions to this node's present faults.
    pub fn stance(&self) -> Stance {
        let (metadata, standing) = (self.cluster.metadata(), &self.cluster.standing);
        let links = self.findings.lock().clone();
        let hung = (self.disk.state() == DiskState::Hung).then(|| Fault::HungDisk {
            pending_s: self.disk.report().hung_s.unwrap_or_default(),
            is_dispensable: metadata.should_withdraw(),
        });
        let slow_network = self.cluster.network_failure.read().clone();
        let is_corrupt = self.storage.corruption().is_some() || metadata.is_suspended();
        let is_stale = standing.is_table_stale(metadata.table().version());
        let may_be_old = metadata.rollback_status() != RollbackStatus::Participating;
        let is_saturated = self.disk.recent_sync_time() >= NodeHealth::SATURATED_WRITE_TIME;
        let faults = [
            self.storage.failure().map(Fault::FailedStorage),
            hung,
            (self.shared.has_stalled_thread()).then_some(Fault::StalledThread),
            slow_network.map(Fault::SlowNetwork),
            links.unreachable_peers.map(Fault::UnreachableQueues),
            (!links.broken.is_empty() || links.is_lossy).then_some(Fault::BadLink),
            is_corrupt.then_some(Fault::CorruptData),
            self.shared.is_passive().then_some(Fault::FullDisk),
            is_stale.then_some(Fault::StaleTable),
            may_be_old.then_some(Fault::PossibleRollback),
            is_saturated.then_some(Fault::SaturatedDisk),
            (self.disk.is_held_down() || links.is_held_down).then_some(Fault::Recovering),
        ];
        faults.into_iter().flatten().collect()
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::FailedStorage(error) => error.fmt(out),
            Self::HungDisk { pending_s, .. } => write!(
                out,
                "the disk is not responding: an operation has been pending for {pending_s} s"
            ),
            Self::StalledThread => {
                out.write_str("a shard thread has not responded for 10 s or more")
            }
            Self::SlowNetwork(description) => out.write_str(description),
            Self::UnreachableQueues(peers) => write!(
                out,
                "this node cannot reach some queues: it has no link to {peers}"
            ),
            Self::BadLink => out.write_str("a link is broken or lossy"),
            Self::CorruptData => out.write_str("local data is corrupt"),
            Self::FullDisk => out.write_str("the disk is full"),
            Self::StaleTable => out.write_str("the routing table lags behind the cluster"),
            Self::PossibleRollback => out.write_str("local data may have been rolled back"),
            Self::SaturatedDisk => out.write_str("the disk is saturated"),
            Self::Recovering => out.write_str("a fault has only just ended"),
        }
    }
}
