//! Keeps repeated failures of a source from using up its delivery limit.
//!
//! Each lost connection is a failed delivery for up to a prefetch count of messages, including those
//! that the link has never read. If the next connection could fail in the same way, the link takes
//! the requeued messages one at a time, so that a further failure concerns only one of them.
//!
//! Before the link consumes again, it halts if:
//!
//! - A message may have no failed delivery left, unless the source has merely restarted.
//! - [`STREAK_MAX`] connections in a row have failed on one message, or two with an internal error,
//!   as RabbitMQ's do on a message that it cannot convert. That also protects unknown limits.

use super::held_bytes::ALLOWANCE_TIMEOUT;
use tokio::time::Instant;
use warren_amqp091_client::QueueCounts;
use warren_model::link::{RequeueCause, SourceFailures};

const STREAK_MAX: u8 = 3;
/// The default of quorum queues, which stands in for an unknown limit.
const LIMIT_DEFAULT: u32 = 20;

/// A failure of a source that may have had deliveries outstanding.
#[derive(Clone, Copy, Debug)]
pub(super) struct Interruption {
    pub(super) cause: RequeueCause,
    pub(super) was_throttled: bool,
    /// The deliveries that have arrived on the connection.
    pub(super) deliveries: u64,
    /// The failed deliveries that the source has reported with the last of them.
    pub(super) delivery_count: u32,
}

#[derive(Debug, Default)]
pub(super) struct Throttle {
    unread_since: Option<Instant>,
    /// Whether the current connection has gone unread for long enough to be closed. The link may
    /// notice the close only after it has read the rest of the socket's buffer.
    has_stalled: bool,
    /// How many more messages to receive one at a time.
    remaining: u16,
    /// How many messages a lost connection can requeue.
    window: u16,
    /// The source's delivery limit, if it is known.
    pub(super) limit: Option<u32>,
    pub(super) failures: SourceFailures,
    /// Whether the last connection was lost while it seemed idle. A message may have just arrived.
    was_lost_idle: bool,
    /// Whether the last failure points to a message, rather than to a restart of the source.
    is_isolated: bool,
}

impl Throttle {
    /// Continues after the `failures` of the link's predecessor.
    pub(super) fn new(prefetch: u16, failures: SourceFailures) -> Self {
        let window = if prefetch == 0 { u16::MAX } else { prefetch };
        Self {
            window,
            failures,
            remaining: if failures.streak > 0 { window } else { 0 },
            is_isolated: failures.streak > 1 || failures.cause == Some(RequeueCause::InternalError),
            ..Self::default()
        }
    }

    /// Records a new connection, and the counts of the source queue before the link consumed.
    pub(super) fn start_connection(&mut self, counts: Option<QueueCounts>) {
        // Another consumer may be the lost connection, whose messages are yet to be requeued.
        if let Some(QueueCounts {
            ready,
            consumers: 0,
        }) = counts
        {
            self.set_remaining(self.remaining.min(ready.try_into().unwrap_or(u16::MAX)));
        }
        (self.unread_since, self.has_stalled) = (None, false);
    }

    /// Records whether the link reads from its source.
    pub(super) fn record_reading(&mut self, is_reading: bool) {
        if !is_reading {
            self.unread_since.get_or_insert_with(Instant::now);
        } else {
            self.has_stalled |= self.is_stalled();
            self.unread_since = None;
        }
    }

    /// Returns whether the source has been unread for so long that it may soon be closed.
    pub(super) fn is_stalled(&self) -> bool {
        self.unread_since
            .is_some_and(|since| since.elapsed() >= ALLOWANCE_TIMEOUT)
    }

    pub(super) fn is_reading(&self) -> bool {
        self.unread_since.is_none()
    }

    /// Returns whether the source may have sent deliveries that the link has left unread.
    pub(super) fn has_left_unread(&self) -> bool {
        self.has_stalled || !self.is_reading()
    }

