//! The statistics of a leader's idle queues. A queue is added when it becomes idle, and removed
//! before anything changes it, so reading the totals visits no idle queue.
//!
//! Cost: O(log queues) to add or remove a queue.

use super::served::ServedQueue;
use crate::leader::{QueueDefinition, QueueLeader, StepContext};
use crate::replica::index::QueueIndex;
use crate::stats::{IdleSummary, MessageCounts, QueueMaxima, QueueSelection, QueueSums};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use warren_model::QueueId;

/// One idle queue's share of the totals.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::leader) struct IdleStats {
    pub(in crate::leader) sums: QueueSums,
    /// Since when the oldest ready message has waited.
    pub(in crate::leader) oldest_ms: Option<u64>,
    /// For a stream, the lags of its slowest reader and of its lowest stored offset.
    pub(in crate::leader) stream_lags: Option<[u64; 2]>,
    pub(in crate::leader) has_notable_groups: bool,
    pub(in crate::leader) is_full: bool,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::leader) struct IdleTotals {
    vhosts: BTreeMap<Arc<str>, QueueSums>,
    /// See [`IdleSummary::limited_bytes`]. Has no zero values.
    limited_bytes: BTreeMap<Arc<str>, u64>,
    /// The queues that have ready or unacked messages, by their number.
    by_length: BTreeSet<(u64, QueueId)>,
    paused: BTreeSet<QueueId>,
    full: BTreeSet<QueueId>,
    with_parked: BTreeSet<QueueId>,
    with_dead_letters: BTreeSet<QueueId>,
    with_notable_groups: BTreeSet<QueueId>,
    oldest_ms: Multiset,
    stream_lags: [Multiset; 2],
}

/// How often each value occurs.
#[derive(Debug, Default, PartialEq, Eq)]
struct Multiset(BTreeMap<u64, u32>);

impl IdleTotals {
    /// Adds a queue, and makes its definition share the name of its virtual host with the others.
    pub(in crate::leader) fn add(
        &mut self,
        id: QueueId,
        definition: &mut QueueDefinition,
        stats: &IdleStats,
    ) {
        if let limited @ 1.. = definition.limited_bytes(stats.sums.bytes) {
            *self
                .limited_bytes
                .entry(definition.vhost.clone())
                .or_default() += limited;
        }
        if definition.is_history {
            return;
        }
        let entry = self.vhosts.entry(definition.vhost.clone());
        definition.vhost = entry.key().clone();
        *entry.or_default() += stats.sums;
        self.update_sets(id, stats, true);
    }

    pub(in crate::leader) fn remove(
        &mut self,
        id: QueueId,
        definition: &QueueDefinition,
        stats: &IdleStats,
    ) {
        if let limited @ 1.. = definition.limited_bytes(stats.sums.bytes)
            && let Entry::Occupied(mut bytes) = self.limited_bytes.entry(definition.vhost.clone())
        {
            *bytes.get_mut() -= limited;
            if *bytes.get() == 0 {
                bytes.remove();
            }
        }
        if definition.is_history {
            return;
        }
        if let Entry::Occupied(mut sums) = self.vhosts.entry(definition.vhost.clone()) {
            *sums.get_mut() -= stats.sums;
            if sums.get().queues == 0 {
                sums.remove();
            }
        }
        self.update_sets(id, stats, false);
    }

    fn update_sets(&mut self, id: QueueId, stats: &IdleStats, is_added: bool) {
        let length = stats.sums.ready + stats.sums.unacked;
        if length > 0 {
            update_set(&mut self.by_length, (length, id), is_added);
        }
        if stats.sums.paused > 0 {
            update_set(&mut self.paused, id, is_added);
        }
        if stats.is_full {
            update_set(&mut self.full, id, is_added);
        }
        if stats.sums.parked > 0 {
            update_set(&mut self.with_parked, id, is_added);
        }
        if stats.sums.dead_lettering > 0 {
            update_set(&mut self.with_dead_letters, id, is_added);
        }
        if stats.has_notable_groups {
            update_set(&mut self.with_notable_groups, id, is_added);
        }
        if let Some(oldest_ms) = stats.oldest_ms {
            self.oldest_ms.update(oldest_ms, is_added);
        }
        let lags = stats.stream_lags.into_iter().flatten();
        for (all, lag) in self.stream_lags.iter_mut().zip(lags) {
            all.update(lag, is_added);
        }
    }
}

