//! The parts of a queue that are specific to replication: restoring it from its index when a leader
//! opens it, and collecting the changes to write to the shard's log.

use super::admin::load::QueueLoad;
use super::delivery::early::EarlyState;
use super::delivery::horizon::HorizonState;
use super::keyed::KeyedState;
use super::{Queue, QueueChange, QueueEnv, ServiceMode};
use crate::replica::index::{Extent, QueueIndex};
use crate::types::cause::ChangeCause;
use crate::types::delivery_state::{DeliveryPhase, DeliveryState};
use std::collections::BTreeSet;
use std::sync::Arc;
use warren_model::{QueueSettings, mutant};

#[derive(Debug, Default)]
pub(super) struct ReplicatedState {
    /// Messages before this position may have been delivered by an earlier leader, unless
    /// they are beyond its horizon.
    pub(super) inherited: u64,
    pub(super) horizon: HorizonState,
    /// This leader has not delivered any message at or after this position.
    pub(super) delivered_to: u64,
    /// The assumed arrival time of messages that arrived before feature level 3.
    pub(super) since_ms: u64,
    /// Admitted messages that are in flight in the log.
    pub(super) in_flight: u64,
    pub(super) in_flight_bytes: u64,
    /// How many in-flight messages have a delay.
    pub(super) in_flight_delayed: u64,
    /// No in-flight message from this position on has a TTL of 0.
    pub(super) zero_ttl_end: u64,
    /// Positions of the in-flight messages that are dead-lettered on arrival.
    pub(super) rejected: BTreeSet<u64>,
    pub(super) load: Option<Box<QueueLoad>>,
    pub(super) early: Option<Box<EarlyState>>,
    changes: Vec<QueueChange>,
}

impl ReplicatedState {
    /// Whether no publish or change is in progress.
    pub(super) fn is_settled(&self) -> bool {
        self.in_flight == 0
            && self.rejected.is_empty()
            && self.changes.is_empty()
            && self.early.as_deref().is_none_or(EarlyState::is_empty)
    }
}

impl Queue {
    /// Restores a replicated queue from its index. Unacked messages count as ready until their
    /// consumers reattach and claim them.
    pub(crate) fn restore(
        settings: Arc<QueueSettings>,
        index: &QueueIndex,
        inherited: u64,
        context: &impl QueueEnv,
    ) -> Self {
        let replicated = ReplicatedState {
            inherited,
            horizon: HorizonState::restore(index, inherited),
            since_ms: context.now_ms(),
            ..ReplicatedState::default()
        };
        let mut queue = Self {
            mode: ServiceMode::Suspended,
            paused: index.is_paused(),
            next: index.next(),
            ttls: index.ttl_history().cloned(),
            next_at_last_tick: index.next(),
            replicated: Some(replicated),
            ..Self::new(settings)
        };
        if mutant!(PauseForgotten) {
            queue.paused = false;
        }
        if let Some(keys) = index.keys_for_leader() {
            queue.keyed = Some(Box::new(KeyedState::new(keys)));
        }
        if mutant!(KeysForgotten) {
            queue.keyed = None;
        }
        queue.consumers.active = index.active();
        queue.expiry.message_ttl_end = index.expiring_to();
        let mut state_positions = index.states().iter().map(|(at, _)| at).peekable();
        for extent in index.extents_from(0) {
            extent.for_each_run(|mut run, mut property| {
                if mutant!(PrioritiesForgotten) {
                    property = None;
                }
                let rank = queue.priority(property);
                while !run.is_empty() {
                    let until = state_positions
                        .next_if(|position_with_state| *position_with_state < run.end)
                        .unwrap_or(run.end);
                    if run.start < until {
                        let bytes = extent.body_bytes_of(until - run.start);
                        queue.ready.insert(rank, run.start..until, bytes);
                    }
                    run.start = run.start.max(until + 1);
                }
            });
        }
        // Building the set from a sorted vector is faster and packs the tree's nodes.
        let mut delayed = Vec::new();
        queue.states = index.states().clone();
        queue.annotations = index.annotations().clone();
        let mut extents = index.extents_from(0).peekable();
        for (position, state) in index.states().iter() {
            while extents.next_if(|extent| extent.end() <= position).is_some() {}
            // Only live messages have delivery states.
            if let Some(extent) = extents.peek().filter(|extent| extent.first <= position) {
                let n = (position - extent.first) as u32;
                queue.restore_with_state((extent, n), state, &mut delayed);
            }
        }
        queue.has_delays = !delayed.is_empty();
        delayed.sort_unstable();
        queue.delayed = delayed.into_iter().collect();
        queue.reset_deadlines();
        queue.schedule_recount();
        if index.delivers_early() {
            queue.skip_early_positions();
        }
        queue
    }

