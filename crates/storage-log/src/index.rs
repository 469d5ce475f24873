//! The in-memory index: the location of every group's entries and named records, and the amount of
//! live data in each segment.
//!
//! The index is the result of applying all synced frames in order. The writer applies each frame's
//! table after syncing it, and recovery replays all tables through that same code. Unsynced entries
//! exist only in the tail cache.
//!
//! Intermediate segments may be missing, because all their contents were dead or had been moved. No
//! information is lost: each segment starts by repeating the bounds of all groups, and a later
//! frame repeats every entry and record that is still live. If an entry's location is unknown
//! nevertheless, reading it returns an error.
//!
//! Cost: 16 bytes per entry. Appends and removals take O(log groups) per item and O(1) per entry.

use std::collections::{BTreeMap, VecDeque};

use warren_storage::LogBounds;

use crate::frame::{self, EntryRange, MalformedTable, TableItem};

/// The position of a record in the segment files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RecordLocation {
    /// The segment number, or 0 if the location is unknown.
    pub(crate) segment: u32,
    /// The size of the record in bytes, including its header.
    pub(crate) bytes: u32,
    pub(crate) offset: u64,
}

const UNKNOWN: RecordLocation = RecordLocation {
    segment: 0,
    bytes: 0,
    offset: 0,
};

/// Unused capacity, in entries, that a group may keep without being shrunk.
const SPARE_ENTRIES: usize = 4096;

#[derive(Debug, Default)]
pub(crate) struct LogIndex {
    groups: BTreeMap<u64, GroupIndex>,
    /// The live data in each existing segment.
    live: BTreeMap<u32, LiveData>,
}

#[derive(Debug, Default)]
struct GroupIndex {
    purged_through: u64,
    /// The location of each entry, starting at the first unpurged index.
    entries: VecDeque<RecordLocation>,
    records: BTreeMap<String, RecordLocation>,
}

/// The live entries of a segment. Named records are not counted, because each new segment repeats
/// them.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LiveData {
    pub(crate) entries: u64,
    pub(crate) bytes: u64,
    /// The offset at which the segment's last frame ends.
    pub(crate) end: u64,
}

impl LiveData {
    /// Whether at least half of the segment is dead.
    pub(crate) fn is_sparse(self) -> bool {
        self.bytes * 2 <= self.end
    }
}

impl GroupIndex {
    fn last(&self) -> u64 {
        self.purged_through + self.entries.len() as u64
    }

    /// Returns the position in `entries` that corresponds to a log index, or `None` if the index is
    /// purged.
    fn position(&self, index: u64) -> Option<usize> {
        let position = index.checked_sub(self.purged_through)?.checked_sub(1)?;
        usize::try_from(position).ok()
    }
}

impl LogIndex {
    pub(crate) fn add_segment(&mut self, segment: u32) {
        self.live.entry(segment).or_default();
    }

    pub(crate) fn remove_segment(&mut self, segment: u32) {
        self.live.remove(&segment);
    }

    /// Returns the segments without live entries.
    pub(crate) fn dead_segments(&self) -> Vec<u32> {
        let dead = self.live.iter().filter(|(_, live)| live.entries == 0);
        dead.map(|(segment, _)| *segment).collect()
    }

    /// Applies a frame's table. The frame's body starts at `offset` in `segment`.
    pub(crate) fn apply(
        &mut self,
        table: &[u8],
        segment: u32,
        mut offset: u64,
    ) -> Result<(), MalformedTable> {
        for item in frame::items(table) {
            match item? {
                TableItem::Append(entries) => self.append(entries, segment, &mut offset),
                TableItem::Rewritten(entries) => self.rewritten(entries, segment, &mut offset),
                TableItem::Truncate { group, last_kept } => self.truncate(group, last_kept),
                TableItem::Purge { group, through } => self.purge(group, through),
                TableItem::Record { group, name, bytes } => {
                    let location = RecordLocation {
                        segment,
                        bytes,
                        offset,
                    };
                    offset += u64::from(bytes);
                    let records = &mut self.groups.entry(group).or_default().records;
                    match records.get_mut(name) {
                        Some(existing) => *existing = location,
                        None => {
                            records.insert(name.to_owned(), location);
                        }
                    }
                }
                TableItem::Bounds {
                    group,
                    purged_through,
                    last,
                } => {
                    self.purge(group, purged_through);
                    self.truncate(group, last);
                    self.fill(group, last);
                }
            }
        }
        if let Some(live) = self.live.get_mut(&segment) {
            live.end = offset;
        }
        Ok(())
    }

