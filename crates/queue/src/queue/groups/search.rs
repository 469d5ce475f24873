//! Finds and delivers the oldest deliverable message of a grouped queue.
//!
//! The scan advances only for a waiting consumer or get. Each message that it skips costs one unit of
//! the queue's work budget.

use super::key::group_key;
use super::{GroupState, MemberState};
use crate::queue::records::lookup::LookupMiss;
use crate::queue::{MessageInfo, Queue, QueueEnv, Record};
use crate::types::delivery_state::DeathReason;

/// Why a search found no message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Obstacle {
    /// Every message waits for a consumer or a delay.
    Blocked,
    SkipLimit,
    /// A message may be deliverable once the pending changes are applied.
    Log,
    /// The search continues after a read, or with the next tick's budget.
    Unfinished,
    /// A record waits for its repair.
    Unreadable,
}

impl From<LookupMiss> for Obstacle {
    fn from(miss: LookupMiss) -> Self {
        match miss {
            LookupMiss::Awaited => Self::Unfinished,
            LookupMiss::Unavailable => Self::Unreadable,
        }
    }
}

impl Queue {
    /// Delivers messages until no deliverable one, token or consumer capacity is left.
    #[inline(never)]
    pub(in crate::queue) fn dispatch_grouped(&mut self, context: &mut impl QueueEnv) {
        // Statistics need these keys even if no consumer has capacity.
        if self.read_unread_keys(context).is_err() {
            return;
        }
        while self.has_token()
            && let Some(index) = self.consumers.next_receiver()
            && let Some(info) = self.peek_deliverable(context)
            && let Some(index) = self.claim_receiver(index, &info, context)
            && self.take_grouped(&info)
        {
            self.deliver_detached(index, &info, context);
        }
    }

    /// Detaches the oldest deliverable message. Its record is in memory afterwards.
    pub(in crate::queue) fn take_deliverable(
        &mut self,
        context: &mut impl QueueEnv,
    ) -> Option<MessageInfo> {
        self.peek_deliverable(context)
            .filter(|info| self.take_grouped(info))
    }

    /// Like [`Self::take_deliverable`], but the message stays ready.
    pub(in crate::queue) fn peek_deliverable(
        &mut self,
        context: &mut impl QueueEnv,
    ) -> Option<MessageInfo> {
        self.find_deliverable(context)
            .filter(|info| self.reach(info))
    }

    /// Like [`Self::peek_deliverable`], but ignores the delivery horizon.
    pub(in crate::queue) fn find_deliverable(
        &mut self,
        context: &mut impl QueueEnv,
    ) -> Option<MessageInfo> {
        self.search(context).ok()
    }

    /// Whether the queue has no groups, or a search has found this ready message to be deliverable.
    pub(in crate::queue) fn group_allows_delivery(&self, position: u64) -> bool {
        self.groups
            .as_ref()
            .is_none_or(|groups| groups.index.is_deliverable(position))
    }

    /// Whether a get must wait, because a message may soon be deliverable.
    pub(in crate::queue) fn awaits_deliverable(&mut self, context: &mut impl QueueEnv) -> bool {
        match self.search(context) {
            Ok(info) => !self.reach(&info),
            Err(Obstacle::Unfinished) => true,
            // A waiting consumer would take each released message first.
            Err(Obstacle::Log) => self.consumers.next_receiver().is_none(),
            Err(Obstacle::Blocked | Obstacle::SkipLimit | Obstacle::Unreadable) => false,
        }
    }

    /// Whether the last dispatch found that no read and no commit will make a message deliverable.
    pub(in crate::queue) fn are_groups_blocked(&self) -> bool {
        self.groups
            .as_ref()
            .is_some_and(|groups| match groups.unread.first() {
                Some(position) => self.is_unreadable(*position),
                None => matches!(
                    groups.obstacle,
                    Some(Obstacle::Blocked | Obstacle::SkipLimit)
                ),
            })
    }

    /// Whether the last search stopped at a record that waits for its repair.
    pub(in crate::queue) fn search_awaits_repair(&self) -> bool {
        self.groups
            .as_ref()
            .is_some_and(|groups| groups.obstacle == Some(Obstacle::Unreadable))
    }

