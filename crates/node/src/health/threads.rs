//! [`ThreadMonitor`], which detects a shard thread that has stopped running its tasks.
//!
//! The control thread sends the shards' heartbeats, so followers never notice such a stall. That is
//! intended for a short one, which only delays writes.
//!
//! Time is counted in examinations, so a pause of the whole process is no stall.

use tokio::task::JoinHandle;
use warren_consensus::NodeHealth;
use warren_transport::ShardThreads;

/// The examinations between two probes of a thread: two seconds.
const PROBE_TICKS: u32 = 8;
/// The examinations after which a thread that has not run its probe is stalled: ten seconds.
const STALLED_TICKS: u32 = 40;

/// Gives each shard thread an empty task from time to time, and waits for it to finish.
pub(super) struct ThreadMonitor {
    threads: ShardThreads,
    /// The last probe of each thread, and the examinations since it was spawned.
    probes: Vec<(JoinHandle<()>, u32)>,
}

impl ThreadMonitor {
    pub(super) fn new(threads: ShardThreads) -> Self {
        let runtimes = threads.runtimes().iter();
        let probes = runtimes.map(|runtime| (runtime.spawn(async {}), 0));
        Self {
            probes: probes.collect(),
            threads,
        }
    }

    /// Checks the probes and passes the result to the Raft groups. Call it once per [`super::TICK`].
    pub(super) fn examine(&mut self, groups: &NodeHealth) {
        for (thread, (probe, ticks)) in self.probes.iter_mut().enumerate() {
            *ticks = ticks.saturating_add(1);
            if *ticks >= PROBE_TICKS && probe.is_finished() {
                (*probe, *ticks) = (self.threads.runtimes()[thread].spawn(async {}), 0);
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
            monitor.examine(&health);
            [0, 1].map(|thread| health.is_thread_stalled(thread))
        };
        for _ in 1..STALLED_TICKS {
            assert_eq!(examine(1), [false, false]);
        }
        assert_eq!(examine(1), [false, true]);
        assert_eq!(examine(2), [false, false]);
    }
}
