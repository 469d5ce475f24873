//! The steps of declaring a queue.

use super::action::Completion;
use super::is_provisional;
use super::pending::{Awaited, PendingAction, Progress};
use crate::{DeclareCheck, Host, HostRequest, Topology};
use warren_model::command::{DeclareQueue, Destination, QueueLocation};
use warren_model::{Command, CommandOutcome, QueueRef, Refusal, SessionId};

/// The declaration of a queue.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QueueDeclaration {
    /// The command. Its location is replaced when the action starts.
    pub command: DeclareQueue,
    /// The treatment of an existing queue.
    pub mode: DeclareMode,
}

/// The treatment of a queue that already exists when it is declared.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DeclareMode {
    /// It must be equivalent, and its counts are fetched.
    Counted,
    /// It must be equivalent, and the client does not read its counts.
    Uncounted,
    /// It is accepted as it is, without a permission check.
    IfMissing,
}

impl QueueDeclaration {
    /// Creates the declaration of a queue without flags or arguments.
    pub fn new(vhost: &str, name: String, session: SessionId, mode: DeclareMode) -> Box<Self> {
        let command = DeclareQueue {
            vhost: vhost.to_owned(),
            name,
            durable: false,
            exclusive: false,
            auto_delete: false,
            server_named: false,
            arguments: Vec::new(),
            session,
            location: QueueLocation::Node(session.node, session.incarnation),
        };
        Box::new(Self { command, mode })
    }

    pub(super) fn start(
        mut self: Box<Self>,
        topology: &mut impl Topology,
    ) -> Result<Progress, Refusal> {
        self.prepare(topology);
        match self.check(topology) {
            Some(DeclareCheck::Refused(refusal)) => {
                let name = &self.command.name;
                if refusal.code != Refusal::RESOURCE_LOCKED || !topology.is_locked_elsewhere(name) {
                    return Err(refusal);
                }
                let request = HostRequest::AwaitCleanup(self.destination());
                Ok(Awaited::QueueRecheck(self).after(request))
            }
            _ if self.must_await_cleanup(topology) => {
                let request = HostRequest::AwaitCleanup(self.destination());
                Ok(Awaited::QueueRecheck(self).after(request))
            }
            Some(DeclareCheck::Equivalent(outcome)) => self.handle_equivalent(outcome, topology),
            Some(DeclareCheck::New) => Ok(self.propose().into()),
            None => Ok(self.accept_existing(topology)),
        }
    }

    pub(super) fn start_pipelined(
        mut self: Box<Self>,
        topology: &mut impl Topology,
    ) -> Option<(PendingAction, HostRequest)> {
        self.prepare(topology);
        let is_refused = matches!(self.check(topology)?, DeclareCheck::Refused(_));
        (!is_refused && !self.must_await_cleanup(topology)).then(|| self.propose())
    }

    /// Checks the declaration again, now that it is known whether the existing queue stays.
    pub(super) fn recheck(self: Box<Self>, host: &mut impl Host) -> Result<Progress, Refusal> {
        match self.check(host.topology()) {
            Some(DeclareCheck::Refused(refusal)) if is_provisional(&refusal, host) => {
                Ok(Awaited::QueueRecheck(self).after(HostRequest::Authorize))
            }
            Some(DeclareCheck::Refused(refusal)) => Err(refusal),
            Some(DeclareCheck::Equivalent(outcome)) => {
                self.handle_equivalent(outcome, host.topology())
            }
            Some(DeclareCheck::New) => Ok(self.propose_again(host.topology())),
            None => Ok(self.accept_existing(host.topology())),
        }
    }

    fn handle_equivalent(
        self: Box<Self>,
        outcome: CommandOutcome,
        topology: &mut impl Topology,
    ) -> Result<Progress, Refusal> {
        topology.queue_declared();
        self.handle_outcome(outcome, topology)
    }

