//! Runs the requests with which a connection opens, subscribes and ends, one after another.
//!
//! Each step names its continuation, which may put further steps in front of the remaining ones.

use super::access::Permission;
use super::queues::QueueName;
use super::{Connection, channel};
use crate::failure::{Failure, reason};
use std::collections::VecDeque;
use warren_model::{CommandOutcome, Refusal};
use warren_session_host::{Action, Completion, Host, HostReply, HostRequest, Operation};

#[derive(Debug)]
pub(super) enum Step {
    /// Opens the virtual host, once the node has its lease.
    Admit,
    /// Ends the connection unless its user has the permission.
    Require(Box<Permission>),
    Run(Operation, Next),
    Request(Box<HostRequest>, Next),
    /// Continues at once, or with the reply to the request that was just sent.
    Continue(Next),
}

/// The continuation of a step.
#[derive(Clone, Debug)]
pub(super) enum Next {
    /// The client id is claimed, and its previous connection has finished.
    Claimed,
    /// The user may resume or replace the session, which no other connection can change any more.
    Permitted,
    /// A clean start deletes the queues that exist now.
    Replace,
    /// The queue exists, if the step has succeeded.
    Declared(QueueName),
    Found(QueueName),
    Consuming(QueueName, u32),
    PacketIdsRead,
    Accept,
    /// The queue of a resumed shared subscription is bound.
    Rejoined(QueueName),
    /// A refusal ends the connection.
    Required,
    /// A refusal has no consequence.
    Optional,
    Leave,
}

/// The result of a successful step.
#[derive(Debug)]
pub(super) enum StepResult {
    Completion(Completion),
    Reply(HostReply),
}

#[derive(Debug, Default)]
pub(super) struct Steps {
    waiting: VecDeque<Step>,
    /// The id of the request that the first step waits for.
    request: Option<u64>,
    reply: Option<Box<HostReply>>,
    awaits_lease: bool,
}

impl Step {
    pub(super) fn run(actions: impl IntoIterator<Item = Action>, next: Next) -> Self {
        Self::Run(Operation::new(actions), next)
    }

    pub(super) fn request(request: HostRequest, next: Next) -> Self {
        Self::Request(Box::new(request), next)
    }
}

impl Steps {
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn awaits_lease(&self) -> bool {
        self.awaits_lease
    }

    /// Puts steps in front of the remaining ones. No step may be waiting for a reply.
    pub(super) fn prepend(
        &mut self,
        steps: impl IntoIterator<Item = Step, IntoIter: DoubleEndedIterator>,
    ) {
        debug_assert!(self.request.is_none());
        steps
            .into_iter()
            .rev()
            .for_each(|step| self.waiting.push_front(step));
    }

    /// Records a reply, unless its step has been abandoned.
    pub(super) fn record_reply(&mut self, id: u64, reply: HostReply) {
        if self.request.take_if(|awaited| *awaited == id).is_some() {
            self.reply = Some(Box::new(reply));
        }
    }
}

impl Connection {
    pub(super) fn run_steps(&mut self, host: &mut impl Host) -> Result<(), Failure> {
        self.steps.awaits_lease = false;
        while self.steps.request.is_none()
            && !self.steps.awaits_lease
            && let Some(step) = self.steps.waiting.pop_front()
        {
            let reply = self.steps.reply.take().map(|reply| *reply);
            self.run_step(step, reply, host)?;
            if self.steps.waiting.is_empty() {
                self.steps = Steps::default();
            }
        }
        Ok(())
    }

