//! The record of the log entries that an engine has failed to read.
//!
//! Damage to an entry is confined to that entry, so it does not count as
//! [corruption](crate::Storage::corruption). The engine remembers the entry until it is
//! [repaired](crate::LogStore::repair), truncated or purged. Nothing is persisted: after a restart,
//! the next read finds the damage again.
//!
//! Cost: one map entry for each run of damaged entries, and for each group that was truncated.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::{LogBounds, LogEntry};

/// The entries of one group that reads have failed on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogDamage {
    /// The Raft group.
    pub group: u64,
    /// The runs of damaged indexes, in ascending order. No two are adjacent.
    pub runs: Vec<Range<u64>>,
    /// How often the log had been truncated. After another truncation, the same indexes may hold
    /// other entries.
    truncations: u64,
}

/// The damaged entries of all groups, for use by an engine.
#[derive(Debug, Default)]
pub struct DamagedEntries {
    /// For each group with damage, the end of each run by its first index.
    runs: BTreeMap<u64, BTreeMap<u64, u64>>,
    truncations: BTreeMap<u64, u64>,
}

impl DamagedEntries {
    /// Records a damaged entry, unless it has left the log's `bounds` since it was read.
    pub fn insert(&mut self, group: u64, index: u64, bounds: LogBounds) {
        if !(bounds.first()..bounds.next()).contains(&index) || self.contains(group, index) {
            return;
        }
        let runs = self.runs.entry(group).or_default();
        let end = runs.remove(&(index + 1)).unwrap_or(index + 1);
        let before = runs.range(..index).next_back();
        let adjacent = before.filter(|(_, end)| **end == index);
        let first = adjacent.map_or(index, |(first, _)| *first);
        runs.insert(first, end);
    }

    /// Forgets entries that were repaired or purged.
    pub fn remove(&mut self, group: u64, indexes: Range<u64>) {
        let Some(runs) = self.runs.get_mut(&group) else {
            return;
        };
        while let Some((&first, &end)) = runs.range(..indexes.end).next_back()
            && end > indexes.start
        {
            runs.remove(&first);
            if end > indexes.end {
                runs.insert(indexes.end, end);
            }
            if first < indexes.start {
                runs.insert(first, indexes.start);
            }
        }
        if runs.is_empty() {
            self.runs.remove(&group);
        }
    }

    /// Forgets the entries after `last_kept`, and invalidates the group's earlier [`LogDamage`].
    pub fn truncate(&mut self, group: u64, last_kept: u64) {
        self.remove(group, last_kept.saturating_add(1)..u64::MAX);
        *self.truncations.entry(group).or_default() += 1;
    }

    /// Returns those of `entries` that may be written in place of damaged ones.
    #[must_use]
    pub fn replacements(&self, damage: &LogDamage, mut entries: Vec<LogEntry>) -> Vec<LogEntry> {
        let is_current = self.truncations(damage.group) == damage.truncations;
        entries.retain(|entry| is_current && self.contains(damage.group, entry.index));
        entries
    }

    /// Returns whether no entry is known to be damaged.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Returns the damage of each group that has any, in ascending order.
    #[must_use]
    pub fn list(&self) -> Vec<LogDamage> {
        let of_group = |(&group, runs): (&u64, &BTreeMap<u64, u64>)| LogDamage {
            group,
            runs: runs.iter().map(|(first, end)| *first..*end).collect(),
            truncations: self.truncations(group),
        };
        self.runs.iter().map(of_group).collect()
    }

    fn contains(&self, group: u64, index: u64) -> bool {
        let runs = self.runs.get(&group);
        let run = runs.and_then(|runs| runs.range(..=index).next_back());
        run.is_some_and(|(_, end)| index < *end)
    }

    fn truncations(&self, group: u64) -> u64 {
        self.truncations.get(&group).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_merge_and_split() {
        let mut damaged = DamagedEntries::default();
        let bounds = LogBounds {
            purged_through: 1,
            last: 20,
        };
        for index in [1, 3, 5, 4, 4, 9, 8, 2, 20, 21] {
            damaged.insert(7, index, bounds);
        }
        assert_eq!(damaged.list()[0].runs, [2..6, 8..10, 20..21]);
        damaged.remove(7, 3..4);
        damaged.remove(7, 5..9);
        assert_eq!(damaged.list()[0].runs, [2..3, 4..5, 9..10, 20..21]);
        damaged.truncate(7, 4);
        assert_eq!(damaged.list()[0].runs, [2..3, 4..5]);
        damaged.remove(7, 0..5);
        assert!(damaged.is_empty());
    }
}
