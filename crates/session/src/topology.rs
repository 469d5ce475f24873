//! Channel handlers for the `exchange` and `queue` classes.
//!
//! A declare or bind is first checked against the node's routing table through the host. If it
//! changes nothing or is refused, no command is proposed. Otherwise it becomes a command for the
//! metadata Raft group, and the reply waits for the outcome. If a reply would reveal state that
//! other nodes may not have applied yet, the handler first proposes a barrier command. The
//! redeclare of an object that a failed node may take with it is checked again after a wait.

use crate::channel::Channel;
use crate::connection::SessionCore;
use crate::reply_to::{REPLY_TO, is_reply_address};
use crate::requests::{Continuation, PipelineClass};
use crate::{FrameOutcome, ProtocolError};
use std::borrow::Cow;
use warren_host::{DeclareCheck, Host, HostRequest, Topology as _};
use warren_model::command::{Binding, DeclareExchange, DeclareQueue, Destination, QueueLocation};
use warren_model::{Command, Refusal};
use warren_protocol as wire;
use warren_protocol::{Method, ShortStr};

/// Encodes queue arguments without `x-queue-type: undefined`, which RabbitMQ treats as no type.
fn without_unset_type(arguments: wire::Table<'_>) -> Vec<u8> {
    const TYPE: &str = "x-queue-type";
    if arguments.get(TYPE) != Some(wire::Value::LongStr(b"undefined")) {
        return arguments.as_bytes().to_vec();
    }
    let mut kept = wire::TableBuilder::new();
    for (key, value) in arguments.iter() {
        if key.as_bytes() != TYPE.as_bytes() {
            kept.put_value(key.as_bytes(), &value);
        }
    }
    kept.into_bytes()
}

impl Channel {
    pub(crate) fn exchange_declare(
        &mut self,
        core: &mut SessionCore,
        m: &wire::ExchangeDeclare<'_>,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        let name = without_line_breaks(m.exchange.as_str()?);
        if m.passive {
            if !host.may_look_up()? {
                return Ok(FrameOutcome::HostBusy);
            }
            host.topology().find_exchange(&name)?;
            let ok = Method::ExchangeDeclareOk;
            if host.topology().is_exchange_known_everywhere(&name) {
                return self.write_reply(core, m.no_wait, ok);
            }
            return self.send_request(
                core,
                PipelineClass::Serial,
                (40, 10),
                m.no_wait,
                Continuation::WriteMethod(ok),
                HostRequest::Propose(Command::Barrier),
                host,
            );
        }
        let mut command = DeclareExchange {
            vhost: core.vhost.clone(),
            name: name.into(),
            kind: m.kind.as_str()?.into(),
            durable: m.durable,
            auto_delete: m.auto_delete,
            internal: m.internal,
            arguments: m.arguments.as_bytes().to_vec(),
        };
        host.topology().translate_exchange(&mut command);
        let exchange = || Destination::Exchange(command.name.clone());
        match host.topology().check_exchange(&command) {
            DeclareCheck::Equivalent(_) | DeclareCheck::New
                if m.auto_delete && host.topology().depends_on_other_nodes(&exchange()) =>
            {
                let request = HostRequest::AwaitCleanup(exchange());
                self.send_request(
                    core,
                    PipelineClass::Serial,
                    (40, 10),
                    m.no_wait,
                    Continuation::RecheckExchange(Box::new(command)),
                    request,
                    host,
                )
            }
            DeclareCheck::Equivalent(_) => {
                self.write_reply(core, m.no_wait, Method::ExchangeDeclareOk)
            }
            DeclareCheck::Refused(refusal) => Err(refusal.into()),
            DeclareCheck::New => {
                let request = HostRequest::Propose(Command::DeclareExchange(command));
                self.send_request(
                    core,
                    PipelineClass::Serial,
                    (40, 10),
                    m.no_wait,
                    Continuation::WriteMethod(Method::ExchangeDeclareOk),
                    request,
                    host,
                )
            }
        }
    }

