//! The `queue-rules` invariant: queues obey their settings.
//!
//! Under all faults:
//!
//! - No message is lost between a queue and its dead-letter queue.
//! - No message is delivered from its queue after it was dead-lettered, before it is due, or while
//!   an operator withholds it.
//! - A nacked message is not delivered, and a queue that rejects publishes stays within its limit.
//!
//! While the client keeps its connection, dead letters and priorities keep their order. In steady
//! state, messages are neither late nor duplicated.
//!
//! One client performs all steps of a scenario in sequence, so the order of events is known without
//! a clock.

use super::{Breach, Deadline, Verdict};
use crate::message::MessageId;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Dead letters stay in order only within this time. If the target is unreachable for longer, they
/// are refused and resent, and later ones may overtake them.
const IN_ORDER_WITHIN: Duration = Duration::from_secs(4);

/// The guarantees of one queue setting, in addition to those that always apply.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Guarantees {
    pub(crate) order: ArrivalOrder,
    /// Messages arrive when they are due, without any client action.
    pub(crate) is_punctual: bool,
    /// Exactly the nacked messages are dead-lettered.
    pub(crate) dead_letters_nacked: bool,
    /// A fault may lose messages, or nack one that was enqueued. Both are violations only in steady
    /// state.
    pub(crate) may_lose: bool,
    /// The queue nacks publishes beyond this limit.
    pub(crate) limit: Option<LengthLimit>,
}

/// The order in which messages must arrive.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum ArrivalOrder {
    #[default]
    Any,
    /// Publish order, for messages that arrive within [`IN_ORDER_WITHIN`].
    DeadLetter,
    /// Priority order, then publish order.
    Queue,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum LengthLimit {
    Messages(usize),
    Bytes(usize),
}

/// A delivery from one of the queues in which a scenario's messages end up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrival {
    pub(crate) id: MessageId,
    /// Whether the message came from a dead-letter queue instead of the queue that it was published
    /// to.
    pub(crate) is_dead_letter: bool,
    pub(crate) redelivered: bool,
}

#[derive(Debug)]
struct TrackedMessage {
    deadline: Deadline,
    priority: u8,
    /// Whether the publish was acked or nacked. `None` while it is unconfirmed.
    is_acked: Option<bool>,
}

/// Tracks the messages of one scenario from their publish to their final queue.
#[derive(Debug, Default)]
pub struct SettingsChecker {
    guarantees: Guarantees,
    /// Whether messages must not arrive yet, because an operator action is outstanding.
    pub(crate) is_withheld: bool,
    sent: BTreeMap<MessageId, TrackedMessage>,
    /// The messages that have arrived, and whether they arrived as dead letters.
    arrived: BTreeSet<(MessageId, bool)>,
    /// The arrived message that sorts last in the expected order.
    last: Option<(Reverse<u8>, MessageId)>,
    /// Body sizes of the messages that were all ready at once after the last publish.
    were_ready: Vec<usize>,
}

impl SettingsChecker {
    /// The invariant's name.
    pub const NAME: &str = "queue-rules";

    pub(crate) fn new(guarantees: Guarantees) -> Self {
        Self {
            guarantees,
            ..Self::default()
        }
    }

    /// Records the publish of a message that is due after `delay`.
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

    /// Records that an operator has released the messages. Time spent withheld does not count as
    /// lateness.
    pub(crate) fn released(&mut self, now: Duration) {
        for TrackedMessage { deadline, .. } in self.sent.values_mut() {
            let from = now.saturating_sub(deadline.delay);
            deadline.responded_at = deadline
                .responded_at
                .map(|responded_at| responded_at.max(from));
        }
    }

    /// Stops checking order. The message of a lost `basic.get` stays unacked for a while, and later
    /// messages overtake it.
    pub(crate) fn connection_lost(&mut self) {
        self.guarantees.order = ArrivalOrder::Any;
    }

    /// Checks a delivery from the original queue: the message must not have been dead-lettered.
    pub(crate) fn check_not_dead_lettered(&self, id: MessageId) -> Verdict {
        if self.arrived.contains(&(id, true)) {
            return Breach::always(format!(
                "{id} was delivered from its queue after it was dead-lettered"
            ));
        }
        Ok(())
    }

    pub(crate) fn arrived(&mut self, arrival: Arrival, now: Duration) -> Verdict {
        let Arrival {
            id, is_dead_letter, ..
        } = arrival;
        let Some(sent) = self.sent.get(&id) else {
            return Breach::always(format!("{id} was never published to this queue"));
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
            return Breach::in_steady_state(deadline.requested_at, format!("{id} arrived twice"));
        }
        if self.is_withheld {
            return Breach::always(format!("{id} arrived before the operator released it"));
        }
        deadline.check_not_early(id, now)?;
        match (
            is_acked,
            is_dead_letter && self.guarantees.dead_letters_nacked,
        ) {
            (Some(false), false) if self.guarantees.may_lose => Breach::in_steady_state(
                deadline.requested_at,
                format!("{id} was nacked but delivered"),
            ),
            (Some(false), false) => Breach::always(format!("{id} was nacked but delivered")),
            (Some(true), true) => Breach::always(format!("{id} was confirmed but dead-lettered")),
            // A redelivered message was unacked for a while, and did not count towards the limit
            // then.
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
                "{ready} {unit} were ready including {id}; the limit is {max}"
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
            Some((_, later)) => Breach::always(format!("{} arrived after {later}", position.1)),
            None => Ok(()),
        }
    }

    /// Checks that no message is overdue, given that the final queues were emptied at `at`.
    pub(crate) fn check_none_overdue(&self, at: Duration) -> Verdict {
        let is_due = |sent: &TrackedMessage| {
            sent.is_acked == Some(true) || self.guarantees.dead_letters_nacked
        };
        self.outstanding()
            .filter(|(_, sent)| self.guarantees.is_punctual && !self.is_withheld && is_due(sent))
            .try_for_each(|(id, sent)| {
                // A publish is also nacked if there is no leader, and is then in no queue.
                let may_be_lost = self.guarantees.may_lose || sent.is_acked == Some(false);
                let since = may_be_lost.then_some(sent.deadline.requested_at);
                sent.deadline.check_not_late(id, at).map_err(|late| Breach {
                    steady_from: since.or(late.steady_from),
                    ..late
                })
            })
    }

    /// Returns a confirmed message that has not arrived, if any.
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
