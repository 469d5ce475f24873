//! A queue is reported as settled only when every message that was confirmed before the mark is
//! finished, and none of them is delivered afterwards. This holds under all faults.

use crate::message::MessageId;
use std::collections::BTreeSet;

/// What a queue's only client knows about its confirmed messages.
#[derive(Default)]
pub(crate) struct SettledMark {
    after_mark: BTreeSet<MessageId>,
    before_mark: BTreeSet<MessageId>,
    /// The messages before a mark that was reported as settled.
    settled: BTreeSet<MessageId>,
    /// The messages that the client has tried to acknowledge or discard.
    finished: BTreeSet<MessageId>,
}

impl SettledMark {
    pub(crate) const NAME: &str = "await-settled";

    pub(crate) fn confirmed(&mut self, ids: impl IntoIterator<Item = MessageId>) {
        self.after_mark.extend(ids);
    }

    pub(crate) fn finished(&mut self, ids: impl IntoIterator<Item = MessageId>) {
        self.finished.extend(ids);
    }

    /// Records that the client is about to ask for a new mark.
    pub(crate) fn mark(&mut self) {
        self.before_mark.append(&mut self.after_mark);
    }

    /// Checks the reported upper bound for the unfinished messages before the mark.
    pub(crate) fn check_bound(&mut self, unfinished_max: u64) -> Result<(), String> {
        let unfinished = Vec::from_iter(self.before_mark.difference(&self.finished));
        if unfinished.len() as u64 > unfinished_max {
            return Err(format!(
                "at most {unfinished_max} messages are reported as unfinished, but {unfinished:?} are"
            ));
        }
        if unfinished_max == 0 {
            self.settled.append(&mut self.before_mark);
        }
        Ok(())
    }

    pub(crate) fn check_delivery(&self, id: MessageId) -> Result<(), String> {
        match self.settled.contains(&id) {
            true => Err(format!(
                "{id} was delivered after it was reported as settled"
            )),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn early_report_and_later_delivery_are_violations() {
        let [earlier, later] = [1, 2].map(|number| MessageId {
            publisher: 1,
            number,
        });
        let mut model = SettledMark::default();
        model.confirmed([earlier]);
        model.mark();
        model.confirmed([later]);
        assert!(model.check_bound(0).is_err());
        model.finished([earlier]);
        assert!(model.check_delivery(earlier).is_ok());
        assert!(model.check_bound(0).is_ok());
        assert!(model.check_delivery(earlier).is_err());
        assert!(model.check_delivery(later).is_ok());
    }
}
