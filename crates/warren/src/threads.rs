//! The server's tokio runtimes.

use std::io;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use warren_node::Runtimes;
use warren_transport::ShardThreads;

/// How long each runtime may take to finish its blocking work at exit.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Owns all runtimes.
pub(crate) struct Threads {
    /// Runs the main peer links, the metadata group and all heartbeats. It is separate so that they
    /// stay on time when queues and clients saturate the others.
    pub(crate) control: Runtime,
    /// Reports stalls of the control thread to the peers.
    standby: Runtime,
    work: Runtime,
    shards: Vec<Runtime>,
}

impl Threads {
    /// Starts the control and standby threads, `count` shard threads and `count` threads for clients.
    pub(crate) fn start(count: usize) -> io::Result<Self> {
        let runtime = |name: &str, threads| {
            let mut builder = Builder::new_multi_thread();
            builder.worker_threads(threads).thread_name(name);
            builder.enable_all().build()
        };
        let shards = (0..count).map(|index| runtime(&format!("warren-shard-{index}"), 1));
        Ok(Self {
            control: runtime("warren-control", 1)?,
            standby: runtime("warren-standby", 1)?,
            work: runtime("warren-work", count)?,
            shards: shards.collect::<io::Result<_>>()?,
        })
    }

    /// Returns the handles for the node.
    pub(crate) fn runtimes(&self) -> io::Result<Runtimes> {
        let handles = self.shards.iter().map(|shard| shard.handle().clone());
        Ok(Runtimes {
            work: self.work.handle().clone(),
            shards: ShardThreads::new(handles.collect()).ok_or(io::ErrorKind::InvalidInput)?,
            standby: Some(self.standby.handle().clone()),
        })
    }

    pub(crate) fn shutdown(self) {
        let all = [self.work].into_iter().chain(self.shards);
        for runtime in all.chain([self.standby, self.control]) {
            runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
        }
    }
}

/// Returns the number of cores that the process may use, according to its affinity mask and its
/// cgroup's quota, up to the maximum number of shard threads.
pub(crate) fn available() -> usize {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    cores.min(ShardThreads::MAX)
}
