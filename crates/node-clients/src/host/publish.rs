//! Connects a session to its publisher: passes publishes in and confirms out, and tracks the
//! publishes that must wait.

use super::SessionHost;
use super::transactions::COMMITS;
use std::time::Duration;
use tokio::time::Instant;
use warren_links::LocalRouting;
use warren_model::mqtt::Store;
use warren_model::{FeatureLevel, mutant};
use warren_node_core::publish::{OutgoingMessage, PublishTag, Publisher, PublishingUser};
use warren_routing::RouteError;
use warren_session_host::{Publish, PublishStatus, Publishing, QueueSession, Stage};

/// How long a connection may hold more than [`UNFINISHED_BYTES_MAX`] of incomplete publishes while
/// a resource alarm blocks it.
const UNFINISHED_TIMEOUT: Duration = Duration::from_secs(15);
/// Bytes of incomplete publishes that a blocked connection may hold indefinitely.
const UNFINISHED_BYTES_MAX: u64 = 1 << 20;

pub(super) const NO_LEASE: &str = "this node has lost contact with the majority of the cluster and cannot route; connect to another node";
const DROPPED_AT_CLOSE: &str = "the last publishes found no queue leader and were dropped";

/// When a publish is sent to its queues.
#[derive(Clone, Copy)]
enum PublishTiming {
    Now,
    AtCommit { is_mandatory: bool },
}

#[inline]
pub(super) fn outgoing<'a>(publish: &Publish<'a>) -> OutgoingMessage<'a> {
    OutgoingMessage {
        exchange: publish.exchange,
        routing_key: publish.routing_key,
        properties: publish.properties,
        body: publish.body,
        native: publish.native,
    }
}

impl Publishing for SessionHost {
    fn can_buffer_content(&mut self, has_begun: bool) -> bool {
        self.admit_content(has_begun)
    }

    fn can_begin_content(&mut self, bytes: u64) -> bool {
        self.admit_first_content(bytes)
    }

    fn can_stage_content(&mut self, has_begun: bool) -> bool {
        self.admit_staged_content(has_begun)
    }

    fn may_impersonate(&self) -> bool {
        self.identity
            .principal()
            .may_impersonate(&self.handles.cluster.metadata().table().read())
    }

    #[inline]
    fn publish(&mut self, publish: &Publish<'_>) -> PublishStatus {
        self.submit_publish(publish, PublishTiming::Now)
    }

    fn stage(&mut self, publish: &Publish<'_>, is_mandatory: bool) -> PublishStatus {
        self.submit_publish(publish, PublishTiming::AtCommit { is_mandatory })
    }

    fn can_commit(&mut self, channel: u16) -> bool {
        !self.transactions.has_staged(channel) || self.admit_commit()
    }

    fn roll_back(&mut self, channel: u16) {
        self.transactions.roll_back(channel);
    }

    fn store(&mut self, store: Store, key: &[u8], publish: &Publish<'_>) -> PublishStatus {
        self.write_store(store, key, publish)
    }

    fn orders_publishes(&self) -> bool {
        self.handles.cluster.level() >= FeatureLevel::ORDERED_RETAINED
            && !mutant!(RetainedRoutedEarly)
    }

    fn publish_in_order(&mut self, topic: &[u8], publish: &Publish<'_>) -> PublishStatus {
        self.submit_in_order(topic, publish)
    }

    #[inline]
    fn has_ordered_publishes(&self) -> bool {
        !self.ordered.is_empty()
    }
}

