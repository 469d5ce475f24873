//! Holds a session's transactional publishes from routing until the reply to their commit.
//!
//! A commit's messages are sent as the publisher's window allows, however many there are.

use crate::cluster::inbox::InboxMessage;
use crate::publish::{PublishTag, Publisher, StagedMessage};
use std::collections::BTreeMap;
use warren_host::{CONNECTION_CHANNEL, CombinedOutcome, HostReply, PublishOutcome};
use warren_model::{Refusal, mutant};

/// The tag series for the messages of commits. No channel has this number.
pub(super) const COMMITS: u16 = CONNECTION_CHANNEL;

#[derive(Default)]
pub(super) struct Transactions {
    /// Staged messages, keyed by channel.
    uncommitted: BTreeMap<u16, Vec<StagedMessage>>,
    /// Commits in progress, keyed by request id.
    commits: BTreeMap<u64, Commit>,
    /// The messages that await outcomes, keyed by the sequence of their tag.
    in_flight: BTreeMap<u64, SentMessage>,
    last_sequence: u64,
}

struct SentMessage {
    commit: u64,
    outcomes_left: u32,
    combined: CombinedOutcome,
}

struct Commit {
    channel: u16,
    unsent: std::vec::IntoIter<StagedMessage>,
    /// Number of messages in flight.
    outstanding: u64,
    all_accepted: bool,
}

impl Transactions {
    pub(super) fn stage(&mut self, channel: u16, message: StagedMessage) {
        self.uncommitted.entry(channel).or_default().push(message);
    }

    pub(super) fn roll_back(&mut self, channel: u16) {
        if mutant!(RollbackIgnored) {
            return;
        }
        self.uncommitted.remove(&channel);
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
                outstanding: 0,
                all_accepted: true,
            },
        );
    }

    /// Publishes committed messages while `may_send` returns true.
    pub(super) fn send(
        &mut self,
        publisher: &mut Publisher,
        vhost: &str,
        may_send: fn(&Publisher) -> bool,
    ) {
        for (&id, commit) in &mut self.commits {
            while may_send(publisher)
                && let Some(message) = commit.unsent.next()
            {
                self.last_sequence += 1;
                let tag = PublishTag {
                    series: COMMITS,
                    sequence: self.last_sequence,
                };
                let sent = SentMessage {
                    commit: id,
                    outcomes_left: publisher.publish_staged(vhost, message, tag),
                    combined: CombinedOutcome::default(),
                };
                if sent.outcomes_left > 0 {
                    commit.outstanding += 1;
                    self.in_flight.insert(tag.sequence, sent);
                }
            }
        }
    }

    pub(super) fn record_outcome(&mut self, sequence: u64, outcome: PublishOutcome<'_>) {
        let Some(sent) = self.in_flight.get_mut(&sequence) else {
            return;
        };
        sent.combined.record(outcome);
        sent.outcomes_left -= 1;
        if sent.outcomes_left == 0
            && let Some(sent) = self.in_flight.remove(&sequence)
            && let Some(commit) = self.commits.get_mut(&sent.commit)
        {
            commit.outstanding -= 1;
            commit.all_accepted &= sent.combined.is_success();
        }
    }

    /// Removes the commits that have all their outcomes, and returns their replies for the session.
    pub(super) fn take_replies(&mut self) -> impl Iterator<Item = InboxMessage> {
        let done = self
            .commits
            .extract_if(.., |_, c| c.outstanding == 0 && c.unsent.len() == 0);
        done.map(
            |(
                id,
                Commit {
                    channel,
                    all_accepted: is_whole,
                    ..
                },
            )| {
                let reply = if is_whole {
                    HostReply::Done
                } else {
                    HostReply::Refused(Refusal::precondition_failed("partial tx completion"))
                };
                InboxMessage::Reply { channel, id, reply }
            },
        )
    }
}
