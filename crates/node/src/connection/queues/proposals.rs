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
use warren_host::{HostReply, QueueSession};
use warren_model::Command;
use warren_model::command::DeclareQueue;

/// A change that has yet to be submitted, with the channel and the id of its request.
struct UnsentProposal((u16, u64), Command);

/// The changes that have yet to be submitted, in order.
#[derive(Default)]
pub(super) struct UnsentProposals {
    all: Vec<UnsentProposal>,
    is_waiting: bool,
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
        let unsent = &mut self.unsent_proposals;
        if unsent.all.is_empty() || unsent.is_waiting {
            return;
        }
        let (cluster, alarms) = (&self.handles.cluster, &self.handles.alarms);
        let commands = unsent.all.iter().map(|UnsentProposal(_, command)| command);
        let awaited: Vec<Command> = commands
            .filter(|command| {
                alarms.check_room_for(command).is_err()
                    || cluster.metadata().table().read().awaits_sweep(command)
            })
            .cloned()
            .collect();
        if awaited.is_empty() {
            return self.release_proposals();
        }
        unsent.is_waiting = true;
        let (cluster, alarms) = (cluster.clone(), alarms.clone());
        self.identity.spawn_for_inbox(async move {
            let waits = awaited.iter().map(|command| async {
                cluster
                    .metadata()
                    .wait_swept(command, COMMAND_TIMEOUT)
                    .await;
                alarms.wait_for_room(command, COMMAND_TIMEOUT).await
            });
            let has_room = futures::future::try_join_all(waits).await.is_ok();
            InboxMessage::ProposalsAwaited { has_room }
        });
    }

    /// Submits the changes that have waited. Without room, refuses the first large one and all that
    /// follow it, because they may depend on it.
    pub(super) fn end_wait_of_proposals(
        &mut self,
        session: &mut impl QueueSession,
        has_room: bool,
    ) {
        let (unsent, alarms) = (&mut self.unsent_proposals.all, &self.handles.alarms);
        let first_refusal = || {
            let mut proposals = unsent.iter().enumerate();
            proposals.find_map(|(index, UnsentProposal(_, command))| {
                Some((index, alarms.check_room_for(command).err()?))
            })
        };
        let Some((index, refusal)) = (!has_room).then(first_refusal).flatten() else {
            return self.release_proposals();
        };
        let refused = unsent.split_off(index);
        self.release_proposals();
        for UnsentProposal((channel, id), _) in refused {
            session.reply(channel, id, HostReply::Refused(refusal.clone()), self);
        }
    }

    /// Submits the collected changes at once. The session gets each result as soon as it is known.
    pub(super) fn release_proposals(&mut self) {
        let unsent = std::mem::take(&mut self.unsent_proposals).all.into_iter();
        if unsent.len() == 0 {
            return;
        }
        let (requests, commands): (Vec<_>, Vec<_>) = unsent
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
