//! Queues obey their rules.
//!
//! Through every fault: no message is lost between a queue and its dead-letter queue, none is
//! delivered after its death, before its time or while an operator withholds it, a refusal stays
//! one, and a queue that refuses publishes holds no more than its limit. While the client keeps its
//! connection: dead letters and priorities keep their order. In calm: messages are not late, and
//! come once.
//!
//! One client does all of a trial, one step after the other, so "after" needs no clock.

use super::{Breach, Deadline, Verdict};
use crate::message::MessageId;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Dead letters whose target is out of reach for longer are refused and sent again, and later ones
/// may overtake them.
const IN_ORDER_WITHIN: Duration = Duration::from_secs(4);

/// The promises of a rule, beside those of all.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Promise {
    pub(crate) order: Order,
    /// Messages arrive without a client's help when their time has come.
    pub(crate) is_punctual: bool,
    /// Refused messages are dead-lettered, and no others.
    pub(crate) refused_die: bool,
    /// A fault may cost messages, or refuse one that has arrived. Both count only in calm.
    pub(crate) may_lose: bool,
    /// The queue refuses publishes beyond this.
    pub(crate) limit: Option<Limit>,
}

/// The order in which messages arrive.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Order {
    #[default]
    Any,
    /// By publish, within [`IN_ORDER_WITHIN`].
    OfDeaths,
    /// By priority, then by publish.
    OfQueue,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Limit {
    Messages(usize),
    Bytes(usize),
}

/// A delivery from a queue in which messages end.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrival {
    pub(crate) id: MessageId,
    /// The queue is another than the one that it was published to.
    pub(crate) is_dead: bool,
    pub(crate) redelivered: bool,
}

#[derive(Debug)]
struct Sent {
    deadline: Deadline,
    priority: u8,
    /// Confirmed or refused.
    is_taken: Option<bool>,
}

/// The messages of one trial, on their way from a publish to their last queue.
#[derive(Debug, Default)]
pub struct Rules {
    promise: Promise,
    /// An operator keeps messages from arriving.
    pub(crate) is_withheld: bool,
    sent: BTreeMap<MessageId, Sent>,
    /// Messages, and whether they came as dead letters.
    arrived: BTreeSet<(MessageId, bool)>,
    /// The arrived message that is last in the order.
    last: Option<(Reverse<u8>, MessageId)>,
    /// The sizes of bodies that were all ready after the last publish.
    were_ready: Vec<usize>,
}

impl Rules {
    /// Its name.
    pub const NAME: &str = "queue-rules";

    pub(crate) fn new(promise: Promise) -> Self {
        Self {
            promise,
            ..Self::default()
        }
    }

    /// A message is published that is to arrive after `span`.
    pub(crate) fn published(&mut self, id: MessageId, priority: u8, span: Duration, now: Duration) {
        let deadline = Deadline {
            asked: now,
            answered: None,
            span,
        };
        let sent = Sent {
            deadline,
            priority,
            is_taken: None,
        };
        self.sent.insert(id, sent);
        self.were_ready.clear();
    }

    pub(crate) fn confirmed(&mut self, ids: &[MessageId], is_taken: bool, now: Duration) {
        for id in ids {
            if let Some(sent) = self.sent.get_mut(id) {
                (sent.is_taken, sent.deadline.answered) = (Some(is_taken), Some(now));
            }
        }
    }

    /// An operator has let the messages go. None is late for the time before.
    pub(crate) fn released(&mut self, now: Duration) {
        for Sent { deadline, .. } in self.sent.values_mut() {
            let from = now.saturating_sub(deadline.span);
            deadline.answered = deadline.answered.map(|answered| answered.max(from));
        }
    }

    /// A get that was lost holds its message for a while, and the next one overtakes it.
    pub(crate) fn connection_lost(&mut self) {
        self.promise.order = Order::Any;
    }

