//! A queue that is bound to an exchange whose history never overflows gets every confirmed message,
//! whenever it was bound. Without a disturbance, it gets them once and in order.

use crate::message::MessageId;

/// The confirmed messages of one publisher to an exchange with a history, in order.
#[derive(Default)]
pub(crate) struct HistoryReplay {
    confirmed: std::collections::BTreeSet<MessageId>,
}

impl HistoryReplay {
    pub(crate) const NAME: &str = "history-replay";

    pub(crate) fn confirmed(&mut self, ids: Vec<MessageId>) {
        self.confirmed.extend(ids);
    }

    /// Checks the messages that a bound queue held.
    pub(crate) fn check(
        &self,
        queue: &str,
        received: &[MessageId],
        is_steady: bool,
    ) -> Result<(), String> {
        if let Some(id) = self.confirmed.iter().find(|id| !received.contains(id)) {
            return Err(format!(
                "'{queue}' got the confirmed message {id} neither as history nor live"
            ));
        }
        match received.windows(2).find(|pair| pair[0] >= pair[1]) {
            Some([a, b]) if is_steady => Err(format!("'{queue}' got message {b} after {a}")),
            Some(_) | None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gap_is_always_a_violation_and_overlap_in_steady_state() {
        let [a, b] = [1, 2].map(|number| MessageId {
            publisher: 1,
            number,
        });
        let mut history = HistoryReplay::default();
        history.confirmed(vec![a, b]);
        assert!(history.check("q", &[a, b], true).is_ok());
        assert!(history.check("q", &[a], false).is_err());
        assert!(history.check("q", &[a, a, b], false).is_ok());
        assert!(history.check("q", &[a, a, b], true).is_err());
    }
}