    pub(crate) fn exchange_delete(
        &mut self,
        core: &mut SessionCore,
        m: &wire::ExchangeDelete<'_>,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        let name = without_line_breaks(m.exchange.as_str()?);
        host.topology().check_exchange_deletion(&name)?;
        let command = Command::DeleteExchange {
            vhost: core.vhost.clone(),
            name: name.into(),
            if_unused: m.if_unused,
        };
        self.send_request(
            core,
            PipelineClass::Serial,
            (40, 20),
            m.no_wait,
            Continuation::WriteMethod(Method::ExchangeDeleteOk),
            HostRequest::Propose(command),
            host,
        )
    }

    pub(crate) fn exchange_bind(
        &mut self,
        core: &mut SessionCore,
        m: &wire::ExchangeBind<'_>,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        let binding = self.binding(
            core,
            &m.source,
            Destination::Exchange(without_line_breaks(m.destination.as_str()?).into()),
            m.routing_key,
            &m.arguments,
        )?;
        let check = host.topology().check_bind(&binding);
        self.propose_binding(
            core,
            check,
            Command::Bind(binding),
            (40, 30),
            m.no_wait,
            Method::ExchangeBindOk,
            host,
        )
    }

    pub(crate) fn exchange_unbind(
        &mut self,
        core: &mut SessionCore,
        m: &wire::ExchangeUnbind<'_>,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        let binding = self.binding(
            core,
            &m.source,
            Destination::Exchange(without_line_breaks(m.destination.as_str()?).into()),
            m.routing_key,
            &m.arguments,
        )?;
        let check = host.topology().check_unbind(&binding);
        self.propose_binding(
            core,
            check,
            Command::Unbind(binding),
            (40, 40),
            m.no_wait,
            Method::ExchangeUnbindOk,
            host,
        )
    }

    pub(crate) fn queue_bind(
        &mut self,
        core: &mut SessionCore,
        m: &wire::QueueBind<'_>,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        let (queue, key) = self.queue_and_key(m.queue, m.routing_key)?;
        let binding = self.binding(
            core,
            &m.exchange,
            Destination::Queue(without_line_breaks(queue).into()),
            ShortStr::new(&key).unwrap_or_default(),
            &m.arguments,
        )?;
        let check =
            refuse_address(&binding).unwrap_or_else(|| host.topology().check_bind(&binding));
        self.propose_binding(
            core,
            check,
            Command::Bind(binding),
            (50, 20),
            m.no_wait,
            Method::QueueBindOk,
            host,
        )
    }

    pub(crate) fn queue_unbind(
        &mut self,
        core: &mut SessionCore,
        m: &wire::QueueUnbind<'_>,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        let (queue, key) = self.queue_and_key(m.queue, m.routing_key)?;
        let binding = self.binding(
            core,
            &m.exchange,
            Destination::Queue(without_line_breaks(queue).into()),
            ShortStr::new(&key).unwrap_or_default(),
            &m.arguments,
        )?;
        let check =
            refuse_address(&binding).unwrap_or_else(|| host.topology().check_unbind(&binding));
        self.propose_binding(
            core,
            check,
            Command::Unbind(binding),
            (50, 50),
            false,
            Method::QueueUnbindOk,
            host,
        )
    }

    fn binding(
        &self,
        core: &SessionCore,
        source: &ShortStr<'_>,
        destination: Destination,
        key: ShortStr<'_>,
        arguments: &wire::Table<'_>,
    ) -> Result<Binding, ProtocolError> {
        Ok(Binding {
            vhost: core.vhost.clone(),
            source: without_line_breaks(source.as_str()?).into(),
            destination,
            key: key.as_str()?.into(),
            arguments: arguments.as_bytes().to_vec(),
            session: core.session,
        })
    }

    #[expect(
        clippy::too_many_arguments,
        reason = "the parts of one request, named at each of its four callers"
    )]
    fn propose_binding(
        &mut self,
        core: &mut SessionCore,
        check: DeclareCheck,
        command: Command,
        method: (u16, u16),
        no_wait: bool,
        ok: Method<'static>,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        let first = self.pending.is_empty();
        match check {
            DeclareCheck::Equivalent(_) if first => self.write_reply(core, no_wait, ok),
            DeclareCheck::Refused(refusal) if first => Err(refusal.into()),
            // Pending requests may change the result, so check again after they complete.
            DeclareCheck::Refused(_) => Ok(FrameOutcome::Stall),
            DeclareCheck::Equivalent(_) | DeclareCheck::New => self.send_request(
                core,
                PipelineClass::Binding,
                method,
                no_wait,
                Continuation::WriteMethod(ok),
                HostRequest::Propose(command),
                host,
            ),
        }
    }

    /// Resolves the queue name and binding key. An empty name means the channel's last declared
    /// queue, and in that case an empty key means that queue's name (AMQP 0-9-1, queue.bind).
    fn queue_and_key(
        &self,
        queue: ShortStr<'_>,
        key: ShortStr<'_>,
    ) -> Result<(String, Vec<u8>), ProtocolError> {
        let name = self.queue_name(queue)?;
        let key = if queue.as_bytes().is_empty() && key.as_bytes().is_empty() {
            name.as_bytes()
        } else {
            key.as_bytes()
        };
        let key = key.to_vec();
        Ok((name, key))
    }

    pub(crate) fn queue_name(&self, queue: ShortStr<'_>) -> Result<String, ProtocolError> {
        if !queue.as_bytes().is_empty() {
            return Ok(queue.as_str()?.into());
        }
        self.last_queue
            .clone()
            .ok_or_else(|| Refusal::not_found("no previously declared queue").into())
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
        if m.passive {
            if !host.may_look_up()? {
                return Ok(FrameOutcome::HostBusy);
            }
            // In a passive declare, an empty name does not refer to the last declared queue.
            let name = without_line_breaks(m.queue.as_str()?).into_owned();
            host.topology().check_any_permission(&name)?;
            let queue = host.topology().find_queue(&name)?;
            self.last_queue = Some(name.clone());
            if m.no_wait && !host.topology().may_expire(&name) {
                return Ok(FrameOutcome::Done);
            }
            let (waiting, request) = if host.topology().is_queue_known_everywhere(&name) {
                (Continuation::Counts(name), HostRequest::Count(queue))
            } else {
                (
                    Continuation::Barrier(name, queue),
                    HostRequest::Propose(Command::Barrier),
                )
            };
            return self.send_request(
                core,
                PipelineClass::Serial,
                (50, 10),
                m.no_wait,
                waiting,
                request,
                host,
            );
        }
        let wanted = without_line_breaks(m.queue.as_str()?);
        let server_named = wanted.is_empty();
        let name = if server_named {
            (self.generated_name.take())
                .unwrap_or_else(|| format!("amq.gen-{}", host.unique_name_suffix()))
        } else {
            wanted.into_owned()
        };
        if self
            .pending
            .iter()
            .any(|p| matches!(&p.continuation, Continuation::DeclareQueue(c) if c.name == name))
        {
            return Ok(FrameOutcome::Stall);
        }
        // As in RabbitMQ, an exclusive queue is never durable, so that its owner can redeclare it
        // with either value of the flag.
        let durable = m.durable && !m.exclusive;
        let mut command = DeclareQueue {
            vhost: core.vhost.clone(),
            location: QueueLocation::Node(core.session.node, core.session.incarnation),
            name,
            durable,
            exclusive: m.exclusive,
            auto_delete: m.auto_delete,
            server_named,
            arguments: without_unset_type(m.arguments),
            session: core.session,
        };
        host.topology().translate_queue(&mut command);
        command.location = host.topology().choose_queue_location(&command);
        let first = self.pending.is_empty();
        let queue = || Destination::Queue(command.name.clone());
        match host.topology().check_queue(&command) {
            // Any other redeclare asks the queue's node for the counts, which shows its failure.
            DeclareCheck::Equivalent(_) | DeclareCheck::New
                if (m.auto_delete || m.exclusive || m.no_wait)
                    && host.topology().depends_on_other_nodes(&queue()) =>
            {
                if !first {
                    return Ok(FrameOutcome::Stall);
                }
                let request = HostRequest::AwaitCleanup(queue());
                self.send_request(
                    core,
                    PipelineClass::Serial,
                    (50, 10),
                    m.no_wait,
                    Continuation::RecheckQueue(Box::new(command)),
                    request,
                    host,
                )
            }
            DeclareCheck::Refused(refusal)
                if first
                    && refusal.code == wire::RESOURCE_LOCKED
                    && host.topology().is_locked_elsewhere(&command.name) =>
            {
                let request = HostRequest::AwaitLock(command.name.clone());
                let waiting = Continuation::RecheckQueue(Box::new(command));
                self.send_request(
                    core,
                    PipelineClass::Serial,
                    (50, 10),
                    m.no_wait,
                    waiting,
                    request,
                    host,
                )
            }
            DeclareCheck::Refused(refusal) if first => {
                self.generated_name = server_named.then_some(command.name);
                Err(refusal.into())
            }
            DeclareCheck::Refused(_) => Ok(FrameOutcome::Stall),
            DeclareCheck::Equivalent(warren_model::CommandOutcome::Queue {
                id,
                location: place,
                ..
            }) if first => {
                self.last_queue = Some(command.name.clone());
                host.topology().queue_declared();
                if m.no_wait && !host.topology().may_expire(&command.name) {
                    return Ok(FrameOutcome::Done);
                }
                let queue = warren_model::QueueRef {
                    id,
                    location: place,
                };
                self.send_request(
                    core,
                    PipelineClass::Serial,
                    (50, 10),
                    m.no_wait,
                    Continuation::Redeclared(Box::new(command)),
                    HostRequest::Count(queue),
                    host,
                )
            }
            DeclareCheck::Equivalent(_) | DeclareCheck::New => {
                let waiting = Continuation::DeclareQueue(Box::new(command.clone()));
                self.send_request(
                    core,
                    PipelineClass::Queue,
                    (50, 10),
                    m.no_wait,
                    waiting,
                    HostRequest::Propose(Command::DeclareQueue(command)),
                    host,
                )
            }
        }
    }

    pub(crate) fn queue_purge(
        &mut self,
        core: &mut SessionCore,
        m: &wire::QueuePurge<'_>,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        if !host.may_look_up()? {
            return Ok(FrameOutcome::HostBusy);
        }
        let name = self.queue_name(m.queue)?;
        host.topology().check_read_permission(&name)?;
        let queue = host.topology().find_queue(&name)?;
        self.send_request(
            core,
            PipelineClass::Serial,
            (50, 30),
            m.no_wait,
            Continuation::Purged,
            HostRequest::Purge(queue),
            host,
        )
    }

    pub(crate) fn queue_delete(
        &mut self,
        core: &mut SessionCore,
        m: &wire::QueueDelete<'_>,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        if !host.may_look_up()? {
            return Ok(FrameOutcome::HostBusy);
        }
        let name = without_line_breaks(self.queue_name(m.queue)?).into_owned();
        host.topology().check_configure_permission(&name)?;
        match host.topology().find_queue(&name) {
            Ok(queue) => {
                let request = HostRequest::Delete {
                    queue,
                    name,
                    if_unused: m.if_unused,
                    if_empty: m.if_empty,
                };
                self.send_request(
                    core,
                    PipelineClass::Serial,
                    (50, 40),
                    m.no_wait,
                    Continuation::Deleted(Vec::new()),
                    request,
                    host,
                )
            }
            // A missing queue counts as deleted.
            Err(refusal) if refusal.code == wire::NOT_FOUND => {
                let ok = Method::QueueDeleteOk(wire::QueueDeleteOk { message_count: 0 });
                if host.topology().is_queue_known_everywhere(&name) {
                    return self.write_reply(core, m.no_wait, ok);
                }
                self.send_request(
                    core,
                    PipelineClass::Serial,
                    (50, 40),
                    m.no_wait,
                    Continuation::WriteMethod(ok),
                    HostRequest::Propose(Command::Barrier),
                    host,
                )
            }
            Err(refusal) => Err(refusal.into()),
        }
    }
}

/// Returns a refusal if the binding's destination is a direct reply-to address.
fn refuse_address(binding: &Binding) -> Option<DeclareCheck> {
    let text = "cannot bind or unbind to a volatile (direct reply-to) queue";
    matches!(&binding.destination, Destination::Queue(name) if is_reply_address(name))
        .then(|| DeclareCheck::Refused(Refusal::access_refused(text)))
}

/// Removes line breaks from a name. RabbitMQ does this in declare, bind and delete methods, and
/// nowhere else.
fn without_line_breaks<'a>(name: impl Into<Cow<'a, str>>) -> Cow<'a, str> {
    const BREAKS: [char; 2] = ['\r', '\n'];
    let name = name.into();
    if name.contains(BREAKS) {
        Cow::Owned(name.replace(BREAKS, ""))
    } else {
        name
    }
}
