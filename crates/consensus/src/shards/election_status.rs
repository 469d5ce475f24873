//! [`ElectionStatus`]: the facts about a replica that decide whether its shard can elect a leader.

use warren_model::ring::RecoveryEpoch;
use warren_model::{NodeId, ShardId};

use super::handle::Shards;
use crate::raft::LogId;

/// The last entry of a log. Positions are ordered as in an election: the greatest is the most
/// up-to-date.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LogPosition {
    /// The term of the leader that wrote the entry.
    pub term: u64,
    /// The entry's index.
    pub index: u64,
}

impl LogPosition {
    /// Returns the recovery epoch in which the entry was written.
    #[must_use]
    pub fn epoch(self) -> RecoveryEpoch {
        RecoveryEpoch::of_term(self.term)
    }
}

impl From<LogId> for LogPosition {
    fn from(id: LogId) -> Self {
        let (term, index) = (id.committed_leader_id().term, id.index);
        Self { term, index }
    }
}

/// A replica's part in the next election.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ElectionStatus {
    /// The last entry, or `None` if the replica is empty.
    pub log_end: Option<LogPosition>,
    /// Whether the log has all entries that the replica once held or knows to be committed.
    /// Otherwise the replica does not stand for election.
    pub is_complete: bool,
    /// The voter sets of the newest membership, each of which must provide a majority.
    pub voter_sets: Vec<Vec<NodeId>>,
    /// The leader whose heartbeat this replica has acknowledged within the lease.
    pub live_leader: Option<NodeId>,
}

impl Shards {
    /// Returns the election status of the local replica, or `None` if it is not open.
    #[must_use]
    pub fn election_status(&self, shard: ShardId) -> Option<ElectionStatus> {
        let group = self.group(shard)?;
        let (voter_sets, leader) = group.with_metrics(|metrics| {
            let sets = metrics.membership_config.membership().get_joint_config();
            let sets = sets.iter().map(|set| set.iter().copied().collect());
            (sets.collect(), metrics.current_leader)
        });
        Some(ElectionStatus {
            log_end: group.elections.last_log_id().map(Into::into),
            is_complete: group.elections.is_log_complete(),
            voter_sets,
            live_leader: leader.filter(|_| group.heartbeat_acker.has_live_leader()),
        })
    }
}
