//! The most frequent routing keys of an exchange, in a sketch of fixed size.
//!
//! The sketch is a variant of Misra and Gries's algorithm. Each slot has a weight, which its key's
//! messages increase. A key without a slot decreases the weight of the next slot in turn, and takes the
//! slot if that exhausts it. A key with more than about 1/64 of the messages therefore keeps its slot, and
//! the other slots hold recent keys. A count starts when its key gets a slot, so it is a lower bound,
//! unless it includes sampled messages.
//!
//! Only a message's own key is recorded, never those of `CC` and `BCC`.
//!
//! Cost: one hash and a scan of 256 bytes per key. A node has a fixed budget for all its sketches.
//! A virtual host takes a slot only while it has fewer than remain free, which leaves room for others.

use hashbrown::DefaultHashBuilder;
use serde::{Deserialize, Serialize};
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::Instant;

/// The slots for an exchange's routed keys, and those for its unroutable keys.
const SLOTS_MAX: usize = 64;
/// The slots that a sketch gets even if the node's budget is spent.
const SLOTS_MIN: usize = 2;
/// The further slots of all sketches. A slot takes about 70 bytes and its key.
const NODE_SLOTS_MAX: usize = 32 * 1024;
/// A key that has not been seen for this long yields its slot, regardless of its weight.
const STALE: Duration = Duration::from_secs(600);
/// Keys are reported for this long after their last message.
pub const KEY_RETENTION: Duration = Duration::from_secs(24 * 3600);

/// A virtual host's part of the slots that a node's sketches use beyond [`SLOTS_MIN`] each.
#[derive(Debug, Default)]
pub(crate) struct KeyBudget {
    of_node: Arc<AtomicUsize>,
    of_vhost: AtomicUsize,
}

impl KeyBudget {
    /// Returns the budget of another virtual host of the same node.
    pub(crate) fn sibling(&self) -> Self {
        Self {
            of_node: self.of_node.clone(),
            of_vhost: AtomicUsize::new(0),
        }
    }

    fn take(&self) -> bool {
        let own = self.of_vhost.load(Relaxed);
        let take = |used| (used + own < NODE_SLOTS_MAX).then_some(used + 1);
        let is_taken = self.of_node.try_update(Relaxed, Relaxed, take).is_ok();
        if is_taken {
            self.of_vhost.fetch_add(1, Relaxed);
        }
        is_taken
    }

    fn release(&self, slots: usize) {
        self.of_node.fetch_sub(slots, Relaxed);
        self.of_vhost.fetch_sub(slots, Relaxed);
    }
}

/// Messages with one key that have passed an exchange.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sighting<'a> {
    pub(super) key: &'a [u8],
    pub(super) messages: u32,
    pub(crate) is_routed: bool,
    /// Whether their route started at this exchange.
    pub(super) is_first: bool,
    pub(super) is_dead_letter: bool,
    /// Whether this is one message that stands for `messages`, which may have had other keys.
    pub(super) is_sampled: bool,
    pub(super) has_cc_keys: bool,
}

/// A routing key that an exchange has seen.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SeenKey {
    /// The key, with a replacement character for each part that is not UTF-8.
    pub key: String,
    /// Whether the messages went on to a queue.
    pub is_routed: bool,
    /// Whether any was published or dead-lettered to this exchange, and not passed on by another.
    pub is_first: bool,
    /// Whether any of those was not a dead letter.
    pub is_published: bool,
    /// The number of messages, which is an estimate if the exchange has had further keys.
    pub count: u64,
    /// The seconds since the last message.
    pub idle_s: u64,
}

/// The keys that an exchange has seen within [`KEY_RETENTION`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SeenKeys {
    /// The keys that the sketches hold.
    pub keys: Vec<SeenKey>,
    /// Whether there were further keys.
    pub has_more: bool,
    /// Whether any message had `CC` or `BCC` keys.
    pub has_cc_keys: bool,
}

/// The sketches of one exchange.
#[derive(Debug, Default)]
pub struct ExchangeKeys {
    /// The unroutable keys, and the routed ones.
    sketches: [Sketch; 2],
    last_omission: Option<Instant>,
    last_cc_keys: Option<Instant>,
}

