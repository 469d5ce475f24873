//! Keeps a replicated queue's [`DeliveryHorizon`] a little ahead of its deliveries, so that after a
//! crash the next leader flags only the front of a backlog as redelivered.
//!
//! Deliveries are not logged. Instead the leader logs a bound for each sequence of messages that
//! has a backlog, and moves it when half of the *lead* is used up. The lead follows the consumers'
//! pace, so they rarely wait for the log. A sequence without a backlog has no bound, so a queue
//! whose consumers keep up writes nothing and delivers messages on arrival.
//!
//! Invariants:
//!
//! - A message that has never been requeued is delivered only below both the applied and the
//!   proposed bound, since the next leader may find either one.
//! - No bound is set at or below a message that this or an earlier leader may have delivered.
//! - A horizon of another priority scale allows no delivery of an undelayed message, so it is replaced.

use crate::queue::{MessageInfo, Queue, QueueChange, ServiceMode};
use crate::replica::index::QueueIndex;
use crate::types::horizon::{DeliveryHorizon, Sequence};
use warren_model::queue_settings::PriorityScale;

const UNBOUNDED: u64 = DeliveryHorizon::UNBOUNDED;
/// The lead of a sequence that is not being consumed, in messages.
const LEAD_MIN: u64 = 64;
/// The lead covers this much time at the current pace. A changing queue reviews its horizon at the
/// same interval.
const LEAD_MS: u64 = 250;
/// The lead is at most this many times the messages taken since the last review, so that a short
/// burst does not count as a high pace.
const LEAD_GROWTH: u64 = 4;
/// Consumers may acknowledge all their messages at once, so the lead includes up to this many.
const UNACKED_LEAD_MAX: u64 = 4096;

#[derive(Debug, Default)]
pub(in crate::queue) struct HorizonState {
    /// The horizon that the previous leader left.
    inherited: DeliveryHorizon,
    /// The due time from which no earlier leader has delivered a delayed message.
    inherited_due_ms: u64,
    applied: DeliveryHorizon,
    proposed: Option<DeliveryHorizon>,
    /// Sorted by sequence.
    progress: Vec<Progress>,
    /// The position from which this leader has delivered nothing under an earlier priority scale.
    rescaled_at: u64,
    /// Whether a delivery is waiting for the log.
    is_blocked: bool,
    /// Whether a sequence has used up half of its lead.
    needs_renewal: bool,
    reviewed_ms: u64,
    /// The next position and the backlog at the last review, or `None` if a lead may shrink.
    reviewed: Option<(u64, u64)>,
}

/// How far the deliveries of one sequence have come.
#[derive(Debug)]
struct Progress {
    sequence: Sequence,
    /// The key from which no message has been delivered or is waiting for the log.
    reached: u64,
    /// The lower of the applied and the proposed bound.
    bound: u64,
    /// The key at which the bound is moved.
    renew_at: u64,
    /// Messages that were delivered or dropped since the last review.
    taken: u64,
    was_blocked: bool,
}

impl HorizonState {
    /// Takes over from leaders that may have delivered messages before the position `inherited`.
    pub(in crate::queue) fn restore(index: &QueueIndex, inherited: u64) -> Self {
        let bound = index.horizon().bound(Sequence::DELAYED);
        let states = index.states().iter();
        let due = states
            .take_while(|(position, _)| *position < inherited)
            .filter_map(|(_, state)| state.due_ms().filter(|_| state.returns == 0));
        let last_due_ms = due.filter(|due_ms| *due_ms < bound).max();
        Self {
            inherited: index.horizon().clone(),
            inherited_due_ms: last_due_ms.map_or(0, |due_ms| due_ms + 1),
            applied: index.horizon().clone(),
            ..Self::default()
        }
    }

    /// Whether the default state would behave differently. The progress of deliveries matters only
    /// to the messages that the queue still has.
    pub(in crate::queue) fn must_be_kept(&self, has_messages: bool) -> bool {
        !self.applied.is_unbounded()
            || self.proposed.is_some()
            || self.is_blocked
            || (has_messages
                && (!self.progress.is_empty()
                    || !self.inherited.is_unbounded()
                    || self.rescaled_at > 0
                    || self.inherited_due_ms > 0))
    }

    #[inline]
    fn progress(
        &mut self,
        scale: PriorityScale,
        sequence: Sequence,
        inherited: u64,
    ) -> &mut Progress {
        let found = self
            .progress
            .binary_search_by_key(&sequence, |p| p.sequence);
        let at = found.unwrap_or_else(|at| {
            let allowed =
                |horizon: &DeliveryHorizon| horizon.bound_in(scale, sequence).unwrap_or(0);
            let bound =
                allowed(&self.applied).min(self.proposed.as_ref().map_or(UNBOUNDED, allowed));
            let inherited_bound = self
                .inherited
                .bound_in(scale, sequence)
                .unwrap_or(UNBOUNDED);
            let reached = match sequence {
                Sequence::DELAYED => self.inherited_due_ms,
                _ => inherited.min(inherited_bound).max(self.rescaled_at),
            };
            // Most queues only ever have one sequence.
            self.progress.reserve_exact(1);
            let progress = Progress {
                sequence,
                reached,
                bound,
                renew_at: if bound == UNBOUNDED { bound } else { reached },
                taken: 0,
                was_blocked: false,
            };
            self.progress.insert(at, progress);
            at
        });
        &mut self.progress[at]
    }
}