    pub(super) fn handle_outcome(
        self: Box<Self>,
        outcome: CommandOutcome,
        topology: &mut impl Topology,
    ) -> Result<Progress, Refusal> {
        let created = match outcome {
            CommandOutcome::Retry => return Ok(self.propose_again(topology)),
            CommandOutcome::Refused(refusal) if self.mode == DeclareMode::IfMissing => {
                let awaited = Awaited::BarrierAfterRefusal(self, refusal);
                return Ok(awaited.after(HostRequest::Propose(Command::Barrier)));
            }
            CommandOutcome::Refused(refusal) => return Err(refusal),
            CommandOutcome::Queue {
                created: false,
                id,
                location,
            } => return Ok(self.ask_leader(QueueRef { id, location })),
            CommandOutcome::Queue { created, .. } => created,
            CommandOutcome::Done => true,
        };
        Ok(Progress::Done(Completion::uncounted(
            self.command.name,
            created,
        )))
    }

    pub(super) fn propose_again(mut self: Box<Self>, topology: &mut impl Topology) -> Progress {
        // The node chosen for the queue may have gone down meanwhile, so choose again.
        self.command.location = topology.choose_queue_location(&self.command);
        self.propose().into()
    }

    fn propose(self: Box<Self>) -> (PendingAction, HostRequest) {
        let request = HostRequest::Propose(Command::DeclareQueue(self.command.clone()));
        (PendingAction(Awaited::Declaration(self)), request)
    }

    /// Continues after the leader has reported that the existing queue is deleted.
    pub(super) fn handle_deletion(self: Box<Self>, topology: &mut impl Topology) -> Progress {
        match self.mode {
            DeclareMode::Counted | DeclareMode::Uncounted => self.propose_again(topology),
            // The permission to create the queue has not been checked.
            DeclareMode::IfMissing => self.after_barrier(),
        }
    }

    /// Continues once the local table has all earlier deletions.
    pub(super) fn handle_barrier(
        self: Box<Self>,
        host: &mut impl Host,
    ) -> Result<Progress, Refusal> {
        match host.topology().describe_queue(&self.command.name) {
            Some(found) => Ok(self.ask_leader(found.queue)),
            None => self.recheck(host),
        }
    }

    fn accept_existing(self: Box<Self>, topology: &impl Topology) -> Progress {
        let name = &self.command.name;
        match topology.describe_queue(name) {
            Some(found) if topology.is_queue_known_everywhere(name) => self.ask_leader(found.queue),
            Some(_) | None => self.after_barrier(),
        }
    }

    fn after_barrier(self: Box<Self>) -> Progress {
        Awaited::BarrierBeforeAcceptance(self).after(HostRequest::Propose(Command::Barrier))
    }

    /// Asks the queue's leader, which alone knows of a deletion that it has begun.
    fn ask_leader(self: Box<Self>, queue: QueueRef) -> Progress {
        Awaited::RedeclaredCounts(self).after(HostRequest::EarlyCount(queue))
    }

    fn prepare(&mut self, topology: &mut impl Topology) {
        // As in RabbitMQ, an exclusive queue is never durable, so that its owner can redeclare it
        // with either value of the flag.
        self.command.durable &= !self.command.exclusive;
        topology.translate_queue(&mut self.command);
        self.command.location = topology.choose_queue_location(&self.command);
    }

    /// Checks the command. Returns `None` if it is unnecessary.
    fn check(&self, topology: &impl Topology) -> Option<DeclareCheck> {
        (!self.is_unnecessary(topology)).then(|| topology.check_queue(&self.command))
    }

    pub(super) fn is_unnecessary(&self, topology: &impl Topology) -> bool {
        self.mode == DeclareMode::IfMissing && topology.describe_queue(&self.command.name).is_some()
    }

    fn must_await_cleanup(&self, topology: &impl Topology) -> bool {
        // The client of any other redeclare waits for the counts, which shows a failure of the queue's node.
        (self.command.auto_delete || self.command.exclusive || self.mode != DeclareMode::Counted)
            && topology.depends_on_other_nodes(&self.destination())
    }

    fn destination(&self) -> Destination {
        Destination::Queue(self.command.name.clone())
    }
}
