//! A session's changes of the routing table. Those of one iteration are submitted together, so that
//! pipelined declares share a message to the metadata leader, a log entry and a task.
//!
//! A declare waits here while a large deleted object of its name is swept, and one with large arguments
//! while a disk is full. Later changes keep their order behind it.

use super::SessionHost;
use crate::auth::proposals::{COMMAND_TIMEOUT, refusal_for};
use crate::cluster::inbox::InboxMessage;
use crate::connection::topology::exclusives::InFlightCounter;
use crate::tasks;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use std::iter::{once, repeat};
use tokio::time::Instant;
use warren_host::HostReply;
use warren_model::command::DeclareQueue;
use warren_model::{Command, Refusal};

/// A change that has yet to be submitted, with the channel and the id of its request.
struct UnsentProposal((u16, u64), Command);

/// The changes that have yet to be submitted, in order.
#[derive(Default)]
pub(super) struct UnsentProposals {
    all: Vec<UnsentProposal>,
    /// The deadline of the current wait.
    waiting_until: Option<Instant>,
    /// A refusal that came while the client's close waited for other work. Only the close can report it.
    unreported: Option<Refusal>,
}

impl SessionHost {
    pub(super) fn propose(&mut self, channel: u16, id: u64, mut command: Command) {
        if command == Command::Barrier {
            let level = self.handles.cluster.metadata().table().level();
            command = Command::barrier_at(level, self.identity.vhost(), self.id);
        }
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

    /// Submits the collected changes, unless one of them must wait for a sweep or for disk space.
    pub(super) fn submit_proposals(&mut self) {
        let unsent = &self.unsent_proposals;
        if !unsent.all.is_empty() && unsent.waiting_until.is_none() {
            self.submit_or_wait(Instant::now() + COMMAND_TIMEOUT);
        }
    }

    /// Examines the changes again after a wait, because more may have arrived meanwhile.
    pub(super) fn resume_proposals(&mut self) {
        if let Some(until) = self.unsent_proposals.waiting_until {
            self.submit_or_wait(until);
        }
    }

    fn submit_or_wait(&mut self, until: Instant) {
        let unsent = &mut self.unsent_proposals;
        let (cluster, alarms) = (&self.handles.cluster, &self.handles.alarms);
        let mut commands = unsent.all.iter().map(|UnsentProposal(_, command)| command);
        let awaited = commands.find(|command| {
            alarms.check_room_for(command).is_err()
                || cluster.metadata().table().read().awaits_sweep(command)
        });
        let Some(command) = awaited.filter(|_| Instant::now() < until).cloned() else {
            let refusal = self.release_proposals();
            self.unsent_proposals.unreported = refusal.filter(|_| self.closing_fence.is_some());
            return;
        };
        unsent.waiting_until = Some(until);
        let (cluster, alarms) = (cluster.clone(), alarms.clone());
        self.identity.spawn_for_inbox(async move {
            let left = || until.saturating_duration_since(Instant::now());
            cluster.metadata().wait_swept(&command, left()).await;
            // The session repeats this check.
            let _ = alarms.wait_for_room(&command, left()).await;
            InboxMessage::ProposalsAwaited
        });
    }

    /// Ends any wait, and submits the collected changes. If there is no room for one of them, refuses
    /// it and all that follow, because they may depend on it. Returns the refusal that a close must report.
    pub(super) fn release_proposals(&mut self) -> Option<Refusal> {
        let taken = std::mem::take(&mut self.unsent_proposals);
        let mut unsent = taken.all;
        let refusal_at = |(index, UnsentProposal(_, command)): (usize, &UnsentProposal)| {
            Some((index, self.handles.alarms.check_room_for(command).err()?))
        };
        let first_refusal = unsent.iter().enumerate().find_map(refusal_at);
        if let Some((index, first)) = &first_refusal {
            let later = format!("an earlier change was refused: {}", first.text);
            let refusals = once(first.clone()).chain(repeat(Refusal::new(first.code, later)));
            for (UnsentProposal((channel, id), _), refusal) in unsent.drain(index..).zip(refusals) {
                self.reply_through_inbox(channel, id, HostReply::Refused(refusal));
            }
        }
        self.send_proposals(unsent);
        taken
            .unreported
            .or(first_refusal.map(|(_, refusal)| refusal))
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
