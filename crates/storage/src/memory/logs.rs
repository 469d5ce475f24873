//! The in-memory representation of all groups' logs on a simulated disk. Entries and named records
//! are stored encoded, so that reads verify their checksums as a real engine does.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::record::{self, Address};
use crate::{LogBounds, LogEntry, ScrubPosition, StorageError, StorageLocation};

/// The change that one log write makes.
#[derive(Debug, Clone)]
pub(super) enum Change {
    /// Encoded entries with consecutive indexes, starting at `first`.
    Append {
        group: u64,
        first: u64,
        stored: Vec<Bytes>,
    },
    /// Encoded entries that replace damaged ones, with their indexes.
    Repair {
        group: u64,
        stored: Vec<(u64, Bytes)>,
    },
    Truncate {
        group: u64,
        last_kept: u64,
    },
    Purge {
        group: u64,
        through: u64,
    },
    Record {
        group: u64,
        name: &'static str,
        stored: Bytes,
    },
}

#[derive(Debug, Clone, Default)]
pub(super) struct Logs {
    groups: BTreeMap<u64, Group>,
    /// The size of all records.
    pub(super) bytes: u64,
}

#[derive(Debug, Clone, Default)]
struct Group {
    purged_through: u64,
    entries: BTreeMap<u64, Bytes>,
    records: BTreeMap<String, Bytes>,
}

impl Change {
    /// Bytes that the change adds.
    pub(super) fn bytes(&self) -> u64 {
        match self {
            Change::Append { stored, .. } => stored.iter().map(size).sum(),
            Change::Repair { stored, .. } => stored.iter().map(|(_, entry)| size(entry)).sum(),
            Change::Record { stored, .. } => size(stored),
            Change::Truncate { .. } | Change::Purge { .. } => 0,
        }
    }
}

impl Logs {
    pub(super) fn apply(&mut self, change: &Change) {
        let (group, bytes) = match change {
            Change::Append { group, .. }
            | Change::Repair { group, .. }
            | Change::Truncate { group, .. }
            | Change::Purge { group, .. }
            | Change::Record { group, .. } => {
                (self.groups.entry(*group).or_default(), &mut self.bytes)
            }
        };
        *bytes += change.bytes();
        let removed: u64 = match change {
            Change::Append { first, stored, .. } => {
                group.entries.extend((*first..).zip(stored.iter().cloned()));
                0
            }
            Change::Repair { stored, .. } => {
                let replace = |(index, entry): &(u64, Bytes)| match group.entries.get_mut(index) {
                    Some(old) => size(&std::mem::replace(old, entry.clone())),
                    None => size(entry),
                };
                stored.iter().map(replace).sum()
            }
            Change::Truncate { last_kept, .. } => group
                .entries
                .split_off(&last_kept.saturating_add(1))
                .values()
                .map(size)
                .sum(),
            Change::Purge { through, .. } => {
                group.purged_through = group.purged_through.max(*through);
                let kept = group
                    .entries
                    .split_off(&group.purged_through.saturating_add(1));
                std::mem::replace(&mut group.entries, kept)
                    .values()
                    .map(size)
                    .sum()
            }
            Change::Record { name, stored, .. } => group
                .records
                .insert((*name).to_owned(), stored.clone())
                .as_ref()
                .map_or(0, size),
        };
        *bytes -= removed;
    }

    pub(super) fn bounds(&self, group: u64) -> LogBounds {
        let Some(group) = self.groups.get(&group) else {
            return LogBounds::default();
        };
        let last = group
            .entries
            .last_key_value()
            .map_or(group.purged_through, |(last, _)| *last);
        LogBounds {
            purged_through: group.purged_through,
            last,
        }
    }

    pub(super) fn entry_bytes(&self, group: u64) -> u64 {
        let group = self.groups.get(&group);
        group.map_or(0, |group| group.entries.values().map(size).sum())
    }

    pub(super) fn read(
        &self,
        group: u64,
        from: u64,
        until: u64,
        bytes_max: usize,
    ) -> Result<Vec<LogEntry>, StorageError> {
        let (mut entries, mut bytes) = (Vec::new(), 0usize);
        let first = from.max(self.bounds(group).first());
        let Some(log) = self.groups.get(&group).filter(|_| first < until) else {
            return Ok(entries);
        };
        for (index, (at, stored)) in (first..).zip(log.entries.range(first..until)) {
            if *at != index {
                let location = StorageLocation::LogEntry { group, index };
                return Err(StorageError::Corrupt {
                    detail: "the entry is missing".to_owned(),
                    location,
                });
            }
            bytes = bytes.saturating_add(stored.len().saturating_sub(record::HEADER_BYTES));
            if bytes > bytes_max && !entries.is_empty() {
                break;
            }
            let contents = record::decode(Address::Entry { group, index }, stored.clone())?;
            entries.push(LogEntry {
                index,
                bytes: contents,
            });
        }
        Ok(entries)
    }

    /// Returns the stored entries from `from` on, with their groups and indexes.
    pub(super) fn entries_from(
        &self,
        from: ScrubPosition,
    ) -> impl Iterator<Item = (u64, u64, &Bytes)> {
        let groups = self.groups.range(from.group..);
        groups.flat_map(move |(&group, log)| {
            let first = if group == from.group { from.index } else { 0 };
            let entries = log.entries.range(first..);
            entries.map(move |(index, stored)| (group, *index, stored))
        })
    }

    pub(super) fn record(&self, group: u64, name: &str) -> Result<Option<Bytes>, StorageError> {
        let stored = self
            .groups
            .get(&group)
            .and_then(|group| group.records.get(name));
        stored
            .map(|stored| record::decode(Address::Record { group, name }, stored.clone()))
            .transpose()
    }

    /// Drops torn records from the end of each log. A crash interrupted their writes, so they were
    /// never acknowledged.
    pub(super) fn drop_torn_tails(&mut self) {
        for group in self.groups.values_mut() {
            while let Some(last) = group
                .entries
                .last_entry()
                .filter(|last| record::is_torn(last.get()))
            {
                self.bytes -= size(&last.remove());
            }
        }
    }

    /// Returns the group, index and stored size of each entry.
    pub(super) fn entry_sizes(&self) -> Vec<(u64, u64, usize)> {
        let groups = self.groups.iter();
        groups
            .flat_map(|(group, log)| {
                let entries = log.entries.iter();
                entries.map(|(index, stored)| (*group, *index, stored.len()))
            })
            .collect()
    }

    pub(super) fn entry(&self, group: u64, index: u64) -> Option<&Bytes> {
        self.groups.get(&group)?.entries.get(&index)
    }

    pub(super) fn entry_mut(&mut self, group: u64, index: u64) -> Option<&mut Bytes> {
        self.groups.get_mut(&group)?.entries.get_mut(&index)
    }

    pub(super) fn record_mut(&mut self, group: u64, name: &str) -> Option<&mut Bytes> {
        self.groups.get_mut(&group)?.records.get_mut(name)
    }
}

fn size(stored: &Bytes) -> u64 {
    stored.len() as u64
}
