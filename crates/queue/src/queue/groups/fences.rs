//! Tracks the finished messages that another leader could still deliver, because their log entry
//! has not been applied. A *fence* lists what must wait for one entry.
//!
//! A message with a known key blocks its group. One that has not been scanned blocks the scan at its
//! position, and one that was unacked before its key could be read blocks all groups.

use crate::types::keys::MessageKey;
use std::collections::VecDeque;

#[derive(Debug, Default)]
pub(super) struct GroupFence {
    /// The group of each finished message.
    pub(super) keys: Vec<MessageKey>,
    /// The first finished message that the scan has not reached. Its group is unknown.
    scan_end: Option<u64>,
    /// Whether any group may have a finished message.
    pub(super) blocks_all: bool,
    /// Whether a TTL or a length limit finished any of the messages.
    pub(super) has_drops: bool,
}

impl GroupFence {
    pub(super) fn stop_scan_at(&mut self, position: u64) {
        self.scan_end = Some(self.scan_end.map_or(position, |end| end.min(position)));
    }

    fn merge(&mut self, mut other: Self) {
        self.keys.append(&mut other.keys);
        if let Some(position) = other.scan_end {
            self.stop_scan_at(position);
        }
        self.blocks_all |= other.blocks_all;
        self.has_drops |= other.has_drops;
    }
}

#[derive(Debug, Default)]
pub(super) struct Fences {
    /// The fence for the changes that the leader has yet to add to an entry.
    open: Option<GroupFence>,
    /// The other fences with the numbers of their entries, oldest first.
    sealed: VecDeque<(u64, GroupFence)>,
}

impl Fences {
    pub(super) fn open(&mut self) -> &mut GroupFence {
        self.open.get_or_insert_default()
    }

    /// Assigns the open fence to an entry. Returns true if it is that entry's first.
    pub(super) fn seal(&mut self, entry: u64) -> bool {
        let Some(fence) = self.open.take() else {
            return false;
        };
        if let Some((_, last)) = self.sealed.back_mut().filter(|(last, _)| *last == entry) {
            last.merge(fence);
            return false;
        }
        self.sealed.push_back((entry, fence));
        true
    }

    /// Removes the oldest fence if its entry is `applied` or an earlier one.
    pub(super) fn pop_applied(&mut self, applied: u64) -> Option<GroupFence> {
        Some(self.sealed.pop_front_if(|(entry, _)| *entry <= applied)?.1)
    }

    pub(super) fn last_entry(&self) -> Option<u64> {
        Some(self.sealed.back()?.0)
    }

    pub(super) fn block_all(&self) -> bool {
        self.iter().any(|fence| fence.blocks_all)
    }

    pub(super) fn have_drops(&self) -> bool {
        self.iter().any(|fence| fence.has_drops)
    }

    pub(super) fn allow_scan_of(&self, position: u64) -> bool {
        self.iter()
            .all(|fence| fence.scan_end.is_none_or(|end| position < end))
    }

    fn iter(&self) -> impl Iterator<Item = &GroupFence> {
        self.sealed.iter().map(|(_, fence)| fence).chain(&self.open)
    }
}
