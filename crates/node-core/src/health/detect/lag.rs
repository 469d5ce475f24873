//! The timers of a node that has no lease while a peer has one. It keeps its clients for as long as a
//! peer keeps confirming that it is alive, and for its grace period if none responds.
//!
//! Such a node gives up the work that others can do, and keeps its clients and queues. Its links move first. It then
//! hands its shards over, refuses new connections, and closes those of consumer group members so that their
//! turns pass on.

use std::time::Duration;
use warren_transport::Timing;

/// A shorter loss of the lease is usual during an election.
const ASK_AFTER: Duration = Duration::from_secs(1);

/// One period during which the node is behind its peers.
pub struct LagWatch {
    /// The time after which the node may be marked silent. A confirmation is valid for as long.
    limit: Duration,
    grace: Duration,
    behind_for: Duration,
    is_marked_down: bool,
    /// The value of `behind_for` at the last confirmation.
    confirmed_at: Option<Duration>,
}

impl LagWatch {
    pub fn new(timing: &Timing, grace: Duration) -> Self {
        Self {
            limit: timing.left_behind_after,
            grace,
            behind_for: Duration::ZERO,
            is_marked_down: false,
            confirmed_at: None,
        }
    }

    pub fn advance(&mut self, by: Duration) {
        self.behind_for += by;
    }

    pub fn record_response(&mut self, is_up: bool) {
        self.is_marked_down = !is_up;
        self.confirmed_at = is_up.then_some(self.behind_for);
    }

    pub fn should_ask(&self) -> bool {
        self.behind_for >= ASK_AFTER
    }

    pub fn is_left_behind(&self) -> bool {
        self.behind_for >= self.limit
    }

    pub fn is_catching_up(&self) -> bool {
        self.confirmed_at
            .is_some_and(|at| self.behind_for < at + self.limit)
    }

    pub fn must_close_clients(&self) -> bool {
        let unconfirmed_for = self.behind_for - self.confirmed_at.unwrap_or_default();
        unconfirmed_for >= self.limit && (self.is_marked_down || unconfirmed_for >= self.grace)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_stay_only_while_a_peer_confirms_that_the_node_is_up() {
        let mut watch = LagWatch::new(&Timing::default(), Duration::from_secs(8));
        for (response, seconds, closes) in [
            (None, 7, false),
            (None, 1, true),
            (Some(true), 7, false),
            (Some(true), 7, false),
            (None, 1, true),
            (Some(true), 1, false),
            (Some(false), 0, true),
        ] {
            if let Some(is_up) = response {
                watch.record_response(is_up);
            }
            watch.advance(Duration::from_secs(seconds));
            assert_eq!(watch.must_close_clients(), closes, "{:?}", watch.behind_for);
        }
    }
}
