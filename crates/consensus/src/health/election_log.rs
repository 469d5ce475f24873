//! [`ElectionLog`]: the recent unplanned leader changes of a node's groups, for operators.
//!
//! A change is recorded by exactly one node, so the counts of all nodes can be added up. The winner
//! records an ordinary election, and the old leader records a transfer that a fault forced on it.
//! Requested transfers are not recorded.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use warren_model::ShardId;

/// Maximum number of elections that are remembered per group.
const REMEMBERED_MAX: usize = 256;

/// The unplanned elections of each group. A key of `None` stands for the metadata group.
#[derive(Debug, Default)]
pub struct ElectionLog(Mutex<BTreeMap<Option<ShardId>, GroupElections>>);

#[derive(Debug, Default)]
struct GroupElections {
    /// The term of this node's last candidacy that no leader had requested, until it has won.
    candidacy: Option<u64>,
    recent: VecDeque<Instant>,
    total: u64,
}

impl ElectionLog {
    /// How long an election counts as recent.
    pub const WINDOW: Duration = Duration::from_secs(300);

    /// Returns the number of recent elections of each group that had any.
    #[must_use]
    pub fn recent(&self) -> Vec<(Option<ShardId>, usize)> {
        let is_recent = |at: &&Instant| at.elapsed() <= Self::WINDOW;
        let groups = self.0.lock();
        let counts = groups
            .iter()
            .map(|(group, elections)| (*group, elections.recent.iter().filter(is_recent).count()));
        counts.filter(|(_, count)| *count > 0).collect()
    }

    /// Returns the number of elections in all groups since the node started.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.0.lock().values().map(|group| group.total).sum()
    }

    /// Notes that this node stands for election in `term` because it has no leader.
    pub(crate) fn note_candidacy(&self, group: Option<ShardId>, term: u64) {
        self.0.lock().entry(group).or_default().candidacy = Some(term);
    }

    /// Notes that this node leads in `term`. Repeated calls count once.
    pub(crate) fn note_leading(&self, group: Option<ShardId>, term: u64) {
        if let Some(elections) = self.0.lock().get_mut(&group)
            && elections.candidacy.take_if(|own| *own == term).is_some()
        {
            elections.record();
        }
    }

    /// Records that a fault has made this node give up its leadership.
    pub(crate) fn record_resignation(&self, group: Option<ShardId>) {
        self.0.lock().entry(group).or_default().record();
    }
}

impl GroupElections {
    fn record(&mut self) {
        if self.recent.len() == REMEMBERED_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back(Instant::now());
        self.total += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_won_candidacies_count_and_only_within_the_window() {
        let (log, shard) = (ElectionLog::default(), Some(ShardId(2)));
        log.note_candidacy(shard, 3);
        log.note_leading(shard, 4);
        assert_eq!(log.recent(), [], "term 4 was transferred to this node");
        log.note_candidacy(shard, 5);
        log.note_leading(shard, 5);
        log.note_leading(shard, 5);
        assert_eq!(log.recent(), [(shard, 1)]);
        tokio::time::advance(ElectionLog::WINDOW * 2).await;
        log.record_resignation(None);
        assert_eq!((log.recent(), log.total()), (vec![(None, 1)], 2));
    }
}
