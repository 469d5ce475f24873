//! [`AppendSpace`]: a follower's decision whether its disk has room for a leader's entries.
//!
//! The disk alarm limits only new messages. It cannot stop entries that a leader already has, and the
//! leader's disk may be larger. A follower therefore refuses entries that do not fit. If they are
//! committed, the leader purges them and sends a snapshot instead. That lets the follower free consumed
//! messages first, and stay behind without blocking publishers unless the quorum needs it.
//!
//! A follower with a disk alarm also refuses entries that fit, if the other replicas have room. Their
//! reports may be wrong about the quorum, so it takes entries that are still uncommitted when they return.
//!
//! Cost: one measurement of the volume per append, except for small ones to a follower that keeps up.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::time::Instant;
use warren_model::ShardId;
use warren_storage::{DiskBudget, DiskSpace, Purpose, Reservation};

use crate::raft::network::NO_SPACE_BACKOFF;

/// Uncommitted entries up to the budget's floor divided by this number are never refused, because
/// their settlements may free the disk.
const ESSENTIAL_DIVISOR: u64 = 16;

/// The disk space for the appends to one replica.
pub(super) struct AppendSpace {
    shard: ShardId,
    budget: DiskBudget,
    /// Whether the log has reached a leader's commit index since the group was opened.
    has_caught_up: AtomicBool,
    /// The bytes that catching up has taken close to the watermark or below it.
    overdrawn_bytes: AtomicU64,
    has_warned: AtomicBool,
    /// When the replica began to leave the entries after the end of its log to the others, and that end.
    declined: Mutex<Option<(Instant, Option<u64>)>>,
}

/// The entries that an append adds to the log.
#[derive(Clone, Copy, Debug)]
pub(super) struct NewEntries {
    pub(super) bytes: u64,
    /// Whether the first of them is committed, so that a snapshot includes it.
    pub(super) is_committed: bool,
}

impl AppendSpace {
    pub(super) fn new(shard: ShardId, budget: DiskBudget) -> Self {
        Self {
            shard,
            budget,
            has_caught_up: AtomicBool::new(false),
            overdrawn_bytes: AtomicU64::new(0),
            has_warned: AtomicBool::new(false),
            declined: Mutex::default(),
        }
    }

    /// Returns whether a passive replica refuses entries. Its log ends at `log_end`.
    pub(super) fn declines(&self, entries: NewEntries, log_end: Option<u64>) -> bool {
        // A new leader's blank entry and a change of the membership take no space.
        if entries.bytes == 0 {
            return false;
        }
        // The alarm outlasts the shortage, and a replica that can keep up meanwhile should.
        if self
            .budget
            .status()
            .is_none_or(|disk| disk.publisher_headroom().is_some())
        {
            return false;
        }
        self.has_caught_up.store(false, Ordering::Relaxed);
        self.warn_once(entries);
        let mut declined = self.declined.lock();
        declined.take_if(|(_, end)| *end != log_end);
        let (since, _) = declined.get_or_insert_with(|| (Instant::now(), log_end));
        entries.is_committed || since.elapsed() < NO_SPACE_BACKOFF
    }

    /// Reserves the space for entries, or returns `None` if they must be refused.
    pub(super) fn reserve(&self, entries: NewEntries) -> Option<Reservation> {
        let (limits, space) = (self.budget.limits(), DiskSpace::bytes(entries.bytes));
        let is_essential =
            !entries.is_committed && entries.bytes <= limits.floor / ESSENTIAL_DIVISOR;
        if is_essential || limits.watermark == 0 {
            return Some(self.budget.reserve_essential(space));
        }
        if entries.is_committed && !self.has_caught_up.load(Ordering::Relaxed) {
            // The streams' margin also covers the next log segment and the moves out of the log.
            if let Some(reservation) = self.budget.try_reserve(space, Purpose::Streams) {
                return Some(reservation);
            }
            // A few entries are cheaper than a snapshot, and raise the alarm by little.
            let before = self
                .overdrawn_bytes
                .fetch_add(entries.bytes, Ordering::Relaxed);
            if before + entries.bytes > limits.floor {
                self.overdrawn_bytes
                    .fetch_sub(entries.bytes, Ordering::Relaxed);
                return None;
            }
        }
        let reservation = self.budget.try_reserve(space, Purpose::Replication);
        match reservation {
            Some(_) => self.has_warned.store(false, Ordering::Relaxed),
            None => self.warn_once(entries),
        }
        reservation
    }

    fn warn_once(&self, entries: NewEntries) {
        if !self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                shard = self.shard.0,
                needed_bytes = entries.bytes,
                "no disk space for a shard's log entries; this replica stays behind until the backlog shrinks or the disk has room"
            );
        }
    }

    /// Records that the log has reached a leader's commit index. From then on the replica takes
    /// entries below the watermark too, so that its disk alarm holds publishers back.
    pub(super) fn record_caught_up(&self) {
        self.has_caught_up.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use warren_storage::{BudgetLimits, VolumeState};

    use super::*;

    fn space_with(free_bytes: u64) -> AppendSpace {
        let budget = DiskBudget::new(move || Some(VolumeState::with_free_bytes(free_bytes)));
        budget.set_limits(BudgetLimits {
            floor: 160,
            watermark: 1000,
            stream_margin: 1000,
        });
        AppendSpace::new(ShardId(0), budget)
    }

    fn takes(space: &AppendSpace, bytes: u64, is_committed: bool) -> bool {
        let entries = NewEntries {
            bytes,
            is_committed,
        };
        space.reserve(entries).is_some()
    }

    #[test]
    fn returning_replica_stays_above_the_watermark_until_it_has_caught_up() {
        let space = space_with(3000);
        assert!(takes(&space, 840, true) && !takes(&space, 841, true));
        assert!(takes(&space, 2840, false), "the quorum may need them");
        space.record_caught_up();
        assert!(takes(&space, 2840, true) && !takes(&space, 2841, true));
    }

    #[test]
    fn returning_replica_takes_a_few_entries_during_an_alarm() {
        let space = space_with(500);
        let taken = [100, 100, 60, 1].map(|bytes| takes(&space, bytes, true));
        assert_eq!(taken, [true, false, true, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn passive_replica_takes_only_entries_that_stay_uncommitted() {
        let space = space_with(500);
        let declines = |is_committed, log_end| {
            let bytes = 1;
            space.declines(
                NewEntries {
                    bytes,
                    is_committed,
                },
                Some(log_end),
            )
        };
        assert!(declines(false, 7));
        let (bytes, is_committed) = (1, true);
        assert!(!space_with(3000).declines(
            NewEntries {
                bytes,
                is_committed
            },
            None
        ));
        tokio::time::advance(NO_SPACE_BACKOFF).await;
        assert!(declines(true, 7) && !declines(false, 7));
        assert!(
            declines(false, 8),
            "the others get a chance with each append"
        );
    }

    #[test]
    fn full_disk_takes_only_small_uncommitted_entries() {
        let space = space_with(100);
        space.record_caught_up();
        assert!(takes(&space, 10, false));
        assert!(!takes(&space, 11, false) && !takes(&space, 10, true));
    }
}