    pub(crate) fn segments(&self) -> &BTreeMap<u32, LiveData> {
        &self.live
    }

    /// Returns the total size of a group's entries.
    pub(crate) fn entry_bytes(&self, group: u64) -> u64 {
        let entries = self
            .groups
            .get(&group)
            .into_iter()
            .flat_map(|log| &log.entries);
        entries.map(|location| u64::from(location.bytes)).sum()
    }

    /// Returns the group, index and location of a segment's live entries, until they reach
    /// `bytes_max`.
    pub(crate) fn entries_in(
        &self,
        segment: u32,
        bytes_max: u64,
    ) -> Vec<(u64, u64, RecordLocation)> {
        let (mut found, mut bytes) = (Vec::new(), 0);
        for (group, log) in &self.groups {
            for (index, location) in (log.purged_through + 1..).zip(&log.entries) {
                if location.segment == segment {
                    found.push((*group, index, *location));
                    bytes += u64::from(location.bytes);
                    if bytes >= bytes_max {
                        return found;
                    }
                }
            }
        }
        found
    }

    pub(crate) fn groups(&self) -> impl Iterator<Item = (u64, LogBounds)> {
        self.groups.iter().map(|(group, log)| {
            let bounds = LogBounds {
                purged_through: log.purged_through,
                last: log.last(),
            };
            (*group, bounds)
        })
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = (u64, &str, RecordLocation)> {
        self.groups.iter().flat_map(|(group, log)| {
            let records = log.records.iter();
            records.map(|(name, location)| (*group, name.as_str(), *location))
        })
    }

    pub(crate) fn record(&self, group: u64, name: &str) -> Option<RecordLocation> {
        self.groups.get(&group)?.records.get(name).copied()
    }

    /// Iterates over the locations of the entries starting at `from`. Yields `None` for an unknown
    /// location.
    pub(crate) fn entries_from(
        &self,
        group: u64,
        from: u64,
    ) -> impl Iterator<Item = Option<RecordLocation>> {
        let log = self.groups.get(&group);
        let log = log.and_then(|log| Some((log, log.position(from)?)));
        let entries = log.into_iter().flat_map(|(log, skipped)| {
            let start = skipped.min(log.entries.len());
            log.entries.range(start..)
        });
        entries.map(|location| (location.segment != 0).then_some(*location))
    }

    /// Returns the group and index of an entry whose location is unknown, if there is one.
    pub(crate) fn first_missing(&self) -> Option<(u64, u64)> {
        self.groups.iter().find_map(|(group, log)| {
            let mut entries = (log.purged_through + 1..).zip(&log.entries);
            let (index, _) = entries.find(|(_, location)| location.segment == 0)?;
            Some((*group, index))
        })
    }

    /// Selects entries to move, so that sparse segments can be freed.
    ///
    /// Returns all live entries of the segments that have at most `live_bytes_max` live bytes and
    /// pass the `segments` filter. Older segments are chosen first, up to a total of `bytes_max`.
    /// Visits every entry once.
    pub(crate) fn entries_to_move(
        &self,
        live_bytes_max: u64,
        bytes_max: u64,
        segments: impl Fn(u32) -> bool,
    ) -> Vec<(u64, u64, RecordLocation)> {
        let mut budget = bytes_max;
        let mut chosen = BTreeMap::new();
        for (segment, live) in &self.live {
            let few = live.entries > 0 && live.bytes <= live_bytes_max;
            if few && live.bytes <= budget && segments(*segment) {
                budget -= live.bytes;
                chosen.insert(*segment, ());
            }
        }
        if chosen.is_empty() {
            return Vec::new();
        }
        let mut found = Vec::new();
        for (group, log) in &self.groups {
            let indexes = log.purged_through + 1..;
            for (index, location) in indexes.zip(&log.entries) {
                if chosen.contains_key(&location.segment) {
                    found.push((*group, index, *location));
                }
            }
        }
        found
    }

    fn append(&mut self, entries: EntryRange<'_>, segment: u32, offset: &mut u64) {
        let group = entries.group;
        // If intermediate segments are missing, this append may replace entries that a truncation
        // in those segments removed.
        self.truncate(group, entries.first.saturating_sub(1));
        self.fill(group, entries.first.saturating_sub(1));
        let log = self.groups.entry(group).or_default();
        let mut added = LiveData::default();
        for (index, bytes) in entries.iter() {
            if index > log.purged_through {
                log.entries.push_back(RecordLocation {
                    segment,
                    bytes,
                    offset: *offset,
                });
                added.entries += 1;
                added.bytes += u64::from(bytes);
            }
            *offset += u64::from(bytes);
        }
        let live = self.live.entry(segment).or_default();
        live.entries += added.entries;
        live.bytes += added.bytes;
    }

    fn rewritten(&mut self, entries: EntryRange<'_>, segment: u32, offset: &mut u64) {
        for (index, bytes) in entries.iter() {
            let log = self.groups.entry(entries.group).or_default();
            let position = log.position(index);
            let slot = position.and_then(|position| log.entries.get_mut(position));
            if let Some(slot) = slot {
                let location = RecordLocation {
                    segment,
                    bytes,
                    offset: *offset,
                };
                let before = std::mem::replace(slot, location);
                release(&mut self.live, [before]);
                let live = self.live.entry(segment).or_default();
                live.entries += 1;
                live.bytes += u64::from(bytes);
            }
            *offset += u64::from(bytes);
        }
    }

    fn truncate(&mut self, group: u64, last_kept: u64) {
        let log = self.groups.entry(group).or_default();
        let kept = last_kept.saturating_sub(log.purged_through);
        let kept = usize::try_from(kept).unwrap_or(usize::MAX);
        if kept < log.entries.len() {
            release(&mut self.live, log.entries.drain(kept..));
        }
    }

    fn purge(&mut self, group: u64, through: u64) {
        let log = self.groups.entry(group).or_default();
        if through > log.purged_through {
            let purged = usize::try_from(through - log.purged_through).unwrap_or(usize::MAX);
            let purged = purged.min(log.entries.len());
            release(&mut self.live, log.entries.drain(..purged));
            log.purged_through = through;
        }
        if log.entries.len() * 4 + SPARE_ENTRIES < log.entries.capacity() {
            log.entries.shrink_to(log.entries.len() * 2);
        }
    }

    /// Extends the group's log to `last`, if it is shorter, with entries whose location is unknown.
    fn fill(&mut self, group: u64, last: u64) {
        let log = self.groups.entry(group).or_default();
        let length = last.saturating_sub(log.purged_through);
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        if length > log.entries.len() {
            log.entries.resize(length, UNKNOWN);
        }
    }
}

/// Subtracts entries from their segments' live counts. Consecutive entries usually share a segment,
/// so they are subtracted in runs.
fn release(
    live: &mut BTreeMap<u32, LiveData>,
    locations: impl IntoIterator<Item = RecordLocation>,
) {
    let mut run = (0, LiveData::default());
    let mut take = |segment: u32, run: LiveData| {
        if let Some(live) = live.get_mut(&segment) {
            live.entries -= run.entries;
            live.bytes -= run.bytes;
        }
    };
    for location in locations {
        if location.segment != run.0 {
            take(run.0, run.1);
            run = (location.segment, LiveData::default());
        }
        run.1.entries += 1;
        run.1.bytes += u64::from(location.bytes);
    }
    take(run.0, run.1);
}
