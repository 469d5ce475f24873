//! [`CommitGuard`]: keeps a leader from overwriting or extending a log whose applied entries it lacks.
//!
//! Raft rules such a leader out, so openraft accepts its entries unchecked. It can be elected after a
//! rollback that data generations have missed. The replica then refuses all entries and snapshots, and
//! reports corruption, so that its data is quarantined once the peers have a quorum without it.
//!
//! Cost: one comparison for each received entry.

use std::sync::atomic::{AtomicBool, Ordering};

use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use warren_storage::{StorageError, StorageLocation};

use super::DataGenerations;
use crate::raft::messages::{Reply, Request};
use crate::raft::{LeaderId, LogId, MetricsReceiver, TypeConfig, Vote};

/// Compares the log ids in leaders' requests with one replica's last applied entry.
pub(crate) struct CommitGuard {
    group: u64,
    metrics: MetricsReceiver,
    generations: DataGenerations,
    /// Stays set, because the leader's later log ids no longer show the conflict.
    has_conflict: AtomicBool,
}

impl CommitGuard {
    pub(crate) fn new(group: u64, metrics: MetricsReceiver, generations: DataGenerations) -> Self {
        Self {
            group,
            metrics,
            generations,
            has_conflict: AtomicBool::new(false),
        }
    }

    pub(crate) fn refuse_append(&self, append: &AppendEntriesRequest<TypeConfig>) -> Option<Reply> {
        let ids = append.entries.iter().map(|entry| entry.log_id);
        self.refuse(append.vote.leader_id, ids.chain(append.prev_log_id))
    }

    pub(crate) fn refuse_snapshot(&self, request: &Request) -> Option<Reply> {
        if let Request::Snapshot { end: Some(end), .. } = request {
            return self.refuse(
                Vote::from(end.vote).leader_id,
                end.last.map(LogId::from).into_iter(),
            );
        }
        let is_snapshot = matches!(
            request,
            Request::Snapshot { .. } | Request::SnapshotOffer { .. }
        );
        self.refusal().filter(|_| is_snapshot)
    }

    fn refuse(&self, leader: LeaderId, mut ids: impl Iterator<Item = LogId>) -> Option<Reply> {
        let applied = {
            let latest = self.metrics.borrow_watched();
            // A deposed leader may lack committed entries, and openraft rejects it.
            latest
                .last_applied
                .filter(|_| leader >= latest.vote.leader_id)
        };
        // Within one log, ids are ordered like their indexes.
        if let Some(applied) = applied
            && ids.any(|id| id.cmp(&applied) != id.index.cmp(&applied.index))
            && !self.has_conflict.swap(true, Ordering::AcqRel)
        {
            self.generations.report_corruption(&StorageError::Corrupt {
                detail: "the leader lacks this committed entry, so another node was rolled back (restored snapshot?); save this node's messages with `warren export`".to_owned(),
                location: StorageLocation::LogEntry {
                    group: self.group,
                    index: applied.index,
                },
            });
        }
        self.refusal()
    }

    fn refusal(&self) -> Option<Reply> {
        self.has_conflict
            .load(Ordering::Acquire)
            .then(|| Reply::Failed("the leader lacks entries that this replica has applied".into()))
    }
}
