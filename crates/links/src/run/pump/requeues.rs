//! Determines which failed deliveries a source counts when its connection or the link ends.

use super::Pump;
use crate::client::Connection;
use crate::run::subscription::Retention;
use crate::run::throttle::Interruption;
use crate::status::Failure;
use warren_amqp091::{CONNECTION_FORCED, INTERNAL_ERROR};
use warren_model::link::{RequeueCause, SourceFailures};

impl Pump {
    /// Reports a failure of the source to the throttle. `unattached` is a source that has failed
    /// before it confirmed the consumer.
    pub(in crate::run) fn count_failure(
        &mut self,
        unattached: Option<&Connection>,
        failure: &Failure,
    ) {
        let Some(source) = unattached.or(self.source.as_ref()) else {
            return;
        };
        let (usage, holds_messages) = (&source.usage, self.pending() > 0);
        let is_abrupt = !source.is_local()
            && failure
                .reply_code
                .map_or(!source.is_open(), |code| code != CONNECTION_FORCED);
        let is_internal_error = is_abrupt && failure.reply_code == Some(INTERNAL_ERROR);
        let has_unread = source.incomplete_size() > 0 || self.throttle.has_left_unread();
        // Only Warren can withhold ready messages from a sole consumer, for example in a paused queue.
        let is_due = !usage.is_quiet() || (usage.is_starved() && !source.is_warren());
        let expects_more =
            (holds_messages || usage.may_have_more()) && (is_internal_error || is_due);
        // An internal error can be the only sign of a message that has just been published.
        let cause = if is_internal_error && (has_unread || expects_more || !source.is_throttled) {
            RequeueCause::InternalError
        } else if is_abrupt && (has_unread || expects_more) {
            RequeueCause::Lost
        } else if has_unread || (holds_messages && !source.is_throttled) {
            RequeueCause::Closed
        } else {
            return self.throttle.record_harmless_failure(is_abrupt);
        };
        self.throttle.record_failure(Interruption {
            cause,
            was_throttled: source.is_throttled,
            deliveries: usage.deliveries,
            delivery_count: usage.delivery_count,
        });
    }

    /// Returns the failures that a successor must assume if this node crashes now.
    pub(in crate::run) fn failures_after_crash(&self) -> SourceFailures {
        let is_remote = self
            .source
            .as_ref()
            .is_some_and(|source| !source.is_local());
        // Stalls are common, and the successor learns of a first failure from the source.
        let matters =
            |failures: &SourceFailures| failures.count > 1 || self.throttle.limit == Some(1);
        self.failures_after_requeue()
            .filter(|failures| is_remote && self.is_held_up() && matters(failures))
            .unwrap_or(self.throttle.failures)
    }

    /// Returns the failures after the link has returned its messages. After a halt, they throttle the
    /// next attempt but do not prevent it.
    pub(in crate::run) fn failures_after_stop(&self, is_halting: bool) -> SourceFailures {
        let earlier = self.throttle.failures;
        // RabbitMQ 4.2 counts a nack as a failed delivery.
        let is_counted = self.retention() == Retention::Requeued
            && self
                .source
                .as_ref()
                .is_some_and(|source| !source.is_warren());
        match (is_halting, is_counted) {
            (true, _) => SourceFailures {
                streak: earlier.streak.max(is_counted.into()),
                cause: None,
                ..earlier
            },
            (false, true) => self.failures_after_requeue().unwrap_or(earlier),
            (false, false) => earlier,
        }
    }

    /// Returns how many messages wait for the destination, and have no failed delivery left.
    pub(super) fn stalled_at_limit(&self) -> u64 {
        let limit = self.throttle.limit.filter(|_| self.is_held_up());
        let at_limit = self
            .held_tags
            .values()
            .take_while(|origin| limit.is_some_and(|limit| origin.delivery_count >= limit));
        at_limit.count() as u64
    }

    fn failures_after_requeue(&self) -> Option<SourceFailures> {
        // Requeued messages come first, so no other has failed more often.
        let first = self.held_tags.values().next()?;
        (self.retention() == Retention::Requeued).then_some(SourceFailures {
            count: first.delivery_count.saturating_add(1),
            cause: Some(RequeueCause::Stalled),
            ..self.throttle.failures
        })
    }

    /// Returns whether the destination accepts no messages at present.
    fn is_held_up(&self) -> bool {
        let lacks_room = self.is_gated && self.published.is_empty();
        self.is_recovering
            || self.destination.is_none()
            || self.has_refusals()
            || self.is_blocked()
            || lacks_room
    }
}
