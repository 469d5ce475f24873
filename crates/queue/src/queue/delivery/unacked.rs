//! The unacked messages of one consumer, by position.
//!
//! Cost: O(1) for messages that are delivered and settled in position order, otherwise O(log n).

use crate::queue::records::lookup::SizeAccuracy;
use std::collections::{BTreeMap, VecDeque};

/// The number of settled entries that is always tolerated before the deque is compacted.
const GAPS_MIN: usize = 1024;

/// A message that has been delivered but not settled.
#[derive(Clone, Copy, Debug)]
pub(in crate::queue) struct UnackedMessage {
    pub(in crate::queue) position: u64,
    pub(in crate::queue) since_ms: u64,
    pub(in crate::queue) body_bytes: u32,
    /// Whether `body_bytes` is exact.
    pub(in crate::queue) accuracy: SizeAccuracy,
    /// The `priority` property. The queue may map it differently by the time of a requeue.
    pub(in crate::queue) priority: Option<u8>,
}

#[derive(Debug, Default)]
pub(in crate::queue) struct UnackedSet {
    /// Messages delivered in increasing position order, each with a flag that is cleared when it is
    /// settled. The first entry is always unacked.
    ordered: VecDeque<(UnackedMessage, bool)>,
    gaps: usize,
    /// Whether an entry of `ordered` may have been delivered before its predecessor.
    has_mixed_ages: bool,
    out_of_order: BTreeMap<u64, UnackedMessage>,
}

impl UnackedSet {
    #[inline]
    pub(in crate::queue) fn len(&self) -> u32 {
        (self.ordered.len() - self.gaps + self.out_of_order.len()) as u32
    }

    #[inline]
    pub(in crate::queue) fn insert(&mut self, message: UnackedMessage) {
        debug_assert!(
            self.get_mut(message.position).is_none(),
            "message {} is already unacked",
            message.position
        );
        let last = self.ordered.back();
        if last.is_none_or(|(last, _)| last.position < message.position) {
            self.has_mixed_ages = last
                .is_some_and(|(last, _)| self.has_mixed_ages || message.since_ms < last.since_ms);
            self.ordered.push_back((message, true));
        } else {
            self.out_of_order.insert(message.position, message);
        }
    }

    #[inline]
    pub(in crate::queue) fn remove(&mut self, position: u64) -> Option<UnackedMessage> {
        let at = match self.ordered.front() {
            Some((first, _)) if first.position == position => Ok(0),
            Some(_) | None => self
                .ordered
                .binary_search_by_key(&position, |(h, _)| h.position),
        };
        let Some((message, is_unacked @ true)) = at.ok().and_then(|at| self.ordered.get_mut(at))
        else {
            return self.out_of_order.remove(&position);
        };
        let message = *message;
        *is_unacked = false;
        self.gaps += 1;
        self.trim();
        Some(message)
    }

    /// Moves the delivery times of messages back. Returns the earliest resulting time.
    pub(in crate::queue) fn backdate(
        &mut self,
        deliveries: impl Iterator<Item = (u64, u64)>,
    ) -> Option<u64> {
        let backdate = |(position, since_ms)| {
            let message = self.get_mut(position)?;
            message.since_ms = message.since_ms.min(since_ms);
            Some(message.since_ms)
        };
        let earliest_ms = deliveries.filter_map(backdate).min()?;
        let times = self.ordered.iter().map(|(message, _)| message.since_ms);
        self.has_mixed_ages = !times.is_sorted();
        Some(earliest_ms)
    }

    fn get_mut(&mut self, position: u64) -> Option<&mut UnackedMessage> {
        let at = self
            .ordered
            .binary_search_by_key(&position, |(message, _)| message.position);
        match at.ok().and_then(|at| self.ordered.get_mut(at)) {
            Some((message, true)) => Some(message),
            Some((_, false)) | None => self.out_of_order.get_mut(&position),
        }
    }

    #[inline]
    fn trim(&mut self) {
        while self
            .ordered
            .pop_front_if(|(_, is_unacked)| !*is_unacked)
            .is_some()
        {
            self.gaps -= 1;
        }
        if self.gaps > GAPS_MIN && self.gaps * 2 > self.ordered.len() {
            self.ordered.retain(|(_, is_unacked)| *is_unacked);
            self.gaps = 0;
        }
        // Release the capacity left over from a burst.
        if self.ordered.is_empty() && self.ordered.capacity() > 64 * GAPS_MIN {
            self.ordered = VecDeque::new();
        }
    }

    pub(in crate::queue) fn lowest_position(&self) -> Option<u64> {
        let ordered = self.ordered.front().map(|(message, _)| message.position);
        let others = self.out_of_order.keys().next().copied();
        ordered.into_iter().chain(others).min()
    }

    /// Offers the messages to `accept`, but may skip those that follow a refused one by their delivery
    /// time and then by their position.
    pub(in crate::queue) fn offer_oldest(&self, mut accept: impl FnMut(&UnackedMessage) -> bool) {
        for (message, _) in self.ordered.iter().filter(|(_, is_unacked)| *is_unacked) {
            if !accept(message) && !self.has_mixed_ages {
                break;
            }
        }
        for message in self.out_of_order.values() {
            accept(message);
        }
    }

    /// Returns all messages in unspecified order.
    pub(in crate::queue) fn iter(&self) -> impl Iterator<Item = UnackedMessage> {
        let ordered = self.ordered.iter().filter(|(_, is_unacked)| *is_unacked);
        ordered
            .map(|(message, _)| *message)
            .chain(self.out_of_order.values().copied())
    }
}
