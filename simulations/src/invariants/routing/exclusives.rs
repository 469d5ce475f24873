//! The `exclusive-queues` invariant: an exclusive queue is deleted after its connection ends. Its
//! name soon becomes available, and none is left once all clients have disconnected.

use std::time::Duration;
use warren_routing::Table;

/// How long, in steady state, an exclusive queue may outlive its connection.
const DELETION_TIMEOUT: Duration = Duration::from_secs(20);

/// Checks and counts attempts to reclaim the names of exclusive queues.
#[derive(Debug, Default)]
pub struct Exclusives {
    reclaimed: u64,
}

impl Exclusives {
    /// The invariant's name.
    pub const NAME: &str = "exclusive-queues";

    /// Checks a queue that is still locked `waited` after its connection ended. `steady` is the
    /// time since the last disturbance.
    pub fn check_still_locked(
        &self,
        queue: &str,
        waited: Duration,
        steady: Duration,
    ) -> Result<(), String> {
        if waited.min(steady) < DELETION_TIMEOUT {
            return Ok(());
        }
        Err(format!(
            "exclusive queue '{queue}' still exists {waited:?} after its connection was lost, with no disturbance for {steady:?}"
        ))
    }

    /// Records that a name was reclaimed.
    pub fn record_reclaimed(&mut self) {
        self.reclaimed += 1;
    }

    /// Returns how many names were reclaimed.
    #[must_use]
    pub fn reclaimed_count(&self) -> u64 {
        self.reclaimed
    }

    /// Checks that a table contains no exclusive queue.
    pub(crate) fn check_none_left(node: &str, table: &Table) -> Result<(), String> {
        match table.queues("/").find(|queue| queue.exclusive.is_some()) {
            None => Ok(()),
            Some(queue) => Err(format!(
                "all clients have disconnected, but {node} still has exclusive queue '{}' of session {:?}",
                queue.name, queue.exclusive
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_outliving_timeout_in_steady_state_is_detected() {
        let (exclusives, short, long) = (
            Exclusives::default(),
            Duration::from_secs(5),
            Duration::from_secs(30),
        );
        exclusives.check_still_locked("q", short, long).unwrap();
        exclusives.check_still_locked("q", long, short).unwrap();
        assert!(exclusives.check_still_locked("q", long, long).is_err());
    }
}
