//! Tracks when a node may not know yet that a peer is stopping.
//!
//! A locator avoids a stopping peer once its announcement has arrived, or while there is no link to it.
//! Until then, the peer may get an in-memory queue, which is lost just as if the stop had begun later.

use std::collections::BTreeMap;
use std::time::Duration;

/// An upper bound on the time that an announcement takes, unless a fault delays it.
const ANNOUNCEMENT_DELAY_MAX: Duration = Duration::from_millis(100);

/// The graceful stops of the nodes' current processes.
#[derive(Default)]
pub(crate) struct Stops {
    began_at: BTreeMap<usize, Duration>,
    /// The end of the latest fault other than a stop.
    faulted_until: Duration,
}

impl Stops {
    pub(crate) fn record_stop(&mut self, number: usize, now: Duration) {
        self.began_at.insert(number, now);
    }

    pub(crate) fn record_start(&mut self, number: usize) {
        self.began_at.remove(&number);
    }

    pub(crate) fn record_fault(&mut self, until: Duration) {
        self.faulted_until = self.faulted_until.max(until);
    }

    /// Returns the stopping nodes whose announcement may still be in flight.
    pub(crate) fn unannounced(&self, now: Duration) -> impl Iterator<Item = usize> {
        let is_in_flight = move |at| now < at + ANNOUNCEMENT_DELAY_MAX || at < self.faulted_until;
        let stops = self.began_at.iter();
        stops.filter_map(move |(number, at)| is_in_flight(*at).then_some(*number))
    }
}
