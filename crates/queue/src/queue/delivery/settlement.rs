//! Removes or requeues unacked messages, either because the consumer settles them or because it has
//! gone. Also reattaches consumers after a link failure or a leader change.

use super::unacked::UnackedMessage;
use crate::queue::groups::MemberState;
use crate::queue::records::lookup::SizeAccuracy;
use crate::queue::{ConsumeError, Queue, QueueEnv};
use crate::types::cause::ChangeCause;
use crate::types::delivery_state::{DeathReason, DeliveryPhase, DeliveryState};
use std::collections::BTreeSet;
use warren_model::spans::MessageStep;
use warren_model::{ConsumerId, ConsumerOptions, SessionId, Settlement, Subscription, mutant};

impl Queue {
    /// Settles messages for consumer `id`. Positions that it does not hold are ignored: the session
    /// has validated the delivery tags, so those messages have since been redelivered or removed.
    /// Their indexes are passed to `on_ignored`.
    pub(crate) fn settle_each(
        &mut self,
        id: ConsumerId,
        positions: &[u64],
        settlement: Settlement,
        context: &mut impl QueueEnv,
        mut on_ignored: impl FnMut(usize),
    ) {
        let holder = self.consumers.index_or_insert(id);
        let mut settled = 0;
        for (index, &position) in positions.iter().enumerate() {
            if let Some(unacked) = self.take_to_settle(holder, position, settlement, context) {
                settled += 1;
                self.apply_settlement(&unacked, (settlement, None), context);
            } else {
                on_ignored(index);
            }
        }
        if settlement == Settlement::Accept {
            self.flow.ack += settled;
        }
        self.consumers.refresh(holder);
        self.dispatch(context);
    }

    /// Detaches the message that a consumer settles, unless it has passed to another.
    #[inline(always)]
    pub(super) fn take_to_settle(
        &mut self,
        holder: u32,
        position: u64,
        settlement: Settlement,
        context: &mut impl QueueEnv,
    ) -> Option<UnackedMessage> {
        // A message delivered by an earlier leader may be settled before its consumer has
        // reattached.
        let unacked = self.take_unacked(holder, position).or_else(|| {
            // A link's session reports a delivery that has timed out as released.
            let is_late = self
                .consumers
                .get_mut(holder)
                .is_some_and(|c| c.is_suspended())
                && settlement != Settlement::AutoAck;
            let is_claimed =
                self.replicated.is_some() && !is_late && self.claim(holder, position, context);
            is_claimed.then(|| self.take_unacked(holder, position))?
        });
        // A final settlement also applies if an earlier recipient reattached first and claimed
        // the message.
        let is_final = !matches!(settlement, Settlement::Requeue | Settlement::Fail);
        unacked.or_else(|| is_final.then(|| self.take_claimed(position))?)
    }

    /// Settles a detached message. If it is requeued, it waits until `due_ms`.
    #[inline(always)]
    pub(super) fn apply_settlement(
        &mut self,
        unacked: &UnackedMessage,
        (settlement, due_ms): (Settlement, Option<u64>),
        context: &mut impl QueueEnv,
    ) {
        let position = unacked.position;
        match settlement {
            Settlement::Accept => self.remove(position, ChangeCause::Accepted),
            Settlement::AutoAck | Settlement::AutoAckGet => {
                self.remove(position, ChangeCause::Taken)
            }
            Settlement::Discard | Settlement::FailAndDiscard => {
                if settlement == Settlement::FailAndDiscard {
                    let state = self.state_after_return(position, ChangeCause::Failed);
                    self.states.insert(position, state);
                }
                self.end_step(position, MessageStep::Rejected);
                let is_current = context.settings_are_current();
                self.dead_letter(position, DeathReason::Rejected, is_current);
            }
            Settlement::Requeue | Settlement::Modify => {
                self.requeue(unacked, (ChangeCause::Returned, due_ms), context)
            }
            Settlement::Fail => self.requeue(unacked, (ChangeCause::Failed, due_ms), context),
        }
    }

    /// Detaches an unacked message from its consumer.
    #[inline]
    pub(in crate::queue) fn take_unacked(
        &mut self,
        holder: u32,
        position: u64,
    ) -> Option<UnackedMessage> {
        let unacked = self.consumers.get_mut(holder)?.unacked.remove(position)?;
        self.unacked -= 1;
        self.unacked_bytes -= u64::from(unacked.body_bytes);
        Some(unacked)
    }

