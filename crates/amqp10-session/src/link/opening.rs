//! The steps between the client's `attach` and the response: resolving the terminus, and starting a
//! consumer.

use super::attach::{broker_terminus, consumer_options, write_incoming, write_outgoing};
use super::incoming::{Destination, IncomingLink};
use super::outgoing::Origin;
use super::{Cleanup, Endpoint, Link, LinkScope, OutgoingLink};
use crate::address::queue_address;
use crate::connection::ConnectionCore;
use crate::error::{ProtocolError, Result};
use crate::limits::{ATTACH_BYTES_MAX, ATTACH_BYTES_RESERVED, MANAGEMENT_CREDIT};
use crate::session::Work;
use crate::terminus::{LinkContext, ResolveSource, ResolveTarget, Source, Target};
use warren_amqp10::filter::StreamSource;
use warren_amqp10::{Attach, OwnedAttach, SenderSettleMode, condition};
use warren_amqp091::{TableBuilder, Value};
use warren_model::{ConsumerOptions, QueueRef, Subscription};
use warren_session_host::{Host, HostReply, HostRequest, Topology as _};

/// A link whose `attach` is not answered yet.
#[derive(Debug)]
pub(super) struct Opening {
    pub(super) attach: OwnedAttach,
    pub(super) arrival: u64,
    target: Option<ResolveTarget>,
    source: Option<ResolveSource>,
    /// The host's reply, if it arrived during a token renewal.
    deferred_reply: Option<HostReply>,
}

impl Link {
    /// Takes the next steps. Returns whether the `attach` has been answered.
    #[inline(never)]
    pub(super) fn continue_opening(
        &mut self,
        scope: &mut LinkScope<'_, impl Host>,
    ) -> Result<bool> {
        let is_open = match (&mut self.opening, &mut self.endpoint) {
            (Some(opening), Endpoint::Incoming(link)) => {
                opening.open_incoming(link, &mut self.cleanup, scope)?
            }
            (Some(opening), Endpoint::Outgoing(link)) => {
                opening.open_outgoing(link, &mut self.cleanup, scope)?
            }
            (None, _) | (_, Endpoint::Stopped) => true,
        };
        if is_open {
            self.opening = None;
        }
        Ok(is_open)
    }
}

impl Opening {
    pub(super) fn new(attach: &Attach<'_>, arrival: u64) -> Self {
        Self {
            attach: OwnedAttach::new(attach),
            arrival,
            target: None,
            source: None,
            deferred_reply: None,
        }
    }

    /// Returns whether the resolution must wait for a token renewal. The review after a renewal
    /// knows the new permissions only for the consumers that preceded it.
    fn awaits_renewal(&mut self, scope: &mut LinkScope<'_, impl Host>) -> bool {
        scope.reply = scope.reply.take().or(self.deferred_reply.take());
        let is_renewing = scope.connection.renewal.is_some();
        if is_renewing {
            self.deferred_reply = scope.reply.take();
            scope.retry_later();
        }
        is_renewing
    }

    fn open_incoming(
        &mut self,
        link: &mut IncomingLink,
        cleanup: &mut Cleanup,
        scope: &mut LinkScope<'_, impl Host>,
    ) -> Result<bool> {
        if self.awaits_renewal(scope) {
            return Ok(false);
        }
        let attach = self.attach.get();
        if self.target.is_none() {
            let context = admit(&attach, scope.connection)?;
            let resolve = |terminus| ResolveTarget::new(terminus, context, scope.host);
            self.target = broker_terminus(&attach)?.map(resolve).transpose()?;
        }
        if let Some(resolve) = &mut self.target {
            if scope.reply.is_none() && scope.defer(Work::Attach(self.arrival)) {
                return Ok(false);
            }
            let step = resolve.advance(scope.reply.take(), scope.host)?;
            cleanup.deletion = resolve.cleanup().map(Box::new);
            let Some(target) = scope.follow(step).transpose()? else {
                return Ok(false);
            };
            if let (None, Target::Queue { name, .. }) = (&link.address, &target) {
                link.address = Some(queue_address(name));
            }
            link.destination = Destination::Node(target);
        } else {
            link.destination = Destination::Management(None);
            link.credit = MANAGEMENT_CREDIT;
            scope.session.expect_requests(scope.connection);
            link.message_max = scope.connection.config.max_frame_size().into();
        }
        write_incoming(&attach, link, scope)?;
        link.write_flow(scope.session, scope.connection);
        Ok(true)
    }

