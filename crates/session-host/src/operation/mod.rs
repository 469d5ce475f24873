//! The steps of declaring, binding, deleting and looking up exchanges and queues, for all protocols.
//!
//! An [`Action`] is first checked against the node's routing table. If it changes nothing or is
//! refused, no command is proposed. Otherwise it becomes a command for the metadata Raft group, and
//! completes with the outcome. If the result would reveal state that other nodes may not have
//! applied yet, a barrier command precedes it. The redeclare of an object that a failed node may
//! take with it is checked again after a wait.
//!
//! [`Operation`] runs actions in sequence, and waits for the lease and for an authorization backend.
//! A session that pipelines actions, and can replay its own input, calls [`Action::start`] instead.

mod action;
mod declaration;
mod pending;

pub use action::{Action, Completion, QueueStatus};
pub use declaration::{DeclareMode, QueueDeclaration};
pub use pending::{PendingAction, Progress};

use crate::{Host, HostReply, HostRequest, Identity as _, NoLease};
use std::collections::VecDeque;
use warren_model::Refusal;

/// Actions that run one after another. The result is the first refusal or the last completion.
#[derive(Debug)]
pub struct Operation {
    /// The actions that have not started. One whose refusal was provisional is still among them.
    actions: VecDeque<Action>,
    pending: Option<PendingAction>,
}

/// The state in which an operation returns control to its session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step<T> {
    /// The operation has finished.
    Done(T),
    /// The session must send this request, and advance the operation with the reply.
    Request(HostRequest),
    /// The session must advance the operation again later; see [`Host::may_look_up`].
    AwaitLease,
}

impl<T> Step<T> {
    /// Converts the result of a finished operation.
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> Step<U> {
        match self {
            Self::Done(result) => Step::Done(convert(result)),
            Self::Request(request) => Step::Request(request),
            Self::AwaitLease => Step::AwaitLease,
        }
    }
}

impl Operation {
    /// Creates an operation that has not started.
    pub fn new(actions: impl IntoIterator<Item = Action>) -> Self {
        Self {
            actions: actions.into_iter().collect(),
            pending: None,
        }
    }

    /// Runs until the operation finishes or must wait. `reply` must be present exactly if the
    /// previous step was a request.
    ///
    /// # Errors
    /// Fails if the wait for the lease has timed out.
    pub fn advance(
        &mut self,
        reply: Option<HostReply>,
        host: &mut impl Host,
    ) -> Result<Step<Result<Completion, Refusal>>, NoLease> {
        let mut progress = match self.pending.take().zip(reply) {
            Some((pending, reply)) => pending.resume(reply, host),
            None => Ok(Progress::Done(Completion::Done)),
        };
        loop {
            let completion = match progress {
                Ok(Progress::Done(completion)) => completion,
                Ok(Progress::Waiting(pending, request)) => {
                    self.pending = Some(pending);
                    return Ok(Step::Request(request));
                }
                Err(refusal) => return Ok(Step::Done(Err(refusal))),
            };
            let Some(action) = self.actions.front() else {
                return Ok(Step::Done(Ok(completion)));
            };
            if action.needs_lease() && !host.may_look_up()? {
                return Ok(Step::AwaitLease);
            }
            progress = action.clone().start(host);
            if matches!(&progress, Err(refusal) if is_provisional(refusal, host)) {
                return Ok(Step::Request(HostRequest::Authorize));
            }
            self.actions.pop_front();
        }
    }
}

/// Returns whether the check that has just failed must be repeated after
/// [`HostRequest::Authorize`].
pub fn is_provisional(refusal: &Refusal, host: &mut impl Host) -> bool {
    refusal.code == Refusal::ACCESS_REFUSED && host.identity().has_open_questions()
}
