//! Channel handlers for the `exchange` and `queue` classes.
//!
//! Each method becomes an [`Action`], whose steps all protocols share. Its completion becomes the
//! method's reply.

use super::Channel;
use super::requests::{Continuation, clamp};
use crate::connection::SessionCore;
use crate::{FrameOutcome, ProtocolError};
use warren_amqp091 as wire;
use warren_amqp091::{Method, ShortStr};
use warren_model::Refusal;
use warren_model::command::{Binding, DeclareExchange, Destination};
use warren_session_host::{
    Action, Completion, DeclareMode, Host, Progress, QueueDeclaration, QueueStatus, REPLY_TO,
    is_reply_address,
};

/// The reply that a successful action gets.
#[derive(Debug)]
pub(crate) enum OkMethod {
    ExchangeDeclare,
    ExchangeDelete,
    ExchangeBind,
    ExchangeUnbind,
    QueueDeclare,
    /// queue.declare-ok for a direct reply-to address, which does not become the last declared queue.
    ReplyAddress,
    QueueBind,
    QueuePurge,
    /// queue.delete-ok, and then basic.cancel for these consumers, which lost their queue meanwhile.
    QueueDelete(Vec<u32>),
    QueueUnbind,
}

impl OkMethod {
    /// Returns the class and method id of the request.
    pub(super) fn request_id(&self) -> (u16, u16) {
        match self {
            Self::ExchangeDeclare => (40, 10),
            Self::ExchangeDelete => (40, 20),
            Self::ExchangeBind => (40, 30),
            Self::ExchangeUnbind => (40, 40),
            Self::QueueDeclare | Self::ReplyAddress => (50, 10),
            Self::QueueBind => (50, 20),
            Self::QueuePurge => (50, 30),
            Self::QueueDelete(_) => (50, 40),
            Self::QueueUnbind => (50, 50),
        }
    }

    fn method<'a>(&self, queue: &'a QueueStatus) -> Method<'a> {
        let message_count = clamp(queue.messages);
        match self {
            Self::ExchangeDeclare => Method::ExchangeDeclareOk,
            Self::ExchangeDelete => Method::ExchangeDeleteOk,
            Self::ExchangeBind => Method::ExchangeBindOk,
            Self::ExchangeUnbind => Method::ExchangeUnbindOk,
            Self::QueueDeclare | Self::ReplyAddress => {
                Method::QueueDeclareOk(wire::QueueDeclareOk {
                    queue: ShortStr::truncated(&queue.name),
                    message_count,
                    consumer_count: queue.consumers,
                })
            }
            Self::QueueBind => Method::QueueBindOk,
            Self::QueuePurge => Method::QueuePurgeOk(wire::QueuePurgeOk { message_count }),
            Self::QueueDelete(_) => Method::QueueDeleteOk(wire::QueueDeleteOk { message_count }),
            Self::QueueUnbind => Method::QueueUnbindOk,
        }
    }
}

impl Channel {
    pub(crate) fn exchange_declare(
        &mut self,
        core: &mut SessionCore,
        m: &wire::ExchangeDeclare<'_>,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        let name = without_line_breaks(m.exchange.as_str()?);
        let action = if m.passive {
            Action::FindExchange(name)
        } else {
            Action::DeclareExchange(DeclareExchange {
                vhost: core.vhost.clone(),
                name,
                kind: m.kind.as_str()?.into(),
                durable: m.durable,
                auto_delete: m.auto_delete,
                internal: m.internal,
                arguments: m.arguments.as_bytes().to_vec(),
            })
        };
        self.start_action(core, action, OkMethod::ExchangeDeclare, m.no_wait, host)
    }