impl SessionHost {
    /// Passes a publish to the publisher, unless it must wait.
    #[inline]
    fn submit_publish(&mut self, publish: &Publish<'_>, timing: PublishTiming) -> PublishStatus {
        // A transaction could hold any amount of the reserve without being counted.
        let may_use_reserve = matches!(timing, PublishTiming::Now);
        if let Some(status) = self.check_admission(publish, may_use_reserve) {
            return status;
        }
        if !self.ordered.is_empty() {
            self.wait.wait_for_order();
            return PublishStatus::Busy;
        }
        self.ordered.record_direct_publish();
        // One read can hold thousands of publishes, each with an item for thousands of queues.
        if matches!(timing, PublishTiming::Now) && !self.publisher.has_room_for_items() {
            self.wait.wait_for_window();
            return PublishStatus::Busy;
        }
        let user = PublishingUser {
            principal: self.identity.principal(),
            vhost: self.identity.vhost(),
            actor: &|| self.identity.actor(),
        };
        let outgoing = outgoing(publish);
        let series = publish.channel;
        self.publisher.firehose.channel = series;
        let tag = publish
            .sequence
            .map(|sequence| PublishTag { series, sequence });
        let receivers = match timing {
            PublishTiming::Now => match &self.link_routing {
                None | Some(LocalRouting::AllKeys | LocalRouting::KeyOnly) => {
                    self.publisher.publish(&user, &outgoing, tag)
                }
                Some(LocalRouting::Into(queue)) => {
                    self.publisher.publish_into(&user, queue, &outgoing, tag)
                }
            },
            PublishTiming::AtCommit { is_mandatory } => {
                self.publisher.stage(&user, &outgoing).map(|staged| {
                    staged.map_or(0, |(message, receivers)| {
                        self.transactions
                            .stage(publish.channel, message, is_mandatory);
                        receivers
                    })
                })
            }
        };
        // A link that relieves the alarm may publish forever, and must not keep dead clients open.
        if publish.was_buffered && receivers.is_ok() && self.shortage().is_err() {
            *self.handles.alarms.publish_finished_at.lock() = Some(Instant::now());
        }
        if receivers.is_ok() {
            self.throttle.record_publish(outgoing.cost());
            if publish.was_buffered {
                self.vhost_block.finish_buffered();
            }
        }
        let histories = self.publisher.take_history_count();
        match receivers {
            Ok(0) => {
                self.note_unroutable(publish);
                PublishStatus::Unroutable
            }
            Ok(outcomes) if outcomes == histories => PublishStatus::Remembered(outcomes),
            Ok(outcomes) => PublishStatus::Routed(outcomes),
            Err(refusal) if RouteError::is_replaying(&refusal) => {
                self.wait_for_replay(refusal.text)
            }
            Err(refusal) => PublishStatus::Refused(refusal),
        }
    }

    #[cold]
    pub(super) fn wait_for_replay(&mut self, reason: String) -> PublishStatus {
        match self.wait.wait_for_replay() {
            true => {
                self.lease.wake_at_next_version(&self.identity);
                PublishStatus::Busy
            }
            false => PublishStatus::Unavailable(reason),
        }
    }

    /// Returns whether the publisher's window has room for more input.
    pub(crate) fn has_room(&self) -> bool {
        !self.wait.awaits_window() && self.publisher.has_room()
    }

    /// Returns whether input waits for the lease, a replay or the end of an alarm.
    pub(crate) fn is_blocked(&self) -> bool {
        self.wait.blocked_since().is_some()
    }

    /// Returns when a publish that had to wait must be retried.
    pub(crate) fn retry_at(&self) -> Option<Instant> {
        let awaits_verdict = self.lease.is_held() && self.verdict().is_err();
        let start = awaits_verdict.then(|| self.handles.alarms.begin_wait());
        self.wait.replace_awaited_event(start);
        let awaits_event = awaits_verdict || !self.lease.is_held();
        let retry = self
            .wait
            .retry_at(awaits_event, || self.publisher.has_room_for_items())?;
        Some(self.lease.deadline().map_or(retry, |end| end.min(retry)))
    }

    /// Reports the end of a wait for an event. Must precede all other work of an iteration.
    pub(super) fn review_awaited_event(&self) {
        // A redeemed drain ticket changes the verdict too, and has an event of its own.
        if let Some(start) = self.wait.replace_awaited_event(None)
            && self.drained_node.get().is_none()
            && self.verdict().is_ok()
        {
            self.handles.alarms.end_wait(start);
        }
    }

    /// Returns whether a publish has had to wait since the last call, and must be retried.
    pub(crate) fn take_retry(&mut self) -> bool {
        self.wait.take_retry() | self.throttle.take_retry().is_some()
    }

