//! An AMQP session's use of its publisher: publishes go in, confirms come out.

use super::Client;
use super::transactions::COMMITS;
use crate::access::audit::Actor;
use crate::sessions::publisher::{OutgoingMessage, PublishTag, Publisher, PublishingUser};
use tokio::time::Instant;
use warren_session::{Publish, PublishStatus, Session};

/// The moment at which a publish goes to its queues.
#[derive(Clone, Copy)]
pub(super) enum PublishTiming {
    Now,
    AtCommit,
}

impl Client {
    /// Hands a publish to the publisher.
    #[inline]
    pub(super) fn submit_publish(
        &mut self,
        publish: &Publish<'_>,
        timing: PublishTiming,
    ) -> PublishStatus {
        if !self.routable {
            let since = *self.unroutable_since.get_or_insert_with(Instant::now);
            if since.elapsed() < self.node.settings().unroutable_wait {
                return PublishStatus::Busy;
            }
            return PublishStatus::Unavailable("this node has lost contact with the majority of the cluster and does not route; connect to another node".into());
        }
        if self.node.alarms().is_active() {
            return PublishStatus::Busy;
        }
        let user = PublishingUser {
            user: &self.user,
            vhost: &self.vhost,
            permissions: &self.permissions,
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
        let tag = publish
            .sequence
            .map(|sequence| PublishTag { series, sequence });
        let receivers = match timing {
            PublishTiming::Now => self.publisher.publish(&user, &outgoing, tag),
            PublishTiming::AtCommit => self.publisher.stage(&user, &outgoing).map(|staged| {
                staged.map_or(0, |(message, receivers)| {
                    self.transactions.stage(publish.channel, message);
                    receivers
                })
            }),
        };
        match receivers {
            Ok(0) => PublishStatus::Unroutable,
            Ok(outcomes) => PublishStatus::Routed(outcomes),
            Err(refusal) => PublishStatus::Refused(refusal),
        }
    }

    /// Sends what the turn has gathered.
    pub(crate) fn flush(&mut self) {
        self.transactions
            .send(&mut self.publisher, &self.vhost, Publisher::has_room);
        self.publisher.flush();
    }

    /// The connection ends: commits that have begun go out whole, whatever the window.
    pub(super) fn finish_commits(&mut self) {
        self.transactions
            .send(&mut self.publisher, &self.vhost, |_| true);
    }

    /// Gives up what cannot be decided in time. Returns why the connection must end, if it must.
    pub(crate) fn expire_publishes(&mut self) -> Option<String> {
        self.publisher
            .expire_batches()
            .err()
            .map(|why| why.to_string())
    }

    /// The next moment at which a publish or a request may have to be given up.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let publishes = self.publisher.next_deadline();
        publishes.into_iter().chain(self.request_deadline()).min()
    }

    /// Tells the session the outcomes that have come about.
    pub(crate) fn dispatch_outcomes(&mut self, session: &mut Session) {
        self.send_held_back();
        for (id, is_settled) in self.publisher.receipts() {
            if let Some(get) = self.pending_gets.remove(&id) {
                self.complete_get(session, &get, is_settled);
            }
        }
        // Frames that waited behind a get have been digested, and no other turn may follow.
        self.flush();
        for (tag, is_accepted) in self.publisher.outcomes() {
            match tag.series {
                COMMITS => self.transactions.record_outcome(tag.sequence, is_accepted),
                channel => session.confirm(channel, tag.sequence, is_accepted),
            }
        }
        for reply in self.transactions.take_replies() {
            // The connection holds the other end.
            let _ = self.inbox.send(reply);
        }
    }
}