impl Queue {
    /// Returns a message's sequence and key, or `None` if it has been requeued.
    #[inline]
    fn sequence_of(&self, scale: PriorityScale, info: &MessageInfo) -> Option<(Sequence, u64)> {
        let state = self.states.get(info.position).unwrap_or_default();
        (state.returns == 0).then(|| match state.due_ms() {
            Some(due_ms) => (Sequence::DELAYED, due_ms),
            None => {
                let priority = scale.priority(info.metadata.priority);
                (Sequence::of_priority(priority), info.position)
            }
        })
    }

    /// Whether a message may have been delivered before.
    #[inline]
    pub(in crate::queue) fn is_redelivery(&self, info: &MessageInfo) -> bool {
        if self.is_restored(info.position) {
            return true;
        }
        let inherited = self
            .replicated
            .as_ref()
            .filter(|replicated| info.position < replicated.inherited)
            .map(|replicated| &replicated.horizon.inherited);
        let scale = inherited
            .and_then(DeliveryHorizon::scale)
            .unwrap_or(self.settings.priority_scale());
        self.sequence_of(scale, info).is_none_or(|(sequence, key)| {
            inherited.is_some_and(|horizon| key < horizon.bound(sequence))
        })
    }

    /// Whether the horizon allows a message to be delivered now. If not, the next
    /// [`Queue::review_horizon`] moves the horizon past it.
    #[inline]
    pub(in crate::queue) fn reach(&mut self, info: &MessageInfo) -> bool {
        let scale = self.settings.priority_scale();
        let found = self
            .replicated
            .as_ref()
            .and_then(|_| self.sequence_of(scale, info));
        let (Some((sequence, key)), Some(replicated)) = (found, &mut self.replicated) else {
            return true;
        };
        let horizon = &mut replicated.horizon;
        let progress = horizon.progress(scale, sequence, replicated.inherited);
        let is_blocked = key >= progress.bound;
        progress.reached = progress.reached.max(key + 1);
        progress.was_blocked |= is_blocked;
        horizon.needs_renewal |= is_blocked || key >= progress.renew_at;
        horizon.is_blocked |= is_blocked;
        !is_blocked
    }

    /// Counts a message that is delivered or dropped towards the pace of its sequence.
    #[inline]
    pub(in crate::queue) fn count_taken(&mut self, info: &MessageInfo) {
        let scale = self.settings.priority_scale();
        let found = self
            .replicated
            .as_ref()
            .and_then(|_| self.sequence_of(scale, info));
        if let (Some((sequence, _)), Some(replicated)) = (found, &mut self.replicated) {
            replicated
                .horizon
                .progress(scale, sequence, replicated.inherited)
                .taken += 1;
        }
    }

    /// Whether a delivery is waiting for a new horizon to be applied.
    #[inline]
    pub(in crate::queue) fn awaits_horizon(&self) -> bool {
        self.replicated
            .as_ref()
            .is_some_and(|r| r.horizon.is_blocked)
    }

    /// Ends the sequences of the priority scale `before`, which the queue no longer has.
    pub(in crate::queue) fn rescale_horizon(&mut self, before: PriorityScale) {
        let Some(horizon) = self.replicated.as_mut().map(|r| &mut r.horizon) else {
            return;
        };
        horizon.inherited.assume_scale(before);
        horizon.applied.assume_scale(before);
        for ended in horizon
            .progress
            .extract_if(.., |progress| progress.sequence != Sequence::DELAYED)
        {
            horizon.rescaled_at = horizon.rescaled_at.max(ended.reached);
        }
        horizon.needs_renewal = true;
    }

    /// Handles the application of the proposed horizon.
    pub(crate) fn horizon_applied(&mut self) {
        let scale = self.settings.priority_scale();
        if let Some(horizon) = self.replicated.as_mut().map(|r| &mut r.horizon)
            && let Some(applied) = horizon.proposed.take()
        {
            for progress in &mut horizon.progress {
                progress.bound = applied.bound_in(scale, progress.sequence).unwrap_or(0);
            }
            (horizon.applied, horizon.is_blocked) = (applied, false);
        }
    }

