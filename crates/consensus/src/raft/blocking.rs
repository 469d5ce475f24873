//! Moves blocking work off the thread that runs Raft.
//!
//! All groups and peer links of a node share one thread. A disk access or a long checksum on it
//! would delay every heartbeat, and after one lease period the followers would start elections.

use std::time::Duration;

use warren_storage::StorageError;

/// Selects where disk I/O and checksums of bulk data run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BlockingPool {
    /// On tokio's blocking threads.
    Threads,
    /// On the calling task, after this delay. Simulations use it to stay deterministic, while the
    /// delay lets other tasks interleave as they would in production.
    Simulated(Duration),
}

impl BlockingPool {
    /// Like [`Self::run`], for work that may take seconds. `variant` selects its simulated duration, which
    /// is usually short, and sometimes longer than a lease.
    pub(crate) async fn run_long<T: Send + 'static>(
        self,
        variant: u64,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, StorageError> {
        let pool = match self {
            Self::Threads => self,
            Self::Simulated(delay) if variant % 61 == 60 => Self::Simulated(delay * 1500),
            Self::Simulated(delay) => Self::Simulated(delay * (1 << (variant % 6))),
        };
        pool.run(work).await
    }

    /// Runs `work` and returns its result, or [`StorageError::Closed`] if the runtime is shutting
    /// down. If the future is dropped, `work` may or may not run.
    pub(crate) async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, StorageError> {
        match self {
            Self::Threads => {
                // Callers with the same result share one instance of tokio's task harness.
                let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
                let joined = tokio::task::spawn_blocking(work).await;
                joined.map_err(|error| match error.try_into_panic() {
                    Ok(panic) => std::panic::resume_unwind(panic),
                    Err(_) => StorageError::Closed,
                })
            }
            Self::Simulated(delay) => {
                if !delay.is_zero() {
                    tokio::time::sleep(delay).await;
                }
                Ok(work())
            }
        }
    }
}