    /// Records whether the session has left input unprocessed. Returns whether that input is
    /// blocked, because publishes are not accepted.
    pub(crate) fn record_backlog(&mut self, has_backlog: impl FnOnce() -> bool) -> bool {
        let node_accepts = self.lease.is_held() && self.verdict().is_ok();
        self.wait.record_backlog(node_accepts, has_backlog)
    }

    /// Nacks publishes that timed out waiting for a leader. Returns a reason if the connection must
    /// be closed.
    pub(super) fn expire_publishes(&mut self, session: &impl QueueSession) -> Option<String> {
        let before = self.publisher.unfinished_items();
        let unknown = self.publisher.expire_batches().err();
        // A closing client gets no nacks, so only the response to its close can report the loss.
        if self.publisher.unfinished_items() < before && session.view().stage == Stage::Ending {
            return Some(DROPPED_AT_CLOSE.to_owned());
        }
        unknown
            .map(|error| error.to_string())
            .or_else(|| self.check_unfinished_publishes(session))
    }

    /// Returns a close reason if the connection has held too many incomplete publishes during an
    /// alarm. They may be the cause of the memory alarm, and their client may be dead.
    fn check_unfinished_publishes(&self, session: &impl QueueSession) -> Option<String> {
        let since = self
            .wait
            .blocked_since()
            .filter(|_| self.shortage().is_err())?;
        // While other publishes finish, this one only waits for its turn.
        let finished_at = *self.handles.alarms.publish_finished_at.lock();
        let since = since.max(finished_at.unwrap_or(since));
        // Many small publishes can exhaust the memory for finishing any of them.
        let bytes_max = if self.handles.alarms.has_too_many_unfinished() {
            0
        } else {
            UNFINISHED_BYTES_MAX
        };
        let is_overdue =
            since.elapsed() >= UNFINISHED_TIMEOUT && session.unfinished_bytes() > bytes_max;
        is_overdue.then(|| {
            format!(
                "incomplete or uncommitted publishes were blocked for {} s because this node is low on memory or disk space",
                UNFINISHED_TIMEOUT.as_secs()
            )
        })
    }

    /// Sends all publishes, settlements and proposals, so that the session's next message follows them.
    pub(super) fn flush(&mut self) {
        self.transactions.send(
            &mut self.publisher,
            self.identity.vhost(),
            Publisher::has_room,
        );
        self.publisher.flush();
        self.submit_proposals();
    }

    /// Sends the rest of all started commits, ignoring the window, because the connection is
    /// closing.
    pub(super) fn finish_commits(&mut self) {
        self.transactions
            .send(&mut self.publisher, self.identity.vhost(), |_| true);
    }

    /// Passes new outcomes of publishes, gets and commits to the session.
    pub(super) fn dispatch_outcomes(&mut self, session: &mut impl QueueSession) {
        self.send_held_back();
        let ignored = self.publisher.take_ignored_settlements();
        if !ignored.is_empty() {
            session.mark_settlements_ignored(&ignored);
        }
        for (id, is_settled) in self.publisher.receipts() {
            if let Some(get) = self.pending_gets.remove(&id) {
                self.complete_get(session, &get, is_settled);
            } else if is_settled {
                self.handle_receipt(id);
            }
        }
        // Frames that were queued behind a get have now been processed, and there may be no further
        // iteration to flush them.
        self.flush();
        self.report_outcomes(session);
        if !self.ordered.is_empty() || self.wait.awaits_order() {
            self.advance_ordered(session);
            self.report_outcomes(session);
            // A closing connection may have waited only for those.
            self.send_held_back();
        }
        for reply in self.transactions.take_replies() {
            // The connection owns the receiver, so this cannot fail.
            let _ = self.inbox.send(reply);
        }
    }

    fn report_outcomes(&mut self, session: &mut impl QueueSession) {
        self.publisher
            .report_outcomes(|tag, outcome| match tag.series {
                COMMITS => self.transactions.record_outcome(tag.sequence, outcome),
                series if self.ordered.owns(series) => {
                    self.ordered.record_write(tag.sequence, outcome)
                }
                channel => session.confirm(channel, tag.sequence, outcome),
            });
    }
}
