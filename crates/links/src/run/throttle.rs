//! Lowers a link's prefetch count to 1 after its source has closed a connection that was not read.
//!
//! A link with a slow destination stops reading, and brokers close such a connection. The requeued
//! messages count as failed deliveries. With the same prefetch count the link would stop at the same
//! message again, until the source's delivery limit dropped it. With a count of 1, the source sends
//! nothing that the link does not read.

use super::held_bytes::ALLOWANCE_TIMEOUT;
use tokio::time::Instant;

#[derive(Debug, Default)]
pub(super) struct Throttle {
    unread_since: Option<Instant>,
    /// Since when the link has had a backlog in memory without forwarding anything.
    idle_since: Option<Instant>,
    /// Whether the current connection has gone unread for long enough to be closed. The link may
    /// notice the close only after it has read the rest of the socket's buffer.
    has_stalled: bool,
    /// How many more messages to receive one at a time.
    remaining: u16,
}

impl Throttle {
    pub(super) fn start_connection(&mut self) {
        (self.unread_since, self.idle_since, self.has_stalled) = (None, None, false);
    }

    /// Records whether the link reads from its source.
    pub(super) fn record_reading(&mut self, is_reading: bool) {
        if !is_reading {
            self.unread_since.get_or_insert_with(Instant::now);
        } else if let Some(since) = self.unread_since.take() {
            self.has_stalled |= since.elapsed() >= ALLOWANCE_TIMEOUT;
        }
    }

    /// Records whether the link holds many bytes, or leaves deliveries unread.
    pub(super) fn record_backlog(&mut self, has_backlog: bool) {
        self.idle_since = has_backlog.then(|| self.idle_since.unwrap_or_else(Instant::now));
    }

    /// Records that the destination has accepted a message.
    pub(super) fn record_forwarded(&mut self) {
        self.idle_since = None;
    }

    /// Returns whether the link has forwarded nothing of its backlog for [`ALLOWANCE_TIMEOUT`].
    pub(super) fn is_stalled(&self) -> bool {
        (self.idle_since).is_some_and(|since| since.elapsed() >= ALLOWANCE_TIMEOUT)
    }

    /// Records that the source has failed, and requeued up to `prefetch` messages, where 0 is no limit.
    pub(super) fn record_failure(&mut self, prefetch: u16) {
        self.record_reading(true);
        if self.has_stalled {
            self.remaining = if prefetch == 0 { u16::MAX } else { prefetch };
        }
    }

    pub(super) fn record_acknowledged(&mut self, count: usize) {
        let count = u16::try_from(count).unwrap_or(u16::MAX);
        self.remaining = self.remaining.saturating_sub(count);
    }

    pub(super) fn is_active(&self) -> bool {
        self.remaining > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn failure_after_a_stall_throttles_the_requeued_messages() {
        let mut throttle = Throttle::default();
        for (unread, is_active) in [(ALLOWANCE_TIMEOUT / 2, false), (ALLOWANCE_TIMEOUT, true)] {
            throttle.start_connection();
            throttle.record_reading(false);
            throttle.record_backlog(true);
            tokio::time::advance(unread).await;
            assert_eq!(throttle.is_stalled(), is_active);
            throttle.record_reading(true);
            throttle.record_backlog(false);
            assert!(!throttle.is_stalled());
            throttle.record_failure(10);
            assert_eq!(throttle.is_active(), is_active);
        }
        throttle.start_connection();
        throttle.record_acknowledged(9);
        throttle.record_failure(10);
        assert!(throttle.is_active());
        throttle.record_acknowledged(1);
        assert!(!throttle.is_active());
    }

    #[tokio::test(start_paused = true)]
    async fn link_that_forwards_its_backlog_is_not_stalled() {
        let mut throttle = Throttle::default();
        throttle.record_backlog(true);
        tokio::time::advance(ALLOWANCE_TIMEOUT).await;
        throttle.record_forwarded();
        throttle.record_backlog(true);
        assert!(!throttle.is_stalled());
        tokio::time::advance(ALLOWANCE_TIMEOUT).await;
        assert!(throttle.is_stalled());
    }
}
