//! [`DiskMonitor`], which times the storage's operations to detect a slow or hung disk.
//!
//! [`super::timed_storage`] reports when each operation begins and ends. The log counts as stalled
//! only while it completes no write at all, so a long queue on a working disk is no stall. An idle
//! log gets a probe, because a follower's disk must be known to work before the cluster relies on it.
//!
//! Time comes from tokio, so the monitor works unchanged in the simulator.

use crate::health::hold_down::HoldDown;
use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tokio::time::Instant;
use warren_consensus::{DiskState, NodeHealth};
use warren_storage::Storage;

/// Time without a write after which the log is probed.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// The log, that of the metadata group, and the name of the empty record that a probe writes.
const PROBE_RECORD: (u64, &str) = (0, "probe");
/// A stall of this length makes the disk suspect.
const SUSPECT_AFTER: Duration = Duration::from_secs(2);
/// A stall of this length makes the disk hung. It exceeds [`SUSPECT_AFTER`] by more than
/// [`PROBE_INTERVAL`]: if all disks stall at once, each node learns that before it gives up anything.
const HUNG_AFTER: Duration = Duration::from_millis(4500);
/// A disk stays suspect for this long after a stall, because disks that stalled together recover
/// one by one.
const SUSPECT_FOR: Duration = Duration::from_secs(2);
/// After a stall of this length, peers whose disks are merely suspect may take over too.
const LASTING_AFTER: Duration = Duration::from_secs(15);
/// An operation of the state store may write many megabytes, and gets this many times as long.
const STATE_ALLOWANCE: u32 = 2;
/// A longer gap between two examinations means that the process was paused, not the disk.
const PAUSE_MIN: Duration = Duration::from_secs(2);
/// The number of log writes whose median is reported, and the minimum interval between them.
const SAMPLES: usize = 15;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// The state of a node's disk, for operators.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskReport {
    /// If the disk hangs, the seconds for which an operation has been pending.
    pub hung_s: Option<u64>,
    /// The median time until a recent log write was durable, in microseconds.
    pub sync_us: u64,
}

/// Times the operations of one node's storage.
#[derive(Debug, Default)]
pub(crate) struct DiskMonitor {
    log: Mutex<LogWrites>,
    calls: Mutex<BlockingCalls>,
    verdict: Mutex<Verdict>,
}

#[derive(Debug, Default)]
struct LogWrites {
    pending: usize,
    /// When the log last completed a write, or received one while it had none.
    progressed_at: Option<Instant>,
    sampled_at: Option<Instant>,
    samples: VecDeque<Duration>,
}

/// The start times of the calls in progress, by a number that increases with each call.
#[derive(Debug, Default)]
struct BlockingCalls {
    last: u64,
    began: BTreeMap<u64, Instant>,
}

#[derive(Debug, Default)]
struct Verdict {
    state: DiskState,
    stall: Duration,
    stalled_at: Option<Instant>,
    hold_down: HoldDown,
    is_held_down: bool,
    examined_at: Option<Instant>,
    /// When the process last resumed after a pause. Earlier waiting does not count.
    resumed_at: Option<Instant>,
}

impl DiskMonitor {
    /// Records the start of a log write. Returns the time if the write's duration is to be sampled.
    pub(in crate::health) fn begin_log_write(&self, needs_sync: bool) -> Option<Instant> {
        let (now, mut log) = (Instant::now(), self.log.lock());
        if log.pending == 0 {
            log.progressed_at = Some(now);
        }
        log.pending += 1;
        let is_due = needs_sync && log.sampled_at.is_none_or(|at| now - at >= SAMPLE_INTERVAL);
        is_due.then(|| *log.sampled_at.insert(now))
    }

    /// Records the end of a log write, with the result of [`Self::begin_log_write`].
    pub(in crate::health) fn end_log_write(&self, sampled_at: Option<Instant>) {
        let (now, mut log) = (Instant::now(), self.log.lock());
        log.pending -= 1;
        log.progressed_at = Some(now);
        if let Some(began) = sampled_at {
            log.samples.truncate(SAMPLES - 1);
            log.samples.push_front(now - began);
        }
    }

