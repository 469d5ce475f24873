//! Queues obey their rules through every fault: no message is lost between a queue and its
//! dead-letter queue, none is delivered after its death or before its time, dead letters keep their
//! order, and a refusal stays one.
//!
//! One client does all of a trial, one step after the other, so "after" needs no clock.

use crate::message::MessageId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Dead letters whose target is out of reach for longer are refused and sent again, and later ones
/// may overtake them.
const IN_ORDER_WITHIN: Duration = Duration::from_secs(4);

/// The messages of one trial, on their way from a publish to their last queue.
#[derive(Debug, Default)]
pub struct Rules {
    /// How long each takes at least.
    least: Duration,
    /// They arrive in the order of their publishes.
    pub(crate) in_order: bool,
    published: BTreeMap<MessageId, Duration>,
    /// Confirmed or refused.
    outcomes: BTreeMap<MessageId, bool>,
    arrived: BTreeSet<MessageId>,
}

impl Rules {
    /// Its name.
    pub const NAME: &str = "queue-rules";

    pub(crate) fn new(least: Duration, in_order: bool) -> Self {
        Self {
            least,
            in_order,
            ..Self::default()
        }
    }

    pub(crate) fn published(&mut self, id: MessageId, at: Duration) {
        self.published.insert(id, at);
    }

    pub(crate) fn confirmed(&mut self, ids: &[MessageId], is_taken: bool) {
        self.outcomes.extend(ids.iter().map(|id| (*id, is_taken)));
    }

    /// A message is delivered from the queue that it is to die in.
    pub(crate) fn alive(&self, id: MessageId) -> Result<(), String> {
        if self.arrived.contains(&id) {
            return Err(format!(
                "{id} was delivered from its queue after it was dead-lettered"
            ));
        }
        Ok(())
    }

    /// A message is delivered from its last queue.
    pub(crate) fn arrived(&mut self, id: MessageId, now: Duration) -> Result<(), String> {
        let took = now
            - *self
                .published
                .get(&id)
                .ok_or(format!("{id} was never published here"))?;
        let later = self.arrived.last().copied().filter(|last| *last > id);
        if !self.arrived.insert(id) {
            return Ok(());
        }
        if took < self.least {
            return Err(format!(
                "{id} came after {took:?}, and not {:?}",
                self.least
            ));
        }
        if self.outcomes.get(&id) == Some(&false) {
            return Err(format!("{id} was refused, and delivered"));
        }
        match later.filter(|_| self.in_order && took < IN_ORDER_WITHIN) {
            Some(later) => Err(format!("{id} came after {later}")),
            None => Ok(()),
        }
    }

    /// A confirmed message that has not arrived.
    pub(crate) fn missing(&self) -> Option<MessageId> {
        let confirmed = self.outcomes.iter().filter(|(_, is_taken)| **is_taken);
        confirmed
            .map(|(id, _)| *id)
            .find(|id| !self.arrived.contains(id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn early_late_refused_and_lost_messages_are_found() {
        let at = Duration::from_secs;
        let ids = [1, 2, 3, 4, 5].map(|number| MessageId {
            publisher: 1,
            number,
        });
        let mut rules = Rules::new(at(2), true);
        ids.iter().for_each(|id| rules.published(*id, at(0)));
        rules.confirmed(&ids[..4], true);
        rules.confirmed(&ids[4..], false);
        let arrivals = [(0, 1), (2, 2), (2, 2), (1, 2), (4, 2)];
        let held = arrivals.map(|(n, second)| rules.arrived(ids[n], at(second)).is_ok());
        assert_eq!(held, [false, true, true, false, false]);
        assert!(rules.alive(ids[2]).is_err() && rules.alive(ids[3]).is_ok());
        assert_eq!(rules.missing(), Some(ids[3]));
    }
}
