//! The keys by which a queue recognizes related messages, such as duplicates.
//!
//! The leader has one [`KeyIndex`], which includes the messages in flight. It logs each change as a
//! [`KeyUpdate`], which replicas apply to the copy in their queue index. An update carries the time
//! and the capacity, so all copies evict the same keys.
//!
//! ```text
//! update   now (8) capacity (4) count (4) entry*
//! index    count (4) entry*
//! entry    key (16) expires (8) position (8)
//! ```
//!
//! Cost: O(log keys) per operation, and about 110 bytes per key, however long the original is. A key
//! with a TTL takes 30 more. A clone shares that memory until it changes.

use super::paged_map::PagedMap;
use crate::codec::{ByteReader, put_u32, put_u64};
use std::ops::Range;

/// The expiry time of a key that lasts until its message is removed.
pub(crate) const WITH_MESSAGE: u64 = u64::MAX;
/// The lowest position of a key that was restored without its message. No message reaches it.
pub(crate) const DETACHED_POSITION_MIN: u64 = 1 << 63;
/// The approximate memory of one key in both maps, including unused capacity.
const KEY_BYTES: u64 = 112;
/// The approximate memory of one entry of `KeyIndex::expiries`.
const EXPIRY_BYTES: u64 = 32;
/// The expiry time of a key that was released early. It has always passed.
const RELEASED: u64 = 1;

/// A message's key, as a collision-resistant hash.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct MessageKey([u8; 16]);

impl MessageKey {
    pub(crate) fn from_hash(hash: [u8; 16]) -> Self {
        Self(hash)
    }

    /// Hashes a key. Keys of different `class` differ even if their bytes are equal.
    pub(crate) fn new(class: u8, bytes: &[u8]) -> Self {
        let mut key = [0; 16];
        let mut hasher = blake3::Hasher::new();
        hasher.update(&[class]).update(bytes);
        key.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
        Self(key)
    }
}

/// The message that has a key. Holders sort in the order of their eviction.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct KeyHolder {
    /// The Unix time in milliseconds at which the key expires, or [`WITH_MESSAGE`].
    pub(crate) expires_ms: u64,
    pub(crate) position: u64,
}

/// A key as a backup reads it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ExportedKey {
    /// The key's hash.
    pub hash: [u8; 16],
    /// The Unix time in milliseconds at which it expires, or `u64::MAX` if it lasts as long as its message.
    pub expires_ms: u64,
    /// The position of its message.
    pub position: u64,
}

impl ExportedKey {
    fn new((holder, key): (KeyHolder, MessageKey)) -> Self {
        Self {
            hash: key.0,
            expires_ms: holder.expires_ms,
            position: holder.position,
        }
    }
}

/// A logged change of a queue's keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyUpdate {
    /// Keys that have expired by this time are removed first.
    pub(crate) now_ms: u64,
    /// Older keys are evicted to keep the added ones within this number.
    pub(crate) capacity: u32,
    pub(crate) added: Vec<(MessageKey, KeyHolder)>,
}

impl KeyUpdate {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_u64(out, self.now_ms);
        put_u32(out, self.capacity);
        encode_entries(self.added.len(), self.added.iter().copied(), out);
    }

    pub(crate) fn decode(read: &mut ByteReader<'_>) -> Option<Self> {
        Some(Self {
            now_ms: read.u64()?,
            capacity: read.u32()?,
            added: decode_entries(read)?,
        })
    }
}

/// The keys of one queue.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct KeyIndex {
    holders: PagedMap<MessageKey, KeyHolder>,
    /// The inverse of `holders`.
    keys: PagedMap<KeyHolder, MessageKey>,
    /// The expiry times other than [`WITH_MESSAGE`], by position.
    expiries: PagedMap<u64, u64>,
}

impl KeyIndex {
    pub(crate) fn len(&self) -> u64 {
        self.keys.len() as u64
    }

    /// Returns the number of keys that last as long as their messages.
    pub(crate) fn len_without_ttl(&self) -> u64 {
        self.len() - self.expiries.len() as u64
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        self.len() * KEY_BYTES + self.expiries.len() as u64 * EXPIRY_BYTES
    }