    /// Runs and times a call that blocks on the disk.
    pub(in crate::health) fn time<T>(&self, call: impl FnOnce() -> T) -> T {
        let number = {
            let mut calls = self.calls.lock();
            calls.last += 1;
            let number = calls.last;
            calls.began.insert(number, Instant::now());
            number
        };
        let result = call();
        self.calls.lock().began.remove(&number);
        result
    }

    /// Writes to the log if it has been idle. `storage` must be timed by this monitor.
    pub(in crate::health) fn probe_if_idle(&self, storage: &dyn Storage, now: Instant) {
        let is_idle = {
            let log = self.log.lock();
            log.pending == 0
                && log
                    .progressed_at
                    .is_none_or(|at| now - at >= PROBE_INTERVAL)
        };
        if is_idle && storage.failure().is_none() {
            // The storage records a failed write itself.
            let (group, name) = PROBE_RECORD;
            storage
                .log()
                .put_record(group, name, Bytes::new(), Box::new(drop));
        }
    }

    /// Updates the disk's state and passes it to the Raft groups. Call it several times per second.
    pub(in crate::health) fn examine(&self, now: Instant, groups: &NodeHealth) {
        if warren_model::mutant!(HungDiskIgnored) {
            return;
        }
        groups.set_log_write_time(self.steady_sync_time());
        let log_since = {
            let log = self.log.lock();
            log.progressed_at.filter(|_| log.pending > 0)
        };
        let call_since = self.calls.lock().began.values().next().copied();
        let mut verdict = self.verdict.lock();
        let previous = verdict.examined_at.replace(now);
        let was_hung = verdict.state == DiskState::Hung;
        if !was_hung && previous.is_some_and(|at| now - at > PAUSE_MIN) {
            verdict.resumed_at = Some(now);
        }
        let [log_stall, call_stall] = [log_since, call_since].map(|since| {
            let since = since.and(since.max(verdict.resumed_at));
            since.map_or(Duration::ZERO, |since| now - since)
        });
        let weighted = [log_stall, call_stall / STATE_ALLOWANCE];
        let [is_log_hung, is_state_hung] = weighted.map(|stall| stall >= HUNG_AFTER);
        let is_stalled = weighted.iter().any(|stall| *stall >= SUSPECT_AFTER);
        verdict.is_held_down = verdict.hold_down.update(is_stalled, now);
        verdict.stalled_at = is_stalled.then_some(now).or(verdict.stalled_at);
        let is_suspect = verdict.stalled_at.is_some_and(|at| now - at < SUSPECT_FOR);
        groups.set_hang_is_lasting(log_stall.max(call_stall) >= LASTING_AFTER);
        groups.set_hung(is_log_hung, is_state_hung);
        verdict.state = match (is_log_hung || is_state_hung, is_suspect) {
            (true, _) => DiskState::Hung,
            (false, true) => DiskState::Suspect,
            (false, false) => DiskState::Working,
        };
        let stall = std::mem::replace(&mut verdict.stall, log_stall.max(call_stall));
        let is_hung = verdict.state == DiskState::Hung;
        drop(verdict);
        if is_hung && !was_hung {
            tracing::error!(
                store = if is_log_hung { "Raft log" } else { "state" },
                stalled_s = stall.as_secs(),
                "the disk is not responding; handing over to other nodes where they have a majority; check the disk"
            );
        } else if was_hung && !is_hung {
            tracing::info!(stalled_s = stall.as_secs(), "the disk is responding again");
        }
    }

    pub(in crate::health) fn state(&self) -> DiskState {
        self.verdict.lock().state
    }

    /// Whether the disk has stalled too recently for this node to ask for shards.
    pub(in crate::health) fn is_held_down(&self) -> bool {
        self.verdict.lock().is_held_down
    }

    /// Returns the longer of the last two sampled log writes.
    pub(in crate::health) fn recent_sync_time(&self) -> Duration {
        let log = self.log.lock();
        let longest = log.samples.iter().take(2).max();
        longest.copied().unwrap_or_default()
    }

    /// Returns the shorter of the last two sampled log writes.
    fn steady_sync_time(&self) -> Duration {
        let log = self.log.lock();
        let sample = |index| log.samples.get(index).copied().unwrap_or_default();
        sample(0).min(sample(1))
    }

