//! An AMQP session's use of its publisher: publishes go in, confirms come out.

use super::Client;
use super::transactions::COMMITS;
use crate::access::audit::Who;
use crate::sessions::publisher::{Author, Draft, Publisher, Tag};
use tokio::time::Instant;
use warren_session::{Publish, Published, Session};

/// The moment at which a publish goes to its queues.
#[derive(Clone, Copy)]
pub(super) enum When {
    Now,
    AtCommit,
}

impl Client {
    /// Hands a publish to the publisher.
    #[inline]
    pub(super) fn pass_on(&mut self, publish: &Publish<'_>, when: When) -> Published {
        if !self.routable {
            let since = *self.unroutable_since.get_or_insert_with(Instant::now);
            if since.elapsed() < self.node.settings().unroutable_wait {
                return Published::Later;
            }
            return Published::Unavailable("this node has lost contact with the majority of the cluster and does not route; connect to another node".into());
        }
        if self.node.alarms().alarm() {
            return Published::Later;
        }
        let author = Author {
            user: &self.user,
            vhost: &self.vhost,
            permissions: &self.permissions,
            who: &|| Who {
                user: self.user.clone(),
                peer: self.peer.to_string(),
                via: "amqp",
            },
        };
        let draft = Draft {
            exchange: publish.exchange,
            routing_key: publish.routing_key,
            properties: publish.properties,
            body: publish.body,
        };
        let series = publish.channel;
        let tag = publish.sequence.map(|sequence| Tag { series, sequence });
        let receivers = match when {
            When::Now => self.publisher.publish(&author, &draft, tag),
            When::AtCommit => self.publisher.stage(&author, &draft).map(|staged| {
                staged.map_or(0, |(message, receivers)| {
                    self.transactions.stage(publish.channel, message);
                    receivers
                })
            }),
        };
        match receivers {
            Ok(0) => Published::Unroutable,
            Ok(outcomes) => Published::Routed(outcomes),
            Err(refusal) => Published::Refused(refusal),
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
    pub(crate) fn give_up(&mut self) -> Option<String> {
        self.publisher.give_up().err().map(|why| why.to_string())
    }

    /// The next moment at which a publish or a request may have to be given up.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let publishes = self.publisher.next_deadline();
        publishes.into_iter().chain(self.answer_deadline()).min()
    }

    /// Tells the session the outcomes that have come about.
    pub(crate) fn pass_outcomes_on(&mut self, session: &mut Session) {
        self.ask_what_waited();
        for (id, is_settled) in self.publisher.receipts() {
            if let Some(take) = self.takes.remove(&id) {
                self.give(session, &take, is_settled);
            }
        }
        // Frames that waited behind a get have been digested, and no other turn may follow.
        self.flush();
        for (tag, is_taken) in self.publisher.outcomes() {
            match tag.series {
                COMMITS => self.transactions.outcome(tag.sequence, is_taken),
                channel => session.confirm(channel, tag.sequence, is_taken),
            }
        }
        for answer in self.transactions.answers() {
            // The connection holds the other end.
            let _ = self.inbox.send(answer);
        }
    }
}
