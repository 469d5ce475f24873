//! The leader's part of a [store](warren_model::mqtt::Store): a replicated queue of last values in which
//! an empty body deletes a value, any value can expire, and nothing is evicted.
//!
//! Writes use the hashed keys that every replica has, so a new leader accepts them at once. Reads use the
//! sorted [`values`], which a new leader rebuilds by reading every record once. The store of retained
//! messages also decides the order in which they are [routed](ordered).
//!
//! Invariants:
//! - The sizes and the hashed keys include the writes in flight, so that the limits hold.
//! - The sorted values change only when an entry is applied, so a read returns no uncommitted value.
//! - Until the rebuild ends, the byte limit uses an estimate, and refuses no replacement of an unread
//!   value.

mod ordered;
mod orphans;
mod read;
mod seek;
mod values;

pub use ordered::RoutedPublish;

use super::records::lookup::LookupMiss;
use super::{
    Admission, MessageInfo, Queue, QueueChange, QueueEnv, STALE_SETTINGS_RETRY_MS, TICK_BUDGET,
};
use crate::types::cause::ChangeCause;
use ordered::OrderedPublishes;
use std::collections::BTreeMap;
use std::ops::Range;
use values::{SortedValues, StoredValue};
use warren_model::message::Message;
use warren_model::metadata::OrderStamp;
use warren_model::mqtt::StoreLimits;

/// How long a store refuses new keys after the node has found that it exceeds its share of the key budget.
/// The node repeats that check within five seconds.
const GROWTH_PAUSE_MS: u64 = 6000;

#[derive(Debug, Default)]
pub(super) struct StoreState {
    values: SortedValues,
    /// The record bytes of the values that are not being removed, by position, and their sum.
    sizes: BTreeMap<u64, u32>,
    bytes: u64,
    /// The runs that the rebuild has yet to read, in reverse order, and an estimate of their bytes.
    unread: Vec<Range<u64>>,
    unread_bytes: u64,
    /// The record bytes that readers have requested from the next disk read.
    awaited_bytes: u64,
    paused_until_ms: u64,
    ordered: OrderedPublishes,
    orphans: orphans::OrphanSearch,
}

impl StoreState {
    pub(super) fn memory_bytes(&self) -> u64 {
        self.values.memory_bytes() + self.ordered.memory_bytes()
    }

    pub(super) fn add_size(&mut self, position: u64, record_bytes: usize) {
        if self.sizes.insert(position, record_bytes as u32).is_none() {
            self.bytes += record_bytes as u64;
        }
    }

    /// Frees the room of values whose removal is being logged.
    pub(super) fn release(&mut self, positions: Range<u64>) {
        for (_, size) in self.sizes.extract_if(positions, |_, _| true) {
            self.bytes -= u64::from(size);
        }
    }

    pub(super) fn removal_applied(&mut self, positions: Range<u64>) {
        self.values.remove(positions);
    }

    /// Refuses new keys for a while, because the node's keys exceed their memory budget.
    pub(super) fn pause_growth(&mut self, now_ms: u64) {
        self.paused_until_ms = now_ms + GROWTH_PAUSE_MS;
    }
}

impl Queue {
    /// Returns the state of a store that has been used.
    fn store(&self) -> Option<&StoreState> {
        self.keyed.as_ref()?.store.as_deref()
    }

    /// The queue must be a store.
    pub(super) fn store_mut(&mut self) -> &mut StoreState {
        let keyed = self.keyed.get_or_insert_default();
        keyed.store.get_or_insert_default()
    }

    fn value_count(&self) -> u64 {
        let keyed = self.keyed.as_ref();
        keyed.map_or(0, |keyed| keyed.index.len_without_ttl())
    }

    /// Returns the number of a store's values and their record bytes, including the writes in flight.
    pub(crate) fn store_size(&self) -> Option<(u64, u64)> {
        let store = self.store()?;
        Some((self.value_count(), store.bytes + store.unread_bytes))
    }

    fn is_rebuilding(&self) -> bool {
        self.store().is_some_and(|store| !store.unread.is_empty())
    }

    /// Admits a write to a store.
    #[inline(never)]
    pub(super) fn admit_stored(
        &mut self,
        record: &[u8],
        limits: StoreLimits,
        now_ms: u64,
    ) -> Admission {
        let Ok(message) = Message::read(record, 0) else {
            return Admission::Refused;
        };
        match OrderStamp::of(record) {
            Some(stamp) => self.admit_ordered((record, &message), stamp.number, limits, now_ms),
            // During an alarm, a deletion is also written ahead of its ordered publish.
            None if self.first_copy_of(record, now_ms).is_some() => Admission::Duplicate,
            None => self.admit_value((record, &message), limits, now_ms),
        }
    }

