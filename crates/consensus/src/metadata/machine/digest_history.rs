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
pub(super) struct DigestHistory(VecDeque<StateSample>);

impl DigestHistory {
    /// Records the digest of `table`, which has just applied the entry `id`.
    pub(super) fn record(&mut self, id: LogId, table: &Table) {
        if self.0.len() == SAMPLES_MAX {
            self.0.pop_front();
        }
        // The digest is a sum of little-endian numbers, so its first bytes are such a sum too.
        let prefix = table.digest().first_chunk().copied().unwrap_or_default();
        self.0.push_back(StateSample {
            index: id.index,
            term: id.committed_leader_id().term,
            checksum: u64::from_be_bytes(prefix),
        });
    }

    pub(super) fn newest(&self) -> Option<StateSample> {
        self.0.back().copied()
    }

    pub(super) fn at(&self, index: u64) -> Option<StateSample> {
        let found = self.0.binary_search_by_key(&index, |sample| sample.index);
        self.0.get(found.ok()?).copied()
    }
}
