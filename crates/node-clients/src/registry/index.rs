//! [`ConnectionIndex`], which finds the connections of a filter without visiting the others.

use super::ConnectionInfo;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound::{Excluded, Unbounded};
use warren_node_core::stats::connection_filter::{ConnectionFilter, UsedQueues};
use warren_node_core::stats::protocol::ClientProtocol;

/// A property by which connections are found.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    Name(String),
    Vhost(String),
    User(String),
    Protocol(ClientProtocol),
    Queue(u64),
    AnyQueue,
    /// The connection has been active since it last reported its gauges.
    StaleGauges,
}

impl Key {
    /// Returns the keys that a connection has for as long as it is open.
    pub(super) fn of(info: &ConnectionInfo) -> [Self; 4] {
        [
            Self::Name(info.name.clone()),
            Self::Vhost(info.vhost.clone()),
            Self::User(info.user.clone()),
            Self::Protocol(info.protocol),
        ]
    }
}

/// Connection numbers, each with the number of times that it was added.
type Numbers = BTreeMap<u64, u32>;

#[derive(Default)]
pub(super) struct ConnectionIndex(BTreeMap<Key, Numbers>);

impl ConnectionIndex {
    pub(super) fn add(&mut self, key: Key, number: u64) {
        *self.0.entry(key).or_default().entry(number).or_default() += 1;
    }

    /// Undoes one call of [`Self::add`].
    pub(super) fn remove(&mut self, key: &Key, number: u64) {
        let Some(numbers) = self.0.get_mut(key) else {
            return;
        };
        if let Entry::Occupied(mut count) = numbers.entry(number) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
        if numbers.is_empty() {
            self.0.remove(key);
        }
    }

    /// Returns how often a connection was added under a key.
    pub(super) fn count(&self, key: &Key, number: u64) -> u32 {
        let count = self.0.get(key).and_then(|numbers| numbers.get(&number));
        count.copied().unwrap_or(0)
    }

    pub(super) fn numbers(&self, key: &Key) -> impl Iterator<Item = u64> + use<'_> {
        self.0.get(key).into_iter().flat_map(Numbers::keys).copied()
    }

    /// Returns the numbers above `after` that have the keys of `filter`, in ascending order, or `None`
    /// if it has no key. The cost follows the rarest key.
    pub(super) fn find(&self, filter: &ConnectionFilter, after: u64) -> Option<Vec<u64>> {
        let keys = [
            filter.name.clone().map(Key::Name),
            filter.vhost.clone().map(Key::Vhost),
            filter.user.clone().map(Key::User),
            filter.protocol.map(Key::Protocol),
            (filter.queues == Some(UsedQueues::Any)).then_some(Key::AnyQueue),
        ];
        let (nobody, mut of_queues) = (Numbers::new(), Numbers::new());
        let numbers_of = |key: Key| self.0.get(&key).unwrap_or(&nobody);
        let mut sets: Vec<&Numbers> = keys.into_iter().flatten().map(numbers_of).collect();
        if let Some(UsedQueues::OneOf(queues)) = &filter.queues {
            of_queues.extend(queues.iter().flat_map(|id| numbers_of(Key::Queue(*id))));
            sets.push(&of_queues);
        }
        let rarest = sets.iter().min_by_key(|set| set.len())?;
        let later = rarest.range((Excluded(after), Unbounded));
        let is_in_all = |number: &u64| sets.iter().all(|set| set.contains_key(number));
        Some(later.map(|(number, _)| *number).filter(is_in_all).collect())
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
