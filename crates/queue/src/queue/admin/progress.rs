//! Tells an operator how far a queue's messages are finished. A message is *unfinished* while it is
//! ready, unacked or delayed.
//!
//! Cost: O(priorities + consumers), however many messages there are.

use crate::protocol::QueueProgress;
use crate::queue::Queue;
use warren_model::mutant;

impl Queue {
    /// Returns the progress that the queue has once its pending log entries are applied.
    pub(crate) fn progress(&mut self) -> QueueProgress {
        let in_flight = self.replicated.as_ref().map_or(0, |log| log.in_flight);
        let ranks = self.ready.ranks.iter();
        let ready = ranks.filter_map(|rank| rank.positions_from(0).next());
        let unacked = self
            .consumers
            .holders()
            .filter_map(|holder| holder.unacked.lowest_position());
        // Messages that have or had a delay are kept by due time, but each also has a state.
        let mut with_state = self.states.iter().next().map(|(position, _)| position);
        if mutant!(DelayedCountAsFinished) {
            with_state = None;
        }
        let all = ready
            .chain(unacked)
            .chain(with_state)
            .chain((in_flight > 0).then_some(self.next));
        QueueProgress {
            first_unfinished: all.min(),
            next: self.next + in_flight,
        }
    }
}
