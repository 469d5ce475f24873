//! Messages come in, as far as the queue's length limits let them.
//!
//! A replicated queue admits a message before the log has it, and is given it afterwards. Between
//! the two the message is *promised*, and counts for the limits.

use super::reading::Miss;
use super::{Context, Queue, Record, Seen, Service};
use crate::mark::{Mark, Reason};
use bytes::Bytes;
use warren_model::head::{Flags, Head};
use warren_model::planted;
use warren_model::rules::{Overflow, Strategy};

/// Messages by which a queue may grow while time and limits wait for the disk.
const GROWTH_MAX: u64 = 8192;

/// A queue's answer to a publish.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Admission {
    Taken,
    Refused,
    /// Refused, and taken in all the same: to die.
    Doomed,
    /// A dead letter that is taken in to die again. If it were refused, its sender would try for
    /// ever, and each try would leave a copy.
    PassedOn,
}

impl Admission {
    /// Whether the sender is told that the queue has the message.
    #[inline]
    pub(crate) fn is_confirmed(self) -> bool {
        matches!(self, Self::Taken | Self::PassedOn)
    }
}

impl Queue {
    /// Decides about a publish. Unless it is refused, it is the next to be given to
    /// [`Queue::arrive`] of those that are not yet.
    #[inline]
    pub(crate) fn admit(&mut self, record: &[u8]) -> Admission {
        if !self.rules.rejects_publishes() {
            self.promise(0, false);
            return Admission::Taken;
        }
        let head = Head::of(record);
        let (bytes, is_delayed) = (u64::from(head.body_bytes), head.delay_ms > 0);
        let counted = if planted!(BytesUncounted) { 0 } else { bytes };
        if self.has_room(record.len() as u32, counted, is_delayed) {
            self.promise(bytes, is_delayed);
            return Admission::Taken;
        }
        if self.rules.overflow != Overflow::RejectPublishDlx || self.rules.dead_letters.is_none() {
            return Admission::Refused;
        }
        if let Some(replicated) = &mut self.replicated {
            let position = self.next + replicated.promised;
            replicated.promised += 1;
            replicated.doomed.insert(position);
            self.die(position, Reason::Maxlen, true);
        }
        if Flags::of(record).has(Flags::DEAD_LETTER) && !planted!(PassedOnRefused) {
            Admission::PassedOn
        } else {
            Admission::Doomed
        }
    }

    #[inline]
    fn promise(&mut self, bytes: u64, is_delayed: bool) {
        if let Some(replicated) = &mut self.replicated {
            replicated.promised += 1;
            replicated.promised_bytes += bytes;
            replicated.promised_delayed += u64::from(is_delayed);
        }
    }

    /// Whether publishes have to wait for the disk: it cannot tell whether they fit, or they come
    /// faster than it can read those that are to die.
    #[inline]
    pub(crate) fn holds_publishes(&self) -> bool {
        (self.is_counting() && self.rules.rejects_publishes())
            || (self.shortest_behind).is_some_and(|len| self.ready.len() > len + GROWTH_MAX)
    }

    /// Whether messages are on their way to it through the log.
    pub(crate) fn expects_messages(&self) -> bool {
        self.replicated.as_ref().is_some_and(|r| r.promised > 0)
    }

    fn has_room(&self, record_bytes: u32, body_bytes: u64, is_delayed: bool) -> bool {
        let promised = self.replicated.as_ref();
        let coming = 1 + promised.map_or(0, |r| r.promised - r.doomed.len() as u64);
        let coming_bytes = body_bytes + promised.map_or(0, |r| r.promised_bytes);
        let counts_dying = self.rules.strategy() == Some(Strategy::AtLeastOnce);
        let there =
            self.ready.len() + self.delayed.len() as u64 + u64::from(counts_dying) * self.dying();
        let fits = |staying: u64| {
            let bytes = self.ready.bytes + self.delayed_bytes + coming_bytes * staying / coming;
            !self.rules.is_exceeded(there + staying, bytes)
        };
        // Messages that consumers take as they arrive are never ready. Delayed ones stay.
        let delayed = u64::from(is_delayed) + promised.map_or(0, |r| r.promised_delayed);
        let staying = || coming.saturating_sub(self.consumers.room(record_bytes));
        fits(coming) || (self.delivers() && fits(staying().max(delayed)))
    }

