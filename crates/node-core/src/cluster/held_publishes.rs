//! [`HeldPublishes`]: the ages of the publishes whose deadlines a busy leader or a saturated disk has extended.
//!
//! Any other publish has an outcome within a fixed time after it was routed. An operation that must
//! not overtake the publishes from an older routing table waits for that time, and then for these.

use super::Cluster;
use super::rpc::AdminRequest;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of this node's held batches, by the time at which they were routed.
#[derive(Clone, Debug, Default)]
pub struct HeldPublishes(Arc<Mutex<BTreeMap<Instant, u32>>>);

/// Counts a batch as held until it is dropped.
pub(crate) struct HeldBatch {
    all: HeldPublishes,
    routed_at: Instant,
}

impl HeldPublishes {
    pub(crate) fn add(&self, routed_at: Instant) -> HeldBatch {
        *self.0.lock().entry(routed_at).or_default() += 1;
        let all = self.clone();
        HeldBatch { all, routed_at }
    }

    /// Returns the age of the oldest held publish in milliseconds, or 0 if there is none.
    pub fn oldest_age_ms(&self) -> u64 {
        let oldest = self.0.lock().keys().next().copied();
        oldest.map_or(0, |at| at.elapsed().as_millis() as u64)
    }
}

impl Drop for HeldBatch {
    fn drop(&mut self) {
        let mut counts = self.all.0.lock();
        if let Some(count @ 2..) = counts.remove(&self.routed_at) {
            counts.insert(self.routed_at, count - 1);
        }
    }
}

impl Cluster {
    /// Whether any node may have a held publish that is older than `age`. A node that is up and does
    /// not respond may have one.
    pub async fn may_hold_publishes_older_than(&self, age: Duration) -> bool {
        let (request, until) = (
            AdminRequest::HeldPublishes,
            Instant::now() + REQUEST_TIMEOUT,
        );
        let ages = self
            .request_all(|node| self.admin_request::<u64>(node, &request, until))
            .await;
        let is_older = |(_, ms): &(_, u64)| Duration::from_millis(*ms) > age;
        !ages.unresponsive.is_empty() || ages.responses.iter().any(is_older)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn age_is_that_of_the_oldest_batch_that_is_still_held() {
        let held = HeldPublishes::default();
        let mut batches = Vec::new();
        for wait_ms in [0, 10, 5] {
            batches.push(held.add(Instant::now()));
            tokio::time::advance(Duration::from_millis(wait_ms)).await;
        }
        let ages = batches.into_iter().map(|batch| {
            drop(batch);
            held.oldest_age_ms()
        });
        assert_eq!(Vec::from_iter(ages), [15, 5, 0]);
    }
}
