//! A session's changes of the routing table. Those of one iteration are submitted together, so that
//! pipelined declares share a message to the metadata leader, a log entry and a task.
//!
//! A declare waits here while a large deleted object of its name is swept, or while a full disk has no
//! room for it. Later changes keep their order behind it.

use super::SessionHost;
use crate::topology::exclusives::InFlightCounter;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use std::iter::{once, repeat};
use tokio::time::Instant;
use warren_model::command::DeclareQueue;
use warren_model::{Command, Refusal};
use warren_node_core::cluster::inbox::InboxMessage;
use warren_node_core::proposals::{COMMAND_TIMEOUT, refusal_for};
use warren_node_core::tasks;
use warren_session_host::{HostReply, QueueSession};

/// The channel and the id of a request.
pub(super) type RequestId = (u16, u64);

/// A change that has yet to be submitted.
struct UnsentProposal(RequestId, Command);

/// The changes that have yet to be submitted, in order.
#[derive(Default)]
pub(super) struct UnsentProposals {
    all: Vec<UnsentProposal>,
    /// The temporary queues to delete after those changes, with the channel and the id of each request.
    deletions: Vec<(u16, u64, String)>,
    /// The deadline of the first change.
    waiting_until: Option<Instant>,
    /// The first refusal after the client's close. Only the close can report it.
    unreported: Option<Refusal>,
}

impl UnsentProposals {
    pub(super) fn take_unreported(&mut self) -> Option<Refusal> {
        self.unreported.take()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty() && self.deletions.is_empty()
    }
}

impl SessionHost {
    pub(super) fn propose(&mut self, channel: u16, id: u64, command: Command) {
        if let Command::DeclareQueue(DeclareQueue {
            exclusive: true, ..
        }) = command
        {
            self.end_command
                .get_or_insert(Command::SessionClosed { session: self.id });
        }
        self.unsent_proposals
            .all
            .push(UnsentProposal((channel, id), command));
    }

    /// Deletes a temporary queue after the changes that are waiting, which may include its declare.
    pub(super) fn delete_temporary(&mut self, channel: u16, id: u64, name: String) {
        self.unsent_proposals.deletions.push((channel, id, name));
        self.flush();
    }

    /// Submits the collected changes, up to the first that must wait for a sweep or for disk space.
    pub(super) fn submit_proposals(&mut self) {
        let unsent = &self.unsent_proposals;
        if !(unsent.is_empty() || unsent.waiting_until.is_some()) {
            self.submit_or_wait(Instant::now() + COMMAND_TIMEOUT);
        }
    }

    /// Examines the changes again after a wait. At its deadline, a change without disk space is refused.
    /// So are all that follow, because they may depend on it.
    pub(super) fn resume_proposals(&mut self, session: &mut impl QueueSession) {
        let Some(until) = self.unsent_proposals.waiting_until else {
            return;
        };
        if Instant::now() < until {
            return self.submit_or_wait(until);
        }
        // These replies bypass the inbox, where the client's close could overtake them.
        for ((channel, id), refusal) in self.end_wait() {
            if self.closing_fence.is_some() {
                let unreported = &mut self.unsent_proposals.unreported;
                unreported.get_or_insert_with(|| refusal.clone());
            }
            session.reply(channel, id, HostReply::Refused(refusal), self);
        }
    }

    fn submit_or_wait(&mut self, mut until: Instant) {
        let cluster = &self.handles.cluster;
        let mut all = self.unsent_proposals.all.iter();
        let awaits_sweep = |UnsentProposal(_, command): &UnsentProposal| {
            cluster.metadata().table().read().awaits_sweep(command)
        };
        let before_sweep = all.position(awaits_sweep).unwrap_or(usize::MAX);
        let count_before = self.unsent_proposals.all.len();
        let lacks_space = self.submit_admitted(before_sweep).is_some();
        if self.unsent_proposals.all.len() < count_before {
            until = Instant::now() + COMMAND_TIMEOUT;
        }
        let Some(UnsentProposal(_, command)) = self.unsent_proposals.all.first() else {
            return self.finish_submitting();
        };
        let (cluster, awaited) = (
            self.handles.cluster.clone(),
            (!lacks_space).then(|| command.clone()),
        );
        self.unsent_proposals.waiting_until = Some(until);
        let chance = self.handles.alarms.next_chance();
        self.identity.spawn_for_inbox(async move {
            let left = until.saturating_duration_since(Instant::now());
            match awaited {
                Some(command) => cluster.metadata().wait_swept(&command, left).await,
                None => chance.await,
            }
            InboxMessage::ProposalsAwaited
        });
    }

    /// Submits the changes that have disk space, and returns the refusals of the rest.
    pub(super) fn end_wait(&mut self) -> Vec<(RequestId, Refusal)> {
        let mut refused = Vec::new();
        if let Some(first) = self.submit_admitted(usize::MAX) {
            let later = format!("an earlier change was refused: {}", first.text);
            let refusals = once(first.clone()).chain(repeat(Refusal::new(first.code, later)));
            let unsent = std::mem::take(&mut self.unsent_proposals.all).into_iter();
            refused.extend(unsent.map(|unsent| unsent.0).zip(refusals));
        }
        self.finish_submitting();
        refused
    }

    /// Submits at most `count_max` changes. Stops at one without disk space, and returns its refusal.
    fn submit_admitted(&mut self, count_max: usize) -> Option<Refusal> {
        let unsent = &mut self.unsent_proposals.all;
        let mut admission = self.handles.alarms.admission(self.proposals.any());
        let (mut count, mut refusal) = (0, None);
        for UnsentProposal(_, command) in unsent.iter().take(count_max) {
            refusal = admission.admit(command).err();
            if refusal.is_some() {
                break;
            }
            count += 1;
        }
        let waiting = unsent.split_off(count);
        let admitted = std::mem::replace(unsent, waiting);
        self.send_proposals(admitted);
        refusal
    }

    /// Ends the wait once no change is left, and submits the deletions that followed them.
    fn finish_submitting(&mut self) {
        self.unsent_proposals.waiting_until = None;
        for (channel, id, name) in std::mem::take(&mut self.unsent_proposals.deletions) {
            self.identity.delete_temporary(channel, id, name);
        }
    }

    /// Submits changes together. The session gets each result as soon as it is known.
    fn send_proposals(&self, unsent: Vec<UnsentProposal>) {
        if unsent.is_empty() {
            return;
        }
        let (requests, commands): (Vec<_>, Vec<_>) = unsent
            .into_iter()
            .map(|UnsentProposal(request, command)| (request, command))
            .unzip();
        let proposer = &self.handles.proposer;
        let each = proposer.propose_each_for(self.identity.actor(), commands, COMMAND_TIMEOUT);
        let each = requests.into_iter().zip(each).map(|(request, proposed)| {
            let in_flight = InFlightCounter::enter(&self.proposals);
            proposed.map(move |result| (request, result, in_flight))
        });
        let (mut results, inbox) = (FuturesUnordered::from_iter(each), self.inbox.clone());
        tasks::spawn(async move {
            while let Some(((channel, id), result, in_flight)) = results.next().await {
                let reply = match result {
                    Ok(proposed) => HostReply::Outcome(proposed.outcome),
                    Err(error) => HostReply::Refused(refusal_for(&error)),
                };
                drop(in_flight);
                let _ = inbox.send(InboxMessage::Reply { channel, id, reply });
            }
        });
    }
}
