//! Purges and deletions that are asked again, of another leader or over a new link.
//!
//! Each may act as often as it was asked. So the client gets the answer to the last one: after an
//! earlier answer it would go on, and a purge that waits at a new leader would take what the client
//! publishes next. A question's id tells which one an answer is to.

use crate::wire::{Answer, Ask};

/// The place of a repeat's number in a question's id: above the session's own count of requests,
/// and below [`super::OWN_REQUEST`].
const SHIFT: u32 = 47;

/// How often a request was asked again, and what came of the earlier times.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Repeats {
    last: u16,
    purged: u64,
}

impl Repeats {
    /// The request is asked once more.
    pub(super) fn count(&mut self, ask: &Ask) {
        if matches!(ask, Ask::Purge | Ask::Delete { .. }) {
            self.last = self.last.wrapping_add(1);
        }
    }

    /// The id of the question that asks this request now.
    pub(super) fn id(self, request: u64) -> u64 {
        request | u64::from(self.last) << SHIFT
    }

    /// The request and the repeat that a question's id stands for.
    pub(super) fn split(id: u64) -> (u64, u16) {
        (id & !(u64::from(u16::MAX) << SHIFT), (id >> SHIFT) as u16)
    }

    /// The answer for the client; none while a later question may still act.
    pub(super) fn answered(&mut self, ask: &Ask, repeat: u16, answer: Answer) -> Option<Answer> {
        let is_last = repeat == self.last;
        if let (Ask::Purge, Answer::Counted(count)) = (ask, &answer) {
            self.purged = self.purged.saturating_add(*count);
            return is_last.then_some(Answer::Counted(self.purged));
        }
        // A deletion that is done leaves the later one nothing to do.
        let is_undone = matches!(answer, Answer::Refused { .. } | Answer::NotHere);
        (is_last || !is_undone).then_some(answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The answers that a client gets if its request is asked twice, and answered so.
    fn told(ask: &Ask, answers: [Answer; 2]) -> [String; 2] {
        let mut repeats = Repeats::default();
        let first = repeats.id(7);
        repeats.count(ask);
        let mut ids = [first, repeats.id(7)].into_iter();
        answers.map(|answer| {
            let (request, repeat) = Repeats::split(ids.next().unwrap());
            assert_eq!(request, 7);
            format!("{:?}", repeats.answered(ask, repeat, answer))
        })
    }

    #[test]
    fn a_purge_is_answered_after_its_last_repeat_with_all_that_it_took() {
        let answers = [Answer::Counted(5), Answer::Counted(1)];
        assert_eq!(told(&Ask::Purge, answers), ["None", "Some(Counted(6))"]);
    }

    #[test]
    fn a_deletion_is_not_refused_while_its_repeat_may_delete() {
        let delete = Ask::Delete {
            if_unused: true,
            if_empty: false,
            user: String::new(),
            peer: String::new(),
        };
        let refused = Answer::Refused {
            code: 406,
            text: String::new(),
        };
        let answers = [refused, Answer::Counted(2)];
        assert_eq!(told(&delete, answers), ["None", "Some(Counted(2))"]);
    }

    #[test]
    fn a_nodes_own_requests_keep_their_ids() {
        let own = super::super::OWN_REQUEST + 3;
        assert_eq!(Repeats::split(own), (own, 0));
    }
}
