//! Connects an AMQP session to its publisher: passes publishes in and confirms out.

use super::Client;
use super::transactions::COMMITS;
use crate::auth::audit::Actor;
use crate::publish::{OutgoingMessage, PublishTag, Publisher, PublishingUser};
use tokio::time::Instant;
use warren_routing::RouteError;
use warren_session::{Publish, PublishStatus, Session};

/// How long a publish waits for an exchange to finish replaying its history.
const REPLAY_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(15);

/// When a publish is sent to its queues.
#[derive(Clone, Copy)]
pub(super) enum PublishTiming {
    Now,
    AtCommit,
}

impl Client {
    /// Passes a publish to the publisher, unless the node has no lease or an alarm is active.
    #[inline]
    pub(super) fn submit_publish(
        &mut self,
        publish: &Publish<'_>,
        timing: PublishTiming,
    ) -> PublishStatus {
        if !self.routable {
            let since = *self.unroutable_since.get_or_insert_with(Instant::now);
            if since.elapsed() < self.handles.cluster.settings().unroutable_wait {
                return PublishStatus::Busy;
            }
            return PublishStatus::Unavailable("this node has lost contact with the majority of the cluster and cannot route; connect to another node".into());
        }
        if self.handles.alarms.is_active() {
            return PublishStatus::Busy;
        }
        // One read can hold thousands of publishes, each with an item for thousands of queues.
        if matches!(timing, PublishTiming::Now) && !self.publisher.has_room_for_items() {
            self.awaits_window = true;
            return PublishStatus::Busy;
        }
        let user = PublishingUser {
            principal: &self.principal,
            vhost: &self.vhost,
            actor: &|| Actor {
                user: self.user.clone(),
                peer: self.peer.to_string(),
                via: "amqp",
            },
        };
        let outgoing = OutgoingMessage {
            exchange: publish.exchange,
            routing_key: publish.routing_key,
            properties: publish.properties,
            body: publish.body,
        };
        let series = publish.channel;
        self.publisher.firehose.channel = series;
        let tag = publish
            .sequence
            .map(|sequence| PublishTag { series, sequence });
        let receivers = match timing {
            PublishTiming::Now => match &self.target_queue {
                None => self.publisher.publish(&user, &outgoing, tag),
                Some(queue) => self.publisher.publish_into(&user, queue, &outgoing, tag),
            },
            PublishTiming::AtCommit => self.publisher.stage(&user, &outgoing).map(|staged| {
                staged.map_or(0, |(message, receivers)| {
                    self.transactions.stage(publish.channel, message);
                    receivers
                })
            }),
        };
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
    fn wait_for_replay(&mut self, reason: String) -> PublishStatus {
        if self
            .replay_wait_since
            .get_or_insert_with(Instant::now)
            .elapsed()
            >= REPLAY_TIMEOUT
        {
            return PublishStatus::Unavailable(reason);
        }
        self.awaits_replay = true;
        PublishStatus::Busy
    }

    /// Returns whether a publish has had to wait for a replay since the last call, and must be retried.
    pub(crate) fn take_replay_wait(&mut self) -> bool {
        if !self.awaits_replay {
            self.replay_wait_since = None;
        }
        std::mem::take(&mut self.awaits_replay)
    }

    /// Returns whether a publish has waited for the window, and can now be retried.
    pub(crate) fn has_window_reopened(&self) -> bool {
        self.awaits_window && self.publisher.has_room_for_items()
    }

    /// Sends the publishes and settlements batched in this iteration.
    pub(crate) fn flush(&mut self) {
        self.transactions
            .send(&mut self.publisher, &self.vhost, Publisher::has_room);
        self.publisher.flush();
    }

    /// Sends the rest of all started commits, ignoring the window, because the connection is
    /// closing.
    pub(super) fn finish_commits(&mut self) {
        self.transactions
            .send(&mut self.publisher, &self.vhost, |_| true);
    }

    /// Nacks publishes that timed out waiting for a leader. Returns a reason if the connection must
    /// be closed.
    pub(crate) fn expire_publishes(&mut self) -> Option<String> {
        self.publisher
            .expire_batches()
            .err()
            .map(|reason| reason.to_string())
    }

    /// Returns the earliest deadline of any pending publish or request, or of the credentials.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let publishes = self.publisher.next_deadline();
        let deadlines = [
            publishes,
            self.request_deadline(),
            self.principal.expires_at(),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Passes new outcomes of publishes, gets and commits to the session.
    pub(crate) fn dispatch_outcomes(&mut self, session: &mut Session) {
        self.send_held_back();
        for (id, is_settled) in self.publisher.receipts() {
            if let Some(get) = self.pending_gets.remove(&id) {
                self.complete_get(session, &get, is_settled);
            }
        }
        // Frames that were queued behind a get have now been processed, and there may be no further
        // iteration to flush them.
        self.flush();
        for (tag, is_accepted) in self.publisher.outcomes() {
            match tag.series {
                COMMITS => self.transactions.record_outcome(tag.sequence, is_accepted),
                channel => session.confirm(channel, tag.sequence, is_accepted),
            }
        }
        for reply in self.transactions.take_replies() {
            // The connection owns the receiver, so this cannot fail.
            let _ = self.inbox.send(reply);
        }
    }
}
