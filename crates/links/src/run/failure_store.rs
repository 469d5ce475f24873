//! Keeps a link's failed deliveries in the routing table, so that a restart, a move or an edit does
//! not reset them. A link without failures stores nothing.

use super::{Stop, Task};
use std::time::Duration;
use tokio::time::{Instant, timeout};
use warren_model::link::{ProgressChange, SourceFailures};

/// How long a proposal may delay the link, and the minimum time between refreshes.
const INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct FailureStore<'a> {
    task: &'a Task,
    /// `None` if the outcome of the last proposal is unknown.
    stored: Option<SourceFailures>,
    refresh_at: Instant,
}

impl<'a> FailureStore<'a> {
    /// Returns the store, and the failures that the link's predecessor has left.
    pub(super) fn open(task: &'a Task) -> (Self, SourceFailures) {
        let failures = task.stored(|progress| progress.failures.get(&task.id.short()).copied());
        let failures = failures.unwrap_or_default();
        let store = Self {
            task,
            stored: Some(failures),
            refresh_at: Instant::now(),
        };
        (store, failures)
    }

    /// Like [`Self::write`], but does nothing shortly after a proposal.
    pub(super) async fn refresh(&mut self, failures: SourceFailures) {
        if self.stored != Some(failures) && Instant::now() >= self.refresh_at {
            self.write(failures).await;
        }
    }

    pub(super) async fn write(&mut self, failures: SourceFailures) {
        if self.stored == Some(failures) {
            return;
        }
        let link = self.task.id.short();
        let proposal = self.task.store(ProgressChange::Failures { link, failures });
        self.stored = matches!(timeout(INTERVAL, proposal).await, Ok(Ok(()))).then_some(failures);
        self.refresh_at = Instant::now() + INTERVAL;
    }
}

/// Removes the failures of a link that no longer exists. Its upstream may still have others.
pub(super) async fn clear_if_removed(task: &Task) {
    let is_removed = *task.stop.borrow() == Some(Stop::Removed);
    if is_removed {
        FailureStore::open(task)
            .0
            .write(SourceFailures::default())
            .await;
    }
}
