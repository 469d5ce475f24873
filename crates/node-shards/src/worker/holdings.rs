//! Counts what each virtual host holds in a worker's queues, indexes and page files.
//!
//! A count visits all of them, so the next one waits in proportion to their number, and until something has
//! changed. Near a shortage, a worker whose memory changes quickly counts before it reports that memory.
//! An alarm thus finds its cause counted.
//!
//! Cost: nothing with one virtual host. Otherwise about 0.1 % of the worker's time, and 1 % near a shortage.

use super::Worker;
use std::sync::Arc;
use std::time::Duration;
use warren_admission::Holdings;
use warren_node_core::alarms::holders::VhostHoldings;

/// The time between two counts, and the least pause for each queue that the last one visited.
const RELAXED: (Duration, Duration) = (Duration::from_secs(1), Duration::from_micros(100));
const NEAR_SHORTAGE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_micros(10));
/// A change by this fraction of the alarm's threshold is counted without waiting for the interval.
const STEP_DIVISOR: u64 = 256;

/// A worker's last count.
#[derive(Debug, Default)]
pub(super) struct LastCount {
    /// The monotonic time.
    at: Duration,
    visited: u32,
    /// The worker's required memory, and the sum of its replicas' applied indexes.
    state: (u64, u64),
}

impl Worker {
    /// Counts if that is due, given the worker's `required` memory. Otherwise returns the delay until it is.
    pub(super) fn review_holdings(&mut self, required: u64) -> Option<Duration> {
        let (alarms, last) = (&self.handles.alarms, &self.memory.last_count);
        if !alarms.memory.is_shared() {
            return None;
        }
        let applied = self
            .replicas
            .values()
            .map(|replica| replica.state.applied());
        let state = (required, applied.fold(0, u64::wrapping_add));
        if state == last.state {
            return None;
        }
        let (limit, change) = (
            alarms.memory.message_limit(),
            required.abs_diff(last.state.0),
        );
        let (interval, pause) = match alarms.needs_current_holdings() || change >= limit / 4 {
            true if change >= limit / STEP_DIVISOR => (Duration::ZERO, NEAR_SHORTAGE.1),
            true => NEAR_SHORTAGE,
            false => RELAXED,
        };
        let due = last.at + interval.max(pause * last.visited);
        if self.now.monotonic < due {
            return Some(due - self.now.monotonic);
        }
        let (holdings, visited) = self.count_holdings();
        alarms.set_holdings(self.index, holdings);
        self.memory.last_count = LastCount {
            at: self.now.monotonic,
            visited: u32::try_from(visited).unwrap_or(u32::MAX),
            state,
        };
        None
    }

    /// Returns the holdings, and the work of counting them, in units of one idle queue.
    fn count_holdings(&self) -> (VhostHoldings, u64) {
        let (mut held, mut visited) = (VhostHoldings::default(), 0);
        for active in self.leaders.values() {
            active.leader.add_memory_holdings(&mut held.memory);
            for (vhost, bytes) in active.leader.page_file_bytes() {
                add(&mut held.disk, vhost, bytes);
            }
            visited += active.leader.queue_count() as u64;
        }
        for replica in self.replicas.values() {
            let mut sizes = Vec::new();
            visited += replica.measure_queues(|id, memory, disk| sizes.push((id, memory, disk)));
            let table = self.handles.cluster.metadata().table().read();
            for (id, memory, disk) in sizes {
                let of_deleted = || Some(&*replica.state.queue(id)?.dead_letter_source()?.vhost);
                if let Some(vhost) = table.queue_by_id(id).map(|q| q.vhost).or_else(of_deleted) {
                    add(&mut held.memory, vhost, memory);
                    add(&mut held.disk, vhost, disk);
                }
            }
        }
        (held, visited)
    }
}

fn add(held: &mut Holdings, vhost: &str, bytes: u64) {
    match held.get_mut(vhost) {
        Some(sum) => *sum += bytes,
        None => held.extend((bytes > 0).then(|| (Arc::from(vhost), bytes))),
    }
}
