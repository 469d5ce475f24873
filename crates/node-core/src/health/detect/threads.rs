//! [`ThreadMonitor`], which detects a shard thread that has stopped running its tasks.
//!
//! The control thread sends the shards' heartbeats, so followers never notice such a stall. That is
//! intended for a short one, which only delays writes.
//!
//! Time is counted in examinations, so a pause of the whole process is no stall.
//!
//! A new leader takes time in proportion to its delayed and prioritized messages to open its queues.
//! Every other replica would need as long, so that time counts only beyond a generous limit. The
//! replicas would otherwise take the shard from each other without end.

use tokio::task::JoinHandle;
use warren_consensus::NodeHealth;
use warren_transport::ShardThreads;

/// The examinations between two probes of a thread: two seconds.
const PROBE_TICKS: u32 = 8;
/// The examinations after which a thread that has not run its probe is stalled: ten seconds.
const STALLED_TICKS: u32 = 40;
/// The examinations per probe that do not count while a thread opens queues: two minutes.
const OPENING_TICKS_MAX: u32 = 480;

/// Gives each shard thread an empty task from time to time, and waits for it to finish.
pub(in crate::health) struct ThreadMonitor {
    threads: ShardThreads,
    /// The last probe of each thread, and the examinations since it was spawned.
    probes: Vec<(JoinHandle<()>, u32)>,
    /// The examinations since each probe that did not count.
    opening_ticks: Vec<u32>,
}

impl ThreadMonitor {
    pub(in crate::health) fn new(threads: ShardThreads) -> Self {
        let runtimes = threads.runtimes().iter();
        let probes = runtimes.map(|runtime| (runtime.spawn(async {}), 0));
        Self {
            probes: probes.collect(),
            opening_ticks: vec![0; threads.runtimes().len()],
            threads,
        }
    }

    /// Checks the probes and passes the result to the Raft groups. Call it once per [`TICK`](crate::health::TICK).
    /// `is_opening` returns whether a thread is opening the queues of a shard that it has just won.
    pub(in crate::health) fn examine(
        &mut self,
        groups: &NodeHealth,
        is_opening: impl Fn(usize) -> bool,
    ) {
        for (thread, (probe, ticks)) in self.probes.iter_mut().enumerate() {
            let opening_ticks = &mut self.opening_ticks[thread];
            if is_opening(thread) && *opening_ticks < OPENING_TICKS_MAX {
                *opening_ticks += 1;
            } else {
                *ticks = ticks.saturating_add(1);
            }
            if *ticks >= PROBE_TICKS && probe.is_finished() {
                (*probe, *ticks) = (self.threads.runtimes()[thread].spawn(async {}), 0);
                *opening_ticks = 0;
            }
            let is_stalled = *ticks >= STALLED_TICKS;
            match (groups.set_thread_stalled(thread, is_stalled), is_stalled) {
                (false, true) => tracing::error!(
                    thread,
                    "a shard thread is not responding; other replicas take over its shards if they can; restart this node if that persists"
                ),
                (true, false) => tracing::info!(thread, "the shard thread is responding again"),
                (false, false) | (true, true) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::runtime::Builder;

    #[test]
    fn thread_is_stalled_until_it_runs_its_probe() {
        let runtimes = [(); 2].map(|()| Builder::new_current_thread().build().unwrap());
        let handles = runtimes.iter().map(|runtime| runtime.handle().clone());
        let mut monitor = ThreadMonitor::new(ShardThreads::new(handles.collect()).unwrap());
        let health = NodeHealth::default();
        let mut examine = |running: usize| {
            for runtime in &runtimes[..running] {
                runtime.block_on(runtime.spawn(async {})).unwrap();
            }
            monitor.examine(&health, |_| false);
            [0, 1].map(|thread| health.is_thread_stalled(thread))
        };
        for _ in 1..STALLED_TICKS {
            assert_eq!(examine(1), [false, false]);
        }
        assert_eq!(examine(1), [false, true]);
        assert_eq!(examine(2), [false, false]);
    }

    #[test]
    fn thread_that_opens_queues_has_more_time() {
        let runtimes = [(); 2].map(|()| Builder::new_current_thread().build().unwrap());
        let handles = runtimes.iter().map(|runtime| runtime.handle().clone());
        let mut monitor = ThreadMonitor::new(ShardThreads::new(handles.collect()).unwrap());
        let health = NodeHealth::default();
        let mut examine = |times: u32| {
            (0..times).for_each(|_| monitor.examine(&health, |thread| thread == 0));
            [0, 1].map(|thread| health.is_thread_stalled(thread))
        };
        assert_eq!(examine(OPENING_TICKS_MAX), [false, true]);
        assert_eq!(examine(STALLED_TICKS), [true, true]);
    }
}
