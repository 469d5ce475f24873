//! How busy the queues and exchanges of a virtual host are, for the views that list the busiest
//! first.
//!
//! Cost: two requests to each node, and one table lookup for each queue that has been in use.

use crate::limits::PEER_TIMEOUT;
use crate::server::listing::run_blocking;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::iter::Sum;
use std::sync::Arc;
use warren_node::{MessageCounts, MessageStats, Node, QueueCounts, QueueStats};
use warren_routing::BindingCopy;

/// The traffic and backlog of a queue or exchange, or of several.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Activity {
    /// Incoming messages per second.
    pub(super) rate: f64,
    /// Ready, unacknowledged and delayed messages.
    pub(super) messages: u64,
}

impl Activity {
    pub(super) fn is_active(self) -> bool {
        self.rate > 0.0 || self.messages > 0
    }

    /// Orders by descending rate, and then by descending backlog.
    pub(super) fn busiest_first(self, other: Self) -> Ordering {
        let by_rate = other.rate.total_cmp(&self.rate);
        by_rate.then(other.messages.cmp(&self.messages))
    }
}

impl Sum for Activity {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, one| Self {
            rate: sum.rate + one.rate,
            messages: sum.messages + one.messages,
        })
    }
}

/// The activity of a virtual host's objects, by name. Those that no node reported count as idle.
#[derive(Default)]
pub(super) struct ActivityIndex {
    queues: BTreeMap<String, Activity>,
    exchanges: BTreeMap<String, Activity>,
}

impl ActivityIndex {
    /// Queries all nodes. Also returns the statistics of the queues.
    pub(super) async fn collect(node: &Arc<Node>, vhost: &str) -> (Self, QueueCounts) {
        let (counts, (published, _)) = tokio::join!(
            node.admin().queue_counts(None, PEER_TIMEOUT),
            node.admin().exchange_stats(None, PEER_TIMEOUT),
        );
        let (node, vhost) = (node.clone(), vhost.to_owned());
        let build = move || {
            let mut index = Self::default();
            for (id, (counts, stats)) in &counts.queues {
                let table = node.metadata().table().read();
                if let Some(queue) = table.queue_by_id(*id).filter(|queue| queue.vhost == vhost) {
                    let activity = Activity {
                        rate: rate(&stats.messages(), "publish"),
                        messages: backlog(counts, stats),
                    };
                    index.queues.insert(queue.name.to_owned(), activity);
                }
            }
            for ((_, name), stats) in published.into_iter().filter(|(key, _)| key.0 == vhost) {
                let rate = rate(&stats, "publish_in");
                index.exchanges.insert(name, Activity { rate, messages: 0 });
            }
            (index, counts)
        };
        run_blocking(build).await
    }

    pub(super) fn of_exchange(&self, name: &str) -> Activity {
        self.exchanges.get(name).copied().unwrap_or_default()
    }

    pub(super) fn of_destination(&self, binding: &BindingCopy) -> Activity {
        let all = if binding.to_exchange {
            &self.exchanges
        } else {
            &self.queues
        };
        all.get(&*binding.destination).copied().unwrap_or_default()
    }
}

pub(super) fn backlog(counts: &MessageCounts, stats: &QueueStats) -> u64 {
    counts.ready + counts.unacked + stats.details().delayed
}

pub(super) fn rate(stats: &MessageStats, name: &str) -> f64 {
    stats.get(name).map_or(0.0, |rated| rated.rate)
}
