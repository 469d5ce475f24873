//! The leader's state machine for one queue: it admits, delivers and settles messages and enforces
//! the queue's settings.
//!
//! After any call, the leader calls [`Queue::tick`], which handles expiry, length limits and
//! dead-lettering and returns the time of the next tick. No method waits for the disk. Work that
//! lacks a record stops, and resumes once the leader has had it read.
//!
//! Invariants:
//!
//! - A message is ready, unacked by one consumer, delayed, dead-lettering, parked or removed.
//!   Between two of these states, within one call, it is *detached*.
//! - Positions only increase. A requeued message keeps its position, so it is redelivered before
//!   later messages.
//!
//! Cost: O(1) per message for arrival, delivery and settlement. A replicated queue needs no
//! per-message memory for messages that simply wait in order.

mod admin;
mod admission;
mod closed;
mod consumers;
mod context;
mod dead_letter;
mod delivery;
mod discards;
mod expiry;
mod groups;
mod keyed;
mod paging;
mod ready;
mod reconfigure;
mod records;
mod replicated;
mod runs;
mod spans;
mod store;
#[cfg(test)]
mod tests;
mod ttl;

pub(crate) use admin::browse::HeadLookup;
pub(crate) use admission::Admission;
pub(crate) use closed::ClosedState;
pub(crate) use consumers::consumers_of;
pub(crate) use context::{Delivery, EventSink, QueueChange, QueueEnv};
pub use dead_letter::{DeadLetter, DeadLetterOutcome};
pub(crate) use dead_letter::{DeadLetterExcess, PARKED_BYTES_MAX, PARKED_MAX, SendStop};
pub(crate) use paging::file::{BlockRead, FileBuilder, ReleasedPages, WrittenFile};
pub use paging::file::{PageFile, PageReadError, PageStorage};
pub(crate) use records::lookup::{UNREADABLE_RETRY_MS, WantedRecords};
pub use records::memory::{CacheLimit, MemoryUse};
pub(crate) use records::oldest::OldestRecords;
pub use records::order::OrderProperties;
pub use records::quarantine::HeldMessages;
pub(crate) use records::shared_block::{BlockHolder, SharedBlock, SharedBlocks};
pub(crate) use records::window::{RecordWindow, WINDOW_OVERHEAD, WindowBuilder};
pub(crate) use records::{Record, RecordBuffer};
#[cfg(test)]
pub(crate) use spans::FOLLOWED_MAX;
pub use spans::{FinishedSpans, QueueSpan};
pub use store::RoutedPublish;

use crate::stats::{Flow, MessageCounts};
use crate::types::FIRST_POSITION;
use crate::types::annotations::AnnotationMap;
use crate::types::cause::ChangeCause;
use crate::types::delivery_state::{DeliveryState, DeliveryStateMap};
use crate::types::ttl_history::TtlHistory;
use crate::types::wait_times::WaitTimes;
use admission::RefusedPublishes;
use consumers::{Consumers, PermitWait};
use dead_letter::DeadLetterState;
use delivery::claims::Claims;
use delivery::rate::TokenBucket;
use discards::DiscardState;
use expiry::Expiry;
use groups::GroupState;
use keyed::KeyedState;
use paging::PageIndex;
use ready::{REQUEUED_RANK, Rank, ReadyMessages};
use reconfigure::Rerank;
use records::lookup::ReadState;
use records::recount::ByteRecount;
use replicated::ReplicatedState;
use spans::SpanState;
use std::collections::BTreeSet;
use std::sync::Arc;
use warren_model::QueueSettings;
use warren_model::metadata::RecordMetadata;

/// Maximum messages that timers and limits process between two calls of [`Queue::tick`], so that a
/// mass expiry blocks the worker for only a few milliseconds. The budget grows by the number of new
/// arrivals, so that it keeps up with any publisher.
const TICK_BUDGET: u64 = 2048;
/// How long a queue waits before checking again whether its settings are current.
const STALE_SETTINGS_RETRY_MS: u64 = 100;

/// Why a consumer was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum ConsumeError {
    /// The new consumer or an existing one requires exclusive access.
    #[error("the queue is in exclusive use")]
    ExclusiveUse,
    /// A consumer with this id already exists.
    #[error("the consumer already exists")]
    Duplicate,
}

/// How much work the leader allows a queue to do.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum ServiceMode {
    /// Consumer recovery is incomplete, or the leader may have been replaced. No message is
    /// delivered, expired or dropped.
    Suspended,
    /// The log does not yet record that the queue is in use. No message is delivered.
    NotInUse,
    #[default]
    Full,
}