    pub(crate) fn exchange_delete(
        &mut self,
        core: &mut SessionCore,
        m: &wire::ExchangeDelete<'_>,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        let action = Action::DeleteExchange {
            vhost: core.vhost.clone(),
            name: without_line_breaks(m.exchange.as_str()?),
            if_unused: m.if_unused,
        };
        self.start_action(core, action, OkMethod::ExchangeDelete, m.no_wait, host)
    }

    pub(crate) fn exchange_bind(
        &mut self,
        core: &mut SessionCore,
        m: &wire::ExchangeBind<'_>,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        let to = Destination::Exchange(without_line_breaks(m.destination.as_str()?));
        let action = Action::Bind(binding(core, m.source, to, m.routing_key, m.arguments)?);
        self.start_action(core, action, OkMethod::ExchangeBind, m.no_wait, host)
    }

    pub(crate) fn exchange_unbind(
        &mut self,
        core: &mut SessionCore,
        m: &wire::ExchangeUnbind<'_>,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        let to = Destination::Exchange(without_line_breaks(m.destination.as_str()?));
        let action = Action::Unbind(binding(core, m.source, to, m.routing_key, m.arguments)?);
        self.start_action(core, action, OkMethod::ExchangeUnbind, m.no_wait, host)
    }

    pub(crate) fn queue_bind(
        &mut self,
        core: &mut SessionCore,
        m: &wire::QueueBind<'_>,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        let binding = self.queue_binding(core, m.exchange, m.queue, m.routing_key, m.arguments)?;
        self.start_action(
            core,
            Action::Bind(binding),
            OkMethod::QueueBind,
            m.no_wait,
            host,
        )
    }

    pub(crate) fn queue_unbind(
        &mut self,
        core: &mut SessionCore,
        m: &wire::QueueUnbind<'_>,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        let binding = self.queue_binding(core, m.exchange, m.queue, m.routing_key, m.arguments)?;
        self.start_action(
            core,
            Action::Unbind(binding),
            OkMethod::QueueUnbind,
            false,
            host,
        )
    }

    pub(crate) fn queue_declare(
        &mut self,
        core: &mut SessionCore,
        m: &wire::QueueDeclare<'_>,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        let raw_name = m.queue.as_str()?;
        if raw_name == REPLY_TO || is_reply_address(raw_name) {
            return self.declare_reply_queue(core, raw_name, m.no_wait, host);
        }
        let name = without_line_breaks(raw_name);
        if m.passive {
            // In a passive declare, an empty name does not refer to the last declared queue.
            let wants_counts = !m.no_wait;
            let action = Action::FindQueue { name, wants_counts };
            return self.start_action(core, action, OkMethod::QueueDeclare, m.no_wait, host);
        }
        let generated = name.is_empty().then(|| {
            self.generated_name
                .take()
                .unwrap_or_else(|| format!("amq.gen-{}", host.unique_name_suffix()))
        });
        let name = generated.clone().unwrap_or(name);
        let mut earlier = self.pending.iter().map(|pending| &pending.continuation);
        if earlier.any(|c| matches!(c, Continuation::Action(a, _) if a.declares_queue(&name))) {
            return Ok(FrameOutcome::Stall);
        }
        let action = queue_declaration(core, m, name, generated.is_some());
        self.start_action(core, action, OkMethod::QueueDeclare, m.no_wait, host)
            .inspect_err(|_| self.generated_name = generated)
    }

    pub(crate) fn queue_purge(
        &mut self,
        core: &mut SessionCore,
        m: &wire::QueuePurge<'_>,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        let action = Action::PurgeQueue(self.queue_name(m.queue)?);
        self.start_action(core, action, OkMethod::QueuePurge, m.no_wait, host)
    }

    pub(crate) fn queue_delete(
        &mut self,
        core: &mut SessionCore,
        m: &wire::QueueDelete<'_>,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        let action = Action::DeleteQueue {
            name: without_line_breaks(&self.queue_name(m.queue)?),
            if_unused: m.if_unused,
            if_empty: m.if_empty,
        };
        let ok = OkMethod::QueueDelete(Vec::new());
        self.start_action(core, action, ok, m.no_wait, host)
    }

    pub(crate) fn start_action(
        &mut self,
        core: &mut SessionCore,
        action: Action,
        ok: OkMethod,
        no_wait: bool,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        if action.needs_lease() && !host.may_look_up()? {
            return Ok(FrameOutcome::HostBusy);
        }
        let progress = if self.pending.is_empty() {
            action.start(host)?
        } else if let Some(proposal) = action.start_pipelined(host) {
            proposal.into()
        } else {
            return Ok(FrameOutcome::Stall);
        };
        match progress {
            Progress::Done(completion) => self.write_ok(core, ok, completion, no_wait, host),
            Progress::Waiting(pending, request) => {
                let continuation = Continuation::Action(pending, ok);
                self.send_request(core, no_wait, continuation, request, host)
            }
        }
    }

    pub(crate) fn write_ok(
        &mut self,
        core: &mut SessionCore,
        ok: OkMethod,
        completion: Completion,
        no_wait: bool,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        let mut queue = QueueStatus::default();
        match completion {
            Completion::Queue(status) => queue = status,
            Completion::Removed(messages) => queue.messages = messages,
            Completion::Done | Completion::Description(_) | Completion::Bindings(_) => {}
        }
        let outcome = self.write_reply(core, no_wait, ok.method(&queue))?;
        if let OkMethod::QueueDeclare = ok {
            self.last_queue = Some(queue.name);
        } else if let OkMethod::QueueDelete(lost) = ok {
            for consumer in lost {
                self.cancel_by_server(core, consumer, host);
            }
        }
        Ok(outcome)
    }

    /// Resolves the queue name and binding key. An empty name means the channel's last declared
    /// queue, and in that case an empty key means that queue's name (AMQP 0-9-1, queue.bind).
    fn queue_binding(
        &self,
        core: &SessionCore,
        source: ShortStr<'_>,
        queue: ShortStr<'_>,
        key: ShortStr<'_>,
        arguments: wire::Table<'_>,
    ) -> Result<Binding, ProtocolError> {
        let name = self.queue_name(queue)?;
        let key = if queue.as_bytes().is_empty() && key.as_bytes().is_empty() {
            ShortStr::truncated(&name)
        } else {
            key
        };
        let destination = Destination::Queue(without_line_breaks(&name));
        binding(core, source, destination, key, arguments)
    }

    pub(crate) fn queue_name(&self, queue: ShortStr<'_>) -> Result<String, ProtocolError> {
        if !queue.as_bytes().is_empty() {
            return Ok(queue.as_str()?.into());
        }
        self.last_queue
            .clone()
            .ok_or_else(|| Refusal::not_found("no previously declared queue").into())
    }
}

