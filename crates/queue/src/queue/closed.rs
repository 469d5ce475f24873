//! The compact form of a queue that has nothing to do: it has no consumer and no work in progress,
//! and its messages simply wait.
//!
//! Closing keeps all state that affects behaviour and drops only caches and the histogram of waits. It
//! does not depend on the index, so it works alike for unreplicated queues and while changes are still in flight in the log.
//! [`Queue::close`] names every field, so that a new one cannot be overlooked.

use super::admin::load::QueueLoad;
use super::admission::RefusedPublishes;
use super::delivery::horizon::HorizonState;
use super::delivery::rate::TokenBucket;
use super::discards::DiscardState;
use super::groups::GroupDeliveries;
use super::keyed::KeyedState;
use super::ready::ReadyMessages;
use super::records::lookup::ReadState;
use super::replicated::ReplicatedState;
use super::{Queue, RecordBuffer};
use crate::stats::{Flow, GroupStats};
use crate::types::annotations::AnnotationMap;
use crate::types::delivery_state::DeliveryStateMap;
use crate::types::discard::DiscardCounts;
use crate::types::ttl_history::TtlHistory;
use std::sync::Arc;
use warren_model::{ConsumerId, QueueSettings};

/// An unreplicated queue with more record bytes stays open. A closed queue takes no part in
/// reclaiming memory, so it needs its own copy of each record.
const RECORD_BYTES_MAX: u64 = 2048;

/// The state of a closed [`Queue`]. Parts that few queues have are boxed.
#[derive(Debug)]
pub(crate) struct ClosedState {
    pub(crate) flow: Flow,
    pub(crate) paused: bool,
    next: u64,
    ready: ReadyMessages,
    /// The end of the per-message TTLs, and the TTL history. `None` if there are no TTLs.
    ttls: Option<Box<(u64, TtlHistory)>>,
    has_ttl_history: bool,
    has_priorities: bool,
    has_delays: bool,
    is_replicated: bool,
    inherited: u64,
    delivered_to: u64,
    since_ms: u64,
    horizon: Option<Box<HorizonState>>,
    load: Option<Box<QueueLoad>>,
    records: Option<Box<RecordBuffer>>,
    states: Option<Box<(DeliveryStateMap, AnnotationMap)>>,
    active_consumer: Option<Box<ConsumerId>>,
    group_deliveries: Option<Box<GroupDeliveries>>,
    limits: Option<Box<LimitState>>,
}

/// The state of a closed queue's delivery rate, and its counts of refused and discarded messages.
#[derive(Debug, Default)]
struct LimitState {
    bucket: Option<Box<TokenBucket>>,
    refusals: Option<Box<RefusedPublishes>>,
    discarded: Option<Box<DiscardCounts>>,
}

impl Queue {
    /// Whether [`Queue::close`] would lose nothing.
    pub(crate) fn can_close(&self) -> bool {
        let record_bytes_max = match self.replicated {
            Some(_) => 0,
            None => RECORD_BYTES_MAX,
        };
        !self.consumers.has_holders()
            && self.claims.is_none()
            && self.load_progress().is_none()
            && self.keyed.as_deref().is_none_or(KeyedState::is_unused)
            && !self
                .groups
                .as_ref()
                .is_some_and(|groups| groups.has_blocked_groups())
            && self.recount.is_none()
            && self.pages.is_none()
            && !self.reading.as_deref().is_some_and(ReadState::is_waiting)
            && !self.is_reranking()
            && self.delayed.is_empty()
            && self.dead_lettering() == 0
            && !self.has_parked()
            && !self.is_busy()
            && !self.is_behind
            && self.min_len_while_behind.is_none()
            && (self.ready.len() == 0 || !self.expiry.tracks_deadlines())
            && self.records.bytes() <= record_bytes_max
            && self
                .replicated
                .as_ref()
                .is_none_or(ReplicatedState::is_settled)
    }

    /// Releases the spare memory of a queue that [can close](Queue::can_close).
    pub(crate) fn shrink(&mut self) {
        self.records.shrink();
        self.dead_letters = None;
        self.rebuild_groups();
        if self.ready.len() == 0 {
            self.ready = ReadyMessages::default();
        }
    }