/// A message's position, metadata and arrival time, without its contents.
#[derive(Clone, Copy, Debug)]
struct MessageInfo {
    position: u64,
    metadata: RecordMetadata,
    arrived_ms: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Queue {
    /// The name under which the queue appears in `x-death` headers.
    pub(crate) name: Arc<str>,
    settings: Arc<QueueSettings>,
    mode: ServiceMode,
    /// Whether an operator has paused deliveries.
    paused: bool,
    /// The position of the next message.
    next: u64,
    records: RecordBuffer,
    cache_limit: CacheLimit,
    ready: ReadyMessages,
    consumers: Consumers,
    permit_wait: PermitWait,
    /// Set exactly if the settings have a delivery rate.
    bucket: Option<Box<TokenBucket>>,
    /// Allocated on the first delivery.
    waits: Option<Box<WaitTimes>>,
    /// Allocated on the first refusal.
    refusals: Option<Box<RefusedPublishes>>,
    unacked: u64,
    unacked_bytes: u64,
    claims: Option<Box<Claims>>,
    /// Delivery states of ready, unacked and delayed messages.
    states: DeliveryStateMap,
    annotations: AnnotationMap,
    /// Delayed messages, as due time and position.
    delayed: BTreeSet<(u64, u64)>,
    /// Body bytes of the delayed messages; an estimate for those delayed by an earlier leader.
    delayed_bytes: u64,
    dead_letters: Option<Box<DeadLetterState>>,
    discards: Option<Box<DiscardState>>,
    spans: Option<Box<SpanState>>,
    expiry: Expiry,
    ttls: Option<TtlHistory>,
    keyed: Option<Box<KeyedState>>,
    /// Set exactly if the settings group the messages.
    groups: Option<Box<GroupState>>,
    replicated: Option<ReplicatedState>,
    /// Set while an unreplicated queue has records in page files.
    pages: Option<Box<PageIndex>>,
    /// Allocated on the first read from disk.
    reading: Option<Box<ReadState>>,
    recount: Option<Box<ByteRecount>>,
    rerank: Option<Box<Rerank>>,
    /// Whether the ready messages may be out of date, because a timer or limit is waiting for a
    /// record from disk, or because they are being ranked again.
    is_behind: bool,
    /// The smallest number of ready messages since the queue fell behind, or `None` if it is up to
    /// date.
    min_len_while_behind: Option<u64>,
    /// Whether any message has had a non-default priority.
    has_priorities: bool,
    /// Whether any message has been delayed.
    has_delays: bool,
    /// The remaining work budget; see [`TICK_BUDGET`].
    budget: u64,
    /// The value of `next` at the last tick.
    next_at_last_tick: u64,
    pub(crate) flow: Flow,
}

impl Queue {
    /// Creates an empty unreplicated queue.
    pub(crate) fn new(settings: Arc<QueueSettings>) -> Self {
        Self {
            groups: settings.group_by.as_ref().map(|_| Box::default()),
            bucket: settings.delivery_rate.map(TokenBucket::full),
            settings,
            next: FIRST_POSITION,
            budget: TICK_BUDGET,
            ..Self::default()
        }
    }

    pub(crate) fn settings(&self) -> &Arc<QueueSettings> {
        &self.settings
    }

    /// Replaces the settings. Except for a shorter TTL, they also apply to existing messages.
    pub(crate) fn set_settings(&mut self, settings: Arc<QueueSettings>) {
        let before = std::mem::replace(&mut self.settings, settings);
        self.reset_deadlines();
        self.update_bucket();
        if before.group_by != self.settings.group_by {
            // The counts of deliveries describe the previous key.
            self.groups = None;
            self.rebuild_groups();
        }
        if before.bytes_max.is_none() {
            self.schedule_recount();
        } else if self.settings.bytes_max.is_none() {
            self.recount = None;
        }
    }

    /// Returns the position that the next message will get.
    pub(crate) fn next(&self) -> u64 {
        self.next
    }

    pub(crate) fn mode(&self) -> ServiceMode {
        self.mode
    }

    pub(crate) fn set_mode(&mut self, mode: ServiceMode) {
        self.mode = mode;
    }

    /// Returns the queue's counts. `bytes` covers only the records in memory and in page files.
    pub(crate) fn counts(&self) -> MessageCounts {
        MessageCounts {
            ready: self.ready.len(),
            unacked: self.unacked,
            bytes: match &self.pages {
                Some(pages) => self.resident_bytes() + pages.bytes(),
                None => self.records.bytes(),
            },
            consumers: self.consumers.len(),
        }
    }

    /// Runs due timers and enforces limits. Returns the time of the next tick, which may be now.
    pub(crate) fn tick(&mut self, context: &mut impl QueueEnv) -> Option<u64> {
        self.debug_assert_totals();
        self.records.compact_if_due();
        if self.mode == ServiceMode::Suspended {
            self.suspend_turns(context);
            return None;
        }
        let now_ms = context.now_ms();
        self.budget =
            TICK_BUDGET + self.next - std::mem::replace(&mut self.next_at_last_tick, self.next);
        self.advance_rerank(context);
        if context.settings_are_current() {
            self.begin_ttl_history();
        }
        self.enforce_consumer_timeouts(context);
        self.end_grace_if_due(context);
        self.consumers.skip_overdue_reservations(now_ms);
        let expiry_ms = match self.settings.store {
            None => self.catch_up(true, context),
            Some(_) => self.tick_store(context),
        };
        self.deliver_early(context);
        self.report_to_links(context);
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
            self.permit_wait.until_ms,
            self.schedule_token(now_ms),
            self.consumers.reservations_due_ms(),
            self.unreadable_retry_ms(now_ms),
            self.evict_idle_records(now_ms),
            self.sweep_keys(now_ms),
            self.remove_orphans(context),
            self.is_grouped()
                .then(|| self.review_groups(now_ms))
                .flatten(),
        ];
        next.into_iter().flatten().min()
    }