    fn open_outgoing(
        &mut self,
        link: &mut OutgoingLink,
        cleanup: &mut Cleanup,
        scope: &mut LinkScope<'_, impl Host>,
    ) -> Result<bool> {
        if matches!(link.origin, Origin::Unresolved) && self.awaits_renewal(scope) {
            return Ok(false);
        }
        let attach = self.attach.get();
        if self.source.is_none() {
            let context = admit(&attach, scope.connection)?;
            let resolve = |terminus| ResolveSource::new(terminus, context, scope.host);
            self.source = broker_terminus(&attach)?.map(resolve).transpose()?;
        }
        match (&mut self.source, link.origin, scope.reply.take()) {
            (None, _, _) => (link.origin, link.is_settled) = (Origin::Management, true),
            (Some(resolve), Origin::Unresolved, reply) => {
                if reply.is_none() && scope.defer(Work::Attach(self.arrival)) {
                    return Ok(false);
                }
                let step = resolve.advance(reply, scope.host)?;
                cleanup.deletion = resolve.cleanup().map(Box::new);
                if let Some(source) = scope.follow(step).transpose()? {
                    link.start_consumer(source, &attach, scope)?;
                }
                if !matches!(link.origin, Origin::DirectReplies(_)) {
                    return Ok(false);
                }
            }
            (Some(_), _, Some(HostReply::Refused(refusal))) => return Err(refusal.into()),
            (Some(_), _, _) => {}
        }
        if link.address.is_empty() {
            link.address = queue_address(&link.queue);
        }
        write_outgoing(&attach, link, scope)?;
        link.attached(scope);
        Ok(true)
    }
}

impl OutgoingLink {
    fn start_consumer(
        &mut self,
        source: Source,
        attach: &Attach<'_>,
        scope: &mut LinkScope<'_, impl Host>,
    ) -> Result {
        let options = consumer_options(attach)?;
        // Only the source of a stream can have filters at this point.
        let stream = StreamSource::new(attach.source.unwrap_or_default().filter)
            .map_err(|error| ProtocolError::link(condition::INVALID_FIELD, error.to_string()))?;
        let consumer = scope.add_consumer()?;
        match source {
            Source::DirectReplies => {
                self.origin = Origin::DirectReplies(consumer);
                self.queue = scope.host.open_reply_address(consumer);
            }
            Source::Queue {
                name,
                queue,
                is_stream: true,
            } => {
                (self.origin, self.queue) = (Origin::Stream(consumer), name);
                self.filter = stream.applied;
                scope.request(self.consume(consumer, queue, options, stream.arguments));
            }
            Source::Queue { name, queue, .. } => {
                (self.origin, self.queue) = (Origin::Queue(consumer), name);
                self.arguments = consumer_arguments(options);
                scope
                    .host
                    .topology()
                    .check_consumer(&self.queue, &self.arguments)?;
                scope.request(self.consume(consumer, queue, options, self.arguments.clone()));
            }
        }
        Ok(())
    }

    fn consume(
        &self,
        consumer: u32,
        queue: QueueRef,
        terms: ConsumerOptions,
        arguments: Vec<u8>,
    ) -> HostRequest {
        HostRequest::Consume {
            consumer,
            queue,
            subscription: Subscription {
                // A settled delivery stays in its queue while it waits for the client's window.
                no_ack: false,
                exclusive: false,
                prefetch: 0,
                needs_permits: false,
            },
            terms,
            arguments,
            tag: self.tag.clone(),
            cancel_on_failover: false,
            link_credit: true,
        }
    }
}

/// Checks that the connection has memory for the link, and returns the context of its terminus.
fn admit<'a>(attach: &Attach<'a>, connection: &'a ConnectionCore) -> Result<LinkContext<'a>> {
    let limit = match connection.pressure.is_memory_exhausted {
        true => ATTACH_BYTES_RESERVED,
        false => ATTACH_BYTES_MAX,
    };
    if connection.buffered.attaches.get() > limit {
        let text = format!("the connection's attach frames exceed {limit} bytes");
        return Err(ProtocolError::link(
            condition::RESOURCE_LIMIT_EXCEEDED,
            text,
        ));
    }
    Ok(LinkContext {
        vhost: &connection.vhost,
        container: connection.container_id.as_bytes(),
        name: attach.name.as_bytes(),
        is_settled: attach.snd_settle_mode == SenderSettleMode::Settled,
    })
}

/// Returns the options as AMQP 0-9-1 consumer arguments, which the host validates and displays.
fn consumer_arguments(options: ConsumerOptions) -> Vec<u8> {
    let mut arguments = TableBuilder::default();
    if options.priority != 0 {
        arguments.put_value(b"x-priority", &Value::I32(options.priority));
    }
    if let Some(ms) = options.timeout_ms {
        let ms = i64::try_from(ms).unwrap_or(i64::MAX);
        arguments.put_value(b"x-consumer-timeout", &Value::I64(ms));
    }
    arguments.as_table().as_bytes().to_vec()
}
