//! A queue with deduplication holds exactly one message for each confirmed key, and never two for
//! any key. This holds under all faults, as long as no key is freed.

use crate::message::MessageId;
use std::collections::{BTreeMap, BTreeSet};

/// The publishes to one queue with deduplication.
#[derive(Default)]
pub(crate) struct Deduplication {
    keys: BTreeMap<MessageId, usize>,
    confirmed: BTreeSet<usize>,
}

impl Deduplication {
    pub(crate) const NAME: &str = "deduplication";

    pub(crate) fn published(&mut self, id: MessageId, key: usize) {
        self.keys.insert(id, key);
    }

    pub(crate) fn confirmed(&mut self, id: MessageId) {
        self.confirmed.extend(self.keys.get(&id));
    }

    /// Checks the messages that the queue held.
    pub(crate) fn check(&self, queue: &str, received: &[MessageId]) -> Result<(), String> {
        let mut by_key = BTreeMap::new();
        for id in received {
            let key = self
                .keys
                .get(id)
                .ok_or(format!("'{queue}' held the foreign message {id}"))?;
            if let Some(other) = by_key.insert(key, id).filter(|other| *other != id) {
                return Err(format!(
                    "'{queue}' held both {other} and {id} for key {key}"
                ));
            }
        }
        match self.confirmed.iter().find(|key| !by_key.contains_key(key)) {
            Some(key) => Err(format!(
                "'{queue}' had no message for the confirmed key {key}"
            )),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_message_for_a_key_and_missing_key_are_violations() {
        let [a, b] = [1, 2].map(|number| MessageId {
            publisher: 1,
            number,
        });
        let mut queue = Deduplication::default();
        queue.published(a, 7);
        queue.published(b, 7);
        assert!(queue.check("q", &[]).is_ok());
        queue.confirmed(b);
        assert!(queue.check("q", &[a, a]).is_ok());
        assert!(queue.check("q", &[a, b]).is_err());
        assert!(queue.check("q", &[]).is_err());
    }
}