    /// Proposes a new horizon if one is needed. A queue without a horizon gets one only if
    /// `may_begin` is set. Returns the time of the next review.
    pub(crate) fn review_horizon(&mut self, may_begin: bool, now_ms: u64) -> Option<u64> {
        let horizon = &self.replicated.as_ref()?.horizon;
        let backlog = self.ready.len() + self.delayed.len() as u64;
        let is_short = backlog <= LEAD_MIN;
        if self.mode == ServiceMode::Suspended
            || horizon.proposed.is_some()
            || (horizon.applied.is_unbounded() && (is_short || !may_begin))
        {
            return None;
        }
        let is_urgent = horizon.needs_renewal || is_short;
        if !is_urgent && horizon.reviewed == Some((self.next, backlog)) {
            return None;
        }
        if !is_urgent && now_ms < horizon.reviewed_ms + LEAD_MS {
            return Some(horizon.reviewed_ms + LEAD_MS);
        }
        let elapsed_ms = now_ms.saturating_sub(horizon.reviewed_ms);
        let is_moving = horizon.progress.iter().any(|progress| progress.taken > 0);
        let next = self.next_horizon(elapsed_ms);

        let horizon = &mut self.replicated.as_mut()?.horizon;
        (horizon.needs_renewal, horizon.reviewed_ms) = (false, now_ms);
        horizon.reviewed = (!is_moving).then_some((self.next, backlog));
        for progress in &mut horizon.progress {
            match next.bound(progress.sequence) {
                UNBOUNDED => progress.renew_at = UNBOUNDED,
                bound => progress.bound = progress.bound.min(bound),
            }
            (progress.taken, progress.was_blocked) = (0, false);
        }
        if next != horizon.applied {
            horizon.proposed = Some(next.clone());
            self.log(QueueChange::Horizon(next));
        }
        is_moving.then_some(now_ms + LEAD_MS)
    }

    /// Chooses the bound of each sequence, `elapsed_ms` after the last review.
    fn next_horizon(&mut self, elapsed_ms: u64) -> DeliveryHorizon {
        let (ready, scale) = (self.ready.len(), self.settings.priority_scale());
        let average = (self.ready.bytes / ready.max(1)) as u32;
        let base = LEAD_MIN + self.unacked.min(UNACKED_LEAD_MAX) + self.capacity(average, ready);
        // With a TTL of 0, a delayed message that had to wait for the log would expire.
        let has_ttls = self.settings.message_ttl_ms.is_some() || self.expiry.message_ttl_end > 0;
        let Some(replicated) = &mut self.replicated else {
            return DeliveryHorizon::default();
        };
        // Consumers reach a lower priority only with what the higher ones leave of the lead.
        let (mut bounds, mut left) = (Vec::new(), base);
        for queue in self.ready.priorities() {
            let sequence = Sequence::of_priority(queue.rank);
            let progress = replicated
                .horizon
                .progress(scale, sequence, replicated.inherited);
            let lead = left.max(LEAD_MIN) + progress.pace(elapsed_ms);
            left = lead.saturating_sub(queue.len());
            let keys = queue.positions_from(progress.reached);
            bounds.push((sequence, progress.next_bound(keys, lead)));
        }
        if !has_ttls {
            let progress =
                replicated
                    .horizon
                    .progress(scale, Sequence::DELAYED, replicated.inherited);
            let lead = base + progress.pace(elapsed_ms);
            let sets = self
                .ready
                .priorities()
                .map(|queue| queue.due())
                .chain([&self.delayed]);
            let first = sets.flat_map(|set| set.range((progress.reached, 0)..).take(lead as usize));
            let mut keys: Vec<u64> = first.map(|(due_ms, _)| *due_ms).collect();
            keys.sort_unstable();
            bounds.push((
                Sequence::DELAYED,
                progress.next_bound(keys.into_iter(), lead),
            ));
        }
        let mut horizon = DeliveryHorizon::new(bounds);
        horizon.assume_scale(scale);
        horizon
    }
}

impl Progress {
    /// Returns how many messages are expected to be taken within [`LEAD_MS`].
    fn pace(&self, elapsed_ms: u64) -> u64 {
        let most = self.taken * LEAD_GROWTH;
        // While deliveries waited for the log, the measured pace was the log's.
        if self.was_blocked {
            most
        } else {
            most.min(self.taken * LEAD_MS / elapsed_ms.max(1))
        }
    }

    /// Returns a bound that covers the first `lead` of the undelivered `keys`, and sets the key at
    /// which it is renewed. The current bound is kept if it covers at least half of them.
    fn next_bound(&mut self, mut keys: impl Iterator<Item = u64>, lead: u64) -> u64 {
        let half = (lead / 2 - 1) as usize;
        let Some((middle, last)) = keys.nth(half).and_then(|key| Some((key, keys.nth(half)?)))
        else {
            return UNBOUNDED;
        };
        // A new leader moves an inherited bound only once it delivers. Otherwise each leader change
        // would flag another lead of messages.
        if self.bound == self.reached && self.taken == 0 && !self.was_blocked {
            return self.bound;
        }
        if self.reached <= self.renew_at && middle < self.bound && self.bound - 1 <= last {
            return self.bound;
        }
        self.renew_at = middle;
        last.saturating_add(1)
    }
}
