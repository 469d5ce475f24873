//! One queue as its leader serves it.
//!
//! Flow: messages come in through `arriving`, go out through `delivering`, and come back or leave
//! through `settling`. After any call the leader calls [`Queue::tick`], which does what time and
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
pub(crate) use context::{Delivery, EventSink, QueueChange, QueueEnv};
pub use dying::{DeadLetter, DeadLetterOutcome, PARKED_MAX};
pub(crate) use reading::WantedRecords;
pub(crate) use records::{Record, RecordBuffer};

use crate::cause::ChangeCause;
use crate::index::FIRST_POSITION;
use crate::mark::DeliveryState;
use crate::marks::DeliveryStateMap;
use crate::numbers::{Flow, MessageCounts};
use claims::Claims;
use consumers::Consumers;
use counting::ByteRecount;
use dying::DeadLetterState;
use expiring::Expiry;
use ready::{REQUEUED_RANK, Rank, ReadyMessages};
use replicated::ReplicatedState;
use std::collections::BTreeSet;
use std::sync::Arc;
use warren_model::QueueSettings;
use warren_model::head::RecordMetadata;

/// Messages that time and limits deal with between two calls of [`Queue::tick`]: a million that
/// expire at once hold up nobody for more than a few milliseconds. As many more as have arrived
/// meanwhile, so that they keep up with any publisher.
const TICK_BUDGET: u64 = 2048;
/// How soon a queue looks again whether its rules are known to be the newest.
const STALE_SETTINGS_RETRY_MS: u64 = 100;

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
pub(crate) enum ServiceMode {
    /// It is not known who holds what, or another leader may know better: nothing is delivered,
    /// and nothing dies by itself.
    Suspended,
    /// The log does not say yet that the queue is in use: nothing is delivered.
    NotInUse,
    #[default]
    Full,
}

/// A message as far as the queue has looked at it.
#[derive(Clone, Copy, Debug)]
struct MessageInfo {
    position: u64,
    metadata: RecordMetadata,
    arrived_ms: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Queue {
    settings: Arc<QueueSettings>,
    mode: ServiceMode,
    /// By an operator.
    paused: bool,
    /// The position of the next message.
    next: u64,
    records: RecordBuffer,
    ready: ReadyMessages,
    consumers: Consumers,
    unacked: u64,
    unacked_bytes: u64,
    claims: Claims,
    /// Of messages that are ready, held or delayed.
    states: DeliveryStateMap,
    /// End of the delay, and position.
    delayed: BTreeSet<(u64, u64)>,
    /// Body bytes; an estimate for messages that an earlier leader delayed.
    delayed_bytes: u64,
    dead_letters: Option<Box<DeadLetterState>>,
    expiry: Expiry,
    replicated: Option<ReplicatedState>,
    recount: Option<Box<ByteRecount>>,
    /// Time or a limit may have changed the ready messages, which an awaited record will tell.
    is_behind: bool,
    /// The fewest ready messages since it was last up to date, unless it is.
    min_len_while_behind: Option<u64>,
    /// A message has had another priority than the usual one.
    has_priorities: bool,
    /// See [`TICK_BUDGET`].
    budget: u64,
    /// `next`, as the queue was last tended.
    next_at_last_tick: u64,
    pub(crate) flow: Flow,
}

impl Queue {
    /// An empty queue that is not replicated.
    pub(crate) fn new(settings: Arc<QueueSettings>) -> Self {
        Self {
            settings,
            next: FIRST_POSITION,
            budget: TICK_BUDGET,
            ..Self::default()
        }
    }

    pub(crate) fn settings(&self) -> &Arc<QueueSettings> {
        &self.settings
    }

    /// Other rules hold from now on, also for the messages that are there.
    pub(crate) fn set_settings(&mut self, settings: Arc<QueueSettings>) {
        let before = std::mem::replace(&mut self.settings, settings);
        self.reset_deadlines();
        if before.bytes_max.is_none() {
            self.schedule_recount();
        } else if self.settings.bytes_max.is_none() {
            self.recount = None;
        }
    }

    /// The position that the next message will get.
    pub(crate) fn next(&self) -> u64 {
        self.next
    }

    pub(crate) fn mode(&self) -> ServiceMode {
        self.mode
    }

    pub(crate) fn set_mode(&mut self, mode: ServiceMode) {
        self.mode = mode;
    }

    /// Numbers to show; the bytes are those in memory.
    pub(crate) fn counts(&self) -> MessageCounts {
        MessageCounts {
            ready: self.ready.len(),
            unacked: self.unacked,
            bytes: self.records.bytes(),
            consumers: self.consumers.len(),
        }
    }

