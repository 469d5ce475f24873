//! Attaches and cancels consumers, dispatches ready messages to them, and serves `basic.get`.

pub(super) mod claims;
pub(super) mod early;
pub(super) mod horizon;
pub(super) mod links;
pub(super) mod rate;
pub(super) mod settlement;
pub(super) mod unacked;

use super::groups::MemberState;
use super::records::lookup::{LookupMiss, SizeAccuracy};
use super::{
    ConsumeError, Delivery, EventSink, MessageInfo, Queue, QueueChange, QueueEnv, Record,
    ServiceMode,
};
use crate::message::amend::rewrite_for_link;
use crate::message::headers::rewrite_for_delivery;
use crate::types::cause::ChangeCause;
use crate::types::delivery_state::{DeathReason, DeliveryState};
use bytes::Bytes;
use unacked::UnackedMessage;
use warren_model::message::extension;
use warren_model::metadata::has_spans;
use warren_model::{ConsumerId, ConsumerOptions, Credit, Subscription, mutant};

/// Returns the record to deliver, or `None` if this one needs no change.
#[inline]
fn rewrite(record: &[u8], state: Option<DeliveryState>, is_link: bool) -> Option<Bytes> {
    if is_link {
        rewrite_for_link(record, state.unwrap_or_default())
    } else {
        rewrite_for_delivery(record, state.as_ref())
    }
}

