//! Reads one page of a store's values.
//!
//! Cost: a page examines a bounded number of keys, and [skips](super::seek) most that do not match. It
//! ends early at a record that is only on disk.

use super::values::StoredValue;
use crate::protocol::store::{OrderedPage, StorePage, StoreRead};
use crate::queue::records::lookup::{LookupMiss, SizeAccuracy};
use crate::queue::{Queue, QueueEnv};
use warren_model::mqtt::topic;

/// The record bytes of a page that has more than one value.
const PAGE_BYTES_MAX: usize = 256 << 10;
/// The record bytes of a page that needs no reservation. Every connection of a node may have one.
const UNRESERVED_BYTES_MAX: u32 = 4 << 10;
/// Maximum keys that a page examines.
const EXAMINED_MAX: usize = 4096;
/// The record bytes that all readers of a store request from one disk read.
const AWAITED_BYTES_MAX: u64 = 8 << 20;
/// A smaller record counts as this size there, which bounds the number of requested records.
const AWAITED_RECORD_BYTES_MIN: u32 = 16 << 10;
/// A key that precedes every topic, because none contains this character.
const BEFORE_TOPICS: &[u8] = b"\0";

/// A value that belongs to a page.
struct Match {
    key: Vec<u8>,
    position: u64,
    record_bytes: u32,
    record: Option<Vec<u8>>,
}

impl Queue {
    /// Whether a read can find its values only after the rebuild of the sorted keys.
    pub(crate) fn awaits_rebuild(&self, read: &StoreRead) -> bool {
        self.is_rebuilding() && !is_exact(&read.filter)
    }

    /// Returns a page, or `None` if its first value is not in memory yet. A read that
    /// [awaits the rebuild](Self::awaits_rebuild) makes no progress.
    ///
    /// # Errors
    /// The bytes that the reader must reserve first.
    pub(crate) fn read_store(
        &mut self,
        read: &StoreRead,
        context: &mut impl QueueEnv,
    ) -> Option<Result<OrderedPage, u32>> {
        if self.awaits_rebuild(read) {
            return Some(Ok(self.empty_page(Some(read.after.clone()))));
        }
        if self.is_rebuilding() {
            self.read_out_of_turn(&read.filter, context)?;
        }
        let (mut matches, next) = self.find_matches(read, context.now_ms());
        let bytes: u32 = matches.iter().map(|value| value.record_bytes).sum();
        let is_exceeded = |reserved: u32| bytes > reserved.max(UNRESERVED_BYTES_MAX);
        if read.reserved_bytes.is_some_and(is_exceeded) {
            return Some(Err(bytes));
        }
        let mut found = self.empty_page(next);
        for n in 0..matches.len() {
            let cached = matches[n].record.take();
            match cached.or_else(|| self.fetch_value(&matches[n..], context)) {
                Some(record) => {
                    found.page.records.push(record);
                    found.positions.push(matches[n].position);
                }
                None => {
                    found.page.next = Some(matches.swap_remove(n.checked_sub(1)?).key);
                    break;
                }
            }
        }
        Some(Ok(found))
    }

    /// Like [`Self::read_store`], for a subscriber.
    pub(crate) fn read_in_order(
        &mut self,
        read: &StoreRead,
        context: &mut impl QueueEnv,
    ) -> Option<Result<OrderedPage, u32>> {
        Some(match self.read_store(read, context)? {
            // A SUBACK waits for the position of the first page, so that page must not wait for memory.
            Err(_) if read.after.is_empty() => Ok(self.empty_page(Some(BEFORE_TOPICS.to_vec()))),
            result => result,
        })
    }

    fn empty_page(&self, next: Option<Vec<u8>>) -> OrderedPage {
        OrderedPage {
            page: StorePage {
                records: Vec::new(),
                next,
                total: self.value_count(),
            },
            positions: Vec::new(),
            end: self.next,
        }
    }

