//! Browses and searches a queue's messages without changing them.
//!
//! One call examines a bounded number of messages and bytes, and stops at a record that is only on
//! disk, so a long search never holds up the shard. Records come from the queue's own cache.

use crate::protocol::matcher::Matcher;
use crate::protocol::search::{ScanOrder, SearchPurpose, SearchRequest, SearchStep, Selector};
use crate::protocol::{BrowseCursor, BrowsedMessage, MessageSet};
use crate::queue::records::lookup::{LOOKAHEAD_MS, LookupMiss, SizeAccuracy};
use crate::queue::{MessageInfo, Queue, QueueEnv};

/// The record bytes that one step returns. The last message may exceed the limit.
const FOUND_BYTES_MAX: usize = 1 << 20;
/// Maximum messages returned by one step.
const FOUND_MAX: usize = 2048;
/// The record bytes that one step examines. The last message may exceed the limit.
const EXAMINED_BYTES_MAX: usize = 4 << 20;
/// Maximum messages examined by one step.
const EXAMINED_MAX: usize = 4096;
/// A selector's headers of this size count as one more pass over each record.
const HEADER_BYTES_PER_PASS: usize = 64;

impl Queue {
    /// Copies the messages of `set` that follow the cursor `after` and precede the position
    /// `before`, in order. Returns `None` if the first record must be read from disk or repaired,
    /// because an empty result marks the end.
    pub(crate) fn browse(
        &mut self,
        set: MessageSet,
        (after, before): (Option<BrowseCursor>, u64),
        count: u32,
        context: &mut impl QueueEnv,
    ) -> Option<Vec<BrowsedMessage>> {
        let request = SearchRequest {
            set,
            after,
            before,
            count,
            position: None,
            selector: Selector::default(),
            purpose: SearchPurpose::Read,
        };
        Some(self.search_step(&request, context)?.messages)
    }

    /// Performs one step of a search. Returns `None` if it cannot examine any message yet.
    pub(crate) fn search_step(
        &mut self,
        request: &SearchRequest,
        context: &mut impl QueueEnv,
    ) -> Option<SearchStep> {
        // A cursor would skip or repeat the messages that change their rank.
        if self.is_reranking() {
            return None;
        }
        let selects = !request.selector.is_empty() || request.position.is_some();
        if selects && request.after.is_none() && self.has_overdue_delays(context.now_ms()) {
            return None;
        }
        let count = FOUND_MAX.min(request.count as usize);
        let limit = if selects { EXAMINED_MAX } else { count };
        // The additional cursor shows whether the set continues.
        let cursors = self.cursors_for(request, limit + 1, context.now_ms());
        let mut step = SearchStep {
            total: self.len_of(request.set),
            next: self.next,
            order: self.order_of(request.set),
            ..SearchStep::default()
        };
        let matcher = Matcher::new(&request.selector);
        let passes = 1 + request.selector.headers.len() / HEADER_BYTES_PER_PASS;
        let (mut examined_bytes, mut found_bytes) = (0, 0);
        for (n, &cursor) in cursors.iter().enumerate() {
            let position = cursor.position;
            // A read could evict the found records, whose removal would then need a recount.
            let must_not_read = request.purpose != SearchPurpose::Read && !step.messages.is_empty();
            if n == limit
                || step.messages.len() == count
                || examined_bytes >= EXAMINED_BYTES_MAX
                || found_bytes >= FOUND_BYTES_MAX
                || (must_not_read
                    && !matches!(
                        self.estimate(position, context),
                        Some((_, SizeAccuracy::Exact))
                    ))
            {
                return Some(step);
            }
            let info = self.lookup(position, context);
            if matches!(info, Err(LookupMiss::Awaited))
                || (info.is_err() && self.is_unreadable(position))
            {
                let next = cursors[n..].iter().map(|cursor| cursor.position);
                self.hint_next(position, |_, count| next.take(count).collect());
                return (n > 0).then_some(step);
            }
            step.examined += 1;
            step.last = Some(cursor);
            let (Ok(info), Some(record)) = (info, self.annotated_record(position, context)) else {
                continue;
            };
            examined_bytes += record.len() * passes;
            let mut message = self.describe_message(cursor, &info, context.now_ms());
            if matcher.matches(&record, message.age_ms) {
                if request.purpose != SearchPurpose::Delete {
                    found_bytes += record.len();
                    message.record = record.to_vec();
                }
                step.messages.push(message);
            }
        }
        step.is_complete = true;
        Some(step)
    }

    /// Whether messages that an earlier leader had made ready may still count as delayed. A search
    /// that started now would miss them.
    fn has_overdue_delays(&self, now_ms: u64) -> bool {
        (self.is_busy() || self.is_behind())
            && self
                .delayed
                .first()
                .is_some_and(|(due_ms, _)| now_ms.saturating_sub(*due_ms) > LOOKAHEAD_MS)
    }

    fn len_of(&self, set: MessageSet) -> u64 {
        match set {
            MessageSet::Ready => self.ready.len(),
            MessageSet::Delayed => self.delayed.len() as u64,
            MessageSet::Parked => self
                .dead_letters
                .as_ref()
                .map_or(0, |dead| dead.parked.len() as u64),
        }
    }

    fn order_of(&self, set: MessageSet) -> ScanOrder {
        match set {
            MessageSet::Ready if self.is_grouped() => ScanOrder::GROUPED,
            MessageSet::Ready => ScanOrder::by_priority(self.settings.priority_scale()),
            MessageSet::Delayed | MessageSet::Parked => ScanOrder::default(),
        }
    }

    /// Returns the next `count` messages that a request must examine.
    fn cursors_for(&self, request: &SearchRequest, count: usize, now_ms: u64) -> Vec<BrowseCursor> {
        let (after, before) = (request.after, request.before);
        let cursor_at = |position| BrowseCursor {
            position,
            ..BrowseCursor::default()
        };
        if let Some(position) = request.position {
            let is_ready = request.set == MessageSet::Ready
                && position < self.next
                && self.ready.contains(position, self.due_ms(position));
            return Vec::from_iter(is_ready.then(|| cursor_at(position)));
        }
        match request.set {
            MessageSet::Ready if self.is_grouped() => {
                let ready = self.ready_in_queue_order(after, before);
                ready.take(count).collect()
            }
            MessageSet::Ready => self.ready.iter_after(after, before).take(count).collect(),
            MessageSet::Delayed => {
                let delayed = self.delayed_after(after, before, now_ms);
                delayed.take(count).collect()
            }
            MessageSet::Parked => {
                let from = after.map_or(0, |cursor| cursor.position.saturating_add(1));
                self.dead_letters
                    .iter()
                    .flat_map(|dead| dead.parked.range(from.min(before)..before))
                    .map(|(position, _)| cursor_at(*position))
                    .take(count)
                    .collect()
            }
        }
    }

    /// Returns a message without its record.
    fn describe_message(
        &self,
        cursor: BrowseCursor,
        info: &MessageInfo,
        now_ms: u64,
    ) -> BrowsedMessage {
        let parked = self
            .dead_letters
            .as_ref()
            .and_then(|dead| dead.parked.get(&info.position));
        let since_ms = match parked {
            Some(parked) => parked.since_ms,
            None if info.arrived_ms > 0 && self.delay_key(info.position).is_some() => {
                info.arrived_ms
            }
            None => self.waiting_since_ms(info),
        };
        BrowsedMessage {
            cursor,
            redelivered: self.is_redelivery(info),
            age_ms: now_ms.saturating_sub(since_ms),
            reason: parked.map(|parked| parked.reason),
            record: Vec::new(),
        }
    }
}