/// Passes a message to the sink, in its rewritten form if it has one. Returns the number of bytes
/// for which the session will return credit.
#[inline]
fn send(
    to: ConsumerId,
    (position, record): (u64, &Record<'_>),
    (redelivered, rewritten): (bool, Option<Bytes>),
    sink: &mut impl EventSink,
) -> u32 {
    let (block, offset, len) = match &rewritten {
        Some(rewritten) => (rewritten, 0, rewritten.len() as u32),
        None => (record.block, record.offset, record.len),
    };
    sink.deliver(
        to,
        &Delivery {
            position,
            redelivered,
            block,
            offset,
            len,
        },
    );
    len - extension(&block[offset as usize..][..len as usize]).len() as u32
}

impl Queue {
    /// Sets the credit with which `id` starts when it is added or reattached by the next call.
    pub(crate) fn set_initial_credit(&mut self, id: ConsumerId, credit: Credit) {
        self.consumers.initial_credit = Some((id, credit));
    }

    /// Adds a consumer and dispatches ready messages.
    pub(crate) fn consume(
        &mut self,
        id: ConsumerId,
        subscription: Subscription,
        options: ConsumerOptions,
        context: &mut impl QueueEnv,
    ) -> Result<(), ConsumeError> {
        if self.consumers.initial_grant.is_some() {
            // A session that repeats a link's request drops the deliveries of its earlier attempt.
            self.remove_consumer(id, ChangeCause::LinkLost, context);
        }
        self.reset_if_disconnected(id, context);
        // An exclusive consumer that is older than this setting may still reattach.
        if subscription.exclusive && self.settings.single_active_consumer {
            self.consumers.initial_grant = None;
            return Err(ConsumeError::ExclusiveUse);
        }
        self.consumers
            .add(id, subscription, options, &self.settings)?;
        self.dispatch(context);
        Ok(())
    }

    /// Discards the old state of a disconnected consumer or getter that repeats its request instead
    /// of reattaching. Its session never received the response, so its messages are requeued.
    pub(crate) fn reset_if_disconnected(&mut self, id: ConsumerId, context: &mut impl QueueEnv) {
        if self.consumers.is_disconnected(id) {
            self.remove_consumer(id, ChangeCause::LinkLost, context);
        }
    }

    /// Cancels a consumer, which keeps its unacked messages until it settles them. Returns true if
    /// it was the last consumer.
    pub(crate) fn cancel(&mut self, id: ConsumerId) -> bool {
        self.consumers.cancel(id) && self.consumers.len() == 0
    }

    /// Restores a consumer's byte credit after its session has written deliveries to the socket.
    pub(crate) fn add_credit(
        &mut self,
        id: ConsumerId,
        credit: Credit,
        context: &mut impl QueueEnv,
    ) {
        if self.consumers.add_credit(id, credit) {
            self.dispatch(context);
        }
    }

    /// Serves a `basic.get` and returns false if no message is available. The message stays unacked
    /// by `id` unless `no_ack` is set. In a replicated queue it stays unacked even then, because a
    /// message removed here would be lost if this leader failed.
    pub(crate) fn get(
        &mut self,
        id: ConsumerId,
        no_ack: bool,
        context: &mut impl QueueEnv,
    ) -> bool {
        self.reset_if_disconnected(id, context);
        let Some(info) = self
            .can_deliver()
            .then(|| match self.is_grouped() {
                true => self.take_deliverable(context),
                false => self.peek_next(context).inspect(|info| {
                    self.take_ready(info);
                }),
            })
            .flatten()
        else {
            self.flow.get_empty += 1;
            self.record_denial();
            self.consumers.record_poll(context.now_ms());
            return false;
        };
        self.flow.get += u64::from(!no_ack);
        self.flow.get_no_ack += u64::from(no_ack);
        self.send_detached((id, false), &info, context);
        if no_ack && self.replicated.is_none() {
            self.remove(info.position, ChangeCause::Taken);
        } else {
            let holder = self.consumers.index_or_insert(id);
            self.add_unacked(holder, (&info, SizeAccuracy::Exact), context.now_ms());
        }
        true
    }

    /// Whether a get would find a message at once, whose body has at most `bytes_max` bytes.
    pub(crate) fn next_get_fits(&mut self, bytes_max: i64, context: &mut impl QueueEnv) -> bool {
        if !self.can_deliver() || self.is_busy() || self.is_behind() {
            return false;
        }
        let next = match self.is_grouped() {
            true => self.peek_deliverable(context),
            false => self.peek_next(context),
        };
        next.is_some_and(|info| i64::from(info.metadata.body_bytes) <= bytes_max)
    }

    /// Whether a get must wait for the next message's record to be read, or for the log.
    pub(crate) fn awaits_head(&mut self, context: &mut impl QueueEnv) -> bool {
        if self.is_grouped() {
            return self.can_deliver() && self.awaits_deliverable(context);
        }
        let head = self.ready.first().filter(|_| self.can_deliver());
        head.is_some_and(|head| match self.lookup_in_order(head, context) {
            Ok(info) => !self.reach(&info),
            Err(miss) => miss == LookupMiss::Awaited,
        })
    }

    #[inline]
    pub(super) fn can_deliver(&self) -> bool {
        self.mode == ServiceMode::Full && !self.paused && !self.is_restoring() && self.has_token()
    }

    /// Returns how many messages of `len` record bytes the queue could deliver immediately, up to `max`.
    pub(super) fn capacity(&self, len: u32, max: u64) -> u64 {
        self.consumers.capacity(len, self.within_rate(max))
    }

    /// Delivers ready messages round-robin until no message, token or consumer capacity is left.
    pub(super) fn dispatch(&mut self, context: &mut impl QueueEnv) {
        if mutant!(EarlyOvertakes) {
            self.deliver_early(context);
        }
        if self.settings.single_active_consumer
            && self.mode != ServiceMode::Suspended
            && let Some(active) = self.consumers.elect(self.settings.quorum, context)
        {
            self.log(QueueChange::Active(active));
        }
        if !self.can_deliver() || self.is_recounting() || self.is_reranking() {
            self.suspend_turns(context);
        } else {
            self.deliver_ready(context);
            self.dispatch_with_permits(context);
        }
        self.record_denied_consumer();
        self.return_unused_reservations(context);
    }

    pub(super) fn deliver_ready(&mut self, context: &mut impl QueueEnv) {
        self.waive_reservations_on_overflow();
        if self.is_grouped() {
            return self.dispatch_grouped(context);
        }
        while self.ready.len() > 0
            && self.has_token()
            && self.may_read_head(context)
            && let Some(index) = self.consumers.next_receiver()
            && let Some(info) = self.peek_next(context)
            && let Some(index) = self.claim_receiver(index, &info, context)
        {
            self.take_ready(&info);
            self.records.preload_after(info.position);
            self.deliver_detached(index, &info, context);
        }
    }

    /// Delivers a detached message whose record is in memory.
    #[inline]
    pub(super) fn deliver_detached(
        &mut self,
        index: u32,
        info: &MessageInfo,
        context: &mut impl QueueEnv,
    ) {
        let to = self.consumers.get(index);
        let len = self.send_detached((to.id, to.is_link()), info, context);
        if !self.record_delivery(index, info, len, context.now_ms()) {
            self.remove(info.position, ChangeCause::Taken);
        }
    }

    /// Delivers an arriving message directly, regardless of its TTL. Returns false if no consumer
    /// can take it. The record is kept only if the message may be requeued and `stays_in_memory` is
    /// set.
    #[inline]
    pub(super) fn deliver_on_arrival(
        &mut self,
        info: &MessageInfo,
        record: &Record<'_>,
        stays_in_memory: bool,
        context: &mut impl QueueEnv,
    ) -> bool {
        let Some(index) = self
            .can_deliver()
            .then(|| self.consumers.next_receiver())
            .flatten()
            // A restored message may have expired, and needs the redelivered flag.
            .filter(|_| !self.is_restored(info.position) && self.reach(info))
            .and_then(|index| self.claim_receiver(index, info, context))
        else {
            return false;
        };
        self.count_taken(info);
        self.meter_delivery(info, false, context);
        if info.metadata.has_spans {
            let spans = self.spans.get_or_insert_default();
            spans.deliver((info.position, record), (false, 0), context.now_ms());
        }
        let to = self.consumers.get(index);
        let rewritten = rewrite(record.bytes(), None, to.is_link());
        let len = send(to.id, (info.position, record), (false, rewritten), context);
        if !self.record_delivery(index, info, len, context.now_ms()) {
            self.log(QueueChange::Removed(
                info.position..info.position + 1,
                ChangeCause::Taken,
            ));
        } else if stays_in_memory {
            self.records.push(info.position, record);
        }
        true
    }

    /// Returns the first ready message that has not expired. Its record is in memory afterwards.
    #[inline(always)]
    pub(super) fn peek_next(&mut self, context: &mut impl QueueEnv) -> Option<MessageInfo> {
        loop {
            let info = self.lookup_in_order(self.ready.first()?, context).ok()?;
            let is_expired = self.deadline_ms(&info) <= self.ttl_clock_ms(context.now_ms());
            if is_expired && !(context.settings_are_current() && self.spend_budget()) {
                return None;
            }
            if !is_expired {
                return self.reach(&info).then_some(info);
            }
            self.dead_letter_ready(&info, DeathReason::Expired);
        }
    }

    #[inline]
    fn send_detached(
        &mut self,
        (to, is_link): (ConsumerId, bool),
        info: &MessageInfo,
        context: &mut impl QueueEnv,
    ) -> u32 {
        let (position, redelivered) = (info.position, self.is_redelivery(info));
        self.meter_delivery(info, redelivered, context);
        let has_counts = is_link || self.settings.quorum;
        let state = self.states.get(position).filter(|_| has_counts);
        let annotations = self.annotations.get(position);
        let record = self.records.get(position);
        record.map_or(0, |record| {
            if has_spans(record.bytes()) {
                let spans = self.spans.get_or_insert_default();
                let returns = self.states.get(position).map_or(0, |state| state.returns);
                spans.deliver(
                    (position, &record),
                    (redelivered, returns),
                    context.now_ms(),
                );
            }
            let annotated =
                annotations.and_then(|added| added.apply_or_report(record.bytes(), context));
            let contents = annotated.as_deref().unwrap_or(record.bytes());
            let rewritten = rewrite(contents, state, is_link).or(annotated);
            send(to, (position, &record), (redelivered, rewritten), context)
        })
    }

    /// Takes the token for a delivery or get, and records the wait if it is the message's first.
    #[inline]
    fn meter_delivery(
        &mut self,
        info: &MessageInfo,
        redelivered: bool,
        context: &mut impl QueueEnv,
    ) {
        self.take_token(context);
        if redelivered {
            self.flow.redeliver += 1;
        } else {
            let wait_ms = context.now_ms().saturating_sub(self.waiting_since_ms(info));
            self.waits.get_or_insert_default().record(wait_ms);
            context.waited(wait_ms);
        }
    }

    /// Updates counters and flow control for a delivery. Returns true if the message is now
    /// unacked.
    #[inline]
    fn record_delivery(&mut self, index: u32, info: &MessageInfo, len: u32, now_ms: u64) -> bool {
        let consumer = self.consumers.get(index);
        let stays_unacked = !consumer.subscription.no_ack;
        let acknowledges = stays_unacked && !consumer.options.no_ack;
        self.flow.deliver += u64::from(acknowledges);
        self.flow.deliver_no_ack += u64::from(!acknowledges);
        self.consumers.charge(index, len);
        if stays_unacked {
            self.add_unacked(index, (info, SizeAccuracy::Exact), now_ms);
        }
        stays_unacked
    }

    /// Adds a detached message to a consumer's unacked messages.
    #[inline]
    pub(super) fn add_unacked(
        &mut self,
        index: u32,
        (info, accuracy): (&MessageInfo, SizeAccuracy),
        since_ms: u64,
    ) {
        debug_assert!(
            !self
                .ready
                .contains(info.position, self.due_ms(info.position)),
            "message {} is both ready and unacked",
            info.position
        );
        self.track_in_group(info.position, MemberState::Unacked);
        self.unacked += 1;
        self.unacked_bytes += u64::from(info.metadata.body_bytes);
        if let Some(replicated) = &mut self.replicated {
            replicated.delivered_to = replicated.delivered_to.max(info.position + 1);
        }
        if let Some(consumer) = self.consumers.get_mut(index) {
            consumer.unacked.insert(UnackedMessage {
                position: info.position,
                since_ms,
                body_bytes: info.metadata.body_bytes,
                accuracy,
                priority: info.metadata.priority,
            });
            self.expiry
                .schedule_consumer_timeout(&consumer.options, &self.settings, since_ms);
        }
    }
}
