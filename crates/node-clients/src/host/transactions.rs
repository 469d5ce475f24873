//! Holds a session's transactional publishes from routing until the reply to their commit.
//!
//! A commit's messages are sent as the publisher's window allows, however many there are.

use std::collections::BTreeMap;
use warren_model::{Refusal, mutant};
use warren_node_core::cluster::inbox::InboxMessage;
use warren_node_core::publish::{MeteredPublishes, PublishTag, Publisher, StagedMessage};
use warren_session_host::{CONNECTION_CHANNEL, HostReply, PendingPublishes, PublishOutcome};

/// The tag series for the messages of commits. No channel has this number.
pub(super) const COMMITS: u16 = CONNECTION_CHANNEL;

#[derive(Default)]
pub(super) struct Transactions {
    /// Staged messages, keyed by channel.
    uncommitted: BTreeMap<u16, Vec<Uncommitted>>,
    /// Commits in progress, keyed by request id.
    commits: BTreeMap<u64, Commit>,
    /// The messages that await outcomes, each with the request id of its commit.
    in_flight: PendingPublishes<u64>,
}

struct Uncommitted {
    message: StagedMessage,
    is_mandatory: bool,
}

struct Commit {
    channel: u16,
    unsent: std::vec::IntoIter<Uncommitted>,
    /// Number of messages in flight.
    outstanding: u64,
    all_accepted: bool,
    _metered: MeteredPublishes,
}

impl Transactions {
    pub(super) fn stage(&mut self, channel: u16, message: StagedMessage, is_mandatory: bool) {
        let staged = Uncommitted {
            message,
            is_mandatory,
        };
        self.uncommitted.entry(channel).or_default().push(staged);
    }

    pub(super) fn roll_back(&mut self, channel: u16) {
        if mutant!(RollbackIgnored) {
            return;
        }
        self.uncommitted.remove(&channel);
    }

    pub(super) fn has_staged(&self, channel: u16) -> bool {
        self.uncommitted.contains_key(&channel)
    }

    pub(super) fn commit(&mut self, publisher: &Publisher, vhost: &str, channel: u16, id: u64) {
        let staged = self.uncommitted.remove(&channel).unwrap_or_default();
        let metered = publisher.meter_commit(vhost, staged.iter().map(|each| &each.message));
        self.commits.insert(
            id,
            Commit {
                channel,
                unsent: staged.into_iter(),
                outstanding: 0,
                all_accepted: true,
                _metered: metered,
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
                && let Some(staged) = commit.unsent.next()
            {
                let tag = PublishTag {
                    series: COMMITS,
                    sequence: self.in_flight.next_sequence(),
                };
                let outcomes = publisher.publish_staged(vhost, staged.message, tag);
                // Its queues were deleted after the routing, so it is too late to return it.
                commit.all_accepted &= outcomes > 0 || !staged.is_mandatory;
                commit.outstanding += u64::from(outcomes > 0);
                self.in_flight.push(outcomes, id);
            }
        }
    }

    pub(super) fn record_outcome(&mut self, sequence: u64, outcome: PublishOutcome<'_>) {
        if let Some((id, combined)) = self.in_flight.record(sequence, outcome)
            && let Some(commit) = self.commits.get_mut(&id)
        {
            commit.outstanding -= 1;
            commit.all_accepted &= combined.is_success();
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