    /// Returns the size of the output of [`Self::encode`].
    pub(crate) fn encoded_bytes(&self) -> u64 {
        4 + self.len() * 32
    }

    /// Returns the positions of the messages that have keys, in the order of eviction.
    pub(crate) fn positions(&self) -> impl Iterator<Item = u64> {
        self.keys.iter().map(|(holder, _)| holder.position)
    }

    /// Returns the update that evicts all but `capacity` keys, or all but one if that is 0. It adds
    /// the newest key again, so every release that supports keys applies it alike.
    pub(crate) fn eviction_to(&self, capacity: u32) -> Option<KeyUpdate> {
        let (holder, key) = self.keys.last()?;
        Some(KeyUpdate {
            now_ms: 0,
            capacity,
            added: vec![(key, holder)],
        })
    }

    /// Returns the keys with a TTL whose bytes are in a range.
    pub(crate) fn expiring_in(&self, range: Range<[u8; 16]>) -> impl Iterator<Item = [u8; 16]> {
        let found = self.holders.iter_from(MessageKey(range.start));
        found
            .take_while(move |(key, _)| key.0 < range.end)
            .filter(|(_, holder)| holder.expires_ms != WITH_MESSAGE)
            .map(|(key, _)| key.0)
    }

    /// Returns the position of the message that has `key`, unless the key has expired.
    pub(crate) fn find(&self, key: MessageKey, now_ms: u64) -> Option<u64> {
        let holder = self.holders.get(key)?;
        (holder.expires_ms > now_ms).then_some(holder.position)
    }

    /// Returns when the key of the message at `position` expires, if it has a key with a TTL.
    pub(crate) fn expiry_at(&self, position: u64) -> Option<u64> {
        self.expiries.get(position)
    }

    /// Returns the update that frees the key of the message at `position`, if it has one. The update
    /// only lets the key expire, so every release that supports keys applies it alike.
    pub(crate) fn release_of(&self, position: u64) -> Option<KeyUpdate> {
        let holder = |expires_ms| KeyHolder {
            expires_ms,
            position,
        };
        let expires_ms = self.expiries.get(position);
        let key = self.keys.get(holder(expires_ms.unwrap_or(WITH_MESSAGE)))?;
        Some(KeyUpdate {
            now_ms: 0,
            capacity: u32::MAX,
            added: vec![(key, holder(RELEASED))],
        })
    }

    /// Returns an unused position for an expiring key that has no message. Holders must be unique.
    pub(crate) fn next_detached_position(&self) -> u64 {
        let next = self.expiries.last().map_or(0, |(position, _)| position + 1);
        next.max(DETACHED_POSITION_MIN)
    }

    /// Returns the key of the message at `position`.
    pub(crate) fn export_at(&self, position: u64) -> Option<ExportedKey> {
        let holder = KeyHolder {
            expires_ms: self.expiries.get(position).unwrap_or(WITH_MESSAGE),
            position,
        };
        Some(ExportedKey::new((holder, self.keys.get(holder)?)))
    }

    /// Returns the keys that follow `after` in the order of eviction.
    pub(crate) fn export_after(
        &self,
        after: Option<ExportedKey>,
    ) -> impl Iterator<Item = ExportedKey> {
        let after = after.map(|key| KeyHolder {
            expires_ms: key.expires_ms,
            position: key.position,
        });
        let keys = self.keys.iter_from(after.unwrap_or_default());
        keys.skip_while(move |(holder, _)| Some(*holder) == after)
            .map(ExportedKey::new)
    }

    /// Returns the keys in the order of eviction, except for some that `other` has too.
    pub(crate) fn export_unshared(
        &self,
        other: Option<&Self>,
    ) -> impl Iterator<Item = ExportedKey> {
        let keys = self.keys.iter_unshared(other.map(|other| &other.keys));
        keys.map(ExportedKey::new)
    }

