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
pub(crate) struct Guarantees {
    pub(crate) order: ArrivalOrder,
    /// Messages arrive without a client's help when their time has come.
    pub(crate) is_punctual: bool,
    /// Refused messages are dead-lettered, and no others.
    pub(crate) dead_letters_nacked: bool,
    /// A fault may cost messages, or refuse one that has arrived. Both count only in calm.
    pub(crate) may_lose: bool,
    /// The queue refuses publishes beyond this.
    pub(crate) limit: Option<LengthLimit>,
}

/// The order in which messages arrive.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum ArrivalOrder {
    #[default]
    Any,
    /// By publish, within [`IN_ORDER_WITHIN`].
    DeadLetter,
    /// By priority, then by publish.
    Queue,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum LengthLimit {
    Messages(usize),
    Bytes(usize),
}

/// A delivery from a queue in which messages end.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrival {
    pub(crate) id: MessageId,
    /// The queue is another than the one that it was published to.
    pub(crate) is_dead_letter: bool,
    pub(crate) redelivered: bool,
}

#[derive(Debug)]
struct TrackedMessage {
    deadline: Deadline,
    priority: u8,
    /// Confirmed or refused.
    is_acked: Option<bool>,
}

/// The messages of one trial, on their way from a publish to their last queue.
#[derive(Debug, Default)]
pub struct SettingsChecker {
    guarantees: Guarantees,
    /// An operator keeps messages from arriving.
    pub(crate) is_withheld: bool,
    sent: BTreeMap<MessageId, TrackedMessage>,
    /// Messages, and whether they came as dead letters.
    arrived: BTreeSet<(MessageId, bool)>,
    /// The arrived message that is last in the order.
    last: Option<(Reverse<u8>, MessageId)>,
    /// The sizes of bodies that were all ready after the last publish.
    were_ready: Vec<usize>,
}

impl SettingsChecker {
    /// Its name.
    pub const NAME: &str = "queue-rules";

    pub(crate) fn new(guarantees: Guarantees) -> Self {
        Self {
            guarantees,
            ..Self::default()
        }
    }

    /// A message is published that is to arrive after `span`.
    pub(crate) fn published(
        &mut self,
        id: MessageId,
        priority: u8,
        delay: Duration,
        now: Duration,
    ) {
        let deadline = Deadline {
            requested_at: now,
            responded_at: None,
            delay,
        };
        let sent = TrackedMessage {
            deadline,
            priority,
            is_acked: None,
        };
        self.sent.insert(id, sent);
        self.were_ready.clear();
    }

    pub(crate) fn confirmed(&mut self, ids: &[MessageId], is_acked: bool, now: Duration) {
        for id in ids {
            if let Some(sent) = self.sent.get_mut(id) {
                (sent.is_acked, sent.deadline.responded_at) = (Some(is_acked), Some(now));
            }
        }
    }

    /// An operator has let the messages go. None is late for the time before.
    pub(crate) fn released(&mut self, now: Duration) {
        for TrackedMessage { deadline, .. } in self.sent.values_mut() {
            let from = now.saturating_sub(deadline.delay);
            deadline.responded_at = deadline
                .responded_at
                .map(|responded_at| responded_at.max(from));
        }
    }

    /// A get that was lost holds its message for a while, and the next one overtakes it.
    pub(crate) fn connection_lost(&mut self) {
        self.guarantees.order = ArrivalOrder::Any;
    }

    /// A message is delivered from the queue that it was published to.
    pub(crate) fn check_not_dead_lettered(&self, id: MessageId) -> Verdict {
        if self.arrived.contains(&(id, true)) {
            return Breach::always(format!(
                "{id} came from its queue after it was dead-lettered"
            ));
        }
        Ok(())
    }

