//! Describes a queue's groups to an operator.
//!
//! Cost: a listing visits each group and each unacked message once.

use super::Obstacle;
use super::index::{Group, GroupIndex, GroupStatus};
use crate::protocol::{BlockReason, BlockedGroup, BlockedGroups, BrowseCursor};
use crate::queue::{Queue, QueueEnv};
use crate::stats::GroupStats;
use crate::types::keys::MessageKey;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The most groups in a listing.
const LISTED_MAX: u32 = 100;

impl Queue {
    pub(in crate::queue) fn group_stats(&self) -> Option<GroupStats> {
        let groups = self.groups.as_ref()?;
        Some(GroupStats {
            blocked: groups.index.totals().blocked,
            waiting: groups.index.totals().waiting,
            ungrouped: groups.deliveries.ungrouped,
            grouped: groups.deliveries.grouped,
            is_at_skip_limit: groups.index.first_deliverable().is_none()
                && self.next_to_scan() == Err(Obstacle::SkipLimit),
        })
    }

    /// Returns whether every queued message is known to wait for its group.
    pub(in crate::queue) fn needs_other_groups(&self) -> bool {
        self.groups
            .as_ref()
            .is_some_and(|groups| groups.index.first_deliverable().is_none())
            && self.next_to_scan() == Err(Obstacle::Blocked)
    }

    /// Returns the ready messages between the cursor `after` and the position `before`, by position.
    /// Moving them in that order keeps each group's order, whatever their priorities and past delays.
    pub(in crate::queue) fn ready_in_queue_order(
        &self,
        after: Option<BrowseCursor>,
        before: u64,
    ) -> impl Iterator<Item = BrowseCursor> {
        let has_due = self.ready.ranks.iter().any(|rank| !rank.due().is_empty());
        let first_from = move |from| match has_due {
            true => self.first_queued_from(from),
            false => self.first_undelayed_from(from),
        };
        let from = after.map_or(0, |cursor| cursor.position.saturating_add(1));
        std::iter::successors(first_from(from), move |position| first_from(position + 1))
            .take_while(move |position| *position < before)
            .filter(|position| self.delay_key(*position).is_none())
            .map(|position| BrowseCursor {
                rank: 0,
                due_ms: u64::MAX,
                position,
            })
    }

    /// Returns up to `count` blocked groups, those with the most waiting messages first.
    pub(crate) fn blocked_groups(&mut self, count: u32, context: &impl QueueEnv) -> BlockedGroups {
        let (Some(stats), Some(state)) = (self.group_stats(), &self.groups) else {
            return BlockedGroups::default();
        };
        let (now_ms, mut listed) = (context.now_ms(), BTreeMap::new());
        for (key, group) in largest_blocked(&state.index, count.min(LISTED_MAX) as usize) {
            let mut row = BlockedGroup {
                key: group.label.to_vec(),
                is_truncated: group.is_truncated,
                reason: BlockReason::Unacked,
                consumer: None,
                age_ms: 0,
                waiting: group.totals().waiting,
            };
            if let GroupStatus::Delayed(position) = group.status() {
                let cached = self.records.get(position).map(|record| record.arrived_ms);
                let arrived_ms =
                    cached.or_else(|| Some(self.lookup_in_index(position, context)?.arrived_ms));
                row.reason = BlockReason::Delayed;
                row.age_ms =
                    now_ms.saturating_sub(arrived_ms.filter(|ms| *ms > 0).unwrap_or(now_ms));
            }
            listed.insert(key, row);
        }
        for holder in self.consumers.holders() {
            for message in holder.unacked.iter() {
                let age_ms = now_ms.saturating_sub(message.since_ms);
                let row = state
                    .index
                    .key_of(message.position)
                    .and_then(|key| listed.get_mut(&key));
                if let Some(row) = row.filter(|row| age_ms >= row.age_ms) {
                    (row.consumer, row.age_ms) = (Some(holder.id), age_ms);
                }
            }
        }
        let mut groups: Vec<BlockedGroup> = listed.into_values().collect();
        groups.sort_by_key(|row| Reverse((row.waiting, row.age_ms)));
        BlockedGroups { stats, groups }
    }
}

fn largest_blocked(index: &GroupIndex, count: usize) -> impl Iterator<Item = (MessageKey, &Group)> {
    let (mut largest, mut waiting_min) = (BTreeMap::new(), 0);
    for (key, group) in index.groups() {
        let totals = group.totals();
        if totals.blocked > 0 && totals.waiting >= waiting_min {
            largest.insert((totals.waiting, *key), group);
            if largest.len() > count
                && let Some(((waiting, _), _)) = largest.pop_first()
            {
                waiting_min = waiting + 1;
            }
        }
    }
    largest.into_iter().map(|((_, key), group)| (key, group))
}