    pub(in crate::health) fn report(&self) -> DiskReport {
        // Missing samples count as fast, so that a few slow writes at startup report nothing.
        let mut samples: Vec<Duration> = self.log.lock().samples.iter().copied().collect();
        samples.resize(SAMPLES, Duration::ZERO);
        samples.sort_unstable();
        let verdict = self.verdict.lock();
        DiskReport {
            hung_s: (verdict.state == DiskState::Hung).then(|| verdict.stall.as_secs()),
            sync_us: u64::try_from(samples[SAMPLES / 2].as_micros()).unwrap_or(u64::MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::TICK;
    use crate::health::detect::timed_storage::TimedStorage;
    use DiskState::{Hung, Suspect, Working};
    use std::sync::Arc;
    use warren_storage::memory::{Completion, Disk};

    /// A monitored disk that syncs only when it is pumped.
    fn monitored() -> (Disk, TimedStorage, Arc<DiskMonitor>) {
        let (disk, monitor) = (Disk::new(), Arc::<DiskMonitor>::default());
        disk.set_completion(Completion::Queued);
        let storage = TimedStorage::new(Arc::new(disk.open()), monitor.clone());
        (disk, storage, monitor)
    }

    /// Examines and probes for some seconds, and returns the final state.
    async fn run(monitor: &DiskMonitor, storage: &TimedStorage, seconds: u32) -> DiskState {
        for _ in 0..seconds * 4 {
            tokio::time::advance(TICK).await;
            monitor.examine(Instant::now(), &NodeHealth::default());
            monitor.probe_if_idle(storage, Instant::now());
        }
        monitor.state()
    }

    #[tokio::test(start_paused = true)]
    async fn idle_disk_is_found_hung_and_recovers() {
        let (disk, storage, monitor) = monitored();
        assert_eq!(run(&monitor, &storage, 2).await, Working);
        assert_eq!(run(&monitor, &storage, 1).await, Suspect);
        assert_eq!(run(&monitor, &storage, 7).await, Hung);
        assert_eq!((monitor.report().hung_s, disk.pump()), (Some(9), 1));
        assert_eq!(run(&monitor, &storage, 1).await, Suspect);
        assert_eq!(run(&monitor, &storage, 2).await, Working);
    }

    #[tokio::test(start_paused = true)]
    async fn busy_slow_disk_is_reported_but_works() {
        let (disk, storage, monitor) = monitored();
        for second in 0..20 {
            assert_eq!(
                monitor.report().sync_us,
                if second < 8 { 0 } else { 1_000_000 }
            );
            storage
                .log()
                .put_record(1, "vote", Bytes::new(), Box::new(drop));
            assert_eq!(run(&monitor, &storage, 1).await, Working);
            disk.pump();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn log_is_saturated_only_after_two_slow_writes() {
        let (monitor, groups) = (DiskMonitor::default(), NodeHealth::default());
        for (seconds, expected) in [(60, false), (1, true), (0, false)] {
            let sampled_at = monitor.begin_log_write(true);
            tokio::time::advance(Duration::from_secs(seconds)).await;
            monitor.end_log_write(sampled_at);
            monitor.examine(Instant::now(), &groups);
            assert_eq!(groups.is_log_saturated(), expected, "after {seconds} s");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn paused_process_is_no_hung_disk() {
        let (_disk, storage, monitor) = monitored();
        run(&monitor, &storage, 1).await;
        tokio::time::advance(Duration::from_secs(60)).await;
        assert_eq!(run(&monitor, &storage, 1).await, Working);
        assert_eq!(run(&monitor, &storage, 5).await, Hung);
    }

    #[tokio::test(start_paused = true)]
    async fn blocking_call_hangs_after_twice_the_time() {
        let (monitor, began) = (DiskMonitor::default(), Instant::now());
        let state_at = |second| {
            monitor.examine(began + Duration::from_secs(second), &NodeHealth::default());
            monitor.state()
        };
        let states: Vec<DiskState> = monitor.time(|| (0..10).map(state_at).collect());
        assert_eq!(
            states[3..],
            [Working, Suspect, Suspect, Suspect, Suspect, Suspect, Hung]
        );
        assert_eq!(state_at(10), Suspect);
    }
}
