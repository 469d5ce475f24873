//! Remembers the exchanges that recently received unroutable messages, with the last routing key of
//! each, so that an operator can find a wrong key or a missing binding.
//!
//! Each session collects its unroutable publishes in an [`UnroutableBatch`] and adds them to the
//! node's [`UnroutableLog`] once per iteration. Routable messages cost nothing, and both structures
//! hold at most [`EXCHANGES_MAX`] entries.

use crate::stats::routing::sample::Sender;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// Maximum number of exchanges that are remembered. The least recently affected one is dropped.
const EXCHANGES_MAX: usize = 32;
/// An exchange is forgotten once it has received no unroutable message for this long.
const RETENTION: Duration = Duration::from_secs(300);

/// The recent unroutable messages of one exchange.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UnroutableMessages {
    /// Virtual host.
    pub vhost: String,
    /// The exchange that the messages were published to.
    pub exchange: String,
    /// The routing key of the last message.
    pub routing_key: String,
    /// Number of messages.
    pub count: u64,
    /// Milliseconds since the last message.
    pub age_ms: u64,
    /// The publisher of the last message. It is known only if the exchange does not exist.
    pub sender: Option<Sender>,
}

/// A session's unroutable publishes in the current iteration.
#[derive(Debug, Default)]
pub struct UnroutableBatch(Vec<UnroutableMessages>);

impl UnroutableBatch {
    /// Counts one message. Only the first routing key per exchange and iteration is kept, so a
    /// flood of unroutable messages does not allocate for each one.
    #[cold]
    pub(crate) fn record(&mut self, vhost: &str, exchange: &[u8], routing_key: &[u8]) {
        let exchange = String::from_utf8_lossy(exchange);
        let mut entries = self.0.iter_mut();
        if let Some(entry) = entries.find(|e| e.exchange == exchange && e.vhost == vhost) {
            entry.count += 1;
        } else if self.0.len() < EXCHANGES_MAX {
            self.0.push(UnroutableMessages {
                vhost: vhost.to_owned(),
                exchange: exchange.into_owned(),
                routing_key: String::from_utf8_lossy(routing_key).into_owned(),
                count: 1,
                ..UnroutableMessages::default()
            });
        }
    }
}

/// The node's recent unroutable messages, least recently affected exchange first.
#[derive(Debug, Default)]
pub struct UnroutableLog(Mutex<VecDeque<(Instant, UnroutableMessages)>>);

impl UnroutableLog {
    /// Counts a publish, or the attach of an AMQP 1.0 sender, to an exchange that does not exist.
    pub fn add_refused(&self, vhost: &str, exchange: &str, sender: Sender) {
        let refused = UnroutableMessages {
            vhost: vhost.to_owned(),
            exchange: exchange.to_owned(),
            count: 1,
            sender: Some(sender),
            ..UnroutableMessages::default()
        };
        self.add(&mut UnroutableBatch(vec![refused]), Instant::now());
    }

    /// Moves a session's batch into the log.
    #[inline]
    pub(crate) fn add(&self, batch: &mut UnroutableBatch, at: Instant) {
        if batch.0.is_empty() {
            return;
        }
        let mut log = self.0.lock();
        log.retain(|(last, _)| at.saturating_duration_since(*last) < RETENTION);
        for mut new in batch.0.drain(..) {
            let mut entries = log.iter();
            let known =
                entries.position(|(_, e)| e.exchange == new.exchange && e.vhost == new.vhost);
            if let Some((_, earlier)) = known.and_then(|index| log.remove(index)) {
                new.count += earlier.count;
            } else if log.len() == EXCHANGES_MAX {
                log.pop_front();
            }
            log.push_back((at, new));
        }
    }

    /// Returns the exchanges that received an unroutable message within [`RETENTION`].
    pub fn recent(&self, now: Instant) -> Vec<UnroutableMessages> {
        let log = self.0.lock();
        let recent = log.iter().filter_map(|(last, messages)| {
            let age = now.saturating_duration_since(*last);
            (age < RETENTION).then(|| UnroutableMessages {
                age_ms: age.as_millis() as u64,
                ..messages.clone()
            })
        });
        recent.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn publish(log: &UnroutableLog, exchange: &str, key: &str, at: Instant) {
        let mut batch = UnroutableBatch::default();
        for _ in 0..2 {
            batch.record("/", exchange.as_bytes(), key.as_bytes());
        }
        log.add(&mut batch, at);
    }

    #[test]
    fn counts_accumulate_until_exchange_is_quiet() {
        let (log, start) = (UnroutableLog::default(), Instant::now());
        publish(&log, "x", "first", start);
        publish(&log, "x", "last", start);
        let recent = log.recent(start + Duration::from_secs(1));
        let [only] = &recent[..] else {
            panic!("{recent:?}")
        };
        assert_eq!(
            (only.count, &*only.routing_key, only.age_ms),
            (4, "last", 1000)
        );
        assert_eq!(log.recent(start + RETENTION), []);
        publish(&log, "x", "again", start + RETENTION);
        assert_eq!(log.recent(start + RETENTION)[0].count, 2);
    }

    #[test]
    fn least_recently_affected_exchange_is_dropped() {
        let (log, now) = (UnroutableLog::default(), Instant::now());
        for number in 0..=EXCHANGES_MAX {
            publish(&log, &number.to_string(), "k", now);
            publish(&log, "0", "k", now);
        }
        let names: Vec<String> = log.recent(now).into_iter().map(|e| e.exchange).collect();
        assert_eq!(names.len(), EXCHANGES_MAX);
        assert!(names.contains(&"0".into()) && !names.contains(&"1".into()));
    }
}
