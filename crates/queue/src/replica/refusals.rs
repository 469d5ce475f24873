//! Publishes that a leader has refused and settlements that it has ignored, by session and batch.
//!
//! Every replica stores them. A session resends a batch whose outcome was lost in a leader change,
//! and the new leader must not turn a nack into an ack. The stored format is:
//!
//! ```text
//! version (1) { session (24) batch (8) runs (4) { first item (4) items (4) }* }*
//! ```

use crate::codec::{ByteReader, put_session};
use crate::types::refused_items::RefusedItems;
use std::collections::{BTreeMap, VecDeque};
use warren_model::SessionId;

const VERSION: u8 = 1;
/// Maximum batches with refusals remembered per session. Sessions do not acknowledge outcomes, so
/// the limit is chosen to exceed the number of batches that they have in flight in practice.
const BATCHES_MAX: usize = 4096;

/// The recent refusals of all sessions in one shard.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Refusals(BTreeMap<SessionId, VecDeque<RefusedItems>>);

impl Refusals {
    /// Whether no refusal is stored.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn insert(&mut self, session: SessionId, refused: RefusedItems) {
        let batches = self.0.entry(session).or_default();
        if batches.len() == BATCHES_MAX {
            batches.pop_front();
        }
        batches.push_back(refused);
    }

    pub(crate) fn remove_session(&mut self, session: SessionId) {
        self.0.remove(&session);
    }

    /// Whether an item was refused. A batch that may have been evicted counts as refused: the
    /// publisher may then duplicate a message, but never loses one.
    pub(crate) fn is_refused(&self, session: SessionId, batch: u64, item: u32) -> bool {
        let Some(batches) = self.0.get(&session) else {
            return false;
        };
        match batches.binary_search_by_key(&batch, |refused| refused.batch) {
            Ok(at) => batches[at].contains(item),
            Err(at) => at == 0 && batches.len() == BATCHES_MAX,
        }
    }

    /// Returns the stored format.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION];
        for (session, batches) in &self.0 {
            for refused in batches {
                put_session(&mut out, *session);
                refused.encode(&mut out);
            }
        }
        out
    }

    /// Decodes the stored format. Returns `None` if it is corrupt.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut read = ByteReader(bytes.strip_prefix(&[VERSION])?);
        let mut refusals = Self::default();
        while !read.0.is_empty() {
            refusals.insert(read.session()?, RefusedItems::decode(&mut read)?);
        }
        Some(refusals)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_round_trip_and_evicted_batches_count_as_refused() {
        let (mut refusals, session) = (Refusals::default(), SessionId::default());
        refusals.insert(session, RefusedItems::new(2, &[1, 2, 5]));
        let mut refusals = Refusals::decode(&refusals.encode()).unwrap();
        let items = |refusals: &Refusals, batch| -> Vec<u32> {
            (0..7)
                .filter(|n| refusals.is_refused(session, batch, *n))
                .collect()
        };
        assert_eq!(items(&refusals, 2), [1, 2, 5]);
        assert!(items(&refusals, 1).is_empty() && items(&refusals, 3).is_empty());
        for batch in 0..BATCHES_MAX as u64 {
            refusals.insert(session, RefusedItems::new(10 + batch, &[0]));
        }
        assert_eq!(items(&refusals, 2).len(), 7);
        assert_eq!(items(&refusals, 10), [0]);
    }
}
