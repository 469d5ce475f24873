//! Held messages leave the queue or come back to it: by their consumer's word, or because it is
//! gone.

use super::holdings::Holding;
use super::reading::Accuracy;
use super::{ConsumeError, Context, Queue};
use crate::cause::Cause;
use crate::mark::{Mark, Reason, State};
use std::collections::BTreeSet;
use warren_model::{ConsumerId, SessionId, Settlement, Subscription, Terms, planted};

impl Queue {
    /// `id` settles messages, by position. Positions that it does not hold are passed over: the
    /// session has checked the tags, so another consumer has them by now, or they are gone. Returns
    /// how many were settled.
    pub(crate) fn settle(
        &mut self,
        id: ConsumerId,
        positions: &[u64],
        settlement: Settlement,
        context: &mut impl Context,
    ) -> u32 {
        let holder = self.consumers.holder_at(id);
        let mut settled = 0;
        for &position in positions {
            // A message of an earlier leader may be settled before its consumer is attached again.
            let holding = self.unhold(holder, position).or_else(|| {
                let is_claimed = self.replicated.is_some() && self.claim(holder, position, context);
                is_claimed.then(|| self.unhold(holder, position))?
            });
            // Nor must it matter that a consumer which had it earlier has come back first.
            let ends = !matches!(settlement, Settlement::Requeue | Settlement::Fail);
            let holding = holding.or_else(|| ends.then(|| self.unhold_claimed(position))?);
            let Some(holding) = holding else { continue };
            settled += 1;
            match settlement {
                Settlement::Accept => self.remove(position, Cause::Accepted),
                Settlement::Taken | Settlement::Got => self.remove(position, Cause::Taken),
                Settlement::Discard => {
                    self.die(position, Reason::Rejected, context.rules_are_current())
                }
                Settlement::Requeue => self.put_back(&holding, Cause::Returned, context),
                Settlement::Fail => self.put_back(&holding, Cause::Failed, context),
            }
        }
        if settlement == Settlement::Accept {
            self.flow.ack += u64::from(settled);
        }
        self.consumers.relieved(holder);
        self.pump(context);
        settled
    }

    /// Takes a message from its holder; it is in no state afterwards.
    #[inline]
    pub(super) fn unhold(&mut self, holder: u32, position: u64) -> Option<Holding> {
        let holding = self.consumers.get_mut(holder)?.holdings.remove(position)?;
        self.unacked -= 1;
        self.unacked_bytes -= u64::from(holding.body_bytes);
        Some(holding)
    }

    /// A message that counted as waiting is with this consumer after all. False if it did not.
    pub(super) fn claim(&mut self, holder: u32, position: u64, context: &mut impl Context) -> bool {
        let due_ms = self.due_ms(position);
        // The log does not say that a delay is over, so a new leader may not know it yet.
        let delayed = due_ms
            .map(|due_ms| (due_ms, position))
            .filter(|key| self.delayed.contains(key));
        if delayed.is_none() && !self.ready.contains(position, due_ms) {
            return false;
        }
        let Some((seen, accuracy)) = self.estimate(position, context) else {
            return false;
        };
        match delayed {
            Some(key) => self.undelay(key, seen.head.body_bytes),
            None => drop(self.take_ready(&seen)),
        }
        self.hold(holder, (&seen, accuracy), context.now_ms());
        if accuracy == Accuracy::Estimated {
            self.doubt_bytes();
        }
        true
    }

    /// A message that was held goes back to its place, unless the rules delay it or end it.
    pub(super) fn put_back(&mut self, holding: &Holding, cause: Cause, context: &mut impl Context) {
        let position = holding.position;
        let mut mark = self.marks.get(position).unwrap_or_default();
        mark.returns = mark.returns.saturating_add(1);
        mark.failures = mark.failures.saturating_add(u32::from(cause.is_failure()));
        if self
            .rules
            .delivery_limit
            .is_some_and(|limit| mark.failures > limit)
        {
            return self.die(position, Reason::DeliveryLimit, context.rules_are_current());
        }
        if let Some(pause_ms) = self.pause_ms(&mark, cause)
            && !planted!(RetriesAtOnce)
        {
            let mark = mark.delayed(context.now_ms(), pause_ms);
            self.log_mark(position, mark, cause);
            return self.delay(position, mark, holding.body_bytes);
        }
        self.log_mark(position, mark, cause);
        self.line_up(position, holding.priority, holding.body_bytes, mark);
        if holding.accuracy == Accuracy::Estimated {
            self.doubt_bytes_of(position, holding.body_bytes);
        }
        self.watch_deadline_of(position);
    }