    /// Returns the earliest time at which a key expires.
    pub(crate) fn next_expiry_ms(&self) -> Option<u64> {
        let (first, _) = self.keys.first()?;
        Some(first.expires_ms).filter(|ms| *ms != WITH_MESSAGE)
    }

    pub(crate) fn apply(&mut self, update: &KeyUpdate) {
        while self.next_expiry_ms().is_some_and(|ms| ms <= update.now_ms) {
            self.evict_first();
        }
        for &(key, holder) in &update.added {
            if let Some(replaced) = self.holders.remove(key) {
                self.keys.remove(replaced);
                self.expiries.remove(replaced.position);
            }
            while self.len() >= update.capacity.max(1).into() {
                self.evict_first();
            }
            self.holders.insert(key, holder);
            self.keys.insert(holder, key);
            if holder.expires_ms != WITH_MESSAGE {
                self.expiries.insert(holder.position, holder.expires_ms);
            }
        }
    }

    fn evict_first(&mut self) {
        if let Some((holder, key)) = self.keys.first() {
            self.keys.remove(holder);
            self.expiries.remove(holder.position);
            self.holders.remove(key);
        }
    }

    /// Removes the keys that last only as long as the messages at `positions`.
    pub(crate) fn messages_removed(&mut self, positions: Range<u64>) {
        let holder = |position| KeyHolder {
            expires_ms: WITH_MESSAGE,
            position,
        };
        let (start, end) = (holder(positions.start), holder(positions.end));
        let first = |keys: &PagedMap<KeyHolder, MessageKey>| keys.iter_from(start).next();
        while let Some((holder, key)) = first(&self.keys).filter(|(holder, _)| *holder < end) {
            self.keys.remove(holder);
            self.holders.remove(key);
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        encode_entries(self.holders.len(), self.holders.iter(), out);
    }

    pub(crate) fn decode(read: &mut ByteReader<'_>) -> Option<Self> {
        let entries = decode_entries(read)?;
        let index = Self {
            keys: entries
                .iter()
                .map(|(key, holder)| (*holder, *key))
                .collect(),
            holders: entries.iter().copied().collect(),
            expiries: entries
                .iter()
                .filter(|(_, holder)| holder.expires_ms != WITH_MESSAGE)
                .map(|(_, holder)| (holder.position, holder.expires_ms))
                .collect(),
        };
        (index.keys.len() == entries.len() && index.holders.len() == entries.len()).then_some(index)
    }
}

fn encode_entries(
    count: usize,
    entries: impl Iterator<Item = (MessageKey, KeyHolder)>,
    out: &mut Vec<u8>,
) {
    put_u32(out, count as u32);
    for (key, holder) in entries {
        out.extend_from_slice(&key.0);
        put_u64(out, holder.expires_ms);
        put_u64(out, holder.position);
    }
}

fn decode_entries(read: &mut ByteReader<'_>) -> Option<Vec<(MessageKey, KeyHolder)>> {
    let entries = (0..read.u32()?).map(|_| {
        let (key, expires_ms, position) = (read.take()?, read.u64()?, read.u64()?);
        Some((
            MessageKey(key),
            KeyHolder {
                expires_ms,
                position,
            },
        ))
    });
    entries.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(index: &mut KeyIndex, positions: Range<u64>) {
        let entry = |position: u64| {
            let holder = KeyHolder {
                expires_ms: 1000 + position,
                position,
            };
            (MessageKey::new(0, &position.to_le_bytes()), holder)
        };
        index.apply(&KeyUpdate {
            now_ms: 0,
            capacity: 50_000,
            added: positions.map(entry).collect(),
        });
    }

    #[test]
    fn copying_and_comparing_cost_a_fraction_of_the_keys() {
        let mut index = KeyIndex::default();
        add(&mut index, 0..50_000);
        let mut copy = KeyIndex::default();
        let allocated = allocation_counter::measure(|| {
            copy = index.clone();
            add(&mut index, 50_000..50_001);
        });
        assert!(allocated.bytes_total < index.memory_bytes() / 50);
        assert!(index.export_unshared(Some(&copy)).count() < 300);
        assert_eq!(copy.export_unshared(None).count(), 50_000);
    }
}
