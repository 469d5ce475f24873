//! Queries of the history, from the newest change backwards.
//!
//! Cost: a query may read every block, one at a time. Its result is limited in objects and bytes.

use super::ChangeError;
use super::filter::{ChangeFilter, RangeEnd};
use super::format::{Change, ObjectChange, split_block};
use super::log::{Block, LogView};
use super::owner::OwnerScan;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

/// The maximum number of objects in an [`ObjectPage`]. A page of changes ends at twice as many.
const PAGE_OBJECTS_MAX: usize = 1000;
/// The stored size of objects at which either kind of page ends.
const PAGE_BYTES_MAX: usize = 256 << 10;
/// The memory that a net difference may take while it is computed.
const DIFFERENCE_BYTES_MAX: usize = 32 << 20;

/// Returns the stored block that starts at a change, or `None` if it has been trimmed.
type LoadBlock<'a> = &'a dyn Fn(u64) -> Result<Option<Bytes>, ChangeError>;

/// Reads the history as of a [`LogView`].
pub struct ChangeReader<'a> {
    view: LogView,
    load: LoadBlock<'a>,
}

/// The part of a query's result to return.
#[derive(Clone, Copy, Debug)]
pub struct Paging {
    /// Only changes with a lower id are returned.
    pub before: u64,
    /// The maximum number of changes.
    pub limit: usize,
    /// The number of objects to skip in each change.
    pub offset: usize,
}

/// Some of the changes that match a filter.
#[derive(Debug)]
pub struct ChangePage<T> {
    /// The changes, newest first.
    pub changes: Vec<T>,
    /// The [`Paging::before`] of the next page, if there is one.
    pub next: Option<u64>,
    /// Whether the query reached changes that are no longer kept.
    pub is_truncated: bool,
}

/// The net effect of all changes that match a filter.
#[derive(Debug)]
pub struct NetDifference {
    /// The id of the oldest of those changes.
    pub first: Option<u64>,
    /// The id of the newest.
    pub last: Option<u64>,
    /// The objects that differ, in key order.
    pub objects: Vec<ObjectChange<'static>>,
    /// The number of matching changes that are left out, because they have only a summary.
    pub summaries: u64,
    /// Whether the range includes changes that are no longer kept.
    pub is_truncated: bool,
}

/// As many objects as one response may hold.
#[derive(Clone, Copy, Debug)]
pub struct ObjectPage<'a> {
    /// The objects.
    pub objects: &'a [ObjectChange<'a>],
    /// The number of objects that follow them.
    pub remaining: usize,
    bytes: usize,
}

impl<'a> ObjectPage<'a> {
    /// Returns the page that starts at `offset`.
    pub fn new(all: &'a [ObjectChange<'a>], offset: usize) -> Self {
        let rest = all.get(offset..).unwrap_or_default();
        let (mut len, mut bytes) = (0, 0);
        while len < rest.len().min(PAGE_OBJECTS_MAX) && bytes < PAGE_BYTES_MAX {
            bytes += rest[len].encoded_len();
            len += 1;
        }
        Self {
            objects: &rest[..len],
            remaining: rest.len() - len,
            bytes,
        }
    }
}

impl<'a> ChangeReader<'a> {
    /// Creates a reader that gets stored blocks from `load`, by the id of their first change.
    pub fn new(view: LogView, load: LoadBlock<'a>) -> Self {
        Self { view, load }
    }

    /// Returns the ids of the changes that are kept.
    pub fn retained(&self) -> Range<u64> {
        self.view.retained.clone()
    }

    /// Returns all blocks, with the id of their first change. No write may run meanwhile.
    pub fn blocks(&self) -> Result<Vec<(u64, Bytes)>, ChangeError> {
        let load = |block: &Block| {
            let first = block.ids.start;
            Ok((
                first,
                self.contents(block)?.ok_or(ChangeError::Corrupt(first))?,
            ))
        };
        self.view.blocks.iter().map(load).collect()
    }

    /// Lists matching changes. `show` converts one, given its id and the objects to include.
    pub fn list<T>(
        &mut self,
        filter: &ChangeFilter,
        paging: Paging,
        mut show: impl FnMut(u64, &Change<'_>, ObjectPage<'_>) -> T,
    ) -> Result<ChangePage<T>, ChangeError> {
        let (mut changes, mut next, mut objects, mut bytes) = (Vec::new(), None, 0, 0);
        let is_truncated = self.scan(filter, paging.before, |id, change| {
            if changes.len() >= paging.limit
                || objects >= 2 * PAGE_OBJECTS_MAX
                || bytes >= PAGE_BYTES_MAX
            {
                next = Some(id + 1);
                return ControlFlow::Break(());
            }
            let page = ObjectPage::new(&change.objects, paging.offset);
            objects += page.objects.len();
            bytes += page.bytes;
            changes.push(show(id, &change, page));
            ControlFlow::Continue(())
        })?;
        Ok(ChangePage {
            changes,
            next,
            is_truncated,
        })
    }

