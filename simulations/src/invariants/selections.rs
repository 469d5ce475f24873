//! Deleting or moving selected messages removes those and no others, and keeps the order of the
//! rest. A moved message is always in one of the two queues. This holds under all faults.

use crate::message::MessageId;
use std::collections::BTreeSet;

/// The expected messages of a queue that has one client and no consumers.
#[derive(Default)]
pub(crate) struct Selections {
    /// The confirmed messages that no operation has selected.
    pub(crate) kept: BTreeSet<MessageId>,
    /// The messages whose deletion or move has completed.
    pub(crate) removed: BTreeSet<MessageId>,
    /// The confirmed messages that a move, and no deletion, has selected.
    pub(crate) moving: BTreeSet<MessageId>,
    order: Vec<MessageId>,
}

impl Selections {
    pub(crate) const NAME: &str = "selections";

    /// Checks a complete list of the queue, and a later one of the target of its moves.
    pub(crate) fn check(
        &mut self,
        source: &[MessageId],
        target: &[MessageId],
    ) -> Result<(), String> {
        if let Some(message) = source.iter().find(|id| self.removed.contains(*id)) {
            return Err(format!("{message} is ready after it was removed"));
        }
        if let Some(message) = self.kept.iter().find(|id| !source.contains(id)) {
            return Err(format!("{message} is gone, but was not selected"));
        }
        let is_lost = |id: &&MessageId| !source.contains(id) && !target.contains(id);
        if let Some(message) = self.moving.iter().find(is_lost) {
            return Err(format!("{message} was moved, and is in neither queue"));
        }
        let before = std::mem::replace(&mut self.order, source.to_vec());
        let remaining = before.iter().filter(|id| source.contains(id));
        if remaining.ne(source.iter().filter(|id| before.contains(id))) {
            return Err(format!("the order changed from {before:?} to {source:?}"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_returned_and_reordered_messages_are_violations() {
        let [kept, moved, deleted] = [1, 2, 3].map(|number| MessageId {
            publisher: 1,
            number,
        });
        let mut model = Selections::default();
        model.kept.insert(kept);
        model.moving.insert(moved);
        model.removed.insert(deleted);
        assert!(model.check(&[kept], &[moved]).is_ok());
        assert!(model.check(&[kept, moved], &[]).is_ok());
        for source in [
            &[kept][..],
            &[moved],
            &[kept, moved, deleted],
            &[moved, kept],
        ] {
            assert!(model.check(source, &[]).is_err());
        }
    }
}
