//! The work for which a frame needs the host's replies.

use super::subscriptions::NewSubscription;
use super::{CHANNEL, Connection, Receipt};
use crate::error::Result;
use warren_model::Refusal;
use warren_session_host::{Action, Completion, Host, HostReply, HostRequest, Operation, Step};

/// The current step of a frame's work.
#[derive(Debug)]
pub(super) enum Task {
    /// Gets a permission decided by an authorization backend.
    Authorize,
    /// Declares the queue with this name for `SEND`.
    Declare(Operation, String),
    /// Declares, binds and looks up the queue of a subscription.
    Resolve(Operation, Box<NewSubscription>),
    /// Waits for the queue to accept this consumer.
    Consume(u32),
    /// Cancels this consumer, and then deletes the named queue.
    Cancel(u32, Option<String>),
    /// Deletes the queue of a durable subscription.
    Delete(Operation),
}

#[derive(Debug)]
pub(super) struct PendingTask {
    task: Task,
    receipt: Receipt,
    /// Whether the task is all of its frame's work, so that the receipt follows it.
    completes_frame: bool,
}

impl Connection {
    pub(super) fn start_task(
        &mut self,
        task: Task,
        receipt: Receipt,
        completes_frame: bool,
        host: &mut impl Host,
    ) {
        debug_assert!(self.task.is_none(), "frames wait for the previous task");
        self.task = Some(Box::new(PendingTask {
            task,
            receipt,
            completes_frame,
        }));
        self.advance_task(None, host);
    }

    /// Runs the task until it must wait. `reply` is present if its previous step was a request.
    pub(super) fn advance_task(&mut self, reply: Option<HostReply>, host: &mut impl Host) {
        let Some(mut pending) = self.task.take() else {
            return;
        };
        match self.step(&mut pending.task, reply, host) {
            Ok(Step::Done(())) if pending.completes_frame => {
                self.write_receipt(pending.receipt.as_deref())
            }
            Ok(Step::Done(())) => {}
            Ok(Step::Request(request)) => {
                self.task = Some(pending);
                self.send_request(CHANNEL, request, host);
            }
            Ok(Step::AwaitLease) => self.task = Some(pending),
            Err(failure) => self.fail(&failure, pending.receipt),
        }
    }

    fn step(
        &mut self,
        task: &mut Task,
        reply: Option<HostReply>,
        host: &mut impl Host,
    ) -> Result<Step<()>> {
        match (&mut *task, reply) {
            (Task::Authorize, None) => Ok(Step::Request(HostRequest::Authorize)),
            (Task::Authorize, Some(_)) => Ok(Step::Done(())),
            (Task::Declare(operation, name), reply) => {
                let step = advance(operation, reply, host)?;
                Ok(step.map(|_| self.declared.insert(std::mem::take(name), host)))
            }
            (Task::Resolve(operation, subscription), reply) => {
                match advance(operation, reply, host)? {
                    Step::Done(completion) => {
                        let (consumer, request) =
                            self.start_consumer(subscription, &completion, host)?;
                        *task = Task::Consume(consumer);
                        Ok(Step::Request(request))
                    }
                    waiting @ (Step::Request(_) | Step::AwaitLease) => Ok(waiting.map(drop)),
                }
            }
            (Task::Consume(_), Some(HostReply::Refused(refusal))) => Err(refusal.into()),
            (Task::Consume(consumer), _) => {
                self.consumers.activate(*consumer, host);
                Ok(Step::Done(()))
            }
            (Task::Cancel(consumer, _), None) => Ok(Step::Request(HostRequest::Cancel {
                consumer: *consumer,
            })),
            (Task::Cancel(..), Some(HostReply::Refused(refusal)))
                if refusal.code != Refusal::NOT_FOUND =>
            {
                Err(refusal.into())
            }
            (Task::Cancel(consumer, deletion), Some(_)) => {
                self.consumers.end(*consumer, host);
                let Some(name) = deletion.take() else {
                    return Ok(Step::Done(()));
                };
                *task = Task::Delete(Operation::new([Action::DeleteQueue {
                    name,
                    if_unused: false,
                    if_empty: false,
                }]));
                self.step(task, None, host)
            }
            (Task::Delete(operation), reply) => Ok(advance(operation, reply, host)?.map(drop)),
        }
    }
}

fn advance(
    operation: &mut Operation,
    reply: Option<HostReply>,
    host: &mut impl Host,
) -> Result<Step<Completion>> {
    Ok(match operation.advance(reply, host)? {
        Step::Done(result) => Step::Done(result?),
        Step::Request(request) => Step::Request(request),
        Step::AwaitLease => Step::AwaitLease,
    })
}
