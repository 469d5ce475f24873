//! The routing table's digests after the most recent entries. A peer that has applied a few entries
//! less can thus still be compared.

use std::collections::VecDeque;

use warren_routing::Table;

use crate::raft::LogId;
use crate::recovery::StateSample;

/// Maximum number of digests. Every node that routes is within a few entries of the others.
const SAMPLES_MAX: usize = 4096;

/// The digests of consecutive entries, oldest first.
#[derive(Default)]
pub(super) struct DigestHistory {
    samples: VecDeque<StateSample>,
    /// The index of the snapshot with which the history starts, if the table was received.
    received: Option<u64>,
}

impl DigestHistory {
    /// Records the digest of `table`, which has just applied the entry `id`. It includes the id of
    /// the newest change, so that an id means the same change on every node that routes.
    pub(super) fn record(&mut self, id: LogId, table: &Table, newest_change: u64) {
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        // The digest is a sum of little-endian numbers, so its first bytes are such a sum too.
        let prefix = table.digest().first_chunk().copied().unwrap_or_default();
        self.samples.push_back(StateSample {
            index: id.index,
            term: id.committed_leader_id().term,
            checksum: u64::from_be_bytes(prefix) ^ newest_change,
        });
    }

    pub(super) fn newest(&self) -> Option<StateSample> {
        self.samples.back().copied()
    }

    /// Notes that the newest digest is that of a snapshot, and thus only a copy of the sender's.
    pub(super) fn mark_received(&mut self) {
        self.received = self.newest().map(|sample| sample.index);
    }

    /// Returns the digest after the entry at `index`, unless it is that of a received snapshot.
    pub(super) fn at(&self, index: u64) -> Option<StateSample> {
        let found = self
            .samples
            .binary_search_by_key(&index, |sample| sample.index);
        let sample = self.samples.get(found.ok()?).copied();
        sample.filter(|_| self.received != Some(index))
    }
}