    fn run_step(
        &mut self,
        step: Step,
        reply: Option<HostReply>,
        host: &mut impl Host,
    ) -> Result<(), Failure> {
        let (step, request) = match step {
            Step::Admit if !host.may_look_up()? => (Step::Admit, None),
            Step::Admit if self.admit(host)? => return Ok(()),
            Step::Admit => (Step::Admit, Some(HostRequest::Authorize)),
            Step::Require(permission) => match permission.require(host)? {
                true => return Ok(()),
                false => (Step::Require(permission), Some(HostRequest::Authorize)),
            },
            Step::Run(mut operation, next) => match operation.advance(reply, host)? {
                warren_session_host::Step::Done(result) => {
                    return self.proceed(next, result.map(StepResult::Completion), host);
                }
                warren_session_host::Step::Request(request) => {
                    (Step::Run(operation, next), Some(request))
                }
                warren_session_host::Step::AwaitLease => (Step::Run(operation, next), None),
            },
            Step::Request(request, next) => (Step::Continue(next), Some(*request)),
            Step::Continue(next) => {
                let result = into_result(reply.unwrap_or(HostReply::Done));
                return self.proceed(next, result.map(StepResult::Reply), host);
            }
        };
        self.steps.waiting.push_front(step);
        self.steps.awaits_lease = request.is_none();
        self.steps.request = request.map(|request| self.request(channel::MAIN, request, host));
        Ok(())
    }

    fn proceed(
        &mut self,
        next: Next,
        result: Result<StepResult, Refusal>,
        host: &mut impl Host,
    ) -> Result<(), Failure> {
        match (next, result) {
            (Next::Claimed, Ok(_)) => self.handle_claimed(host),
            (Next::Permitted, _) => self.open_session(host),
            (Next::Replace, Ok(_)) => self.start_new_session(host),
            (Next::Declared(queue), Ok(_)) => self.find_queue(queue),
            (Next::Found(queue), Ok(StepResult::Completion(Completion::Description(found)))) => {
                self.consume(queue, &found);
            }
            (Next::Consuming(queue, consumer), Ok(_)) => {
                self.handle_consuming(&queue, consumer, host)
            }
            (Next::Declared(queue) | Next::Found(queue), Err(refusal)) => {
                self.handle_unopened_queue(&queue, refusal, host)?;
            }
            (Next::Consuming(queue, consumer), Err(refusal)) => {
                self.queues.remove(consumer);
                self.handle_unopened_queue(&queue, refusal, host)?;
            }
            (Next::PacketIdsRead, Ok(StepResult::Reply(HostReply::Stored(page)))) => {
                self.restore_packet_ids(page);
            }
            (Next::Accept, _) => self.accept(host),
            (Next::Leave, _) => self.leave(host),
            // A member that may receive the group's messages need not be able to bind its queue.
            (Next::Rejoined(queue), Err(refusal)) if refusal.code == Refusal::ACCESS_REFUSED => {
                let text = format!(
                    "the shared subscription of queue '{}' continues only with its existing binding: {}",
                    queue.name, refusal.text
                );
                host.channel_failed(channel::FILTERS, refusal.code, &text);
            }
            (Next::Required | Next::Rejoined(_), Ok(_)) | (Next::Optional, _) => {}
            (
                Next::Claimed
                | Next::Replace
                | Next::PacketIdsRead
                | Next::Rejoined(_)
                | Next::Required,
                Err(refusal),
            ) => {
                return Err(opening_failure(refusal));
            }
            (Next::Found(_) | Next::PacketIdsRead, Ok(result)) => {
                return Err(Refusal::internal_error(format!("unexpected reply {result:?}")).into());
            }
        }
        Ok(())
    }
}

/// Separates the replies that are refusals from the others.
pub(super) fn into_result(reply: HostReply) -> Result<HostReply, Refusal> {
    if let HostReply::Refused(refusal) | HostReply::Outcome(CommandOutcome::Refused(refusal)) =
        reply
    {
        return Err(refusal);
    }
    Ok(reply)
}

/// Describes a refusal that prevents a session from opening. The client may retry, unless it lacks a
/// permission or has reached a limit.
pub(super) fn opening_failure(refusal: Refusal) -> Failure {
    let failure = Failure::from(refusal);
    match failure.code {
        reason::UNSPECIFIED_ERROR => Failure::unavailable(failure.text),
        _ => failure,
    }
}