    fn admit_value(
        &mut self,
        (record, message): (&[u8], &Message<'_>),
        limits: StoreLimits,
        now_ms: u64,
    ) -> Admission {
        let previous = self.last_value(message.routing_key);
        if message.body.is_empty() {
            if let Some(position) = previous {
                let run = position..position + 1;
                self.log(QueueChange::Removed(run, ChangeCause::Purged));
            }
            return Admission::Deletion;
        }
        if warren_model::mutant!(RetainedNotReplaced) && previous.is_some() {
            return Admission::Duplicate;
        }
        let has_free_key = self.value_count() < limits.values_max.into();
        let (store, size) = (self.store_mut(), record.len() as u64);
        let room = limits
            .bytes_max
            .saturating_sub(store.bytes + store.unread_bytes);
        let fits = match previous.map(|position| store.sizes.get(&position)) {
            Some(Some(replaced)) => size <= room.saturating_add((*replaced).into()),
            Some(None) => true,
            None => size <= room && has_free_key && now_ms >= store.paused_until_ms,
        };
        match fits {
            true => self.admit_last_value(record, now_ms),
            false => Admission::Refused,
        }
    }

    /// Makes an applied value readable.
    #[inline(never)]
    pub(super) fn add_stored(&mut self, info: &MessageInfo, record: &[u8]) {
        let value = StoredValue::new(info.position, self.deadline_ms(info), record);
        if let Ok(message) = Message::read(record, 0) {
            self.store_mut().values.insert(message.routing_key, value);
        }
    }

    /// Makes a store read all its values, to learn their keys, sizes and deadlines.
    pub(crate) fn rebuild_if_store(&mut self) {
        if self.settings.store.is_none() {
            return;
        }
        let (mut unread, bytes) = (self.ready.runs(), self.ready.bytes);
        unread.reverse();
        let end = self.next;
        let store = self.store_mut();
        store.ordered.inherit(end);
        store.unread = unread;
        // The count of ready bytes is meaningful only until a value is replaced.
        store.unread_bytes = if store.sizes.is_empty() { bytes } else { 0 };
    }

    /// Has the committed publishes routed, continues the rebuild, and then removes expired values. Returns
    /// the time of the next call.
    pub(super) fn tick_store(&mut self, context: &mut impl QueueEnv) -> Option<u64> {
        let now_ms = context.now_ms();
        self.send_dead_letters(context);
        if self.is_rebuilding() {
            // A completed read and the retry of an unreadable record both cause a tick.
            return self.continue_rebuild(context).then_some(now_ms);
        }
        if self.is_restoring() {
            return None;
        }
        if !context.settings_are_current() {
            let has_deadlines = self.store()?.values.next_deadline_ms().is_some();
            return has_deadlines.then_some(now_ms + STALE_SETTINGS_RETRY_MS);
        }
        loop {
            let deadline_ms = self.store()?.values.next_deadline_ms()?;
            if deadline_ms > now_ms || !self.spend_budget() {
                return Some(deadline_ms);
            }
            let store = self.store_mut();
            let position = store.values.pop_deadline()?;
            if store.sizes.contains_key(&position) {
                let run = position..position + 1;
                self.log(QueueChange::Removed(run, ChangeCause::Expired));
            }
        }
    }

    /// Reads more values. Returns false if it must wait for the disk.
    fn continue_rebuild(&mut self, context: &mut impl QueueEnv) -> bool {
        for _ in 0..TICK_BUDGET {
            let Some(position) = self.store_mut().unread.last().map(|run| run.start) else {
                break;
            };
            match self.lookup_ready(position, context) {
                Ok(info) => self.add_read_value(&info),
                Err(LookupMiss::Awaited) => {
                    self.hint_next(position, |queue, count| {
                        let unread = queue.store_mut().unread.iter().rev();
                        unread.cloned().flatten().take(count).collect()
                    });
                    return false;
                }
                Err(LookupMiss::Unavailable)
                    if self.is_unreadable(position) && self.ready.contains(position, None) =>
                {
                    return false;
                }
                Err(LookupMiss::Unavailable) => {}
            }
            let store = self.store_mut();
            store
                .unread
                .pop_if(|run| run.next().is_none() || run.start == run.end);
            if store.unread.is_empty() {
                (store.unread, store.unread_bytes) = (Vec::new(), 0);
            }
        }
        true
    }

    fn add_read_value(&mut self, info: &MessageInfo) {
        let Some((record, _)) = self.cached_record(info.position) else {
            return;
        };
        self.add_stored(info, &record);
        // The removal of a replaced value may be in flight.
        let is_current = Message::read(&record, 0)
            .is_ok_and(|message| self.last_value(message.routing_key) == Some(info.position));
        let (store, body_bytes) = (self.store_mut(), info.metadata.body_bytes);
        store.unread_bytes = store.unread_bytes.saturating_sub(body_bytes.into());
        if is_current {
            store.add_size(info.position, record.len());
        }
    }
}
