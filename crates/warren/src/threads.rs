//! The server's tokio runtimes.

use std::io;
use std::sync::mpsc;
use std::time::Duration;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::oneshot;
use warren_node::Runtimes;
use warren_transport::ShardThreads;

/// How long each runtime may take to finish its blocking work at exit.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Owns all runtimes.
pub(crate) struct Threads {
    /// Runs the main peer links, the metadata group and all heartbeats. It is separate so that they
    /// stay on time when queues and clients saturate the others.
    pub(crate) control: ControlThread,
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
            control: ControlThread::start()?,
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
        for runtime in all.chain([self.standby]) {
            runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
        }
        self.control.shutdown();
    }
}

/// A thread that runs its tasks in the order in which they were woken.
///
/// tokio's multi-threaded scheduler runs the last woken task first, even with one worker. QUIC would
/// then send each frame before the other ready tasks have queued theirs, in a datagram of its own.
pub(crate) struct ControlThread {
    handle: Handle,
    /// The thread stops when this is dropped.
    stop: oneshot::Sender<()>,
    /// Disconnects when the runtime has shut down.
    stopped: mpsc::Receiver<()>,
}

impl ControlThread {
    const NAME: &str = "warren-control";

    fn start() -> io::Result<Self> {
        let mut builder = Builder::new_current_thread();
        let runtime = builder.thread_name(Self::NAME).enable_all().build()?;
        let handle = runtime.handle().clone();
        let (stop, stopping) = oneshot::channel();
        let (running, stopped) = mpsc::channel();
        let thread = std::thread::Builder::new().name(Self::NAME.into());
        thread.spawn(move || {
            let _ = runtime.block_on(stopping);
            runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
            drop(running);
        })?;
        Ok(Self {
            handle,
            stop,
            stopped,
        })
    }

    /// Runs `future` on the calling thread. The tasks that it spawns run on the control thread.
    pub(crate) fn block_on<F: Future>(&self, future: F) -> F::Output {
        self.handle.block_on(future)
    }

    fn shutdown(self) {
        drop(self.stop);
        // The thread is not joined, because it may be blocked on a disk that hangs.
        let _ = self.stopped.recv_timeout(SHUTDOWN_TIMEOUT);
    }
}

/// Returns the number of cores that the process may use, according to its affinity mask and its
/// cgroup's quota, up to the maximum number of shard threads.
pub(crate) fn available() -> usize {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    cores.min(ShardThreads::MAX)
}
