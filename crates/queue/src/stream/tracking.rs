//! The named numbers of a stream: publishers' sequences and consumers' stored offsets.

use super::StreamTracking;
use std::collections::BTreeMap;

/// Maximum publishers, and maximum stored offsets, per stream. Replicas must agree on it.
pub const NAMES_MAX: usize = 10_000;
/// The number of publishers that are forgotten at a time, which amortises the search for them.
const EVICTED: usize = NAMES_MAX / 10;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Tracking {
    /// The highest publishing id of each reference, and the offset of its entry.
    pub(super) publishers: BTreeMap<Vec<u8>, (u64, u64)>,
    pub(super) offsets: BTreeMap<Vec<u8>, u64>,
}

impl Tracking {
    /// Records a publishing id for the entry at `offset`. Returns false if it is a duplicate.
    pub(super) fn accept(&mut self, reference: &[u8], id: u64, offset: u64) -> bool {
        if let Some(last) = self.publishers.get_mut(reference) {
            let is_new = id > last.0;
            if is_new {
                *last = (id, offset);
            }
            return is_new;
        }
        if self.publishers.len() >= NAMES_MAX {
            let mut used: Vec<u64> = self.publishers.values().map(|(_, at)| *at).collect();
            let oldest_kept = *used.select_nth_unstable(EVICTED).1;
            self.publishers.retain(|_, (_, at)| *at >= oldest_kept);
        }
        self.publishers.insert(reference.to_vec(), (id, offset));
        true
    }

    /// Stores or deletes an offset. A new name is ignored if there are too many.
    pub(super) fn set_offset(&mut self, name: &[u8], offset: Option<u64>) {
        match offset {
            None => drop(self.offsets.remove(name)),
            Some(offset) if self.offsets.len() < NAMES_MAX || self.offsets.contains_key(name) => {
                self.offsets.insert(name.to_vec(), offset);
            }
            Some(_) => {}
        }
    }

    pub(super) fn list(&self) -> StreamTracking {
        let publishers = self.publishers.iter();
        StreamTracking {
            offsets: self.offsets.clone().into_iter().collect(),
            publishers: publishers
                .map(|(name, (id, _))| (name.clone(), *id))
                .collect(),
        }
    }
}
