//! The deliveries of a message group never go backwards, and a group advances only after its consumer
//! has settled the current message. Both hold under all faults.
//!
//! The model belongs to a client that uses one connection at a time, so its observations have one order.

use crate::message::MessageId;
use std::collections::{BTreeMap, BTreeSet};

/// The history of one grouped queue.
#[derive(Default)]
pub(crate) struct MessageGroups {
    /// Whether a TTL or a length limit may finish messages too.
    may_drop: bool,
    /// Each message's key, and the messages that are known to precede it in its group.
    published: BTreeMap<MessageId, (usize, BTreeSet<MessageId>)>,
    groups: BTreeMap<usize, Group>,
    /// The messages whose groups have moved past them.
    passed: BTreeSet<MessageId>,
}

#[derive(Default)]
struct Group {
    /// The messages that have been neither settled nor passed, and whether each is confirmed.
    open: BTreeMap<MessageId, bool>,
    current: Option<MessageId>,
}

impl MessageGroups {
    pub(crate) const NAME: &str = "message-groups";

    pub(crate) fn new(may_drop: bool) -> Self {
        Self {
            may_drop,
            ..Self::default()
        }
    }

    pub(crate) fn published(&mut self, id: MessageId, key: usize) {
        let open = &mut self.groups.entry(key).or_default().open;
        // An unconfirmed publish of an earlier connection may still arrive later.
        let earlier = open
            .iter()
            .filter(|(other, is_confirmed)| **is_confirmed || other.publisher == id.publisher);
        self.published
            .insert(id, (key, earlier.map(|(other, _)| *other).collect()));
        open.insert(id, false);
    }

    pub(crate) fn confirmed(&mut self, id: MessageId) {
        if let Some(group) = self.group_of(id) {
            group
                .open
                .entry(id)
                .and_modify(|is_confirmed| *is_confirmed = true);
        }
    }

    /// Records that the client is about to acknowledge or discard a message.
    pub(crate) fn settled(&mut self, id: MessageId) {
        if let Some(group) = self.group_of(id) {
            group.open.remove(&id);
        }
    }

    /// Checks a delivery, and returns its key.
    pub(crate) fn delivered(&mut self, id: MessageId) -> Result<usize, String> {
        let (key, earlier) = self
            .published
            .get(&id)
            .ok_or(format!("{id} was never published"))?;
        if self.passed.contains(&id) {
            return Err(format!("group {key} went back to {id}"));
        }
        let group = self.groups.entry(*key).or_default();
        // A delivery proves that the queue has the message.
        group
            .open
            .entry(id)
            .and_modify(|is_confirmed| *is_confirmed = true);
        let previous = group.current.replace(id).filter(|previous| *previous != id);
        for other in earlier.iter().copied().chain(previous) {
            self.passed.insert(other);
            if group.open.remove(&other) == Some(true) && !self.may_drop {
                return Err(format!(
                    "{id} overtook the unsettled {other} in group {key}"
                ));
            }
        }
        Ok(*key)
    }

    /// Returns how many unsettled messages a group certainly has.
    pub(crate) fn backlog(&self, key: usize) -> usize {
        let group = self.groups.get(&key).filter(|_| !self.may_drop);
        group.map_or(0, |group| {
            group
                .open
                .values()
                .filter(|is_confirmed| **is_confirmed)
                .count()
        })
    }

    fn group_of(&mut self, id: MessageId) -> Option<&mut Group> {
        self.groups.get_mut(&self.published.get(&id)?.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeat_is_allowed_but_overtaking_and_going_back_are_violations() {
        let [a, b, c] = [1, 2, 3].map(|number| MessageId {
            publisher: 1,
            number,
        });
        for may_drop in [false, true] {
            let mut queue = MessageGroups::new(may_drop);
            for id in [a, b, c] {
                queue.published(id, 7);
            }
            assert!(queue.delivered(a).is_ok());
            queue.settled(a);
            assert!(queue.delivered(a).is_ok() && queue.delivered(b).is_ok());
            assert!(queue.delivered(a).is_err());
            assert_eq!(queue.delivered(c).is_ok(), may_drop);
        }
    }
}
