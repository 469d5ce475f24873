//! The type in which openraft passes a snapshot between a state machine and the network.

use bytes::Bytes;
use futures::future::BoxFuture;
use warren_storage::{Reservation, Scan, StorageError};

use crate::raft::snapshot_sender::ShardSnapshot;

/// The contents of a snapshot, for both kinds of group.
pub(crate) enum SnapshotData {
    /// The state store itself, synced in place.
    Durable,
    /// A consistent scan of the state store, to be sent to a peer.
    Scan(Scan),
    /// A scan of a shard's state that the replica is still preparing.
    PendingScan(BoxFuture<'static, Result<ShardSnapshot, StorageError>>),
    /// Records received from the leader.
    Received(ReceivedRecords),
    /// Records received from the leader and already staged in a shard's replica.
    Staged,
}

/// A snapshot of the metadata group that is ready to be installed.
pub(crate) struct ReceivedRecords {
    /// The keys and values, in key order.
    pub(crate) records: Vec<(Bytes, Bytes)>,
    /// The disk space for the routing history among them.
    pub(crate) space: Reservation,
}

impl std::fmt::Debug for SnapshotData {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            SnapshotData::Durable => "Durable",
            SnapshotData::Scan(_) => "Scan",
            SnapshotData::PendingScan(_) => "PendingScan",
            SnapshotData::Staged => "Staged",
            SnapshotData::Received(_) => "Received",
        })
    }
}
