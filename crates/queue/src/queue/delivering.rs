//! Consumers come and go, and ready messages go out to them.

use super::holdings::Holding;
use super::reading::{Accuracy, Miss};
use super::{Change, ConsumeError, Context, Delivery, Queue, Record, Seen, Service, Sink};
use crate::cause::Cause;
use crate::headers::presented;
use crate::mark::{Mark, Reason};
use warren_model::message::extension;
use warren_model::{ConsumerId, Credit, Subscription, Terms};

/// Gives a message to the sink as a consumer is to see it; returns the bytes that its session will
/// give credit for.
#[inline]
fn send(
    to: ConsumerId,
    (position, record): (u64, &Record<'_>),
    (redelivered, counts): (bool, Option<&Mark>),
    sink: &mut impl Sink,
) -> u32 {
    let rewritten = presented(record.bytes(), counts);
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
    /// A consumer comes.
    pub(crate) fn consume(
        &mut self,
        id: ConsumerId,
        subscription: Subscription,
        terms: Terms,
        context: &mut impl Context,
    ) -> Result<(), ConsumeError> {
        self.begin_anew(id, context);
        let single_active = self.rules.single_active_consumer;
        self.consumers.add(id, subscription, terms, single_active)?;
        self.pump(context);
        Ok(())
    }

    /// A session that asks again after its link broke, instead of saying what it holds, has had no
    /// answer: the messages that it was given lie in their places again.
    pub(crate) fn begin_anew(&mut self, id: ConsumerId, context: &mut impl Context) {
        if self.consumers.is_away(id) {
            self.dismiss(id, Cause::LinkLost, context);
        }
    }

    /// A consumer goes; its messages stay with it until it settles them. True if it was the last.
    pub(crate) fn cancel(&mut self, id: ConsumerId) -> bool {
        self.consumers.cancel(id) && self.consumers.len() == 0
    }

    /// A consumer's session has written out deliveries and can take as many more.
    pub(crate) fn credit(&mut self, id: ConsumerId, credit: Credit, context: &mut impl Context) {
        if self.consumers.add_credit(id, credit) {
            self.pump(context);
        }
    }

    /// Leave for `count` messages, asked for through [`Sink::ask`].
    pub(crate) fn grant(&mut self, id: ConsumerId, count: u32, context: &mut impl Context) {
        if !self.consumers.grant(id, count) {
            return context.give_back(id, count);
        }
        self.pump(context);
        self.consumers.give_back(id, context);
        self.pump(context);
    }

    /// Changes whether a consumer needs leave (basic.qos with global set or lifted on its channel).
    pub(crate) fn set_by_leave(
        &mut self,
        id: ConsumerId,
        by_leave: bool,
        context: &mut impl Context,
    ) {
        self.consumers.set_by_leave(id, by_leave);
        self.pump(context);
    }

    /// Takes the next ready message without a subscription. `id` holds it until it settles it,
    /// unless `no_ack`. Of a replicated queue it does even then: a message that was taken for good
    /// here would be lost with this leader.
    pub(crate) fn get(&mut self, id: ConsumerId, no_ack: bool, context: &mut impl Context) -> bool {
        self.begin_anew(id, context);
        let Some(seen) = self.delivers().then(|| self.take_next(context)).flatten() else {
            self.flow.get_empty += 1;
            return false;
        };
        self.flow.get += u64::from(!no_ack);
        self.flow.get_no_ack += u64::from(no_ack);
        self.send_taken(id, seen.position, context);
        if no_ack && self.replicated.is_none() {
            self.remove(seen.position, Cause::Taken);
        } else {
            let holder = self.consumers.holder_at(id);
            self.hold(holder, (&seen, Accuracy::Exact), context.now_ms());
        }
        true
    }

    /// Whether a get has to wait for the record of the next message.
    pub(crate) fn awaits_head(&mut self, context: &mut impl Context) -> bool {
        let head = self.ready.first().filter(|_| self.delivers());
        head.is_some_and(|head| matches!(self.see_in_line(head, context), Err(Miss::Awaited)))
    }

    #[inline]
    pub(super) fn delivers(&self) -> bool {
        self.service == Service::Full && !self.paused
    }

    /// Hands ready messages to consumers, in turn, until one of the two runs out.
    pub(super) fn pump(&mut self, context: &mut impl Context) {
        if self.rules.single_active_consumer
            && self.service != Service::Suspended
            && let Some(active) = self.consumers.elect(self.rules.quorum, context)
        {
            self.log(Change::Active(active));
        }
        if !self.delivers() || self.is_counting() {
            return;
        }
        while self.ready.len() > 0
            && let Some(index) = self.consumers.next_able()
            && let Some(seen) = self.take_next(context)
        {
            self.records.preload_behind(seen.position);
            self.deliver_taken(index, &seen, context);
        }
        // Leave for a message that is still on disk would only be given back.
        if self.consumers.any_waits_for_leave()
            && (self.ready.first()).is_some_and(|head| !self.awaited().contains(&head))
        {
            self.consumers.ask(context);
        }
    }

    /// Delivers a message that is in no state, and whose record is in memory.
    #[inline]
    pub(super) fn deliver_taken(&mut self, index: u32, seen: &Seen, context: &mut impl Context) {
        let len = self.send_taken(self.consumers.get(index).id, seen.position, context);
        if !self.delivered(index, seen, len, context.now_ms()) {
            self.remove(seen.position, Cause::Taken);
        }
    }

    /// Delivers a message as it arrives, if somebody can take it, whatever its time to live. It
    /// touches the queue's memory only if it may come back and `stays_in_memory` says so.
    #[inline]
    pub(super) fn deliver_at_once(
        &mut self,
        seen: &Seen,
        record: &Record<'_>,
        stays_in_memory: bool,
        context: &mut impl Context,
    ) -> bool {
        let Some(index) = self
            .delivers()
            .then(|| self.consumers.next_able())
            .flatten()
        else {
            return false;
        };
        let to = self.consumers.get(index).id;
        let len = send(to, (seen.position, record), (false, None), context);
        if !self.delivered(index, seen, len, context.now_ms()) {
            self.log(Change::Removed(
                seen.position..seen.position + 1,
                Cause::Taken,
            ));
        } else if stays_in_memory {
            self.records.push(seen.position, record);
        }
        true
    }

    /// Takes the first ready message that has not expired. Its record is in memory.
    #[inline(always)]
    fn take_next(&mut self, context: &mut impl Context) -> Option<Seen> {
        loop {
            let seen = self.see_in_line(self.ready.first()?, context).ok()?;
            let is_expired = self.deadline_ms(&seen) <= context.now_ms();
            if is_expired && !(context.rules_are_current() && self.step()) {
                return None;
            }
            self.take_ready(&seen);
            if !is_expired {
                return Some(seen);
            }
            self.die(seen.position, Reason::Expired, true);
        }
    }

    /// Whether a message may have been delivered before.
    #[inline]
    pub(super) fn is_redelivery(&self, position: u64) -> bool {
        let inherited = self.replicated.as_ref().map_or(0, |r| r.inherited);
        position < inherited || self.marks.get(position).is_some_and(|m| m.returns > 0)
    }

    #[inline]
    fn send_taken(&mut self, to: ConsumerId, position: u64, sink: &mut impl Sink) -> u32 {
        let redelivered = self.is_redelivery(position);
        self.flow.redeliver += u64::from(redelivered);
        let counts = self.marks.get(position).filter(|_| self.rules.quorum);
        let record = self.records.get(position);
        record.map_or(0, |record| {
            let counts = counts.as_ref();
            send(to, (position, &record), (redelivered, counts), sink)
        })
    }

    /// Keeps the books of a delivery. True if the consumer holds the message now.
    #[inline]
    fn delivered(&mut self, index: u32, seen: &Seen, len: u32, now_ms: u64) -> bool {
        let consumer = self.consumers.get(index);
        let holds = !consumer.subscription.no_ack;
        let acknowledges = holds && !consumer.terms.no_ack;
        self.flow.deliver += u64::from(acknowledges);
        self.flow.deliver_no_ack += u64::from(!acknowledges);
        self.consumers.charge(index, len);
        if holds {
            self.hold(index, (seen, Accuracy::Exact), now_ms);
        }
        holds
    }

    /// A message that is in no other state is with this consumer.
    #[inline]
    pub(super) fn hold(&mut self, index: u32, (seen, accuracy): (&Seen, Accuracy), since_ms: u64) {
        self.unacked += 1;
        self.unacked_bytes += u64::from(seen.head.body_bytes);
        if let Some(replicated) = &mut self.replicated {
            replicated.delivered_to = replicated.delivered_to.max(seen.position + 1);
        }
        if let Some(consumer) = self.consumers.get_mut(index) {
            consumer.holdings.insert(Holding {
                position: seen.position,
                since_ms,
                body_bytes: seen.head.body_bytes,
                accuracy,
                priority: self.rules.priority(seen.head.priority),
            });
            self.expiry
                .watch_holding(&consumer.terms, &self.rules, since_ms);
        }
    }
}
