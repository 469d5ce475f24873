//! Logs and remembers the losses that no setting or request called for, so that `doctor` can report
//! them: dead-letter cycles, queues lost with a node, and exchanges that a restart deleted.
//!
//! Workers add the messages that their queues discard, and every node adds the objects that its routing
//! table loses. Both the memory and the rate of log lines are bounded.

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use warren_routing::TableEvent;

/// Maximum losses of each kind that are remembered, and that are logged in one [`LOG_INTERVAL`].
const LOSSES_MAX: usize = 100;
/// A loss is forgotten once it has not recurred for this long.
const RETENTION: Duration = Duration::from_secs(3600);
/// The least time between two log lines about the cycle of one queue.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The kind of object that was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LossKind {
    /// Dead letters of a queue that would have entered a cycle.
    Cycle,
    /// A queue that was deleted because a node was unreachable or had stopped.
    Queue,
    /// The messages of such a queue. Only a node that still held them can count them.
    Messages,
    /// An exchange that a restart deleted with its bindings.
    BoundExchange,
    /// An exchange that a restart deleted, and that led to no durable queue or exchange.
    UnboundExchange,
}

/// A recent loss in one queue or exchange.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// The kind of loss.
    pub kind: LossKind,
    /// The virtual host.
    pub vhost: String,
    /// The name of the queue or exchange.
    pub name: String,
    /// The node with which a queue was lost, or `None` if all nodes had stopped.
    pub node: Option<String>,
    /// The number of messages, or 0 if it is unknown.
    pub messages: u64,
}

impl Loss {
    /// Returns the loss that an event reports. An exclusive queue is none, because it always ends
    /// with its connection.
    pub fn of_event(event: &TableEvent) -> Option<Self> {
        let (kind, vhost, name, node) = if let TableEvent::QueueLost {
            vhost,
            name,
            node,
            is_exclusive: false,
            ..
        } = event
        {
            (LossKind::Queue, vhost, name, node.clone())
        } else if let TableEvent::ExchangeLost {
            vhost,
            name,
            was_bound,
        } = event
        {
            let kind = match was_bound {
                true => LossKind::BoundExchange,
                false => LossKind::UnboundExchange,
            };
            (kind, vhost, name, None)
        } else {
            return None;
        };
        Some(Self {
            kind,
            vhost: vhost.clone(),
            name: name.clone(),
            node,
            messages: 0,
        })
    }

    fn log(&self) {
        let (vhost, name, messages) = (&*self.vhost, &*self.name, self.messages);
        match self.kind {
            LossKind::Cycle => tracing::warn!(
                vhost,
                queue = name,
                messages,
                "discarded dead letters that would enter a cycle; correct the queue's dead-letter route"
            ),
            LossKind::Queue => tracing::warn!(
                vhost,
                queue = name,
                lost_node = self.node.as_deref().unwrap_or("all"),
                "non-durable queue was lost with its node; use a durable queue to keep messages"
            ),
            LossKind::Messages => tracing::warn!(
                vhost,
                queue = name,
                messages,
                "discarded the messages of a queue that was lost with its node"
            ),
            LossKind::BoundExchange | LossKind::UnboundExchange => tracing::warn!(
                vhost,
                exchange = name,
                "restart of all nodes deleted a non-durable exchange and its bindings; set cluster.keep_non_durable_exchanges to keep them"
            ),
        }
    }
}

/// The node's recent losses.
#[derive(Debug, Default)]
pub struct LossLog(Mutex<BTreeMap<LossKind, LossesOfKind>>);

#[derive(Debug)]
struct LossesOfKind {
    /// The least recent first.
    entries: Vec<Entry>,
    /// When the current [`LOG_INTERVAL`] began, and the lines that were due in it.
    interval: (Instant, usize),
}

#[derive(Debug)]
struct Entry {
    loss: Loss,
    recurred_at: Instant,
    logged_at: Instant,
}