    /// Handles a message that has just been added to the ready or delayed ones. If the scan has caught
    /// up for a waiting consumer, it takes the key now, which saves reading the record again.
    #[inline(never)]
    pub(in crate::queue) fn scan_arrival(
        &mut self,
        (info, record): (&MessageInfo, &Record<'_>),
        context: &mut impl QueueEnv,
    ) {
        let position = info.position;
        // A restored message may have expired.
        if !self.can_deliver()
            || self.is_restored(position)
            || self.consumers.next_receiver().is_none()
            || self.next_to_scan() != Ok(position)
        {
            return;
        }
        let is_cached = self.records.contains(position);
        let state = self.member_state(position);
        let key = self
            .settings
            .group_by
            .as_ref()
            .and_then(|by| group_key(record.bytes(), by));
        let groups = self.group_state();
        groups.index.insert(position, key.as_deref(), state);
        groups.cursor = position + 1;
        if !groups.index.is_deliverable(position) {
            return self.skip(info);
        }
        if !is_cached {
            self.records.push(position, record);
        }
        self.deliver_if_next(info, context);
        if !is_cached {
            self.evict_record(position);
        }
    }

    /// Delivers a ready message regardless of its TTL, if it is the oldest deliverable one and a
    /// consumer can take it. Its record must be in memory.
    pub(in crate::queue) fn deliver_if_next(
        &mut self,
        info: &MessageInfo,
        context: &mut impl QueueEnv,
    ) {
        let groups = self.group_state();
        if groups.index.first_deliverable() == Some(info.position)
            && groups.unread.is_empty()
            && !groups.fences.block_all()
            && self.can_deliver()
            && !self.is_recounting()
            && let Some(index) = self.consumers.next_receiver()
            && self.reach(info)
            && let Some(index) = self.claim_receiver(index, info, context)
            && self.take_grouped(info)
        {
            self.deliver_detached(index, info, context);
        }
    }

    fn take_grouped(&mut self, info: &MessageInfo) -> bool {
        let groups = self.group_state();
        match groups.index.key_of(info.position) {
            Some(_) => groups.deliveries.grouped += 1,
            None => groups.deliveries.ungrouped += 1,
        }
        let was_ready = self.take_ready(info);
        debug_assert!(was_ready, "message {} is not ready", info.position);
        was_ready
    }

    /// Returns the oldest deliverable message that has not expired, with its record in memory.
    fn search(&mut self, context: &mut impl QueueEnv) -> Result<MessageInfo, Obstacle> {
        let found = self.advance_search(context);
        let groups = self.group_state();
        let awaits_log = groups.index.totals().awaiting_log > 0;
        let found = match found {
            Err(Obstacle::Blocked | Obstacle::SkipLimit) if awaits_log => Err(Obstacle::Log),
            other => other,
        };
        groups.obstacle = found.err();
        found
    }

    fn advance_search(&mut self, context: &mut impl QueueEnv) -> Result<MessageInfo, Obstacle> {
        self.read_unread_keys(context)?;
        if self.group_state().fences.block_all() {
            let has_ready = self.ready.len() > 0;
            return Err(if has_ready {
                Obstacle::Log
            } else {
                Obstacle::Blocked
            });
        }
        loop {
            self.expire_candidates(context)?;
            let Some(position) = self.group_state().index.first_deliverable() else {
                self.scan_next(context)?;
                continue;
            };
            let info = self.lookup_hinted(position, context, |queue, count| {
                queue.group_state().index.upcoming(count)
            })?;
            if !self.has_expired(&info, context.now_ms()) {
                return Ok(info);
            }
            self.group_state().expiry_candidate = Some(position);
        }
    }

    /// Expires a group's messages from the candidate onwards. If each had to become deliverable first,
    /// it would take a commit of its own.
    fn expire_candidates(&mut self, context: &mut impl QueueEnv) -> Result<(), Obstacle> {
        while let Some(position) = self.group_state().expiry_candidate
            && self.ready.contains(position, self.due_ms(position))
        {
            let info = self.lookup_hinted(position, context, |queue, count| {
                let index = &queue.group_state().index;
                let rest = std::iter::successors(Some(position), |at| index.successor(*at));
                rest.take(count).collect()
            })?;
            if !self.has_expired(&info, context.now_ms()) {
                break;
            }
            if !context.settings_are_current() {
                return Err(Obstacle::Blocked);
            }
            if !self.spend_budget() {
                return Err(Obstacle::Unfinished);
            }
            let groups = self.group_state();
            groups.expiry_candidate = groups.index.successor(position);
            self.dead_letter_ready(&info, DeathReason::Expired);
        }
        self.group_state().expiry_candidate = None;
        Ok(())
    }

    fn has_expired(&self, info: &MessageInfo, now_ms: u64) -> bool {
        let grace_ms = self.grace_since_ms(now_ms).unwrap_or(now_ms);
        self.deadline_ms(info) <= grace_ms.min(self.ttl_clock_ms(now_ms))
    }

    fn read_unread_keys(&mut self, context: &mut impl QueueEnv) -> Result<(), Obstacle> {
        while let Some(&position) = self.group_state().unread.first() {
            if !self.spend_budget() {
                return Err(Obstacle::Unfinished);
            }
            self.lookup_hinted(position, context, |queue, count| {
                queue
                    .group_state()
                    .unread
                    .iter()
                    .copied()
                    .take(count)
                    .collect()
            })?;
            self.group_state().unread.pop_first();
            self.read_key(position);
        }
        Ok(())
    }

    fn scan_next(&mut self, context: &mut impl QueueEnv) -> Result<(), Obstacle> {
        let position = self.next_to_scan().inspect_err(|_| self.pass_unacked())?;
        if self.is_busy() {
            return Err(Obstacle::Unfinished);
        }
        let info = self.lookup_hinted(position, context, |queue, count| {
            let rest = std::iter::successors(Some(position), |at| queue.first_queued_from(at + 1));
            rest.take(count).collect()
        })?;
        self.read_key(position);
        self.group_state().cursor = position + 1;
        if self.group_state().index.is_deliverable(position) {
            return Ok(());
        }
        self.spend_budget();
        if self.has_expired(&info, context.now_ms()) {
            self.group_state().expiry_candidate = Some(position);
        } else {
            self.skip(&info);
        }
        Ok(())
    }

    /// Moves the cursor past unacked messages, which each search would otherwise visit again.
    fn pass_unacked(&mut self) {
        let cursor = self.group_state().cursor;
        let position = self.first_queued_from(cursor).unwrap_or(self.next);
        let groups = self.group_state();
        if groups.fences.allow_scan_of(position) {
            groups.cursor = position;
        }
    }

    /// Returns the next message whose key the scan may read.
    pub(super) fn next_to_scan(&self) -> Result<u64, Obstacle> {
        let groups = self.groups.as_ref().ok_or(Obstacle::Blocked)?;
        let position = self
            .first_queued_from(groups.cursor)
            .ok_or(Obstacle::Blocked)?;
        if self.is_at_skip_limit() {
            Err(Obstacle::SkipLimit)
        } else if groups.fences.allow_scan_of(position) {
            Ok(position)
        } else {
            Err(Obstacle::Log)
        }
    }

    /// Returns the first ready or delayed message at or after `from`.
    pub(super) fn first_queued_from(&self, from: u64) -> Option<u64> {
        let undelayed = self.first_undelayed_from(from);
        // The other messages are sorted by their due times, but each has a delivery state.
        self.states
            .positions_from(from)
            .take_while(|position| undelayed.is_none_or(|first| *position < first))
            .find(|position| self.member_state(*position) != MemberState::Unacked)
            .or(undelayed)
    }

    pub(super) fn first_undelayed_from(&self, from: u64) -> Option<u64> {
        let ranks = self.ready.ranks.iter();
        ranks
            .filter_map(|rank| rank.positions_from(from).next())
            .min()
    }

    /// Returns the state of a message that is not finished.
    fn member_state(&self, position: u64) -> MemberState {
        if self.delay_key(position).is_some() {
            MemberState::Delayed
        } else if self.ready.contains(position, self.due_ms(position)) {
            MemberState::Ready
        } else {
            MemberState::Unacked
        }
    }

    /// Adds a message whose record is in memory to its group.
    fn read_key(&mut self, position: u64) {
        let state = self.member_state(position);
        if let (Some(groups), Some(group_by)) = (&mut self.groups, &self.settings.group_by) {
            let record = self.records.get(position);
            let key = record.and_then(|record| group_key(record.bytes(), group_by));
            groups.index.insert(position, key.as_deref(), state);
        }
    }

    fn skip(&mut self, info: &MessageInfo) {
        // The horizon must keep up with the scan, since the next delivery lies beyond this message.
        if self.due_ms(info.position).is_none() {
            self.count_taken(info);
        }
        // The other half of the cache is for the messages that are read next.
        if self.records.bytes() > self.cache_limit.bytes() / 2 {
            self.evict_record(info.position);
        }
    }

    /// Looks up a message. On a miss, the positions that `next` returns are read too.
    fn lookup_hinted(
        &mut self,
        position: u64,
        context: &mut impl QueueEnv,
        next: impl FnOnce(&mut Self, usize) -> Vec<u64>,
    ) -> Result<MessageInfo, LookupMiss> {
        self.lookup(position, context)
            .inspect_err(|_| self.hint_next(position, next))
    }

    fn group_state(&mut self) -> &mut GroupState {
        debug_assert!(self.is_grouped());
        self.groups.get_or_insert_default()
    }
}
