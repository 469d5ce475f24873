//! Declares the missing queue that a message on an anonymous link names, as a link to that address would.

use super::LinkScope;
use crate::terminus::declare_if_missing;
use warren_amqp091::NOT_FOUND;
use warren_model::Refusal;
use warren_model::command::Destination;
use warren_session_host::{Action, Host, HostReply, NoLease, Operation, Topology as _};

/// The declaration for a link's oldest message, while there is one.
#[derive(Debug, Default)]
pub(super) struct ImplicitDeclaration(Option<Box<Running>>);

#[derive(Debug)]
struct Running {
    queue: String,
    operation: Operation,
    reply: Option<HostReply>,
}

impl ImplicitDeclaration {
    /// Keeps the host's reply, because the message may have to wait before it is tried again.
    #[inline]
    pub(super) fn keep_reply(&mut self, reply: &mut Option<HostReply>) {
        if let Some(running) = &mut self.0
            && reply.is_some()
        {
            running.reply = reply.take();
        }
    }

    /// Declares `queue` unless it exists. Returns `None` if the link must wait and then call again.
    pub(super) fn advance(
        &mut self,
        queue: &str,
        scope: &mut LinkScope<'_, impl Host>,
    ) -> Result<Option<Result<(), Refusal>>, NoLease> {
        let mut running = match self.0.take() {
            Some(running) if running.queue == queue => running,
            _ if !needs_declaration(queue, scope.host) => return Ok(Some(Ok(()))),
            _ => Box::new(Running {
                queue: queue.to_owned(),
                operation: Operation::new([
                    Action::CheckPublish(Destination::Queue(queue.to_owned())),
                    declare_if_missing(&scope.connection.vhost, queue, scope.host),
                ]),
                reply: None,
            }),
        };
        let step = running
            .operation
            .advance(running.reply.take(), scope.host)?;
        let result = scope.follow(step);
        self.0 = result.is_none().then_some(running);
        Ok(result.map(|result| result.map(drop)))
    }
}

/// Only the broker creates names with `amq.`. A reply to a client that has left must not end the link.
fn needs_declaration(queue: &str, host: &mut impl Host) -> bool {
    !queue.starts_with("amq.")
        && host
            .topology()
            .find_queue(queue)
            .is_err_and(|refusal| refusal.code == NOT_FOUND)
}