    pub(super) fn record_failure(&mut self, failure: Interruption) {
        self.record_reading(true);
        let Interruption {
            mut cause,
            was_throttled,
            deliveries,
            delivery_count,
        } = failure;
        let is_internal_error = cause == RequeueCause::InternalError;
        if is_internal_error && was_throttled && !self.is_isolated {
            // The earlier failure was of another kind, and this one may be another link's.
            cause = RequeueCause::Lost;
        }
        self.is_isolated = was_throttled || is_internal_error || self.has_stalled;
        let was_lost_idle = std::mem::take(&mut self.was_lost_idle);
        let (streak, count) = match (was_throttled, deliveries) {
            (true, 0 | 1) => (self.failures.streak, self.failures.count),
            // A second delivery shows that the source has accepted the first one's acknowledgement.
            (true, _) => (1, 0),
            (false, _) => (0, u32::from(was_lost_idle && deliveries == 0)),
        };
        self.failures = SourceFailures {
            count: count.max(delivery_count).saturating_add(1),
            streak: streak.saturating_add(1),
            cause: Some(cause),
        };
        // Up to one window of the deliveries was unacknowledged.
        let is_early = deliveries < 2 * u64::from(self.window);
        let may_repeat = self.has_stalled || is_early || cause != RequeueCause::Closed;
        self.set_remaining(match (was_throttled, may_repeat) {
            (true, _) => self.remaining.max(1),
            (false, true) => self.window,
            (false, false) => 0,
        });
    }

    /// Records a failure that shows no sign of a lost delivery.
    pub(super) fn record_harmless_failure(&mut self, is_abrupt: bool) {
        self.failures.streak = self.failures.streak.min(1);
        self.was_lost_idle = is_abrupt;
    }

    /// Records that the source is unreachable. A single failure before that was its shutdown.
    pub(super) fn record_outage(&mut self) {
        self.was_lost_idle = false;
        if self.failures.streak == 1 && self.failures.cause != Some(RequeueCause::Stalled) {
            self.failures.cause = None;
        }
    }

    /// Returns why the link must halt instead of consuming from a queue with these counts. Each
    /// failure halts it only once, so that an operator can allow another attempt.
    pub(super) fn take_halt_reason(&mut self, counts: Option<QueueCounts>) -> Option<String> {
        let cause = self.failures.cause.take()?;
        let SourceFailures { count, streak, .. } = self.failures;
        let limit = self.limit.unwrap_or(LIMIT_DEFAULT);
        let is_empty = counts.is_some_and(|counts| counts.ready == 0 && counts.consumers == 0);
        let is_repeated =
            streak >= STREAK_MAX || (streak > 1 && cause == RequeueCause::InternalError);
        if cause != RequeueCause::Closed && count > limit {
            Some(format!(
                "messages may have exceeded the source's delivery limit of {limit}; look for dead letters, and raise the limit before you restart the link"
            ))
        } else if is_empty {
            None
        } else if cause != RequeueCause::Closed && count == limit {
            Some(format!(
                "one more failure could exceed the source's delivery limit of {limit}; remove the cause or raise the limit before you restart the link"
            ))
        } else {
            is_repeated.then(|| "the source has failed repeatedly on its first message, and further attempts could use up its delivery limit".to_owned())
        }
    }

    pub(super) fn needs_own_connection(&self) -> bool {
        let is_limit_low = self
            .limit
            .is_some_and(|limit| limit < u32::from(STREAK_MAX));
        (self.is_isolated || is_limit_low) && self.is_active()
    }

    pub(super) fn record_acknowledged(&mut self, count: usize) {
        let count = u16::try_from(count).unwrap_or(u16::MAX);
        self.set_remaining(self.remaining.saturating_sub(count));
    }

    fn set_remaining(&mut self, remaining: u16) {
        self.remaining = remaining;
        if remaining == 0 {
            self.failures = SourceFailures::default();
        }
    }