    /// Moves a ready or delayed message to a consumer's unacked messages. Returns false if it is
    /// neither.
    pub(in crate::queue) fn claim(
        &mut self,
        holder: u32,
        position: u64,
        context: &mut impl QueueEnv,
    ) -> bool {
        let due_ms = self.due_ms(position);
        // The end of a delay is not logged, so a new leader may still consider the message delayed.
        let delayed = due_ms
            .map(|due_ms| (due_ms, position))
            .filter(|key| self.delayed.contains(key));
        if delayed.is_none() && !self.ready.contains(position, due_ms) {
            return false;
        }
        let Some((info, accuracy)) = self.estimate(position, context) else {
            return false;
        };
        match delayed {
            Some(key) => self.remove_delayed(key, info.metadata.body_bytes),
            None => drop(self.take_ready(&info)),
        }
        self.add_unacked(holder, (&info, accuracy), context.now_ms());
        if accuracy == SizeAccuracy::Estimated {
            self.schedule_recount();
        }
        true
    }

    /// Requeues a detached message at its original position, unless the settings delay or
    /// dead-letter it. A future `due_ms` replaces the delay of the settings.
    pub(in crate::queue) fn requeue(
        &mut self,
        unacked: &UnackedMessage,
        (cause, due_ms): (ChangeCause, Option<u64>),
        context: &mut impl QueueEnv,
    ) {
        let position = unacked.position;
        let state = self.state_after_return(position, cause);
        self.end_by_requeue(position, cause, state.returns);
        if self
            .settings
            .delivery_limit
            .is_some_and(|limit| state.failures > limit)
        {
            self.states.insert(position, state);
            return self.dead_letter(
                position,
                DeathReason::DeliveryLimit,
                context.settings_are_current(),
            );
        }
        self.unfollow(position);
        let requested_ms = due_ms.and_then(|due_ms| due_ms.checked_sub(context.now_ms()));
        if let Some(delay_ms) = requested_ms.or_else(|| self.requeue_delay_ms(&state, cause)) {
            let state = state.delayed(context.now_ms(), delay_ms);
            self.log_state(position, state, cause);
            return self.delay(position, state, unacked.body_bytes);
        }
        self.log_state(position, state, cause);
        let priority = self.priority(unacked.priority);
        self.make_ready(position, priority, unacked.body_bytes, state);
        if unacked.accuracy == SizeAccuracy::Estimated {
            self.schedule_recount_of(position, unacked.body_bytes);
        }
        self.track_deadline_at(position);
    }

    fn state_after_return(&self, position: u64, cause: ChangeCause) -> DeliveryState {
        let mut state = self.states.get(position).unwrap_or_default();
        state.returns = state.returns.saturating_add(1);
        state.failures = state.failures.saturating_add(u32::from(cause.is_failure()));
        state
    }

    /// Returns how long a requeued message is delayed, if at all.
    fn requeue_delay_ms(&self, state: &DeliveryState, cause: ChangeCause) -> Option<u64> {
        if mutant!(RetriesAtOnce) {
            return None;
        }
        let retry = self.settings.retry.filter(|retry| {
            if cause.is_failure() {
                retry.after_failure
            } else {
                retry.after_return && cause != ChangeCause::LinkLost
            }
        });
        let retry_delay = retry.map(|retry| retry.delay_ms(state.failures, state.returns));
        if mutant!(LostNodesNotAwaited) {
            return retry_delay;
        }
        // The consumer's node may only be partitioned, and the consumer may still be processing the
        // message.
        let disconnect_delay = self
            .settings
            .disconnected_timeout_ms
            .filter(|ms| *ms > 0 && cause == ChangeCause::NodeLost);
        retry_delay.max(disconnect_delay)
    }

    /// Makes a message ready and stores its delivery state.
    pub(in crate::queue) fn make_ready(
        &mut self,
        position: u64,
        priority: i16,
        body_bytes: u32,
        state: DeliveryState,
    ) {
        let (rank, bytes) = (self.rank(priority, &state), body_bytes.into());
        self.states.insert(position, state);
        self.track_in_group(position, MemberState::Ready);
        if mutant!(RequeueAtTail) && state.phase != DeliveryPhase::Delayed {
            return self.ready.insert(-1, position..position + 1, bytes);
        }
        if state.phase == DeliveryPhase::Delayed {
            self.ready.insert_due(rank, state.at, position, bytes);
        } else {
            self.ready.insert(rank, position..position + 1, bytes);
        }
    }

