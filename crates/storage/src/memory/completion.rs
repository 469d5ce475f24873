//! Controls when log writes on a simulated disk become durable.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// A job that a [`Spawner`] runs after a delay.
pub type Job = Box<dyn FnOnce() + Send>;

/// Schedules a job to run once after a delay on the simulator's clock. It must not run the job
/// synchronously.
pub type Spawner = Arc<dyn Fn(Duration, Job) + Send + Sync>;

/// Determines when log writes become durable and their callbacks run.
#[derive(Clone, Default)]
pub enum Completion {
    /// During the call itself, with one sync per write.
    #[default]
    Inline,
    /// When [`Disk::pump`](super::Disk::pump) is called, with one sync for all pending writes.
    Queued,
    /// On the simulator's clock. A sync takes the disk's sync delay, and writes that arrive
    /// meanwhile share the next sync.
    Spawned(Spawner),
}

impl fmt::Debug for Completion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Completion::Inline => "Inline",
            Completion::Queued => "Queued",
            Completion::Spawned(_) => "Spawned",
        })
    }
}
