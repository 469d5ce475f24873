//! Message groups: a message is delivered only when all earlier ones with its key are finished.
//!
//! The state exists only on the leader, and is derived from the messages. They stay in the queue's
//! ready, delayed and unacked sets, and this module observes their moves. [`search`] reads their keys
//! in position order, as far as it must to find a deliverable one.
//!
//! Groups are not assigned to consumers, so a change of consumers moves nothing. An election, a purge, a
//! change of the setting, a much lower skip limit and a reopening discard the state. The leader then waits
//! for its pending entries, and scans from the start. A leader whose routing table lags applies a new
//! `group-by` policy only once it has caught up.
//!
//! Invariants:
//!
//! - The keys of all unacked messages, and of the others before the cursor, have been read or are
//!   listed as unread. Nothing is delivered while any is unread.
//! - A finished message blocks its group until its entry is applied; see [`fences`].

mod fences;
mod grace;
mod index;
mod key;
mod report;
mod search;
mod skip_limit;

pub(super) use index::MemberState;

use super::{MemoryUse, Queue, QueueChange};
use crate::types::cause::ChangeCause;
use crate::types::delivery_state::DeliveryPhase;
use fences::Fences;
use index::GroupIndex;
use search::Obstacle;
use skip_limit::SkipBackoff;
use std::collections::BTreeSet;
use std::ops::Range;
use warren_model::mutant;

/// The leader's state for a queue with message groups.
#[derive(Debug, Default)]
pub(super) struct GroupState {
    index: GroupIndex,
    /// The position at which the scan continues.
    cursor: u64,
    /// Messages whose keys are needed, but which the scan will not visit.
    unread: BTreeSet<u64>,
    fences: Fences,
    /// A waiting message that has probably expired.
    expiry_candidate: Option<u64>,
    /// Why the last search failed, if it did.
    obstacle: Option<Obstacle>,
    /// The latest [`grace`] period.
    grace_ms: Range<u64>,
    backoff: SkipBackoff,
    pub(super) deliveries: GroupDeliveries,
}

/// The numbers of messages that were delivered with and without a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct GroupDeliveries {
    pub(super) grouped: u64,
    pub(super) ungrouped: u64,
}

impl GroupState {
    pub(super) fn memory(&self) -> MemoryUse {
        self.index.memory()
    }

    pub(super) fn has_blocked_groups(&self) -> bool {
        self.index.totals().blocked > 0
    }

    pub(super) fn has_scanned_to(&self, end: u64) -> bool {
        self.cursor >= end
    }

    /// Prepares for a parked message to become ready.
    pub(super) fn unparking(&mut self, position: u64) {
        if position < self.cursor {
            self.unread.insert(position);
        }
    }

    #[inline(never)]
    fn moved(&mut self, position: u64, state: MemberState) {
        if position < self.cursor {
            if !self.unread.contains(&position) {
                self.index.set_state(position, state);
            }
        } else if state != MemberState::Unacked {
            // Earlier messages of its group may be unknown, so it must wait for the scan.
            self.unread.remove(&position);
            self.index.remove(position);
        } else {
            if mutant!(GroupsNotRebuilt) {
                return;
            }
            self.unread.insert(position);
        }
    }

    fn finished(&mut self, position: u64, cause: ChangeCause, is_replicated: bool) {
        let was_unread = self.unread.remove(&position);
        if mutant!(GroupReleasedEarly) {
            return self.index.remove(position);
        }
        if !is_replicated {
            return self.index.remove(position);
        }
        match self.index.finish(position) {
            Some(key) => self.fences.open().keys.push(key),
            None if was_unread => self.fences.open().blocks_all = true,
            None if position >= self.cursor => self.fences.open().stop_scan_at(position),
            None => return,
        }
        self.fences.open().has_drops |= matches!(cause, ChangeCause::Expired | ChangeCause::Maxlen);
    }
}

impl Queue {
    /// Discards the group state, so that it is derived again. No message may be detached.
    pub(super) fn rebuild_groups(&mut self) {
        let kept = self
            .groups
            .take()
            .map(|groups| (groups.deliveries, groups.backoff));
        let (deliveries, backoff) = kept.unwrap_or_default();
        if self.settings.group_by.is_none() {
            return;
        }
        let unacked = self
            .consumers
            .holders()
            .flat_map(|holder| holder.unacked.iter());
        let groups = self.groups.insert(Box::new(GroupState {
            unread: unacked.map(|message| message.position).collect(),
            deliveries,
            backoff,
            ..GroupState::default()
        }));
        if self.replicated.is_some() {
            groups.fences.open().blocks_all = true;
        }
    }

    /// Records the new state of an unfinished message.
    #[inline]
    pub(super) fn track_in_group(&mut self, position: u64, state: MemberState) {
        if let Some(groups) = &mut self.groups {
            groups.moved(position, state);
        }
    }

    /// Records the messages that a change finishes.
    #[inline(never)]
    pub(super) fn finish_in_groups(&mut self, change: &QueueChange) {
        use ChangeCause::{Forwarded, Purged, Unroutable};
        let (run, cause) = if let QueueChange::Removed(run, cause) = change {
            (run, *cause)
        } else if let QueueChange::StateSet(run, state, cause) = change
            && let DeliveryPhase::DeadLettering(_) = state.phase
        {
            (run, *cause)
        } else {
            return;
        };
        // A dead letter has been finished before, and a purge ends with a rebuild.
        if let Some(groups) = &mut self.groups
            && !matches!(cause, Forwarded | Unroutable | Purged)
        {
            // A message that is still in flight is finished by the entry that adds it.
            for position in run.start..run.end.min(self.next) {
                groups.finished(position, cause, self.replicated.is_some());
            }
        }
    }

    #[inline]
    pub(crate) fn is_grouped(&self) -> bool {
        self.groups.is_some()
    }

    /// Records that all changes so far are in the leader's entries up to number `entry`. Returns true
    /// to request a call of [`Self::release_groups`] once that entry is applied.
    pub(crate) fn seal_groups(&mut self, entry: u64) -> bool {
        self.groups
            .as_mut()
            .is_some_and(|groups| groups.fences.seal(entry))
    }

    /// Unblocks the groups that waited for the entries up to number `applied`.
    pub(crate) fn release_groups(&mut self, applied: u64) {
        let Some(groups) = &mut self.groups else {
            return;
        };
        while let Some(fence) = groups.fences.pop_applied(applied) {
            groups
                .obstacle
                .take_if(|obstacle| *obstacle == Obstacle::Log);
            for key in fence.keys {
                groups.index.release(key);
            }
        }
    }

    /// Returns the number of the last entry that a delivery may be waiting for.
    pub(crate) fn entry_awaited_by_groups(&self) -> Option<u64> {
        let groups = self.groups.as_ref()?;
        let is_awaited =
            groups.obstacle == Some(Obstacle::Log) || groups.index.totals().awaiting_log > 0;
        groups.fences.last_entry().filter(|_| is_awaited)
    }

    /// Ends the tick of a grouped queue. Returns the time of the next one.
    pub(super) fn review_groups(&mut self, now_ms: u64) -> Option<u64> {
        let review_ms = self.review_skip_limit(now_ms);
        let grace_end_ms = self.begin_grace_if_needed(now_ms);
        review_ms.into_iter().chain(grace_end_ms).min()
    }
}
