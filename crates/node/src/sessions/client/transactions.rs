//! The publishes of a session's transactions, from their routing to the answer to their commit.
//!
//! A commit's messages go out as the publisher's window has room, however many they are.

use crate::sessions::connection::Inbox;
use crate::sessions::publisher::{Publisher, Staged, Tag};
use std::collections::BTreeMap;
use warren_model::{Refusal, planted};
use warren_session::Reply;

/// The series of commits' tags, whose sequence is the request's id. No channel has this number.
pub(super) const COMMITS: u16 = 0;

#[derive(Default)]
pub(super) struct Transactions {
    /// By channel.
    uncommitted: BTreeMap<u16, Vec<Staged>>,
    /// By the id of their request.
    commits: BTreeMap<u64, Commit>,
}

struct Commit {
    channel: u16,
    unsent: std::vec::IntoIter<Staged>,
    /// Outcomes to come.
    open: u64,
    is_whole: bool,
}

impl Transactions {
    pub(super) fn stage(&mut self, channel: u16, message: Staged) {
        self.uncommitted.entry(channel).or_default().push(message);
    }

    pub(super) fn roll_back(&mut self, channel: u16) {
        if !planted!(RollbackIgnored) {
            self.uncommitted.remove(&channel);
        }
    }

    pub(super) fn commit(&mut self, channel: u16, id: u64) {
        let unsent = self
            .uncommitted
            .remove(&channel)
            .unwrap_or_default()
            .into_iter();
        self.commits.insert(
            id,
            Commit {
                channel,
                unsent,
                open: 0,
                is_whole: true,
            },
        );
    }

    /// Publishes committed messages while `may` holds.
    pub(super) fn send(
        &mut self,
        publisher: &mut Publisher,
        vhost: &str,
        may: fn(&Publisher) -> bool,
    ) {
        for (&sequence, commit) in &mut self.commits {
            let tag = Tag {
                series: COMMITS,
                sequence,
            };
            while may(publisher)
                && let Some(message) = commit.unsent.next()
            {
                commit.open += u64::from(publisher.publish_staged(vhost, message, tag));
            }
        }
    }

    pub(super) fn outcome(&mut self, id: u64, is_taken: bool) {
        if let Some(commit) = self.commits.get_mut(&id) {
            commit.open -= 1;
            commit.is_whole &= is_taken;
        }
    }

    /// Takes the commits that have all their outcomes, as answers for the session.
    pub(super) fn answers(&mut self) -> impl Iterator<Item = Inbox> {
        let done = self
            .commits
            .extract_if(.., |_, c| c.open == 0 && c.unsent.len() == 0);
        done.map(
            |(
                id,
                Commit {
                    channel, is_whole, ..
                },
            )| {
                let reply = if is_whole {
                    Reply::Done
                } else {
                    Reply::Refused(Refusal::precondition_failed("partial tx completion"))
                };
                Inbox::Reply { channel, id, reply }
            },
        )
    }
}
