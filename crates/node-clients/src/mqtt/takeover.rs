//! The time for which a replaced connection still reads its socket.
//!
//! A client that reconnects at once may have publishes and a DISCONNECT in transit on its old
//! connection. The successor waits meanwhile, so an idle connection ends at once.

use crate::driver::Wakeup;
use std::time::Duration;
use tokio::time::Instant;
use warren_node_core::proposals::COMMAND_TIMEOUT;

/// The time without input after which none is expected. It covers one TCP retransmission.
const SILENCE: Duration = Duration::from_millis(250);
/// The limit for a client that keeps sending.
const READING_MAX: Duration = Duration::from_secs(3);
// The successor's wait must also cover the routing of that input, and the release of the client id.
const _: () = assert!(3 * READING_MAX.as_millis() <= COMMAND_TIMEOUT.as_millis());

/// The timer of a connection whose client id another one has claimed.
pub(super) struct Takeover {
    limit: Instant,
    silent_at: Option<Instant>,
}

impl Takeover {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            limit: now + READING_MAX,
            silent_at: None,
        }
    }

    /// Records the last time at which the client may have sent something.
    pub(super) fn record_input(&mut self, at: Instant) {
        self.silent_at = self.silent_at.max(Some(at + SILENCE));
    }

    pub(super) fn deadline(&self) -> Instant {
        self.silent_at.map_or(self.limit, |at| at.min(self.limit))
    }

    /// Returns whether reading must stop. Only a timer proves silence: on a busy node, other events
    /// can arrive before the runtime has polled the sockets.
    pub(super) fn is_due(&self, wakeup: Wakeup) -> bool {
        wakeup.now >= self.limit || (wakeup.is_timer && wakeup.now >= self.deadline())
    }
}