    /// Does what is due. Returns when more will be, which may be now.
    pub(crate) fn tick(&mut self, context: &mut impl QueueEnv) -> Option<u64> {
        if self.mode == ServiceMode::Suspended {
            return None;
        }
        let now_ms = context.now_ms();
        self.budget =
            TICK_BUDGET + self.next - std::mem::replace(&mut self.next_at_last_tick, self.next);
        self.enforce_consumer_timeouts(context);
        let expiry_ms = self.catch_up(true, context);
        let len = self.ready.len();
        self.min_len_while_behind = match self.min_len_while_behind {
            Some(shortest) if self.is_behind || self.is_busy() => Some(shortest.min(len)),
            Some(_) | None => self.is_behind.then_some(len),
        };
        let due_ms = self.delayed.first().map(|(due_ms, _)| *due_ms);
        let next = [
            expiry_ms,
            self.is_busy().then_some(now_ms),
            due_ms.filter(|due_ms| !self.is_behind || *due_ms > now_ms),
            self.expiry.timeout_ms,
            self.evict_idle_records(now_ms),
        ];
        next.into_iter().flatten().min()
    }

    /// Brings the ready messages up to date for a question. Records that have just been read stay
    /// for it: consumers that take all that the disk brings would keep it waiting for ever.
    pub(crate) fn prepare_response(&mut self, context: &mut impl QueueEnv) {
        if !self.is_busy() {
            self.catch_up(!self.is_fresh(), context);
        }
    }

    /// Brings the ready messages up to date, as far as steps are left and records are there.
    /// Returns when the rules will next end a message.
    fn catch_up(&mut self, may_dispatch: bool, context: &mut impl QueueEnv) -> Option<u64> {
        self.advance_recount(context);
        self.is_behind = self.is_recounting();
        self.end_delays(context);
        // Nothing is dropped that a consumer can take.
        if may_dispatch
            || self
                .settings
                .exceeds_limits(self.ready.len(), self.ready.bytes)
        {
            self.dispatch(context);
        }
        if !context.settings_are_current() {
            let waits = self.ready.len() > 0 && *self.settings != QueueSettings::default();
            return (waits || self.dead_lettering() > 0 || self.may_have_message_ttls())
                .then_some(context.now_ms() + STALE_SETTINGS_RETRY_MS);
        }
        self.drop_heads(context);
        let deadline_ms = self.expire(context);
        self.send_dead_letters(context);
        deadline_ms
    }

    /// Whether more is due than one call of [`Queue::tick`] could do.
    pub(crate) fn is_busy(&self) -> bool {
        self.budget == 0
    }

    /// Whether its ready messages will be up to date only when awaited records are there.
    pub(crate) fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// Counts one more step; false if it has to wait for the next call of [`Queue::tick`].
    fn spend_budget(&mut self) -> bool {
        let has_budget = !self.is_busy();
        self.budget -= u64::from(has_budget);
        has_budget
    }

    /// The end of a message's delay, if it has or had one.
    #[inline]
    fn due_ms(&self, position: u64) -> Option<u64> {
        self.states.get(position)?.due_ms()
    }

    /// A message's priority in this queue.
    #[inline]
    fn priority(&mut self, property: Option<u8>) -> i16 {
        let priority = self.settings.priority(property);
        if priority != 0 && !self.has_priorities {
            self.enable_priorities();
        }
        priority
    }

    /// Messages that came back have been in front by their positions alone.
    #[cold]
    fn enable_priorities(&mut self) {
        self.has_priorities = true;
        let returned = self.states.iter().filter(|(_, state)| state.returns > 0);
        for (position, state) in returned.filter(|_| self.settings.quorum) {
            self.ready.rerank(REQUEUED_RANK, position, state.due_ms());
        }
    }

    /// Where a message with this mark lines up. Without priorities its position puts a message
    /// that came back in front already, and in order with those that a lost leader delivered.
    fn rank(&self, priority: i16, state: &DeliveryState) -> Rank {
        if self.settings.quorum && self.has_priorities && state.returns > 0 {
            REQUEUED_RANK
        } else {
            priority
        }
    }

    /// Takes a message out of the ready ones. False if it is none of them.
    #[inline]
    fn take_ready(&mut self, info: &MessageInfo) -> bool {
        let due_ms = self.due_ms(info.position);
        self.ready
            .remove(info.position, due_ms, info.metadata.body_bytes)
    }

    /// A message that is in no state any more is gone for good.
    #[inline]
    fn remove(&mut self, position: u64, cause: ChangeCause) {
        self.records.release(position);
        self.states.remove(position..position + 1);
        self.log(QueueChange::Removed(position..position + 1, cause));
    }
}
