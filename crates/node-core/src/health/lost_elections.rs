//! [`LostElections`], which keeps a node with a slow disk from asking for shards that it cannot win.
//!
//! A node takes a shard over by an election, and must persist its vote first. If that takes longer than
//! the other replicas wait, one of them is elected instead, and each attempt interrupts the shard.

use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::{Backoff, ShardId};

/// The wait after a lost election. It doubles twice with each further one.
const RETRY_DELAY: Backoff = Backoff::from_millis(4_000, 600_000);
/// A new term counts as the result of a request for this long.
const ATTEMPT_TIME: Duration = Duration::from_secs(10);

/// A node's requests for leadership, and the wait after those that failed.
#[derive(Debug, Default)]
pub(super) struct LostElections {
    /// The term and the time of the last request for each shard.
    requests: BTreeMap<ShardId, (u64, Instant)>,
    /// The time of the last loss, and the wait after it.
    last_loss: Option<(Instant, Duration)>,
}

impl LostElections {
    /// Returns the shards to ask for, among the `wanted` ones that another node leads in the given terms.
    pub(super) fn select(
        &mut self,
        mut wanted: Vec<(ShardId, u64)>,
        is_disk_slow: bool,
        now: Instant,
    ) -> Vec<ShardId> {
        let mut has_lost = false;
        for (shard, term) in &wanted {
            if let Some((requested_in, at)) = self.requests.remove(shard) {
                has_lost |= requested_in < *term && now - at < ATTEMPT_TIME;
            }
        }
        if !is_disk_slow {
            self.last_loss = None;
        } else if has_lost && self.retry_in(now).is_none() {
            let before = self.last_loss.map(|(_, delay)| RETRY_DELAY.after(delay));
            self.last_loss = Some((now, RETRY_DELAY.after(before.unwrap_or_default())));
        }
        if self.last_loss.is_some() {
            // One shard is enough to find out whether the node can win.
            wanted.truncate(usize::from(self.retry_in(now).is_none()));
        }
        let requests = wanted.iter().map(|(shard, term)| (*shard, (*term, now)));
        self.requests.extend(requests);
        wanted.into_iter().map(|(shard, _)| shard).collect()
    }

    /// Returns the time until the next request, if the node is waiting.
    pub(super) fn retry_in(&self, now: Instant) -> Option<Duration> {
        let (at, delay) = self.last_loss?;
        delay.checked_sub(now - at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds at which a node that loses every election asks, and for how many shards.
    fn requests(is_disk_slow: impl Fn(u64) -> bool) -> Vec<(u64, usize)> {
        let (mut elections, began) = (LostElections::default(), Instant::now());
        let (mut terms, mut requests) = ([1, 1], Vec::new());
        for second in 0..100 {
            let wanted = vec![(ShardId(0), terms[0]), (ShardId(1), terms[1])];
            let now = began + Duration::from_secs(second);
            let shards = elections.select(wanted, is_disk_slow(second), now);
            for shard in &shards {
                terms[usize::from(shard.0)] += 2;
            }
            requests.extend((!shards.is_empty()).then_some((second, shards.len())));
        }
        requests
    }

    #[test]
    fn slow_node_asks_less_and_less_often() {
        assert_eq!(requests(|_| true), [(0, 2), (6, 1), (24, 1), (90, 1)]);
    }

    #[test]
    fn wait_ends_when_the_disk_is_fast_again() {
        let requests = requests(|second| second < 30);
        assert_eq!(requests[..4], [(0, 2), (6, 1), (24, 1), (30, 2)]);
    }
}