impl ExchangeKeys {
    /// Returns false if this key or another one has no slot as a result.
    pub(crate) fn record(
        &mut self,
        sighting: Sighting<'_>,
        at: Instant,
        budget: &Arc<KeyBudget>,
    ) -> bool {
        let has_room = self.sketches[usize::from(sighting.is_routed)].record(sighting, at, budget);
        if !has_room {
            self.last_omission = Some(at);
        }
        if sighting.has_cc_keys {
            self.last_cc_keys = Some(at);
        }
        has_room
    }

    /// Returns the slots of the keys that are no longer reported to the budget.
    pub(crate) fn release_expired(&mut self, now: Instant) {
        for sketch in &mut self.sketches {
            sketch.retain(|slot| now - slot.last < KEY_RETENTION);
        }
    }

    pub fn report(&self, now: Instant) -> SeenKeys {
        let is_recent = |at: Instant| now - at < KEY_RETENTION;
        let mut keys = Vec::new();
        for (sketch, is_routed) in self.sketches.iter().zip([false, true]) {
            let recent = sketch.slots.iter().filter(|slot| is_recent(slot.last));
            keys.extend(recent.map(|slot| SeenKey {
                key: String::from_utf8_lossy(&slot.key).into_owned(),
                is_routed,
                is_first: slot.is_first,
                is_published: slot.is_published,
                count: slot.count,
                idle_s: (now - slot.last).as_secs(),
            }));
        }
        SeenKeys {
            keys,
            has_more: self.last_omission.is_some_and(is_recent),
            has_cc_keys: self.last_cc_keys.is_some_and(is_recent),
        }
    }
}

#[derive(Debug, Default)]
struct Sketch {
    /// The hash of each slot's key.
    hashes: Vec<u32>,
    slots: Vec<Slot>,
    next_in_turn: usize,
    hasher: DefaultHashBuilder,
    /// Set once the sketch has more than [`SLOTS_MIN`] slots.
    budget: Option<Arc<KeyBudget>>,
}

#[derive(Debug)]
struct Slot {
    key: Vec<u8>,
    count: u64,
    weight: u64,
    last: Instant,
    is_first: bool,
    is_published: bool,
}

impl Sketch {
    /// Returns false if this key or another one has no slot as a result.
    fn record(&mut self, sighting: Sighting<'_>, at: Instant, budget: &Arc<KeyBudget>) -> bool {
        let (hash, messages) = (
            self.hasher.hash_one(sighting.key) as u32,
            u64::from(sighting.messages),
        );
        let is_published = sighting.is_first && !sighting.is_dead_letter;
        let new_slot = |mut key: Vec<u8>| {
            key.clear();
            key.reserve_exact(sighting.key.len());
            key.extend_from_slice(sighting.key);
            Slot {
                key,
                count: if sighting.is_sampled { 1 } else { messages },
                weight: messages,
                last: at,
                is_first: sighting.is_first,
                is_published,
            }
        };
        if let Some(slot) = self.find(hash, sighting.key) {
            slot.count += messages;
            slot.weight += messages;
            slot.last = slot.last.max(at);
            slot.is_first |= sighting.is_first;
            slot.is_published |= is_published;
            return true;
        }
        if self.reserve_slot(budget) {
            self.hashes.push(hash);
            self.slots.push(new_slot(Vec::new()));
            return true;
        }
        self.next_in_turn = (self.next_in_turn + 1) % self.slots.len();
        let slot = &mut self.slots[self.next_in_turn];
        slot.weight = slot.weight.saturating_sub(messages);
        if slot.weight == 0 || at - slot.last >= STALE {
            *slot = new_slot(std::mem::take(&mut slot.key));
            self.hashes[self.next_in_turn] = hash;
        }
        false
    }

