//! Counts the confirmed and the unroutable publishes of each virtual host, which its queues cannot.
//!
//! Cost: one lookup for each iteration of a connection that had such a publish.

use super::meter::{MessageStats, Meter};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use tokio::time::Instant;
use warren_session_host::MessageCounts;

/// The outcomes of the publishes of this node's clients, by virtual host.
#[derive(Default)]
pub struct VhostOutcomes(Mutex<BTreeMap<String, Meter<MessageCounts>>>);

impl VhostOutcomes {
    /// Adds the outcomes among `counts`.
    pub(crate) fn add(&self, vhost: &str, counts: MessageCounts, at: Instant) {
        let outcomes = MessageCounts {
            confirm: counts.confirm,
            return_unroutable: counts.return_unroutable,
            drop_unroutable: counts.drop_unroutable,
            ..MessageCounts::default()
        };
        if outcomes == MessageCounts::default() {
            return;
        }
        let mut meters = self.0.lock();
        let meter = match meters.get_mut(vhost) {
            Some(meter) => meter,
            None => meters.entry(vhost.to_owned()).or_insert(Meter::new(at)),
        };
        meter.tick(at);
        meter.total += outcomes;
    }

    pub fn remove(&self, vhost: &str) {
        self.0.lock().remove(vhost);
    }

    /// Returns the statistics of each virtual host that `exists`. It forgets the others, because a
    /// closing connection can still count after [`Self::remove`].
    pub fn stats(&self, exists: impl Fn(&str) -> bool) -> BTreeMap<String, MessageStats> {
        let meters = {
            let mut meters = self.0.lock();
            meters.retain(|vhost, _| exists(vhost));
            meters.clone()
        };
        let now = Instant::now();
        meters
            .into_iter()
            .map(|(vhost, mut meter)| (vhost, meter.stats(now)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_outcomes_of_existing_vhosts_are_kept() {
        let outcomes = VhostOutcomes::default();
        let counts = MessageCounts {
            publish: 3,
            confirm: 2,
            ..MessageCounts::default()
        };
        for vhost in ["a", "a", "deleted"] {
            outcomes.add(vhost, counts, Instant::now());
        }
        let stats = outcomes.stats(|vhost| vhost == "a");
        assert_eq!((stats["a"].len(), stats["a"]["confirm"].total), (1, 4));
        assert_eq!(outcomes.stats(|_| true).len(), 1);
    }
}