    /// A message is delivered from the queue that it was published to.
    pub(crate) fn alive(&self, id: MessageId) -> Verdict {
        if self.arrived.contains(&(id, true)) {
            return Breach::always(format!(
                "{id} came from its queue after it was dead-lettered"
            ));
        }
        Ok(())
    }

    pub(crate) fn arrived(&mut self, arrival: Arrival, now: Duration) -> Verdict {
        let Arrival { id, is_dead, .. } = arrival;
        let Some(sent) = self.sent.get(&id) else {
            return Breach::always(format!("{id} was never published here"));
        };
        let (deadline, is_taken, place) =
            (sent.deadline, sent.is_taken, (Reverse(sent.priority), id));
        if !is_dead {
            self.alive(id)?;
        }
        if !self.arrived.insert((id, is_dead)) {
            if arrival.redelivered {
                return Ok(());
            }
            return Breach::in_calm(deadline.asked, format!("{id} came twice"));
        }
        if self.is_withheld {
            return Breach::always(format!("{id} came before the operator let it"));
        }
        deadline.came(id, now)?;
        match (is_taken, is_dead && self.promise.refused_die) {
            (Some(false), false) if self.promise.may_lose => {
                Breach::in_calm(deadline.asked, format!("{id} was refused, and delivered"))
            }
            (Some(false), false) => Breach::always(format!("{id} was refused, and delivered")),
            (Some(true), true) => Breach::always(format!("{id} was confirmed, and dead-lettered")),
            // A message that was held for a while did not count for the limit then.
            (Some(true), false) if !arrival.redelivered => self.fits(id),
            (Some(_) | None, _) => Ok(()),
        }?;
        self.follows(place, now - deadline.asked)
    }

    fn fits(&mut self, id: MessageId) -> Verdict {
        self.were_ready.push(id.body().len());
        let (there, max, unit) = match self.promise.limit {
            Some(Limit::Messages(max)) => (self.were_ready.len(), max, "messages"),
            Some(Limit::Bytes(max)) => (self.were_ready.iter().sum(), max, "bytes"),
            None => return Ok(()),
        };
        if there > max {
            return Breach::always(format!(
                "{there} {unit} were ready with {id}, and {max} may be"
            ));
        }
        Ok(())
    }

    fn follows(&mut self, place: (Reverse<u8>, MessageId), took: Duration) -> Verdict {
        let is_promised = match self.promise.order {
            Order::Any => false,
            Order::OfDeaths => took < IN_ORDER_WITHIN,
            Order::OfQueue => true,
        };
        self.last = self.last.max(Some(place));
        match self.last.filter(|last| is_promised && *last != place) {
            Some((_, later)) => Breach::always(format!("{} came after {later}", place.1)),
            None => Ok(()),
        }
    }

    /// Everything that was in the last queues at this time has arrived.
    pub(crate) fn emptied(&self, at: Duration) -> Verdict {
        let is_due = |sent: &Sent| sent.is_taken == Some(true) || self.promise.refused_die;
        self.outstanding()
            .filter(|(_, sent)| self.promise.is_punctual && !self.is_withheld && is_due(sent))
            .try_for_each(|(id, sent)| {
                // A publish is also refused for want of a leader, and is in no queue then.
                let may_be_lost = self.promise.may_lose || sent.is_taken == Some(false);
                let since = may_be_lost.then_some(sent.deadline.asked);
                sent.deadline.had_not_come(id, at).map_err(|late| Breach {
                    calm_from: since.or(late.calm_from),
                    ..late
                })
            })
    }

    /// A confirmed message that has not arrived.
    pub(crate) fn missing(&self) -> Option<MessageId> {
        let missing = self.outstanding().find(|(_, s)| s.is_taken == Some(true));
        missing.map(|(id, _)| *id)
    }

    fn outstanding(&self) -> impl Iterator<Item = (&MessageId, &Sent)> {
        let has_arrived = |id| self.arrived.range((id, false)..=(id, true)).count() > 0;
        self.sent.iter().filter(move |(id, _)| !has_arrived(**id))
    }
}

#[cfg(test)]
mod tests;