    /// Asserts that the counts and byte totals match each other. No message may be detached.
    fn debug_assert_totals(&self) {
        let (ready, delayed) = (self.ready.len(), self.delayed.len() as u64);
        debug_assert_eq!(ready == 0, self.ready.first().is_none(), "ready count");
        debug_assert!(ready > 0 || self.ready.bytes == 0, "ready bytes");
        debug_assert!(self.unacked > 0 || self.unacked_bytes == 0, "unacked bytes");
        debug_assert!(delayed > 0 || self.delayed_bytes == 0, "delayed bytes");
        debug_assert!(
            self.unacked == 0 || self.consumers.has_holders(),
            "unacked messages have no consumer"
        );
        debug_assert!(
            ready + self.unacked + delayed <= self.next.saturating_sub(FIRST_POSITION),
            "a message is in two states"
        );
    }

    /// Brings the ready messages up to date before a request is served. Records that were just read
    /// are not passed to consumers first, because a consumer that drains every read would starve
    /// the request.
    pub(crate) fn prepare_response(&mut self, context: &mut impl QueueEnv) {
        if !self.is_busy() && self.settings.store.is_none() {
            self.catch_up(!self.is_fresh(), context);
        }
    }

    /// Brings the ready messages up to date, as far as the budget and the records in memory allow.
    /// Returns the time of the next expiry check.
    fn catch_up(&mut self, may_dispatch: bool, context: &mut impl QueueEnv) -> Option<u64> {
        self.advance_recount(context);
        self.is_behind = self.is_recounting() || self.is_reranking();
        self.end_delays(context);
        // Deliver first, so that a length limit never drops a message that a consumer could take.
        if may_dispatch
            || self
                .settings
                .exceeds_limits(self.ready.len(), self.ready.bytes)
        {
            self.dispatch(context);
        }
        if self.is_restoring() {
            return None;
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

    /// Whether more work is due than one call of [`Queue::tick`] could do.
    pub(crate) fn is_busy(&self) -> bool {
        self.budget == 0
    }

    /// Whether the ready messages cannot be brought up to date until a disk read completes.
    pub(crate) fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// Consumes one unit of the work budget. Returns false if the work must wait for the next
    /// [`Queue::tick`].
    fn spend_budget(&mut self) -> bool {
        let has_budget = !self.is_busy();
        self.budget -= u64::from(has_budget);
        has_budget
    }

    /// Returns the end of a message's delay, if it has or had one.
    #[inline]
    fn due_ms(&self, position: u64) -> Option<u64> {
        self.states.get(position)?.due_ms()
    }

    /// Maps a `priority` property to this queue's priority, and enables priorities on first use.
    #[inline]
    fn priority(&mut self, property: Option<u8>) -> i16 {
        let priority = self.settings.priority(property);
        if priority != 0 && !self.has_priorities {
            self.enable_priorities();
        }
        priority
    }

    /// Enables priorities. Until now requeued messages were first by position alone, so a quorum
    /// queue must move them to the top rank.
    #[cold]
    fn enable_priorities(&mut self) {
        self.has_priorities = true;
        let returned = self.states.iter().filter(|(_, state)| state.returns > 0);
        for (position, state) in returned.filter(|_| self.settings.quorum) {
            self.ready.rerank(REQUEUED_RANK, position, state.due_ms());
        }
    }

    /// Returns the rank of a message in this state. Without priorities a requeued message keeps its
    /// rank: its position already puts it first, and in order with the deliveries of a failed
    /// leader.
    fn rank(&self, priority: i16, state: &DeliveryState) -> Rank {
        if self.settings.quorum && self.has_priorities && state.returns > 0 {
            REQUEUED_RANK
        } else {
            priority
        }
    }

    /// Detaches a ready message. Returns false if it is not ready.
    #[inline]
    fn take_ready(&mut self, info: &MessageInfo) -> bool {
        self.count_taken(info);
        let due_ms = self.due_ms(info.position);
        self.ready
            .remove(info.position, due_ms, info.metadata.body_bytes)
    }

    /// Permanently removes a detached message. Use [`Queue::discard`] if that drops it.
    #[inline]
    fn remove(&mut self, position: u64, cause: ChangeCause) {
        self.records.release(position);
        self.states.remove(position..position + 1);
        self.log(QueueChange::Removed(position..position + 1, cause));
    }
}