    /// Converts a queue that has been [shrunk](Queue::shrink).
    pub(crate) fn close(self) -> ClosedState {
        debug_assert!(self.can_close());
        let Self {
            paused,
            next,
            records,
            ready,
            consumers,
            states,
            annotations,
            expiry,
            ttls,
            replicated,
            has_priorities,
            has_delays,
            flow,
            groups,
            discards,
            bucket,
            refusals,
            // Only open queues report this.
            waits: _,
            // The leader supplies these again.
            name: _,
            settings: _,
            mode: _,
            cache_limit: _,
            // Each tick sets these.
            budget: _,
            next_at_last_tick: _,
            // These are empty in a queue that can close.
            unacked: _,
            unacked_bytes: _,
            claims: _,
            delayed: _,
            delayed_bytes: _,
            dead_letters: _,
            spans: _,
            keyed: _,
            pages: _,
            reading: _,
            recount: _,
            rerank: _,
            is_behind: _,
            min_len_while_behind: _,
            permit_wait: _,
        } = self;
        let is_replicated = replicated.is_some();
        let replicated = replicated.unwrap_or_default();
        let keeps_horizon = replicated.horizon.must_be_kept(ready.len() > 0);
        let discarded = discards.and_then(|discards| discards.close());
        ClosedState {
            flow,
            paused,
            next,
            ready,
            has_ttl_history: ttls.is_some(),
            ttls: Some((expiry.message_ttl_end, ttls.unwrap_or_default()))
                .filter(|ttls| *ttls != Default::default())
                .map(Box::new),
            has_priorities,
            has_delays,
            is_replicated,
            inherited: replicated.inherited,
            delivered_to: replicated.delivered_to,
            since_ms: replicated.since_ms,
            horizon: keeps_horizon.then(|| Box::new(replicated.horizon)),
            load: replicated.load,
            records: (records.bytes() > 0).then(|| Box::new(records)),
            // An annotated message has been requeued, so it has a state.
            states: (!states.is_empty()).then(|| Box::new((states, annotations))),
            active_consumer: consumers.active.map(Box::new),
            group_deliveries: groups.map(|groups| Box::new(groups.deliveries)),
            limits: (bucket.is_some() || refusals.is_some() || discarded.is_some()).then(|| {
                Box::new(LimitState {
                    bucket,
                    refusals,
                    discarded,
                })
            }),
        }
    }
}

impl ClosedState {
    pub(crate) fn ready(&self) -> u64 {
        self.ready.len()
    }

    pub(crate) fn lacks_ttl_history(&self) -> bool {
        !self.has_ttl_history && self.ready() > 0
    }

    pub(crate) fn group_stats(&self) -> Option<GroupStats> {
        self.group_deliveries.as_ref().map(|deliveries| GroupStats {
            ungrouped: deliveries.ungrouped,
            grouped: deliveries.grouped,
            ..GroupStats::default()
        })
    }

    /// See [`Queue::delivered_to`].
    pub(crate) fn delivered_to(&self) -> u64 {
        self.delivered_to.max(self.inherited)
    }

    /// Returns the queue as it was before it was closed. The caller sets its mode and cache limit.
    pub(crate) fn reopen(self, name: Arc<str>, settings: Arc<QueueSettings>) -> Queue {
        let replicated = self.is_replicated.then(|| {
            let mut replicated = ReplicatedState::default();
            replicated.inherited = self.inherited;
            replicated.delivered_to = self.delivered_to;
            replicated.since_ms = self.since_ms;
            replicated.horizon = unbox(self.horizon);
            replicated.load = self.load;
            replicated
        });
        let (states, annotations) = unbox(self.states);
        let (message_ttl_end, ttls) = unbox(self.ttls);
        let LimitState {
            bucket,
            refusals,
            discarded,
        } = unbox(self.limits);
        let mut queue = Queue {
            name,
            flow: self.flow,
            paused: self.paused,
            next: self.next,
            next_at_last_tick: self.next,
            ready: self.ready,
            ttls: self.has_ttl_history.then_some(ttls),
            has_priorities: self.has_priorities,
            has_delays: self.has_delays,
            replicated,
            records: unbox(self.records),
            states,
            annotations,
            bucket,
            refusals,
            discards: discarded.map(|total| Box::new(DiscardState::reopen(*total))),
            ..Queue::new(settings)
        };
        queue.expiry.message_ttl_end = message_ttl_end;
        queue.consumers.active = self.active_consumer.map(|id| *id);
        queue.rebuild_groups();
        if let Some(groups) = &mut queue.groups {
            groups.deliveries = unbox(self.group_deliveries);
        }
        queue
    }
}

fn unbox<T: Default>(part: Option<Box<T>>) -> T {
    part.map(|part| *part).unwrap_or_default()
}