    fn find(&mut self, hash: u32, key: &[u8]) -> Option<&mut Slot> {
        // This test is vectorized, and decides for most of the keys that have no slot.
        if !self.hashes.contains(&hash) {
            return None;
        }
        let mut all = self.hashes.iter().zip(&mut self.slots);
        all.find_map(|(other, slot)| (*other == hash && slot.key == key).then_some(slot))
    }

    fn reserve_slot(&mut self, budget: &Arc<KeyBudget>) -> bool {
        if !(SLOTS_MIN..SLOTS_MAX).contains(&self.slots.len()) {
            return self.slots.len() < SLOTS_MIN;
        }
        self.budget.get_or_insert_with(|| budget.clone()).take()
    }

    fn retain(&mut self, keeps: impl Fn(&Slot) -> bool) {
        let before = self.slots.len();
        let mut slots = self.slots.iter();
        self.hashes.retain(|_| slots.next().is_some_and(&keeps));
        self.slots.retain(keeps);
        if self.slots.len() < before {
            self.hashes.shrink_to_fit();
            self.slots.shrink_to_fit();
            if let Some(budget) = &self.budget {
                budget.release(before.max(SLOTS_MIN) - self.slots.len().max(SLOTS_MIN));
            }
        }
    }
}

impl Drop for Sketch {
    fn drop(&mut self) {
        self.retain(|_| false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn see(
        keys: &mut ExchangeKeys,
        key: &str,
        is_routed: bool,
        at: Instant,
        budget: &Arc<KeyBudget>,
    ) {
        let sighting = Sighting {
            key: key.as_bytes(),
            messages: 1,
            is_routed,
            is_first: true,
            is_dead_letter: false,
            is_sampled: false,
            has_cc_keys: false,
        };
        keys.record(sighting, at, budget);
    }

    #[test]
    fn frequent_keys_survive_a_flood_of_distinct_ones() {
        let (mut keys, now, budget) = (ExchangeKeys::default(), Instant::now(), Arc::default());
        see(&mut keys, "typo", false, now, &budget);
        for number in 0..200_000 {
            see(&mut keys, &number.to_string(), true, now, &budget);
            if number % 20 == 19 {
                see(&mut keys, "frequent", true, now, &budget);
            }
        }
        let mut seen = keys.report(now);
        assert_eq!((seen.keys.len(), seen.has_more), (SLOTS_MAX + 1, true));
        assert_eq!(
            (&*seen.keys[0].key, seen.keys[0].is_routed),
            ("typo", false)
        );
        seen.keys.retain(|key| key.count > 1);
        assert_eq!(
            (seen.keys.len(), &*seen.keys[0].key, seen.keys[0].count),
            (1, "frequent", 10_000)
        );
        assert_eq!(keys.report(now + KEY_RETENTION), SeenKeys::default());
    }

    #[test]
    fn vhosts_share_the_budget_and_return_it() {
        let (now, first) = (Instant::now(), Arc::<KeyBudget>::default());
        let second = Arc::new(first.sibling());
        let fill = |budget: &Arc<KeyBudget>| {
            Vec::from_iter((0..300).map(|_| {
                let mut keys = ExchangeKeys::default();
                (0..SLOTS_MAX).for_each(|key| see(&mut keys, &key.to_string(), true, now, budget));
                keys
            }))
        };
        let (mut early, late) = (fill(&first), fill(&second));
        for (exchanges, share) in [(&early, 2), (&late, 4)] {
            let slots = exchanges.iter().map(|keys| keys.report(now).keys.len());
            assert_eq!(
                slots.sum::<usize>(),
                NODE_SLOTS_MAX / share + 300 * SLOTS_MIN
            );
            assert!(!exchanges[0].report(now).has_more && exchanges[299].report(now).has_more);
        }
        drop(late);

        let later = now + KEY_RETENTION;
        see(&mut early[0], "7", true, later, &first);
        for keys in &mut early {
            keys.release_expired(later);
        }
        assert_eq!(first.of_node.load(Relaxed), 0);
        see(&mut early[0], "7", true, later, &first);
        assert_eq!(early[0].report(later).keys[0].count, 3);
        drop(early);
        assert_eq!(first.of_node.load(Relaxed), 0);
    }
}