    fn restore_with_state(
        &mut self,
        (extent, n): (&Extent, u32),
        mut state: DeliveryState,
        delayed: &mut Vec<(u64, u64)>,
    ) {
        let position = extent.first + u64::from(n);
        if (mutant!(DeathsForgotten) && matches!(state.phase, DeliveryPhase::DeadLettering(_)))
            || (mutant!(DelaysForgotten) && state.phase == DeliveryPhase::Delayed)
        {
            state = state.with_phase(DeliveryPhase::Ready, 0);
            self.states.insert(position, state);
        }
        match state.phase {
            DeliveryPhase::Ready => {
                let rank = self.rank(self.settings.priority(extent.summary.priority(n)), &state);
                self.ready
                    .insert(rank, position..position + 1, extent.body_bytes_of(1));
            }
            DeliveryPhase::Delayed => {
                delayed.push((state.at, position));
                self.delayed_bytes += extent.body_bytes_of(1);
            }
            DeliveryPhase::DeadLettering(reason) => self
                .dead_letter_state()
                .restore_dead_lettering(position, state, reason),
            DeliveryPhase::Parked(reason) => self
                .dead_letter_state()
                .restore_parked(position, state.at, reason),
        }
        if matches!(
            state.phase,
            DeliveryPhase::DeadLettering(_) | DeliveryPhase::Parked(_)
        ) {
            self.states.remove(position..position + 1);
        }
    }

    /// Whether the record of a message that arrives now should stay in memory.
    #[inline]
    pub(super) fn arrival_stays_in_memory(&mut self) -> bool {
        // A record queued after messages that are not in memory would not be needed soon.
        self.replicated.is_none()
            || (self.consumers.len() > 0
                && self.records.bytes() <= self.cache_limit.bytes()
                && self
                    .settings
                    .fits_in_memory(self.ready.len(), self.ready.bytes)
                && (self.ready.len() == 0
                    || self.records.get(self.next - 1).is_some()
                    || self
                        .groups
                        .as_ref()
                        .is_some_and(|groups| groups.has_scanned_to(self.next))))
    }

    /// Evicts a record that will not be needed soon, if it can be read back from disk.
    pub(super) fn evict_record(&mut self, position: u64) {
        if self.replicated.is_some() || self.is_on_page(position) {
            self.records.release(position);
        }
    }

    /// Returns the position from which no leader has delivered any message.
    pub(crate) fn delivered_to(&self) -> u64 {
        let replicated = self.replicated.as_ref();
        replicated.map_or(0, |r| r.delivered_to.max(r.inherited))
    }

    /// Records a change. Every removal passes through here, also in an unreplicated queue.
    #[inline]
    pub(super) fn log(&mut self, change: QueueChange) {
        if let QueueChange::Removed(run, cause) = &change {
            if let Some(spans) = &mut self.spans {
                spans.messages_removed(run.clone(), *cause);
            }
            self.annotations.remove(run.clone());
            if let Some(pages) = &mut self.pages {
                pages.remove(run.clone());
            }
            if let Some(keyed) = &mut self.keyed {
                keyed.messages_removed(run.clone());
            }
        }
        if self.is_grouped() {
            self.finish_in_groups(&change);
        }
        let Some(ReplicatedState { changes, .. }) = &mut self.replicated else {
            return;
        };
        match (changes.last_mut(), &change) {
            (Some(QueueChange::Removed(last, last_cause)), QueueChange::Removed(run, cause))
                if last.end == run.start && last_cause == cause =>
            {
                last.end = run.end;
            }
            (
                Some(QueueChange::StateSet(last, last_state, last_cause)),
                QueueChange::StateSet(run, state, cause),
            ) if last.end == run.start && last_state == state && last_cause == cause => {
                last.end = run.end;
            }
            (Some(QueueChange::Keys(last)), QueueChange::Keys(update))
                if (last.now_ms, last.capacity) == (update.now_ms, update.capacity) =>
            {
                last.added.extend_from_slice(&update.added);
            }
            _ => changes.push(change),
        }
    }

    pub(super) fn log_state(&mut self, position: u64, state: DeliveryState, cause: ChangeCause) {
        self.log(QueueChange::StateSet(position..position + 1, state, cause));
    }

    /// Returns the changes since the last call, in order.
    #[inline]
    pub(crate) fn take_changes(&mut self) -> Vec<QueueChange> {
        let replicated = self.replicated.as_mut();
        replicated.map_or_else(Vec::new, |r| std::mem::take(&mut r.changes))
    }
}