    /// Removes a consumer or getter and requeues its messages.
    pub(super) fn remove_consumer(
        &mut self,
        id: ConsumerId,
        cause: ChangeCause,
        context: &mut impl QueueEnv,
    ) {
        let messages = self.consumers.remove(id).unwrap_or_default();
        self.requeue_all(messages.iter().collect(), cause, context);
    }

    fn requeue_all(
        &mut self,
        mut messages: Vec<UnackedMessage>,
        cause: ChangeCause,
        context: &mut impl QueueEnv,
    ) {
        messages.sort_by_key(|unacked| unacked.position);
        for unacked in messages {
            self.unacked -= 1;
            self.unacked_bytes -= u64::from(unacked.body_bytes);
            self.requeue(&unacked, (cause, None), context);
        }
    }

    /// Removes consumers and getters. Returns true if that removed the queue's last consumer.
    pub(super) fn remove_consumers(
        &mut self,
        ids: &[ConsumerId],
        cause: ChangeCause,
        context: &mut impl QueueEnv,
    ) -> bool {
        let had_consumers = self.consumers.len() > 0;
        for id in ids {
            self.remove_consumer(*id, cause, context);
        }
        self.dispatch(context);
        had_consumers && self.consumers.len() == 0
    }

    /// Removes a consumer or getter whose channel has closed. Returns true if it was the last
    /// consumer.
    pub(crate) fn release(&mut self, id: ConsumerId, context: &mut impl QueueEnv) -> bool {
        self.remove_consumers(&[id], ChangeCause::ChannelLost, context)
    }

    /// Removes a session's consumers and getters. Returns true if that removed the last consumer.
    pub(crate) fn session_gone(
        &mut self,
        session: SessionId,
        cause: ChangeCause,
        context: &mut impl QueueEnv,
    ) -> bool {
        self.remove_consumers(&self.consumers.of_session(session), cause, context)
    }

    /// Whether the session has a consumer or an unacked message in this queue.
    pub(crate) fn has_session(&self, session: SessionId) -> bool {
        !self.consumers.of_session(session).is_empty()
    }

    /// Handles the failure of a session's peer link. Its consumers keep their unacked messages, but
    /// receive no more until they are reattached by [`Queue::reattach`].
    pub(crate) fn session_disconnected(&mut self, session: SessionId) {
        self.consumers.session_disconnected(session);
    }

    /// Removes the consumers and getters that a session did not reattach over its new link, because
    /// it closed them while the link was down. Returns true if that removed the last consumer.
    pub(crate) fn session_reconnected(
        &mut self,
        session: SessionId,
        context: &mut impl QueueEnv,
    ) -> bool {
        let mut ids = self.consumers.of_session(session);
        ids.retain(|id| self.consumers.is_disconnected(*id));
        self.remove_consumers(&ids, ChangeCause::ChannelLost, context)
    }

    /// Reattaches a consumer after a leader change or link failure. `claimed` lists the messages
    /// that it reports as unacked; any others recorded for it are requeued. Returns the positions
    /// whose claims are rejected.
    pub(crate) fn reattach(
        &mut self,
        id: ConsumerId,
        subscription: Option<Subscription>,
        options: ConsumerOptions,
        claimed: &[u64],
        context: &mut impl QueueEnv,
    ) -> Result<Vec<u64>, ConsumeError> {
        let mut before = self.consumers.remove(id).unwrap_or_default();
        let added = subscription.map_or(Ok(()), |s| {
            self.consumers.add(id, s, options, &self.settings)
        });
        let (holder, mut lost) = (self.consumers.index_or_insert(id), Vec::new());
        if let Some(consumer) = self.consumers.get_mut(holder) {
            consumer.options = options;
        }
        // A session lists a message twice if a get returned it again after a link failure.
        let mut listed = BTreeSet::new();
        for &position in claimed
            .iter()
            .filter(|at| added.is_ok() && listed.insert(**at))
        {
            if let Some(unacked) = before.remove(position)
                && let Some(consumer) = self.consumers.get_mut(holder)
            {
                consumer.unacked.insert(unacked);
            } else if !self.register_claim((id, holder, options), position, context) {
                lost.push(position);
            }
        }
        self.consumers.refresh(holder);
        self.requeue_all(before.iter().collect(), ChangeCause::LinkLost, context);
        self.dispatch(context);
        added.map(|()| lost)
    }
}
