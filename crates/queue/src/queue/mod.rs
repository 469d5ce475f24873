//! One queue as its leader serves it.
//!
//! Flow: messages come in through `arriving`, go out through `delivering`, and come back or leave
//! through `settling`. After any call the leader calls [`Queue::tend`], which does what time and
//! limits ask for (`expiring`, `dying`) and says when it wants to be called again. Nothing here
//! waits for the disk (`reading`).
//! Invariants: a message is ready, held by one consumer, delayed, dying, parked, or gone. Positions
//! only grow, and a message that comes back keeps its position, so that it is delivered again
//! before all that came after it.
//! Cost: O(1) a message for arrival, delivery and settlement. A replicated queue takes no memory
//! for a message that waits in its place.

mod arriving;
mod claims;
mod consumers;
mod context;
mod counting;
mod delivering;
mod dying;
mod expiring;
mod holdings;
mod operating;
mod read_ahead;
mod reading;
mod ready;
mod records;
mod replicated;
mod runs;
mod settling;
#[cfg(test)]
mod tests;

pub(crate) use arriving::Admission;
pub(crate) use consumers::consumers_of;
pub(crate) use context::{Change, Context, Delivery, Sink};
pub use dying::{DeadLetter, Fate, PARKED_MAX};
pub(crate) use reading::Want;
pub(crate) use records::{Record, Records};

use crate::cause::Cause;
use crate::index::FIRST;
use crate::mark::Mark;
use crate::marks::Marks;
use crate::numbers::{Counts, Flow};
use claims::Claims;
use consumers::Consumers;
use counting::Counting;
use dying::Dead;
use expiring::Expiry;
use ready::{RETURNED, Rank, Ready};
use replicated::Replicated;
use std::collections::BTreeSet;
use std::sync::Arc;
use warren_model::Rules;
use warren_model::head::Head;

/// Messages that time and limits deal with between two calls of [`Queue::tend`]: a million that
/// expire at once hold up nobody for more than a few milliseconds. As many more as have arrived
/// meanwhile, so that they keep up with any publisher.
const STEPS_MAX: u64 = 2048;
/// How soon a queue looks again whether its rules are known to be the newest.
const STALE_RULES_PAUSE_MS: u64 = 100;

/// A consumer was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum ConsumeError {
    /// It wants to be alone, or somebody else is.
    #[error("the queue is in exclusive use")]
    ExclusiveUse,
    /// The same id consumes already.
    #[error("this consumer exists already")]
    Duplicate,
}

/// How far the leader lets a queue act.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Service {
    /// It is not known who holds what, or another leader may know better: nothing is delivered,
    /// and nothing dies by itself.
    Suspended,
    /// The log does not say yet that the queue is in use: nothing is delivered.
    Unused,
    #[default]
    Full,
}

/// A message as far as the queue has looked at it.
#[derive(Clone, Copy, Debug)]
struct Seen {
    position: u64,
    head: Head,
    arrived_ms: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Queue {
    rules: Arc<Rules>,
    service: Service,
    /// By an operator.
    paused: bool,
    /// The position of the next message.
    next: u64,
    records: Records,
    ready: Ready,
    consumers: Consumers,
    unacked: u64,
    unacked_bytes: u64,
    claims: Claims,
    /// Of messages that are ready, held or delayed.
    marks: Marks,
    /// End of the delay, and position.
    delayed: BTreeSet<(u64, u64)>,
    /// Body bytes; an estimate for messages that an earlier leader delayed.
    delayed_bytes: u64,
    dead: Option<Box<Dead>>,
    expiry: Expiry,
    replicated: Option<Replicated>,
    counting: Option<Box<Counting>>,
    /// Time or a limit may have changed the ready messages, which an awaited record will tell.
    is_behind: bool,
    /// The fewest ready messages since it was last up to date, unless it is.
    shortest_behind: Option<u64>,
    /// A message has had another priority than the usual one.
    has_priorities: bool,
    /// See [`STEPS_MAX`].
    steps_left: u64,
    /// `next`, as the queue was last tended.
    tended_to: u64,
    pub(crate) flow: Flow,
}

impl Queue {
    /// An empty queue that is not replicated.
    pub(crate) fn new(rules: Arc<Rules>) -> Self {
        Self {
            rules,
            next: FIRST,
            steps_left: STEPS_MAX,
            ..Self::default()
        }
    }

    pub(crate) fn rules(&self) -> &Arc<Rules> {
        &self.rules
    }

    /// Other rules hold from now on, also for the messages that are there.
    pub(crate) fn set_rules(&mut self, rules: Arc<Rules>) {
        let before = std::mem::replace(&mut self.rules, rules);
        self.reconsider_deadlines();
        if before.bytes_max.is_none() {
            self.doubt_bytes();
        } else if self.rules.bytes_max.is_none() {
            self.counting = None;
        }
    }

    /// The position that the next message will get.
    pub(crate) fn next(&self) -> u64 {
        self.next
    }

