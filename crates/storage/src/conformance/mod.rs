//! The conformance suite that every storage engine must pass. An engine implements [`Harness`] and
//! generates its tests with [`conformance_tests!`](crate::conformance_tests).
//!
//! Each test starts with an empty storage. No test depends on an engine's speed, apart from a
//! generous timeout on every wait.

#![allow(
    clippy::unwrap_used,
    clippy::missing_panics_doc,
    reason = "these are tests"
)]

mod files;
mod log_damage;
mod logs;
mod model;
mod states;

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use bytes::Bytes;

pub use self::files::{copy_in_use, corrupt_record_in};
pub use self::log_damage::*;
pub use self::logs::*;
pub use self::model::random_calls_agree_with_a_model;
pub use self::states::*;
use crate::{LogEntry, LogStore, Storage, StorageError, WriteCallback};

/// The operations that the suite needs in order to test an engine.
pub trait Harness {
    /// Opens the storage, which is not open at the time of the call.
    fn open(&self) -> Arc<dyn Storage>;

    /// Abandons the storage without closing it, as a killed process or a power loss would, and
    /// reopens it.
    fn interrupt(&self, storage: Arc<dyn Storage>) -> Arc<dyn Storage>;

    /// Completes pending writes, for an engine that does not do so by itself.
    fn pump(&self) {}

    /// Returns whether concurrent writes share syncs.
    fn shares_syncs(&self) -> bool {
        true
    }

    /// Flips a bit in byte `at` of a log entry's stored record. The storage is closed at the time
    /// of the call.
    fn corrupt_entry(&self, group: u64, index: u64, at: usize);

    /// Flips a bit in byte `at` of a named record. The storage is closed at the time of the call.
    fn corrupt_record(&self, group: u64, name: &'static str, at: usize);
}

/// Generates a `#[test]` for each test of the suite. The expression creates the harness.
#[macro_export]
macro_rules! conformance_tests {
    ($harness:expr) => {
        $crate::conformance_tests!(@each $harness;
            callbacks_run_in_call_order
            reads_see_appends_before_they_are_durable
            non_contiguous_append_is_refused
            truncated_entries_are_replaced
            purged_entries_stay_purged
            reads_stop_at_their_limits
            groups_are_isolated
            records_are_replaced
            acknowledged_writes_survive_crash
            interrupted_writes_leave_prefix
            long_history_survives_reopen
            idle_group_survives_busy_group
            corrupt_bytes_are_never_served
            damaged_entries_are_listed_and_repaired
            removed_entries_are_not_repaired
            waiting_groups_share_syncs
            closed_storage_refuses_calls
            state_is_sorted_and_spaces_are_isolated
            state_writes_are_in_order
            scan_reads_snapshot
            synced_state_survives
            chunks_are_durable_and_read_by_range
            random_calls_agree_with_a_model
        );
    };
    (@each $harness:expr; $($name:ident)*) => {
        $(
            #[test]
            fn $name() {
                $crate::conformance::$name(&$harness);
            }
        )*
    };
}

/// Maximum time to wait for writes to complete.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// Creates completion callbacks and collects their results.
struct Completions {
    sender: Sender<(usize, Result<(), StorageError>)>,
    receiver: Receiver<(usize, Result<(), StorageError>)>,
    issued: usize,
    /// The results so far, in order of arrival, each with its callback's number.
    received: Vec<(usize, Result<(), StorageError>)>,
}

impl Completions {
    fn new() -> Completions {
        let (sender, receiver) = channel();
        Completions {
            sender,
            receiver,
            issued: 0,
            received: Vec::new(),
        }
    }

    /// Returns a callback that reports its result under the next number.
    fn done(&mut self) -> WriteCallback {
        let (sender, number) = (self.sender.clone(), self.issued);
        self.issued += 1;
        Box::new(move |result| {
            // The test may have ended already.
            let _ = sender.send((number, result));
        })
    }

    /// Waits until every callback has been called exactly once.
    fn wait(&mut self, harness: &dyn Harness) {
        let deadline = Instant::now() + WRITE_TIMEOUT;
        while self.received.len() < self.issued {
            harness.pump();
            match self.receiver.recv_timeout(Duration::from_millis(10)) {
                Ok(result) => self.received.push(result),
                Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {
                    let (received, issued) = (self.received.len(), self.issued);
                    assert!(
                        Instant::now() < deadline,
                        "timed out: {received} of {issued} writes completed"
                    );
                }
            }
        }
        let mut numbers: Vec<usize> = self.received.iter().map(|(number, _)| *number).collect();
        numbers.sort_unstable();
        assert!(
            numbers.into_iter().eq(0..self.issued),
            "each callback is called once"
        );
    }

    /// Waits for all writes and asserts that they succeeded.
    fn all_ok(&mut self, harness: &dyn Harness) {
        self.wait(harness);
        for (number, result) in &self.received {
            assert_eq!(*result, Ok(()), "call {number}");
        }
    }
}

/// Returns entry contents that identify the group, index and version.
fn contents(group: u64, index: u64, version: u64) -> Bytes {
    let size = usize::try_from(index * 7 % 50).unwrap();
    Bytes::from(
        [
            format!("{group}/{index}/{version}/").into_bytes(),
            vec![b'x'; size],
        ]
        .concat(),
    )
}

fn entries(group: u64, indexes: std::ops::RangeInclusive<u64>, version: u64) -> Vec<LogEntry> {
    indexes
        .map(|index| LogEntry {
            index,
            bytes: contents(group, index, version),
        })
        .collect()
}

/// Appends and waits.
fn append(harness: &dyn Harness, log: &dyn LogStore, group: u64, entries: Vec<LogEntry>) {
    let mut completions = Completions::new();
    log.append(group, entries, completions.done());
    completions.all_ok(harness);
}

/// Reads all entries of a group.
fn read_all(log: &dyn LogStore, group: u64) -> Vec<LogEntry> {
    let bounds = log.bounds(group).unwrap();
    let mut entries: Vec<LogEntry> = Vec::new();
    loop {
        let next = entries
            .last()
            .map_or(bounds.first(), |entry| entry.index + 1);
        let more = log.read(group, next, u64::MAX, 500).unwrap();
        if more.is_empty() {
            assert_eq!(next, bounds.next(), "reads must end at the log's bounds");
            return entries;
        }
        entries.extend(more);
    }
}

/// Closes and opens again.
fn reopen(harness: &dyn Harness, storage: Arc<dyn Storage>) -> Arc<dyn Storage> {
    storage.close().unwrap();
    drop(storage);
    harness.open()
}
