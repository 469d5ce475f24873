//! An action that waits for its host, and the step that follows each reply.

use super::action::{Completion, QueueStatus, change, describe, described};
use super::declaration::QueueDeclaration;
use super::is_provisional;
use crate::{DeclareCheck, Host, HostReply, HostRequest, Topology as _};
use warren_model::command::DeclareExchange;
use warren_model::{Command, CommandOutcome, QueueRef, Refusal};

/// The state of an action after one of its steps.
#[derive(Debug)]
pub enum Progress {
    /// The action has succeeded.
    Done(Completion),
    /// The session must send the request, and pass the reply to [`PendingAction::resume`].
    Waiting(PendingAction, HostRequest),
}

/// An action that waits for the reply to a request.
#[derive(Debug)]
pub struct PendingAction(pub(super) Awaited);

#[derive(Debug)]
pub(super) enum Awaited {
    /// The outcome of a command, whose success completes the action in this way.
    Outcome(Completion),
    /// The outcome of a proposed queue declaration.
    Declaration(Box<QueueDeclaration>),
    /// The counts of an existing queue.
    Counts(String),
    /// Like `Counts`, but the declaration is proposed if the queue has been deleted meanwhile.
    RedeclaredCounts(Box<QueueDeclaration>),
    /// A barrier, after which all nodes know the queue.
    BarrierBeforeCounts(String, QueueRef),
    /// A barrier, after which the local table shows whether a concurrent declaration has won.
    BarrierAfterRefusal(Box<QueueDeclaration>, Refusal),
    /// A barrier, after which the local table shows whether the queue still exists.
    BarrierBeforeAcceptance(Box<QueueDeclaration>),
    /// Like `BarrierBeforeAcceptance`, for the lookup of a queue.
    BarrierBeforeDescription(String),
    /// The decision whether the existing queue stays.
    QueueRecheck(Box<QueueDeclaration>),
    /// The decision whether the existing exchange stays.
    ExchangeRecheck(Box<DeclareExchange>),
    /// The number of purged or deleted messages.
    Removal,
}

impl Awaited {
    pub(super) fn after(self, request: HostRequest) -> Progress {
        Progress::Waiting(PendingAction(self), request)
    }
}

impl Progress {
    pub(super) fn propose(command: Command) -> Self {
        Awaited::Outcome(Completion::Done).after(HostRequest::Propose(command))
    }

    /// Completes an action whose result all nodes must know first.
    pub(super) fn once_known(is_known_everywhere: bool, completion: Completion) -> Self {
        if is_known_everywhere {
            return Self::Done(completion);
        }
        Awaited::Outcome(completion).after(HostRequest::Propose(Command::Barrier))
    }
}

impl From<(PendingAction, HostRequest)> for Progress {
    fn from((pending, request): (PendingAction, HostRequest)) -> Self {
        Self::Waiting(pending, request)
    }
}

impl PendingAction {
    /// Returns whether the request proposes the declaration of this queue.
    pub fn declares_queue(&self, name: &str) -> bool {
        matches!(&self.0, Awaited::Declaration(declaration) if declaration.command.name == name)
    }

    /// Continues the action with the reply to its request.
    ///
    /// # Errors
    /// The refusal is final.
    pub fn resume(self, reply: HostReply, host: &mut impl Host) -> Result<Progress, Refusal> {
        let counted = |name, messages, consumers| {
            Completion::Queue(QueueStatus {
                name,
                created: false,
                messages,
                consumers,
            })
        };
        match (self.0, reply) {
            (Awaited::Declaration(declaration), HostReply::Outcome(outcome)) => {
                declaration.handle_outcome(outcome, host.topology())
            }
            (Awaited::RedeclaredCounts(declaration), HostReply::Refused(refusal))
                if refusal == Refusal::queue_deleted() =>
            {
                Ok(declaration.handle_deletion(host.topology()))
            }
            (
                _,
                HostReply::Refused(refusal) | HostReply::Outcome(CommandOutcome::Refused(refusal)),
            ) => Err(refusal),
            (
                Awaited::Outcome(completion),
                HostReply::Outcome(CommandOutcome::Done | CommandOutcome::Queue { .. }),
            ) => Ok(Progress::Done(completion)),
            (
                Awaited::Counts(name),
                HostReply::Counts {
                    messages,
                    consumers,
                },
            ) => Ok(Progress::Done(counted(name, messages, consumers))),
            (
                Awaited::RedeclaredCounts(declaration),
                HostReply::Counts {
                    messages,
                    consumers,
                },
            ) => {
                let name = declaration.command.name;
                Ok(Progress::Done(counted(name, messages, consumers)))
            }
            (
                Awaited::BarrierBeforeCounts(name, queue),
                HostReply::Outcome(CommandOutcome::Done),
            ) => Ok(Awaited::Counts(name).after(HostRequest::Count(queue))),
            (Awaited::BarrierAfterRefusal(declaration, refusal), HostReply::Outcome(_)) => {
                match declaration.is_unnecessary(host.topology()) {
                    true => declaration.handle_barrier(host),
                    false => Err(refusal),
                }
            }
            (Awaited::BarrierBeforeAcceptance(declaration), HostReply::Outcome(_)) => {
                declaration.handle_barrier(host)
            }
            (Awaited::BarrierBeforeDescription(name), HostReply::Outcome(_)) => {
                describe(&name, host.topology()).map(described)
            }
            (Awaited::QueueRecheck(declaration), HostReply::Done) => declaration.recheck(host),
            (Awaited::ExchangeRecheck(command), HostReply::Done) => recheck_exchange(command, host),
            (Awaited::Removal, HostReply::MessageCount(count)) => {
                Ok(Progress::Done(Completion::Removed(count)))
            }
            (awaited, reply) => Err(Refusal::internal_error(format!(
                "host reply {reply:?} does not match pending request {awaited:?}"
            ))),
        }
    }
}

fn recheck_exchange(
    command: Box<DeclareExchange>,
    host: &mut impl Host,
) -> Result<Progress, Refusal> {
    let check = host.topology().check_exchange(&command);
    // An authorization backend's answer may have expired during the wait.
    if matches!(&check, DeclareCheck::Refused(refusal) if is_provisional(refusal, host)) {
        return Ok(Awaited::ExchangeRecheck(command).after(HostRequest::Authorize));
    }
    change(check, Command::DeclareExchange(*command))
}