fn update_set<T: Ord>(set: &mut BTreeSet<T>, value: T, is_added: bool) {
    let has_changed = match is_added {
        true => set.insert(value),
        false => set.remove(&value),
    };
    debug_assert!(has_changed, "a queue was added or removed twice");
}

impl Multiset {
    fn update(&mut self, value: u64, is_added: bool) {
        let count = self.0.entry(value).or_default();
        *count = if is_added { *count + 1 } else { *count - 1 };
        if *count == 0 {
            self.0.remove(&value);
        }
    }

    fn max(&self) -> u64 {
        self.0.last_key_value().map_or(0, |(value, _)| *value)
    }
}

impl QueueLeader {
    /// Returns the totals of the idle queues, with up to `longest_max` of the longest. They cover
    /// exactly the queues that [`QueueSelection::Active`] omits at this moment.
    pub fn idle_summary(&self, longest_max: usize, now_ms: u64) -> IdleSummary {
        let totals = &self.idle_totals;
        let longest = totals.by_length.iter().rev().take(longest_max);
        let counts = |&(_, id): &(u64, QueueId)| {
            let sums = self.idle_stats(id)?.sums;
            let counts = MessageCounts {
                ready: sums.ready,
                unacked: sums.unacked,
                bytes: sums.bytes,
                consumers: sums.consumers as u32,
            };
            Some((id, counts))
        };
        let oldest_ms = totals.oldest_ms.0.keys().next();
        IdleSummary {
            vhosts: totals.vhosts.clone(),
            limited_bytes: totals.limited_bytes.clone(),
            maxima: QueueMaxima {
                oldest_age_ms: oldest_ms.map_or(0, |since_ms| now_ms.saturating_sub(*since_ms)),
                consumer_lag: totals.stream_lags[0].max(),
                stored_offset_lag: totals.stream_lags[1].max(),
            },
            longest: longest.filter_map(counts).collect(),
        }
    }

    /// Returns a queue's virtual host, and its bytes that count towards that virtual host's limit. The
    /// queue may be [deleted](Self::deleted_queue_ids).
    pub fn limited_bytes(&self, id: QueueId, step: &StepContext<'_>) -> Option<(&Arc<str>, u64)> {
        let deleted = || Some(&self.deleted_queues.get(&id)?.served);
        let (definition, unlogged_bytes) =
            match self.queues.get(&id).or_else(deleted).map(Box::as_ref) {
                Some(ServedQueue {
                    queue, definition, ..
                }) => (
                    definition,
                    queue.counts().bytes + queue.final_window_bytes(),
                ),
                None => {
                    let closed = self.closed.get(&id)?;
                    (&closed.definition, closed.stats().sums.bytes)
                }
            };
        let bytes = step
            .state
            .queue(id)
            .map_or(unlogged_bytes, QueueIndex::bytes);
        Some((&definition.vhost, definition.limited_bytes(bytes)))
    }

    /// Returns the deleted queues that still hold dead letters.
    pub fn deleted_queue_ids(&self) -> Vec<QueueId> {
        self.deleted_queues.keys().copied().collect()
    }

    /// Returns at least the selected queues, each once.
    pub fn select_queues(&self, selection: QueueSelection) -> Vec<QueueId> {
        let totals = &self.idle_totals;
        let mut idle: Vec<QueueId> = match selection {
            QueueSelection::All => return self.queues(),
            QueueSelection::Active => Vec::new(),
            QueueSelection::Parked => totals.with_parked.iter().copied().collect(),
            QueueSelection::Notable => {
                let shortest = (QueueSelection::BACKLOG_MIN, QueueId(0));
                let long = totals.by_length.range(shortest..).map(|(_, id)| id);
                let all = long.chain(&totals.paused).chain(&totals.with_parked);
                let all = all.chain(&totals.with_dead_letters).chain(&totals.full);
                all.chain(&totals.with_notable_groups).copied().collect()
            }
        };
        idle.sort_unstable();
        idle.dedup();
        idle.extend(self.active_queues());
        idle
    }

    fn idle_stats(&self, id: QueueId) -> Option<IdleStats> {
        match self.queues.get(&id) {
            Some(served) => served.idle_stats.as_deref().copied(),
            None => Some(self.closed.get(&id)?.stats()),
        }
    }
}