    /// A publish to a queue that is not replicated. False if it is refused.
    #[inline]
    pub(crate) fn publish(
        &mut self,
        block: &Bytes,
        offset: u32,
        len: u32,
        context: &mut impl Context,
    ) -> bool {
        let arrived_ms = context.now_ms();
        let record = Record {
            block,
            offset,
            len,
            arrived_ms,
        };
        let (position, admission) = (self.next, self.admit(record.bytes()));
        match admission {
            Admission::Taken => self.arrive(position, &record, context),
            Admission::Refused => {}
            Admission::Doomed | Admission::PassedOn => {
                self.next += 1;
                self.records.push(position, &record);
                self.die(position, Reason::Maxlen, true);
            }
        }
        admission.is_confirmed()
    }

    /// A message arrives. Call [`Queue::seal`] when all of its block's are in.
    #[inline]
    pub(crate) fn arrive(
        &mut self,
        position: u64,
        record: &Record<'_>,
        context: &mut impl Context,
    ) {
        if position < self.next {
            // The queue was built from an index that had it.
            return;
        }
        let seen = Seen::of(position, record);
        let stays_in_memory = self.arrival_stays_in_memory();
        self.next = position + 1;
        if !self.redeem(&seen) {
            return;
        }
        self.flow.publish += 1;
        // Before level 3 no replica notes expirations or delays, so the leader does not either.
        let is_timed = record.arrived_ms > 0;
        if seen.head.ttl_ms.is_some() && is_timed {
            self.expiry.own_to = self.next;
        }
        let priority = self.priority(seen.head.priority);
        if seen.head.delay_ms > 0 && is_timed {
            self.records.push(position, record);
            return self.delay(
                position,
                Mark::default().delayed(record.arrived_ms, seen.head.delay_ms),
                seen.head.body_bytes,
            );
        }
        if self.ready.len() == 0 && self.deliver_at_once(&seen, record, stays_in_memory, context) {
            return;
        }
        if stays_in_memory {
            self.records.push(position, record);
        }
        self.ready
            .insert(priority, position..self.next, seen.head.body_bytes.into());
        self.watch_deadline(&seen);
        if self.consumers.any_waits_for_leave() && self.delivers() {
            self.consumers.ask(context);
        }
        if self.has_priorities {
            // The head that goes is that of now, not the most urgent of the whole batch.
            self.drop_heads(context);
        }
    }

    /// A promised message has arrived. False if it is dying already.
    #[inline]
    fn redeem(&mut self, seen: &Seen) -> bool {
        let Some(replicated) = &mut self.replicated else {
            return true;
        };
        replicated.promised = replicated.promised.saturating_sub(1);
        if !replicated.doomed.is_empty() && replicated.doomed.remove(&seen.position) {
            return false;
        }
        let left = replicated
            .promised_bytes
            .saturating_sub(seen.head.body_bytes.into());
        replicated.promised_bytes = left;
        replicated.promised_delayed -= replicated
            .promised_delayed
            .min((seen.head.delay_ms > 0).into());
        true
    }

    /// All records of `block` for this queue are in.
    pub(crate) fn seal(&mut self, block: &Bytes) {
        self.records.seal(block);
    }

    /// Lets messages at the head die until the queue is within its limits.
    pub(super) fn drop_heads(&mut self, context: &mut impl Context) {
        while self.rules.is_exceeded(self.ready.len(), self.ready.bytes)
            && self.rules.overflow == Overflow::DropHead
            && self.service != Service::Suspended
            && context.rules_are_current()
            && !self.is_counting()
            && let Some(head) = self.ready.first()
            && self.step()
        {
            let seen = match self.see_in_line(head, context) {
                Ok(seen) => seen,
                Err(miss) => return self.is_behind |= miss == Miss::Awaited,
            };
            self.take_ready(&seen);
            self.die(seen.position, Reason::Maxlen, true);
        }
    }
}
