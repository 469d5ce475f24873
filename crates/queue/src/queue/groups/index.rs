//! The groups of the messages whose keys have been read, and the messages that may be delivered.
//!
//! Invariant: a group exists only while it has a message, or one whose end is not yet applied.
//!
//! Cost: O(log messages) per change.

use crate::queue::MemoryUse;
use crate::types::keys::MessageKey;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use warren_model::mutant;

/// The bytes of a key that are kept for display.
const LABEL_BYTES_MAX: usize = 255;
/// The approximate memory of a message in both maps, including node slack.
const MEMBER_BYTES: u64 = 80;
/// The approximate memory of a group without its label, including node slack.
const GROUP_BYTES: u64 = 304;
/// The approximate memory of a deliverable position, including node slack.
const POSITION_BYTES: u64 = 24;
/// How many deliveries are remembered to predict the next ones.
const RECENT_MAX: usize = 8192;

/// The state of an unfinished message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::queue) enum MemberState {
    Ready,
    Delayed,
    Unacked,
}

#[derive(Debug)]
pub(super) struct Group {
    pub(super) label: Box<[u8]>,
    pub(super) is_truncated: bool,
    /// The ready and delayed messages.
    queued: BTreeMap<u64, MemberState>,
    unacked: u32,
    /// Finished messages that another leader could still deliver.
    finishing: u32,
}

/// What a group's next delivery depends on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum GroupStatus {
    Empty,
    Deliverable(u64),
    Delayed(u64),
    Unacked,
    Finishing,
}

/// Sums over groups.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct GroupTotals {
    /// Ready and delayed messages.
    pub(super) queued: u64,
    pub(super) blocked: u64,
    /// The messages behind those that block their groups.
    pub(super) waiting: u64,
    /// Groups whose next message waits only for the log.
    pub(super) awaiting_log: u64,
    bytes: u64,
}

#[derive(Debug, Default)]
pub(super) struct GroupIndex {
    groups: BTreeMap<MessageKey, Group>,
    members: BTreeMap<u64, MessageKey>,
    /// The first message of each unblocked group, and the ready messages without a key.
    deliverable: BTreeSet<u64>,
    /// The groups of the latest deliveries that left messages waiting, oldest first.
    recent: VecDeque<MessageKey>,
    totals: GroupTotals,
}

impl GroupIndex {
    pub(super) fn totals(&self) -> &GroupTotals {
        &self.totals
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = (&MessageKey, &Group)> {
        self.groups.iter()
    }

    pub(super) fn key_of(&self, position: u64) -> Option<MessageKey> {
        self.members.get(&position).copied()
    }

    pub(super) fn first_deliverable(&self) -> Option<u64> {
        self.deliverable.first().copied()
    }

    pub(super) fn is_deliverable(&self, position: u64) -> bool {
        self.deliverable.contains(&position)
    }

    /// Returns the next ready or delayed message of the same group.
    pub(super) fn successor(&self, position: u64) -> Option<u64> {
        let group = self.groups.get(self.members.get(&position)?)?;
        Some(*group.queued.range(position + 1..).next()?.0)
    }

    /// Adds a message whose key has been read.
    pub(super) fn insert(&mut self, position: u64, key: Option<&[u8]>, state: MemberState) {
        let Some(bytes) = key else {
            return self.set_state(position, state);
        };
        let key = MessageKey::new(b'g', bytes);
        let before = self.members.insert(position, key);
        debug_assert!(before.is_none(), "message {position} is indexed twice");
        self.groups.entry(key).or_insert_with(|| Group::new(bytes));
        self.update(key, |group| group.add(position, state));
    }

    /// Changes the state of a message that has been inserted.
    pub(super) fn set_state(&mut self, position: u64, state: MemberState) {
        let Some(key) = self.key_of(position) else {
            match state {
                MemberState::Ready => self.deliverable.insert(position),
                MemberState::Delayed | MemberState::Unacked => self.deliverable.remove(&position),
            };
            return;
        };
        let mut has_successor = false;
        self.update(key, |group| {
            group.remove(position);
            group.add(position, state);
            has_successor = state == MemberState::Unacked && !group.queued.is_empty();
        });
        if has_successor {
            if self.recent.len() == RECENT_MAX {
                self.recent.pop_front();
            }
            self.recent.push_back(key);
        }
    }

    /// Removes a message. Returns its group, which stays blocked until [`Self::release`].
    pub(super) fn finish(&mut self, position: u64) -> Option<MessageKey> {
        let Some(key) = self.members.remove(&position) else {
            self.deliverable.remove(&position);
            return None;
        };
        self.update(key, |group| {
            group.remove(position);
            group.finishing += 1;
        });
        Some(key)
    }

    pub(super) fn release(&mut self, key: MessageKey) {
        self.update(key, |group| group.finishing -= 1);
        if self.groups.is_empty() {
            self.recent = VecDeque::new();
        }
    }

    /// Removes a message without blocking its group.
    pub(super) fn remove(&mut self, position: u64) {
        if let Some(key) = self.finish(position) {
            self.release(key);
        }
    }

    /// Changes a group, and everything that is derived from it.
    fn update(&mut self, key: MessageKey, change: impl FnOnce(&mut Group)) {
        let Entry::Occupied(mut entry) = self.groups.entry(key) else {
            return;
        };
        let group = entry.get_mut();
        let (before, share) = (group.status(), group.totals());
        change(group);
        let after = group.status();
        self.totals.replace(&share, &group.totals());
        if before != after {
            if let GroupStatus::Deliverable(position) = before {
                self.deliverable.remove(&position);
            }
            if let GroupStatus::Deliverable(position) = after {
                self.deliverable.insert(position);
            }
        }
        if after == GroupStatus::Empty {
            entry.remove();
        }
    }

    /// Predicts the next `count` deliveries. The groups that have advanced recently take turns, so
    /// the backlog of a stalled group is left out.
    pub(super) fn upcoming(&self, count: usize) -> Vec<u64> {
        let mut positions: Vec<u64> = self.deliverable.iter().copied().take(count).collect();
        let unblocked = positions.iter().filter_map(|at| self.members.get(at));
        let moving: BTreeSet<_> = unblocked
            .chain(self.recent.iter().rev().take(count))
            .collect();
        let groups = moving.into_iter().filter_map(|key| self.groups.get(key));
        let mut turns: VecDeque<_> = groups.map(Group::undeliverable).collect();
        while positions.len() < count
            && let Some(mut group) = turns.pop_front()
        {
            if let Some(position) = group.next() {
                positions.push(position);
                turns.push_back(group);
            }
        }
        positions
    }

    /// Returns the memory in use. A shorter scan would free the share of the queued messages.
    pub(super) fn memory(&self) -> MemoryUse {
        let members = self.members.len() as u64;
        let bytes = self.totals.bytes
            + members * MEMBER_BYTES
            + self.deliverable.len() as u64 * POSITION_BYTES
            + (self.recent.capacity() * size_of::<MessageKey>()) as u64;
        let reclaimable = bytes / members.max(1) * self.totals.queued;
        MemoryUse {
            required: bytes - reclaimable,
            reclaimable,
        }
    }
}

impl Group {
    fn new(key: &[u8]) -> Self {
        Self {
            label: key[..key.len().min(LABEL_BYTES_MAX)].into(),
            is_truncated: key.len() > LABEL_BYTES_MAX,
            queued: BTreeMap::new(),
            unacked: 0,
            finishing: 0,
        }
    }

