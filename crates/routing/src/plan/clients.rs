//! Decides which queues and exchanges belong to a client instead of an operator.
//!
//! Such an object lasts only as long as its subscriber. Pruning it would cut the subscriber off, and
//! creating it without the subscriber would collect messages forever. Plans, pruning and restores all use
//! this rule.

use crate::command::aliases::argument;
use std::collections::{BTreeMap, BTreeSet};
use warren_model::command::DeclareQueue;
use warren_model::mqtt::queues::{QueueKind, RABBITMQ_WILL_PREFIX};

/// The properties that decide how long a queue lasts.
#[derive(Clone, Copy, Debug)]
pub struct QueueLifetime {
    /// Whether the queue survives a restart.
    pub is_durable: bool,
    /// Whether it is deleted with its connection.
    pub is_exclusive: bool,
    /// Whether it is deleted with its last consumer.
    pub is_auto_delete: bool,
    /// Whether the broker has generated its name.
    pub is_server_named: bool,
    /// Whether it has the argument `x-expires`.
    pub expires: bool,
    /// Whether it holds the subscriptions of an MQTT or STOMP client, who may be offline.
    pub is_subscription: bool,
}

/// Whether the broker declares a queue of this name for an MQTT or STOMP client.
pub fn is_subscription_queue(name: &str) -> bool {
    QueueKind::of(name).is_some()
        || name.starts_with("stomp-subscription-")
        || name.starts_with(RABBITMQ_WILL_PREFIX)
}

impl QueueLifetime {
    /// Returns the lifetime of a declared queue.
    pub fn of(queue: &DeclareQueue) -> Self {
        Self {
            is_durable: queue.durable,
            is_exclusive: queue.exclusive,
            is_auto_delete: queue.auto_delete,
            is_server_named: queue.server_named,
            expires: argument(&queue.arguments, "x-expires").is_some(),
            is_subscription: is_subscription_queue(&queue.name),
        }
    }

    /// Whether the queue belongs to a client. A durable one with an expiry may hold work for later.
    pub fn belongs_to_client(self) -> bool {
        self.is_exclusive
            || self.is_auto_delete
            || self.is_server_named
            || self.is_subscription
            || (self.expires && !self.is_durable)
    }
}

/// Returns the auto-delete exchanges that go with the `temporary` objects, because they are bound to
/// nothing else. `bindings` has the source and the destination of each binding from an auto-delete
/// exchange.
///
/// Cost: O(n log n) in the bindings.
pub fn dependent_exchanges<K: Ord + Clone>(
    temporary: &BTreeSet<K>,
    bindings: impl IntoIterator<Item = [K; 2]>,
) -> BTreeSet<K> {
    let (mut remaining, mut sources) = (BTreeMap::<K, usize>::new(), BTreeMap::<K, Vec<K>>::new());
    for [source, destination] in bindings {
        *remaining.entry(source.clone()).or_default() += 1;
        sources.entry(destination).or_default().push(source);
    }
    let (mut pending, mut dependent) = (Vec::from_iter(temporary.iter().cloned()), BTreeSet::new());
    while let Some(gone) = pending.pop() {
        for source in sources.remove(&gone).unwrap_or_default() {
            let count = remaining.entry(source.clone()).or_insert(1);
            *count -= 1;
            if *count == 0 {
                pending.push(source.clone());
                dependent.insert(source);
            }
        }
    }
    dependent
}
