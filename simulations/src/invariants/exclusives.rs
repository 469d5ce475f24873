//! Exclusive queues of connections that are gone disappear: their names can be taken soon, and when all clients have left none is there.

use std::time::Duration;
use warren_routing::Table;

/// How long, in calm, the name of an exclusive queue may stay taken after its connection was lost.
const DELETION_TIMEOUT: Duration = Duration::from_secs(20);

/// How it was with the names.
#[derive(Debug, Default)]
pub struct Exclusives {
    reclaimed: u64,
}

impl Exclusives {
    /// Its name.
    pub const NAME: &str = "exclusive-queues";

    /// A name is still taken, so long after its connection was lost; nothing has happened to the cluster for `calm`.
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
            "exclusive queue '{queue}' is still there {waited:?} after its connection was lost, although nothing has happened for {steady:?}"
        ))
    }

    /// A name was free again.
    pub fn record_reclaimed(&mut self) {
        self.reclaimed += 1;
    }

    /// How often a name was taken again.
    #[must_use]
    pub fn reclaimed_count(&self) -> u64 {
        self.reclaimed
    }

    /// The exclusive queues in a table, when there should be none.
    pub(crate) fn check_none_left(node: &str, table: &Table) -> Result<(), String> {
        match table.queues("/").find(|queue| queue.exclusive.is_some()) {
            None => Ok(()),
            Some(queue) => Err(format!(
                "all clients are gone, but {node} still has exclusive queue '{}' of session {:?}",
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