    /// Compares each object before the first matching change with its state after the last one.
    pub fn difference(&mut self, filter: &ChangeFilter) -> Result<NetDifference, ChangeError> {
        let mut net = BTreeMap::<Vec<u8>, ObjectChange<'static>>::new();
        let (mut first, mut last, mut summaries, mut bytes) = (None, None, 0, 0);
        let size = |object: &ObjectChange<'_>| 2 * (size_of_val(object) + object.encoded_len());
        let is_truncated = self.scan(filter, u64::MAX, |id, change| {
            (first, last) = (Some(id), last.or(Some(id)));
            summaries += u64::from(change.summary.is_some());
            for mut object in change.objects {
                if let Some(later) = net.remove(&*object.key) {
                    bytes -= size(&later);
                    (object.after, object.is_auto_deleted) = (later.after, later.is_auto_deleted);
                    object.secret_changed |= later.secret_changed;
                }
                if object.has_effect() {
                    bytes += size(&object);
                    net.insert(object.key.to_vec(), object.into_owned());
                }
                if bytes > DIFFERENCE_BYTES_MAX {
                    return ControlFlow::Break(());
                }
            }
            ControlFlow::Continue(())
        })?;
        if bytes > DIFFERENCE_BYTES_MAX {
            return Err(ChangeError::DifferenceTooLarge);
        }
        Ok(NetDifference {
            first,
            last,
            objects: net.into_values().collect(),
            summaries,
            is_truncated,
        })
    }

    /// Calls `visit` with the retained changes in `ids`, newest first, until it returns a value.
    pub fn find_map<T>(
        &mut self,
        ids: Range<u64>,
        mut visit: impl FnMut(u64, Change<'_>) -> Option<T>,
    ) -> Result<Option<T>, ChangeError> {
        let ids = ids.start.max(self.view.retained.start)..ids.end;
        let overlaps = |block: &&Block| block.ids.start < ids.end && ids.start < block.ids.end;
        for block in self.view.blocks.iter().rev().filter(overlaps) {
            let Some(contents) = self.contents(block)? else {
                self.view.retained.start = block.ids.end;
                break;
            };
            let corrupt = || ChangeError::Corrupt(block.ids.start);
            let encoded = split_block(&contents).ok_or_else(corrupt)?;
            let changes = block.ids.clone().rev().zip(encoded.into_iter().rev());
            for (id, encoded) in changes.filter(|(id, _)| ids.contains(id)) {
                if let Some(found) = visit(id, Change::decode(encoded).ok_or_else(corrupt)?) {
                    return Ok(Some(found));
                }
            }
        }
        Ok(None)
    }

    /// Visits the matching changes below `before`. Returns whether trimmed changes were asked for.
    fn scan(
        &mut self,
        filter: &ChangeFilter,
        before: u64,
        mut visit: impl FnMut(u64, Change<'_>) -> ControlFlow<()>,
    ) -> Result<bool, ChangeError> {
        let [first, last] = [filter.since, filter.until].map(|end| end?.id());
        let end = last.map_or(before, |last| before.min(last.saturating_add(1)));
        let mut owner = filter.owner.clone().map(OwnerScan::new);
        let scan_end = if owner.is_some() { u64::MAX } else { end };
        let stopped = self.find_map(first.unwrap_or(0)..scan_end, |id, mut change| {
            if let Some(owner) = &mut owner {
                change = owner.select(change).filter(|_| id < end)?;
            }
            visit(id, filter.select(id, change)?).break_value()
        })?;
        let oldest = self.view.retained.start;
        Ok(oldest > 1
            && match filter.since {
                None => stopped.is_none(),
                Some(RangeEnd::Id(since)) => since < oldest,
                Some(RangeEnd::TimeMs(since)) => self
                    .find_map(oldest..oldest + 1, |_, change| Some(change.header.time_ms))?
                    .is_none_or(|time_ms| since <= time_ms),
            })
    }

    fn contents(&self, block: &Block) -> Result<Option<Bytes>, ChangeError> {
        match &block.unwritten {
            Some(contents) => Ok(Some(contents.clone())),
            None => (self.load)(block.ids.start),
        }
    }
}