    pub(crate) fn arrived(&mut self, arrival: Arrival, now: Duration) -> Verdict {
        let Arrival {
            id, is_dead_letter, ..
        } = arrival;
        let Some(sent) = self.sent.get(&id) else {
            return Breach::always(format!("{id} was never published here"));
        };
        let (deadline, is_acked, position) =
            (sent.deadline, sent.is_acked, (Reverse(sent.priority), id));
        if !is_dead_letter {
            self.check_not_dead_lettered(id)?;
        }
        if !self.arrived.insert((id, is_dead_letter)) {
            if arrival.redelivered {
                return Ok(());
            }
            return Breach::in_steady_state(deadline.requested_at, format!("{id} came twice"));
        }
        if self.is_withheld {
            return Breach::always(format!("{id} came before the operator let it"));
        }
        deadline.check_not_early(id, now)?;
        match (
            is_acked,
            is_dead_letter && self.guarantees.dead_letters_nacked,
        ) {
            (Some(false), false) if self.guarantees.may_lose => Breach::in_steady_state(
                deadline.requested_at,
                format!("{id} was refused, and delivered"),
            ),
            (Some(false), false) => Breach::always(format!("{id} was refused, and delivered")),
            (Some(true), true) => Breach::always(format!("{id} was confirmed, and dead-lettered")),
            // A message that was held for a while did not count for the limit then.
            (Some(true), false) if !arrival.redelivered => self.check_limit(id),
            (Some(_) | None, _) => Ok(()),
        }?;
        self.check_order(position, now - deadline.requested_at)
    }

    fn check_limit(&mut self, id: MessageId) -> Verdict {
        self.were_ready.push(id.body().len());
        let (ready, max, unit) = match self.guarantees.limit {
            Some(LengthLimit::Messages(max)) => (self.were_ready.len(), max, "messages"),
            Some(LengthLimit::Bytes(max)) => (self.were_ready.iter().sum(), max, "bytes"),
            None => return Ok(()),
        };
        if ready > max {
            return Breach::always(format!(
                "{ready} {unit} were ready with {id}, and {max} may be"
            ));
        }
        Ok(())
    }

    fn check_order(&mut self, position: (Reverse<u8>, MessageId), took: Duration) -> Verdict {
        let is_guaranteed = match self.guarantees.order {
            ArrivalOrder::Any => false,
            ArrivalOrder::DeadLetter => took < IN_ORDER_WITHIN,
            ArrivalOrder::Queue => true,
        };
        self.last = self.last.max(Some(position));
        match self.last.filter(|last| is_guaranteed && *last != position) {
            Some((_, later)) => Breach::always(format!("{} came after {later}", position.1)),
            None => Ok(()),
        }
    }

    /// Everything that was in the last queues at this time has arrived.
    pub(crate) fn check_none_overdue(&self, at: Duration) -> Verdict {
        let is_due = |sent: &TrackedMessage| {
            sent.is_acked == Some(true) || self.guarantees.dead_letters_nacked
        };
        self.outstanding()
            .filter(|(_, sent)| self.guarantees.is_punctual && !self.is_withheld && is_due(sent))
            .try_for_each(|(id, sent)| {
                // A publish is also refused for want of a leader, and is in no queue then.
                let may_be_lost = self.guarantees.may_lose || sent.is_acked == Some(false);
                let since = may_be_lost.then_some(sent.deadline.requested_at);
                sent.deadline.check_not_late(id, at).map_err(|late| Breach {
                    steady_from: since.or(late.steady_from),
                    ..late
                })
            })
    }

    /// A confirmed message that has not arrived.
    pub(crate) fn missing(&self) -> Option<MessageId> {
        let missing = self.outstanding().find(|(_, s)| s.is_acked == Some(true));
        missing.map(|(id, _)| *id)
    }

    fn outstanding(&self) -> impl Iterator<Item = (&MessageId, &TrackedMessage)> {
        let has_arrived = |id| self.arrived.range((id, false)..=(id, true)).count() > 0;
        self.sent.iter().filter(move |(id, _)| !has_arrived(**id))
    }
}

#[cfg(test)]
mod tests;
