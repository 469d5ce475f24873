//! [`LogSpace`]: the disk space for messages that a worker's leaders have accepted, until their entries
//! are applied.
//!
//! Many publishers, or one large message for many shards, can have more bytes in flight than the disk
//! has below its watermark. These bytes therefore count towards the disk alarm, and a leader refuses
//! messages that still do not fit. Each byte counts once per replica: a node also follows the shards that
//! its peers lead, and assumes that they have as much in flight.
//!
//! Cost: the volume is measured once per step of accepted bytes, which is 1 MiB on a large disk.

use crate::worker::WorkerHandles;
use std::cell::Cell;
use warren_node_core::alarms::disk::check_disk;

/// A step is the disk budget's floor divided by this number.
const STEP_DIVISOR: u64 = 8;
/// The usual number of replicas. With more, a follower may have to refuse entries.
const COPIES_MAX: u64 = 3;

/// A worker's account of its accepted messages. Leaders reach it through a shared reference.
#[derive(Debug, Default)]
pub(in crate::worker) struct LogSpace {
    unapplied_bytes: Cell<u64>,
    /// The bytes that were accepted since the disk last proved to have room.
    unchecked_bytes: Cell<u64>,
    /// The part of `unapplied_bytes` that the disk budget knows, and the factor with which it counts.
    reported: Cell<(u64, u64)>,
    is_refusing: Cell<bool>,
}

impl LogSpace {
    /// Accounts for `bytes` of messages, or returns false if the disk has no room for them.
    pub(in crate::worker) fn try_accept(&self, handles: &WorkerHandles, bytes: u64) -> bool {
        let budget = handles.storage.budget();
        let (limits, unapplied) = (budget.limits(), self.unapplied_bytes.get());
        let unchecked = self.unchecked_bytes.get() + bytes;
        if unchecked < limits.floor / STEP_DIVISOR || limits.watermark == 0 {
            self.unchecked_bytes.set(unchecked);
            self.unapplied_bytes.set(unapplied + bytes);
            return true;
        }
        let copies = COPIES_MAX.min(1 + handles.cluster.linked_peers().len() as u64);
        self.report(handles, unapplied, copies);
        // The new bytes count once, so that a single message is refused only if it does not fit.
        budget.update_accepted(0, bytes);
        let fits = budget
            .status()
            .is_none_or(|status| status.has_room_for_accepted());
        if fits {
            self.unchecked_bytes.set(0);
            self.unapplied_bytes.set(unapplied + bytes);
            self.report(handles, unapplied + bytes, copies);
        }
        budget.update_accepted(bytes, 0);
        check_disk(&handles.alarms);
        if !self.is_refusing.replace(!fits) && !fits {
            tracing::warn!(
                needed_bytes = bytes,
                "refusing publishes: the messages in flight do not fit on the disk; free up disk space, or raise limits.disk_free_bytes_min"
            );
        }
        fits
    }

    /// Replaces the account by the actual size of the entries that have yet to be applied.
    pub(in crate::worker) fn set_unapplied(&self, handles: &WorkerHandles, bytes: u64) {
        self.unapplied_bytes.set(bytes);
        let (reported, copies) = self.reported.get();
        if bytes < reported {
            self.report(handles, bytes, copies);
        }
    }

    fn report(&self, handles: &WorkerHandles, bytes: u64, copies: u64) {
        let (before, copies_before) = self.reported.replace((bytes, copies));
        handles
            .storage
            .budget()
            .update_accepted(before * copies_before, bytes * copies);
    }
}