    fn add(&mut self, position: u64, state: MemberState) {
        if state == MemberState::Unacked {
            self.unacked += 1;
        } else {
            self.queued.insert(position, state);
        }
    }

    fn remove(&mut self, position: u64) {
        if self.queued.remove(&position).is_none() {
            self.unacked -= 1;
        }
    }

    pub(super) fn status(&self) -> GroupStatus {
        if self.unacked > 0 {
            return GroupStatus::Unacked;
        }
        if self.finishing > 0 {
            return GroupStatus::Finishing;
        }
        let mut first = self.queued.first_key_value();
        if mutant!(RetryOvertaken) {
            first = self
                .queued
                .iter()
                .find(|(_, state)| **state == MemberState::Ready)
                .or(first);
        }
        match first {
            None => GroupStatus::Empty,
            Some((&position, MemberState::Ready)) => GroupStatus::Deliverable(position),
            Some((&position, _)) => GroupStatus::Delayed(position),
        }
    }

    /// Returns the group's share of the totals.
    pub(super) fn totals(&self) -> GroupTotals {
        let (queued, status) = (self.queued.len() as u64, self.status());
        let (blocked, waiting) = match status {
            GroupStatus::Empty => return GroupTotals::default(),
            GroupStatus::Deliverable(_) => (0, 0),
            GroupStatus::Delayed(_) => (1, queued - 1),
            GroupStatus::Unacked | GroupStatus::Finishing => (1, queued),
        };
        GroupTotals {
            queued,
            blocked,
            waiting,
            awaiting_log: (status == GroupStatus::Finishing && queued > 0).into(),
            bytes: GROUP_BYTES + self.label.len() as u64,
        }
    }

    /// Returns the ready messages that are not yet deliverable, up to the first delayed one.
    fn undeliverable(&self) -> impl Iterator<Item = u64> {
        let is_unblocked = matches!(self.status(), GroupStatus::Deliverable(_));
        self.queued
            .iter()
            .skip(is_unblocked.into())
            .map_while(|(position, state)| (*state == MemberState::Ready).then_some(*position))
    }
}

impl GroupTotals {
    fn replace(&mut self, old: &Self, new: &Self) {
        *self = Self {
            queued: self.queued + new.queued - old.queued,
            blocked: self.blocked + new.blocked - old.blocked,
            waiting: self.waiting + new.waiting - old.waiting,
            awaiting_log: self.awaiting_log + new.awaiting_log - old.awaiting_log,
            bytes: self.bytes + new.bytes - old.bytes,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prediction_alternates_between_moving_groups_and_omits_stalled_one() {
        let mut index = GroupIndex::default();
        index.insert(0, Some(&[0]), MemberState::Unacked);
        for position in 1..30 {
            index.insert(position, Some(&[position as u8 / 10]), MemberState::Ready);
        }
        index.set_state(10, MemberState::Unacked);
        let mut upcoming = index.upcoming(5);
        upcoming[1..].sort_unstable();
        assert_eq!(upcoming, [20, 11, 12, 21, 22]);
    }
}