    /// The time that a message waits after it came back.
    fn pause_ms(&self, mark: &Mark, cause: Cause) -> Option<u64> {
        let retry = self.rules.retry.filter(|retry| {
            if cause.is_failure() {
                retry.after_failure
            } else {
                retry.after_return && cause != Cause::LinkLost
            }
        });
        let of_retry = retry.map(|retry| retry.pause_ms(mark.failures, mark.returns));
        // The consumer may still be working on it, behind a node that is only cut off.
        let of_node = self
            .rules
            .disconnected_timeout_ms
            .filter(|ms| *ms > 0 && cause == Cause::NodeLost && !planted!(LostNodesNotAwaited));
        of_retry.max(of_node)
    }

    /// A marked message is ready.
    pub(super) fn line_up(&mut self, position: u64, priority: i16, body_bytes: u32, mark: Mark) {
        let (rank, bytes) = (self.rank(priority, &mark), body_bytes.into());
        self.marks.insert(position, mark);
        if mark.state == State::Delayed {
            self.ready.insert_due(rank, mark.at, position, bytes);
        } else if planted!(RequeueAtTail) {
            self.ready.insert(-1, position..position + 1, bytes);
        } else {
            self.ready.insert(rank, position..position + 1, bytes);
        }
    }

    /// A consumer or getter goes, and its messages go back.
    pub(super) fn dismiss(&mut self, id: ConsumerId, cause: Cause, context: &mut impl Context) {
        let holdings = self.consumers.remove(id).unwrap_or_default();
        self.put_all_back(holdings.iter().collect(), cause, context);
    }

    fn put_all_back(
        &mut self,
        mut holdings: Vec<Holding>,
        cause: Cause,
        context: &mut impl Context,
    ) {
        holdings.sort_by_key(|holding| holding.position);
        for holding in holdings {
            self.unacked -= 1;
            self.unacked_bytes -= u64::from(holding.body_bytes);
            self.put_back(&holding, cause, context);
        }
    }

    /// True if the queue had consumers and has none now.
    fn dismiss_all(
        &mut self,
        ids: &[ConsumerId],
        cause: Cause,
        context: &mut impl Context,
    ) -> bool {
        let had = self.consumers.len() > 0;
        for id in ids {
            self.dismiss(*id, cause, context);
        }
        self.pump(context);
        had && self.consumers.len() == 0
    }

    /// A consumer's or getter's channel is closed. True if it was the last consumer.
    pub(crate) fn release(&mut self, id: ConsumerId, context: &mut impl Context) -> bool {
        self.dismiss_all(&[id], Cause::ChannelLost, context)
    }

    /// A session is gone. True if it had the last consumer.
    pub(crate) fn session_gone(
        &mut self,
        session: SessionId,
        cause: Cause,
        context: &mut impl Context,
    ) -> bool {
        self.dismiss_all(&self.consumers.of_session(session), cause, context)
    }

    /// Whether a session has a consumer here, or holds a message.
    pub(crate) fn knows(&self, session: SessionId) -> bool {
        !self.consumers.of_session(session).is_empty()
    }

    /// A session's link is broken: its consumers keep their messages, and take nothing until each
    /// is attached again by [`Queue::reattach`].
    pub(crate) fn session_away(&mut self, session: SessionId) {
        self.consumers.session_away(session);
    }

    /// A session has attached all its consumers and getters over a new link. It gave up the others
    /// meanwhile, and could not say so. True if the last consumer was among them.
    pub(crate) fn session_back(&mut self, session: SessionId, context: &mut impl Context) -> bool {
        let mut ids = self.consumers.of_session(session);
        ids.retain(|id| self.consumers.is_away(*id));
        self.dismiss_all(&ids, Cause::ChannelLost, context)
    }

    /// A consumer that another leader or link has served says which messages it holds. Others that
    /// it held here go back. Returns the positions that it does not hold, though it says so.
    pub(crate) fn reattach(
        &mut self,
        id: ConsumerId,
        subscription: Option<Subscription>,
        terms: Terms,
        holds: &[u64],
        context: &mut impl Context,
    ) -> Result<Vec<u64>, ConsumeError> {
        let mut before = self.consumers.remove(id).unwrap_or_default();
        let single_active = self.rules.single_active_consumer;
        let added =
            subscription.map_or(Ok(()), |s| self.consumers.add(id, s, terms, single_active));
        let (holder, mut lost) = (self.consumers.holder_at(id), Vec::new());
        if let Some(consumer) = self.consumers.get_mut(holder) {
            consumer.terms = terms;
        }
        // A session names a message twice if a get gave it again after a link broke.
        let mut named = BTreeSet::new();
        for &position in holds
            .iter()
            .filter(|at| added.is_ok() && named.insert(**at))
        {
            if let Some(holding) = before.remove(position)
                && let Some(consumer) = self.consumers.get_mut(holder)
            {
                consumer.holdings.insert(holding);
            } else if !self.lay_claim((id, holder, terms), position, context) {
                lost.push(position);
            }
        }
        self.consumers.relieved(holder);
        self.put_all_back(before.iter().collect(), Cause::LinkLost, context);
        self.pump(context);
        added.map(|()| lost)
    }
}