    pub(super) fn is_active(&self) -> bool {
        self.remaining > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use RequeueCause::{Closed, InternalError, Lost};

    fn with_limit(limit: Option<u32>) -> Throttle {
        Throttle {
            limit,
            ..Throttle::new(10, SourceFailures::default())
        }
    }

    fn fail(throttle: &mut Throttle, cause: RequeueCause, deliveries: u64, delivery_count: u32) {
        let was_throttled = throttle.is_active();
        throttle.record_failure(Interruption {
            cause,
            was_throttled,
            deliveries,
            delivery_count,
        });
    }

    fn halts(throttle: &mut Throttle, cause: RequeueCause, deliveries: u64) -> bool {
        fail(throttle, cause, deliveries, 0);
        throttle.take_halt_reason(None).is_some()
    }

    #[test]
    fn only_repeated_failures_on_one_message_halt() {
        let mut throttle = with_limit(None);
        assert!(!halts(&mut throttle, Lost, 5) && throttle.is_active());
        assert!(!throttle.needs_own_connection());
        for deliveries in [0, 2, 3] {
            assert!(!halts(&mut throttle, Lost, deliveries));
        }
        assert!(halts(&mut throttle, Lost, 1));
    }

    #[test]
    fn second_internal_error_halts() {
        let mut throttle = with_limit(None);
        assert!(!halts(&mut throttle, InternalError, 500));
        assert!(halts(&mut throttle, InternalError, 500));
    }

    #[test]
    fn successors_halt_at_the_limit_including_reported_failures() {
        for (limit, reported) in [(1, 0), (2, 0), (3, 0), (20, 18), (20, 19)] {
            let mut throttle = with_limit(None);
            fail(&mut throttle, Lost, 500, reported);
            for count in reported + 1..=limit {
                throttle = Throttle::new(10, throttle.failures);
                throttle.limit = Some(limit);
                assert_eq!(throttle.take_halt_reason(None).is_some(), count == limit);
                assert_eq!(throttle.take_halt_reason(None), None);
                fail(&mut throttle, Lost, 0, 0);
            }
        }
    }

    #[test]
    fn earlier_failure_does_not_count_for_newer_messages() {
        for reported in [0, 1] {
            let mut throttle = with_limit(Some(2));
            assert!(!halts(&mut throttle, Lost, 5));
            fail(&mut throttle, Lost, 5, reported);
            assert_eq!(throttle.take_halt_reason(None).is_some(), reported == 1);
        }
    }

    #[test]
    fn restarts_of_the_source_do_not_halt() {
        let mut throttle = with_limit(Some(1));
        fail(&mut throttle, Lost, 5, 0);
        throttle.record_outage();
        assert_eq!(throttle.take_halt_reason(None), None);
        for _ in 0..5 {
            assert!(!halts(&mut throttle, Closed, 5));
        }
    }

    #[test]
    fn loss_of_an_idle_connection_counts_if_the_next_delivers_nothing() {
        for deliveries in [0, 1] {
            let mut throttle = with_limit(Some(2));
            throttle.record_harmless_failure(true);
            assert_eq!(halts(&mut throttle, Lost, deliveries), deliveries == 0);
        }
    }

    #[test]
    fn empty_source_without_consumers_ends_the_throttle() {
        let mut throttle = with_limit(None);
        fail(&mut throttle, Lost, 5, 0);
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
        let mut throttle = with_limit(None);
        for (unread, is_active) in [(ALLOWANCE_TIMEOUT / 2, false), (ALLOWANCE_TIMEOUT, true)] {
            throttle.start_connection(None);
            throttle.record_reading(false);
            tokio::time::advance(unread).await;
            throttle.record_reading(true);
            assert!(!halts(&mut throttle, Closed, 20));
            assert_eq!(throttle.is_active(), is_active);
        }
        throttle.start_connection(None);
        throttle.record_acknowledged(9);
        assert!(!halts(&mut throttle, Closed, 9));
        assert!(throttle.is_active());
        throttle.record_acknowledged(1);
        assert!(!throttle.is_active());
    }
}