    pub(crate) fn service(&self) -> Service {
        self.service
    }

    pub(crate) fn set_service(&mut self, service: Service) {
        self.service = service;
    }

    /// Numbers to show; the bytes are those in memory.
    pub(crate) fn counts(&self) -> Counts {
        Counts {
            ready: self.ready.len(),
            unacked: self.unacked,
            bytes: self.records.bytes(),
            consumers: self.consumers.len(),
        }
    }

    /// Does what is due. Returns when more will be, which may be now.
    pub(crate) fn tend(&mut self, context: &mut impl Context) -> Option<u64> {
        if self.service == Service::Suspended {
            return None;
        }
        let now_ms = context.now_ms();
        self.steps_left = STEPS_MAX + self.next - std::mem::replace(&mut self.tended_to, self.next);
        self.time_consumers_out(context);
        let by_rules = self.catch_up(true, context);
        let len = self.ready.len();
        self.shortest_behind = match self.shortest_behind {
            Some(shortest) if self.is_behind || self.is_busy() => Some(shortest.min(len)),
            Some(_) | None => self.is_behind.then_some(len),
        };
        let due_ms = self.delayed.first().map(|(due_ms, _)| *due_ms);
        let next = [
            by_rules,
            self.is_busy().then_some(now_ms),
            due_ms.filter(|due_ms| !self.is_behind || *due_ms > now_ms),
            self.expiry.timeout_ms,
            self.cool(now_ms),
        ];
        next.into_iter().flatten().min()
    }

    /// Brings the ready messages up to date for a question. Records that have just been read stay
    /// for it: consumers that take all that the disk brings would keep it waiting for ever.
    pub(crate) fn prepare_answer(&mut self, context: &mut impl Context) {
        if !self.is_busy() {
            self.catch_up(!self.is_fresh(), context);
        }
    }

    /// Brings the ready messages up to date, as far as steps are left and records are there.
    /// Returns when the rules will next end a message.
    fn catch_up(&mut self, feeds: bool, context: &mut impl Context) -> Option<u64> {
        self.count_bytes(context);
        self.is_behind = self.is_counting();
        self.end_delays(context);
        // Nothing is dropped that a consumer can take.
        if feeds || self.rules.is_exceeded(self.ready.len(), self.ready.bytes) {
            self.pump(context);
        }
        if !context.rules_are_current() {
            let waits = self.ready.len() > 0 && *self.rules != Rules::default();
            return (waits || self.dying() > 0 || self.may_have_own_deadlines())
                .then_some(context.now_ms() + STALE_RULES_PAUSE_MS);
        }
        self.drop_heads(context);
        let deadline_ms = self.expire(context);
        self.send_dead_letters(context);
        deadline_ms
    }

    /// Whether more is due than one call of [`Queue::tend`] could do.
    pub(crate) fn is_busy(&self) -> bool {
        self.steps_left == 0
    }

    /// Whether its ready messages will be up to date only when awaited records are there.
    pub(crate) fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// Counts one more step; false if it has to wait for the next call of [`Queue::tend`].
    fn step(&mut self) -> bool {
        let may = !self.is_busy();
        self.steps_left -= u64::from(may);
        may
    }

    /// The end of a message's delay, if it has or had one.
    #[inline]
    fn due_ms(&self, position: u64) -> Option<u64> {
        self.marks.get(position)?.due_ms()
    }

    /// A message's priority in this queue.
    #[inline]
    fn priority(&mut self, property: Option<u8>) -> i16 {
        let priority = self.rules.priority(property);
        if priority != 0 && !self.has_priorities {
            self.begin_priorities();
        }
        priority
    }

    /// Messages that came back have been in front by their positions alone.
    #[cold]
    fn begin_priorities(&mut self) {
        self.has_priorities = true;
        let returned = self.marks.iter().filter(|(_, mark)| mark.returns > 0);
        for (position, mark) in returned.filter(|_| self.rules.quorum) {
            self.ready.rerank(RETURNED, position, mark.due_ms());
        }
    }

    /// Where a message with this mark lines up. Without priorities its position puts a message
    /// that came back in front already, and in order with those that a lost leader delivered.
    fn rank(&self, priority: i16, mark: &Mark) -> Rank {
        if self.rules.quorum && self.has_priorities && mark.returns > 0 {
            RETURNED
        } else {
            priority
        }
    }

    /// Takes a message out of the ready ones. False if it is none of them.
    #[inline]
    fn take_ready(&mut self, seen: &Seen) -> bool {
        let due_ms = self.due_ms(seen.position);
        self.ready
            .remove(seen.position, due_ms, seen.head.body_bytes)
    }

    /// A message that is in no state any more is gone for good.
    #[inline]
    fn remove(&mut self, position: u64, cause: Cause) {
        self.records.release(position);
        self.marks.remove(position..position + 1);
        self.log(Change::Removed(position..position + 1, cause));
    }
}
