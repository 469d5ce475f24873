//! An AMQP session's use of its publisher: publishes go in, confirms come out.

use super::Client;
use crate::audit::Who;
use crate::publisher::{Author, Draft, Tag};
use tokio::time::Instant;
use warren_session::{Publish, Published, Session};

impl Client {
    /// Hands a publish to the publisher.
    #[inline]
    pub(super) fn pass_on(&mut self, publish: &Publish<'_>) -> Published {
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
        match self.publisher.publish(&author, &draft, tag) {
            Ok(0) => Published::Unroutable,
            Ok(outcomes) => Published::Routed(outcomes),
            Err(refusal) => Published::Refused(refusal),
        }
    }

    /// Sends what the turn has gathered.
    pub(crate) fn flush(&mut self) {
        self.publisher.flush();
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
    pub(crate) fn settle_outcomes(&mut self, session: &mut Session) {
        self.ask_what_waited();
        for (tag, is_taken) in self.publisher.outcomes() {
            session.confirm(tag.series, tag.sequence, is_taken);
        }
        for (id, is_settled) in self.publisher.receipts() {
            if let Some(take) = self.takes.remove(&id) {
                self.give(session, &take, is_settled);
            }
        }
    }
}
