//! The data generations in the log of a stopped node, for `warren --check` and forced recovery.

use bytes::Bytes;
use warren_model::NodeId;

use super::generations::{HISTORY, RECORD};
use super::history::{DataHistory, HistoryRecord, PeerHistories};
use super::peer_reports::DataGeneration;
use super::state::decode;
use crate::raft::log::METADATA;

/// A stopped node's knowledge of its own data and that of its peers.
#[derive(Debug)]
pub struct StoredGenerations {
    /// The generations that the node's data contains.
    pub own: DataHistory,
    /// The histories of its peers.
    pub peers: PeerHistories,
    /// The first generation of the node's last range. A detected rollback removes it from `own`.
    last_run: u64,
}

impl StoredGenerations {
    /// Reads the generations with `record`, which returns a named record of a log. Returns `None` if
    /// they are missing or malformed.
    pub fn read(record: impl Fn(u64, &'static str) -> Option<Bytes>) -> Option<Self> {
        let (own, known) = decode(&record(METADATA, RECORD)?).ok()?;
        let history = record(METADATA, HISTORY);
        let mut history =
            HistoryRecord::decode(history.as_deref(), DataGeneration(u64::MAX)).ok()?;
        let (last_run, _) = *history.own.0.last()?;
        history.own.end_at(own);
        Some(Self {
            peers: history.peers_at(&known),
            own: history.own,
            last_run,
        })
    }

    /// Returns the latest known generation of `peer`, or 0.
    #[must_use]
    pub fn known(&self, peer: NodeId) -> u64 {
        self.peers.direct.get(&peer).map_or(0, DataHistory::latest)
    }

    /// Whether `copy` is the copy of the data of `peer` with which this node has replicated.
    #[must_use]
    pub fn has_followed(&self, peer: NodeId, copy: &Self) -> bool {
        self.peers
            .get(peer)
            .is_some_and(|seen| copy.own.contains(seen.latest()) || seen.contains(copy.last_run))
    }
}
