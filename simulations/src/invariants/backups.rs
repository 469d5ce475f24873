//! A backup misses no message, however messages move between its queues, and a restore loads each
//! exactly once. This holds under all faults.

use crate::message::MessageId;
use std::collections::{BTreeMap, BTreeSet};

/// The messages of a ring of queues. An *original* never leaves the ring: it is acknowledged only after
/// a copy has been confirmed, and the same goes for that copy.
#[derive(Default)]
pub(crate) struct Backups {
    /// The originals, in the order of their confirms.
    pub(crate) confirmed: Vec<MessageId>,
    originals: BTreeMap<MessageId, MessageId>,
}

impl Backups {
    pub(crate) const NAME: &str = "backups";

    pub(crate) fn copied(&mut self, message: MessageId, copy: MessageId) {
        self.originals.insert(copy, self.original_of(message));
    }

    fn original_of(&self, message: MessageId) -> MessageId {
        *self.originals.get(&message).unwrap_or(&message)
    }

    /// Checks the messages of a backup whose instant followed the first `confirms` confirms.
    pub(crate) fn check(&self, confirms: usize, messages: &[MessageId]) -> Result<(), String> {
        let present = BTreeSet::from_iter(messages.iter().map(|id| self.original_of(*id)));
        match self
            .confirmed
            .iter()
            .take(confirms)
            .find(|id| !present.contains(id))
        {
            Some(id) => Err(format!("the backup has neither {id} nor a copy of it")),
            None => Ok(()),
        }
    }

    /// Checks that the sorted values of a backup are the result of the first `acknowledged` writes, or
    /// of more. The value 0 deletes a topic.
    pub(crate) fn check_retained(
        writes: &[(String, u32)],
        acknowledged: usize,
        saved: &[(String, u32)],
    ) -> Result<(), String> {
        let values_after = |count: usize| {
            let last = BTreeMap::from_iter(writes[..count].iter().cloned());
            Vec::from_iter(last.into_iter().filter(|(_, value)| *value != 0))
        };
        match (acknowledged..=writes.len()).any(|count| values_after(count) == saved) {
            true => Ok(()),
            false => Err(format!(
                "the backup has the retained values {saved:?} after {acknowledged} of {writes:?}"
            )),
        }
    }

    pub(crate) fn check_restored<T: PartialEq + std::fmt::Debug>(
        queue: &str,
        saved: &[T],
        restored: &[T],
    ) -> Result<(), String> {
        match saved == restored {
            true => Ok(()),
            false => Err(format!(
                "'{queue}' has {restored:?}, but its backup has {saved:?}"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_needs_some_copy_of_each_earlier_message() {
        let [a, b, c, d] = [1, 2, 3, 4].map(|number| MessageId {
            publisher: 1,
            number,
        });
        let mut model = Backups::default();
        model.confirmed.extend([a, b]);
        model.copied(a, c);
        model.copied(c, d);
        assert_eq!(model.check(1, &[d]), Ok(()));
        assert!(model.check(2, &[a, c, d]).is_err());
        assert!(Backups::check_restored("q", &[a, b], &[a, b, b]).is_err());
    }

    #[test]
    fn retained_values_show_one_instant_after_the_acknowledged_writes() {
        let owned = |pairs: &[(&str, u32)]| {
            Vec::from_iter(
                pairs
                    .iter()
                    .map(|(topic, value)| (topic.to_string(), *value)),
            )
        };
        let writes = owned(&[("a", 1), ("b", 2), ("a", 3), ("b", 0)]);
        let is_allowed =
            |saved: &[(&str, u32)]| Backups::check_retained(&writes, 2, &owned(saved)).is_ok();
        assert!(is_allowed(&[("a", 1), ("b", 2)]) && is_allowed(&[("a", 3)]));
        assert!(!is_allowed(&[("a", 1)]) && !is_allowed(&[("a", 1), ("a", 3), ("b", 2)]));
    }
}
