//! A cancelled message never returns, and every other confirmed message stays delayed under one id.
//! This holds under all faults.

use crate::message::MessageId;
use std::collections::{BTreeMap, BTreeSet};
use warren_node::browse::DelayedId;

/// What a queue's only client knows about its messages, whose delays outlast the run.
#[derive(Default)]
pub(crate) struct Cancellations {
    /// The confirmed messages that the client has not tried to cancel.
    pub(crate) kept: BTreeSet<MessageId>,
    /// The messages whose cancellation has completed.
    pub(crate) cancelled: BTreeSet<MessageId>,
    ids: BTreeMap<MessageId, DelayedId>,
}

impl Cancellations {
    pub(crate) const NAME: &str = "cancellations";

    /// Checks a complete list of the delayed messages.
    pub(crate) fn check(&mut self, listed: &BTreeMap<MessageId, DelayedId>) -> Result<(), String> {
        for (message, id) in listed {
            if self.cancelled.contains(message) {
                return Err(format!("{message} is delayed after it was cancelled"));
            }
            if let Some(before) = self.ids.insert(*message, *id).filter(|before| before != id) {
                return Err(format!("the id of {message} changed from {before} to {id}"));
            }
        }
        match self.kept.iter().find(|kept| !listed.contains_key(kept)) {
            Some(message) => Err(format!("{message} is gone, but was not cancelled")),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_returned_and_renamed_messages_are_violations() {
        let message = MessageId {
            publisher: 1,
            number: 1,
        };
        let listed = |id| BTreeMap::from([(message, DelayedId::parse(id).unwrap())]);
        let mut model = Cancellations::default();
        model.kept.insert(message);
        assert!(model.check(&listed("1-1-1")).is_ok());
        assert!(model.check(&BTreeMap::new()).is_err());
        assert!(model.check(&listed("1-1-2")).is_err());
        model.cancelled.insert(message);
        assert!(model.check(&listed("1-1-2")).is_err());
    }
}