impl LossLog {
    /// Logs a loss, and adds it to the earlier ones of the same object.
    pub fn record(&self, loss: Loss, now: Instant) {
        let mut kinds = self.0.lock();
        let losses = kinds.entry(loss.kind).or_insert_with(|| LossesOfKind {
            entries: Vec::new(),
            interval: (now, 0),
        });
        losses.record(loss, now);
    }

    /// Returns the losses that have occurred within [`RETENTION`].
    pub fn recent(&self, now: Instant) -> Vec<Loss> {
        let kinds = self.0.lock();
        let entries = kinds.values().flat_map(|losses| &losses.entries);
        let recent = entries.filter(|entry| entry.is_recent(now));
        recent.map(|entry| entry.loss.clone()).collect()
    }
}

impl LossesOfKind {
    fn record(&mut self, mut loss: Loss, now: Instant) {
        if now >= self.interval.0 + LOG_INTERVAL {
            self.interval = (now, 0);
        }
        // A node can take a million queues with it, and the table waits meanwhile.
        if self.interval.1 > LOSSES_MAX && loss.kind != LossKind::Cycle {
            return;
        }
        let is_same =
            |entry: &Entry| entry.loss.name == loss.name && entry.loss.vhost == loss.vhost;
        let known = self.entries.iter().position(is_same);
        let earlier = known.map(|index| self.entries.remove(index));
        let earlier = earlier.filter(|entry| entry.is_recent(now));
        let logged_at = earlier.as_ref().map(|entry| entry.logged_at);
        let logged_at =
            logged_at.filter(|at| loss.kind == LossKind::Cycle && now < *at + LOG_INTERVAL);
        loss.messages += earlier.map_or(0, |entry| entry.loss.messages);
        if logged_at.is_none() {
            self.log(&loss);
        }
        if self.entries.len() == LOSSES_MAX {
            self.entries.remove(0);
        }
        self.entries.push(Entry {
            loss,
            recurred_at: now,
            logged_at: logged_at.unwrap_or(now),
        });
    }

    fn log(&mut self, loss: &Loss) {
        self.interval.1 += 1;
        if self.interval.1 <= LOSSES_MAX {
            loss.log();
        } else if self.interval.1 == LOSSES_MAX + 1 {
            tracing::warn!(kind = ?loss.kind, "further losses of this kind are not logged for up to a minute");
        }
    }
}

impl Entry {
    fn is_recent(&self, now: Instant) -> bool {
        now < self.recurred_at + RETENTION
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loss(kind: LossKind, name: &str) -> Loss {
        Loss {
            kind,
            vhost: "/".into(),
            name: name.into(),
            node: None,
            messages: 2,
        }
    }

    #[test]
    fn messages_add_up_until_the_loss_is_forgotten() {
        let (log, start) = (LossLog::default(), Instant::now());
        let counts = |at| Vec::from_iter(log.recent(at).iter().map(|loss| loss.messages));
        log.record(loss(LossKind::Cycle, "q"), start);
        log.record(loss(LossKind::Cycle, "q"), start);
        assert_eq!(counts(start), [4]);
        assert!(counts(start + RETENTION).is_empty());
        log.record(loss(LossKind::Cycle, "q"), start + RETENTION);
        assert_eq!(counts(start + RETENTION), [2]);
    }

    #[test]
    fn flood_of_one_kind_is_bounded_and_hides_no_other() {
        let (log, now) = (LossLog::default(), Instant::now());
        log.record(loss(LossKind::BoundExchange, "x"), now);
        for number in 0..10 * LOSSES_MAX {
            for kind in [LossKind::Cycle, LossKind::Queue] {
                log.record(loss(kind, &number.to_string()), now);
            }
        }
        let recent = log.recent(now);
        assert_eq!(recent.len(), 2 * LOSSES_MAX + 1);
        assert!(recent.contains(&loss(LossKind::BoundExchange, "x")));
    }
}