    /// Adds one key's value before the rebuild reaches it. Returns `None` if that must wait.
    fn read_out_of_turn(&mut self, key: &[u8], context: &mut impl QueueEnv) -> Option<()> {
        let is_known = self.store()?.values.candidates(key, b"").next().is_some();
        let Some(position) = self.last_value(key).filter(|_| !is_known) else {
            return Some(());
        };
        // The previous value of a write in flight cannot be found by its key.
        let (estimate, _) = self.estimate(position, context)?;
        self.load_value(position, estimate.metadata.body_bytes, context)
            .ok()?;
        let info = self.lookup_in_memory(position)?;
        self.add_read_value(&info);
        Some(())
    }

    /// Returns the values of a page, and its last examined key if more follow.
    fn find_matches(&self, read: &StoreRead, now_ms: u64) -> (Vec<Match>, Option<Vec<u8>>) {
        let Some(store) = self.store() else {
            return (Vec::new(), None);
        };
        let is_selected = |key, value: &StoredValue| {
            value.expires_ms > now_ms
                && (read.filter.is_empty() || topic::matches(&read.filter, key))
        };
        // Values that have grown since a reservation only shorten its page.
        let reserved = read.reserved_bytes.filter(|bytes| *bytes > 0);
        let bytes_max = reserved.map_or(PAGE_BYTES_MAX, |bytes| PAGE_BYTES_MAX.min(bytes as usize));
        let (mut matches, mut bytes, mut last) = (Vec::new(), 0, &read.after[..]);
        let candidates = store.values.candidates(&read.filter, &read.after);
        for (examined, (key, value)) in candidates.enumerate() {
            #[cfg(test)]
            crate::testing::count_step();
            if examined == EXAMINED_MAX {
                return (matches, Some(last.to_vec()));
            }
            if is_selected(key, value) {
                bytes += value.record_bytes as usize;
                if matches.len() == read.count as usize
                    || (bytes > bytes_max && !matches.is_empty())
                {
                    return (matches, Some(last.to_vec()));
                }
                matches.push(Match {
                    key: key.to_vec(),
                    position: value.position,
                    record_bytes: value.record_bytes,
                    record: value.record.as_deref().map(<[u8]>::to_vec),
                });
            }
            last = key;
        }
        (matches, None)
    }

    /// Returns the record of the first of `wanted`, or has it read together with the others.
    fn fetch_value(&mut self, wanted: &[Match], context: &mut impl QueueEnv) -> Option<Vec<u8>> {
        let position = wanted.first()?.position;
        if self
            .load_value(position, wanted.first()?.record_bytes, context)
            .is_err()
        {
            let on_disk = wanted.iter().filter(|value| value.record.is_none());
            self.hint_next(position, |_, count| {
                on_disk.map(|value| value.position).take(count).collect()
            });
            return None;
        }
        Some(self.records.get(position)?.bytes().to_vec())
    }

    /// Brings a record into memory, or requests it from the disk if the next read has room for it.
    fn load_value(
        &mut self,
        position: u64,
        record_bytes: u32,
        context: &mut impl QueueEnv,
    ) -> Result<(), LookupMiss> {
        if let Some((_, SizeAccuracy::Exact)) = self.estimate(position, context) {
            return Ok(());
        }
        let (is_first, is_requested) = (
            self.awaited().is_empty(),
            self.awaited().contains(&position),
        );
        let store = self.store_mut();
        if is_first {
            store.awaited_bytes = 0;
        }
        if is_requested || store.awaited_bytes >= AWAITED_BYTES_MAX {
            return Err(LookupMiss::Awaited);
        }
        store.awaited_bytes += u64::from(record_bytes.max(AWAITED_RECORD_BYTES_MIN));
        self.lookup(position, context).map(drop)
    }
}

/// Whether a filter matches only the key that equals it.
fn is_exact(filter: &[u8]) -> bool {
    !filter.is_empty() && !filter.iter().any(|byte| b"+#".contains(byte))
}
