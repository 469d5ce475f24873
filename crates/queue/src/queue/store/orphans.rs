//! Removes the values whose [owners](Store::owned_key) are deleted, such as the packet identifiers of an
//! MQTT session that has ended.
//!
//! The leader searches all keys periodically instead of following deletions. That also covers a deletion
//! during an election, and a write that arrives after it.
//!
//! Cost: while the store has values, one visit of each key and one lookup of each owner per interval, all
//! in memory. Nothing is logged unless a value is removed.

use crate::queue::{Queue, QueueChange, QueueEnv, TICK_BUDGET};
use crate::types::cause::ChangeCause;
use warren_model::mqtt::Store;

/// The pause between two searches.
const INTERVAL_MS: u64 = 2000;

#[derive(Debug, Default)]
pub(super) struct OrphanSearch {
    due_ms: u64,
    /// The last key that the running search has visited. It is empty between searches.
    after: Vec<u8>,
}

impl Queue {
    /// Continues the search if it is due. Returns the time of the next call.
    pub(in crate::queue) fn remove_orphans(&mut self, context: &impl QueueEnv) -> Option<u64> {
        let has_owners = self.settings.store?.has_owners;
        if !has_owners || self.value_count() == 0 || self.is_rebuilding() {
            return None;
        }
        let (store, now_ms) = (self.store_mut(), context.now_ms());
        if now_ms < store.orphans.due_ms {
            return Some(store.orphans.due_ms);
        }
        let after = std::mem::take(&mut store.orphans.after);
        let (mut orphans, mut owner, mut is_deleted) = (Vec::new(), None, false);
        for (visited, (key, value)) in (1..).zip(store.values.candidates(b"", &after)) {
            if Store::owner_of(key) != owner {
                owner = Store::owner_of(key);
                is_deleted = owner.is_some_and(|queue| context.is_deleted(queue));
            }
            // A value without a size is being removed already.
            if is_deleted && store.sizes.contains_key(&value.position) {
                orphans.push(value.position);
            }
            if visited == TICK_BUDGET {
                store.orphans.after = key.to_vec();
                break;
            }
        }
        let due_ms = now_ms + INTERVAL_MS * u64::from(store.orphans.after.is_empty());
        store.orphans.due_ms = due_ms;
        for position in orphans {
            let run = position..position + 1;
            self.log(QueueChange::Removed(run, ChangeCause::Expired));
        }
        Some(due_ms)
    }
}