fn binding(
    core: &SessionCore,
    source: ShortStr<'_>,
    destination: Destination,
    key: ShortStr<'_>,
    arguments: wire::Table<'_>,
) -> Result<Binding, ProtocolError> {
    Ok(Binding {
        vhost: core.vhost.clone(),
        source: without_line_breaks(source.as_str()?),
        destination,
        key: key.as_str()?.into(),
        arguments: arguments.as_bytes().to_vec(),
        session: core.session,
    })
}

fn queue_declaration(
    core: &SessionCore,
    m: &wire::QueueDeclare<'_>,
    name: String,
    server_named: bool,
) -> Action {
    let mode = match m.no_wait {
        true => DeclareMode::Uncounted,
        false => DeclareMode::Counted,
    };
    let mut declaration = QueueDeclaration::new(&core.vhost, name, core.session, mode);
    let command = &mut declaration.command;
    command.durable = m.durable;
    command.exclusive = m.exclusive;
    command.auto_delete = m.auto_delete;
    command.server_named = server_named;
    command.arguments = m.arguments.as_bytes().to_vec();
    Action::DeclareQueue(declaration)
}

/// Removes line breaks from a name. RabbitMQ does this in declare, bind and delete methods, and
/// nowhere else.
fn without_line_breaks(name: &str) -> String {
    name.replace(['\r', '\n'], "")
}
