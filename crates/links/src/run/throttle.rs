//! Keeps repeated failures of a source from using up its delivery limit.
//!
//! Each lost connection is a failed delivery for up to a prefetch count of messages, including those
//! that the link has never read. If the next connection could fail in the same way, the link takes
//! the requeued messages one at a time, so that a further failure concerns only one of them. If the
//! source then keeps failing, the link halts.
//!
//! | The lost connection | Throttles | While throttled, halts |
//! |---|---|---|
//! | Had no delivery outstanding | No | No |
//! | Went unread, because the destination was slow | Yes | At the second failure on one message |
//! | Had not got past its first prefetch count of messages | Yes | At the second failure on one message |
//! | Ended with an internal error, as RabbitMQ's does on a message that it cannot convert | Yes | At the second such error |

use super::held_bytes::ALLOWANCE_TIMEOUT;
use tokio::time::Instant;
use warren_client::QueueCounts;

/// A failure of a source that may have had deliveries outstanding.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Interruption {
    /// The configured prefetch count, where 0 is no limit.
    pub(super) prefetch: u16,
    pub(super) was_throttled: bool,
    /// The deliveries that have arrived on the connection.
    pub(super) deliveries: u64,
    pub(super) is_internal_error: bool,
}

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
    /// Whether the last throttled connection has failed on the message that comes next.
    has_suspect: bool,
    /// Whether the last failure points to a message, rather than to a restart of the source.
    is_isolated: bool,
}

impl Throttle {
    /// Records a new connection, and the counts of the source queue before the link consumed.
    pub(super) fn start_connection(&mut self, counts: Option<QueueCounts>) {
        // Another consumer may be the lost connection, whose messages are yet to be requeued.
        if let Some(QueueCounts {
            ready,
            consumers: 0,
        }) = counts
        {
            self.remaining = self.remaining.min(ready.try_into().unwrap_or(u16::MAX));
        }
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

    pub(super) fn is_reading(&self) -> bool {
        self.unread_since.is_none()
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

    /// Records a failure, and returns whether the link must halt.
    pub(super) fn record_failure(&mut self, failure: Interruption) -> bool {
        self.record_reading(true);
        let had_suspect = std::mem::replace(&mut self.has_suspect, failure.was_throttled);
        let was_isolated = std::mem::replace(
            &mut self.is_isolated,
            failure.was_throttled || failure.is_internal_error || self.has_stalled,
        );
        if failure.was_throttled {
            self.remaining = self.remaining.max(1);
            // A second delivery shows that the source has accepted the first one's acknowledgement.
            return (failure.is_internal_error && was_isolated)
                || (had_suspect && failure.deliveries <= 1);
        }
        let window = if failure.prefetch == 0 {
            u16::MAX
        } else {
            failure.prefetch
        };
        // Up to one window of the deliveries was unacknowledged.
        let is_early = failure.deliveries < 2 * u64::from(window);
        if self.has_stalled || is_early || failure.is_internal_error {
            self.remaining = window;
        }
        false
    }

    /// Records a failure that had nothing to do with a message.
    pub(super) fn clear_suspect(&mut self) {
        self.has_suspect = false;
    }

    pub(super) fn needs_own_connection(&self) -> bool {
        self.is_isolated && self.is_active()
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

    fn failure(was_throttled: bool, deliveries: u64) -> Interruption {
        Interruption {
            prefetch: 10,
            was_throttled,
            deliveries,
            is_internal_error: false,
        }
    }

    #[test]
    fn only_repeated_failures_on_one_message_halt() {
        let mut throttle = Throttle::default();
        assert!(!throttle.record_failure(failure(false, 5)) && throttle.is_active());
        assert!(!throttle.needs_own_connection());
        for deliveries in [0, 2, 3] {
            assert!(!throttle.record_failure(failure(true, deliveries)));
        }
        assert!(throttle.record_failure(failure(true, 1)));
    }

    #[test]
    fn second_internal_error_halts() {
        let mut throttle = Throttle::default();
        for was_throttled in [false, true] {
            let failure = Interruption {
                is_internal_error: true,
                ..failure(was_throttled, 500)
            };
            assert_eq!(throttle.record_failure(failure), was_throttled);
            assert!(throttle.is_active());
        }
    }

    #[test]
    fn empty_source_without_consumers_ends_the_throttle() {
        let mut throttle = Throttle::default();
        throttle.record_failure(failure(false, 5));
        for consumers in [1, 0] {
            throttle.start_connection(Some(QueueCounts {
                ready: 0,
                consumers,
            }));
            assert_eq!(throttle.is_active(), consumers > 0);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn failure_after_a_stall_throttles_the_requeued_messages() {
        let mut throttle = Throttle::default();
        for (unread, is_active) in [(ALLOWANCE_TIMEOUT / 2, false), (ALLOWANCE_TIMEOUT, true)] {
            throttle.start_connection(None);
            throttle.record_reading(false);
            throttle.record_backlog(true);
            tokio::time::advance(unread).await;
            assert_eq!(throttle.is_stalled(), is_active);
            throttle.record_reading(true);
            throttle.record_backlog(false);
            assert!(!throttle.is_stalled());
            assert!(!throttle.record_failure(failure(false, 20)));
            assert_eq!(throttle.is_active(), is_active);
        }
        throttle.start_connection(None);
        throttle.record_acknowledged(9);
        assert!(!throttle.record_failure(failure(true, 9)));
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
