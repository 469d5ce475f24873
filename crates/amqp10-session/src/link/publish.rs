//! Publishes a complete message: validates it, finds its exchange and routing key, and turns the
//! host's refusals into outcomes or link errors.

use super::LinkScope;
use super::declaration::ImplicitDeclaration;
use super::incoming::{Destination, IncomingLink, ReceivedMessage};
use crate::address::{Address, Route, parse_v2};
use crate::error::{Failure, ProtocolError, Result};
use crate::limits::MESSAGE_OVERHEAD;
use crate::session::Work;
use crate::terminus::Target;
use crate::unconfirmed::{Outcome, PendingPublish};
use std::borrow::Cow;
use warren_amqp10::{IncomingMessage, MessageError, OwnedMap, Value, condition};
use warren_amqp091::{ACCESS_REFUSED, NOT_FOUND};
use warren_model::Refusal;
use warren_session_host::{
    Host, HostRequest, Publish, PublishAttempt, RejectReason, Topology as _, check_user_id,
    is_reply_address,
};

/// The reason why a message was not published.
enum NotPublished {
    /// The host cannot take the message now.
    Busy,
    /// The message's queue is being declared.
    Declaring,
    /// A permission is not known yet.
    Authorizing,
    /// A permission is missing.
    Unauthorized(Refusal),
    /// The message is invalid, and the link can continue.
    Rejected(Box<Failure>),
    /// The link ends, and the client may send the message elsewhere.
    Released(Box<Failure>),
    /// The link ends without an outcome.
    LinkFailed(Box<Failure>),
    /// The node cannot route.
    Unavailable(String),
}

/// A message that the host has taken.
struct Routed {
    /// The number of outcomes that the host will report.
    outcomes: u32,
    has_queue: bool,
}

impl IncomingLink {
    /// Publishes or refuses a message. Returns false if the caller must keep it for a retry.
    #[inline]
    pub(super) fn publish(
        &mut self,
        message: &ReceivedMessage<'_>,
        scope: &mut LinkScope<'_, impl Host>,
    ) -> Result<bool> {
        let (Destination::Node(target), false) = (&self.destination, self.is_queue_deleted) else {
            return Ok(false);
        };
        if scope.defer(Work::Message(message.envelope.arrival)) {
            return Ok(false);
        }
        if scope.connection.pressure.is_alarm_prolonged {
            scope.connection.suspended.insert(scope.id());
            return Ok(false);
        }
        if !scope.connection.has_room_to_publish(self.unconfirmed_bytes)
            || (message.was_buffered && is_host_blocked(scope))
        {
            scope.retry_later();
            return Ok(false);
        }
        match submit(target, &mut self.declaration, message, scope) {
            Ok(routed) => self.record_publish(&routed, message, scope),
            Err(reason) => return reason.apply(message, scope),
        }
        Ok(true)
    }

    #[inline]
    fn record_publish(
        &mut self,
        routed: &Routed,
        message: &ReceivedMessage<'_>,
        scope: &mut LinkScope<'_, impl Host>,
    ) {
        let delivery_id = message.envelope.unsettled_id();
        let counts = &mut scope.connection.counts.now;
        counts.publish += 1;
        match (routed.has_queue, delivery_id, routed.outcomes) {
            (true, Some(_), 0) => counts.confirm += 1,
            (false, Some(_), _) => counts.return_unroutable += 1,
            (false, None, 0) => counts.drop_unroutable += 1,
            (_, _, _) => {}
        }
        if routed.outcomes == 0 {
            let outcome = match routed.has_queue {
                true => Outcome::Accepted,
                false => Outcome::Released,
            };
            return scope
                .session
                .report_outcome(delivery_id, outcome, scope.connection);
        }
        let bytes = (message.payload.len() + MESSAGE_OVERHEAD) as u64;
        self.unconfirmed += 1;
        self.unconfirmed_bytes += bytes;
        self.owed_outcomes += u32::from(delivery_id.is_some());
        scope.connection.unconfirmed.push(
            routed.outcomes,
            PendingPublish {
                handle: scope.handle,
                delivery_id,
                bytes,
                outcome: Outcome::Released,
            },
        );
        self.watch_queue(scope);
    }

    /// Makes the link end with the queue to which it has sent.
    #[inline]
    fn watch_queue(&mut self, scope: &mut LinkScope<'_, impl Host>) {
        if self.watched.is_none()
            && let Destination::Node(Target::Queue { name, id: Some(id) }) = &self.destination
        {
            // The queue may have been deleted and declared again while the link was idle.
            let current = scope.host.topology().describe_queue(name);
            let queue = *self.watched.insert(current.map_or(*id, |q| q.queue.id));
            scope.connection.watchers.insert((queue, scope.id()));
            scope.host.watch_queue(queue);
        }
    }
}

/// Predicts [`PublishAttempt::RetryLater`], so that the retries of a long wait need not parse the message.
fn is_host_blocked(scope: &mut LinkScope<'_, impl Host>) -> bool {
    scope.host.may_look_up() == Ok(false)
        || (scope.connection.pressure.is_alarm && !scope.host.can_buffer_content(true))
}

#[inline]
fn submit(
    target: &Target,
    declaration: &mut ImplicitDeclaration,
    received: &ReceivedMessage<'_>,
    scope: &mut LinkScope<'_, impl Host>,
) -> std::result::Result<Routed, NotPublished> {
    let message = parse(received, scope)?;
    let route = match target {
        Target::Queue { name, .. } => route("", Some(name), &message),
        Target::Exchange { name, key } => route(name, key.as_ref(), &message),
        Target::Anonymous => {
            anonymous_route(&message, |queue| match declaration.advance(queue, scope) {
                Ok(Some(result)) => {
                    result.map_err(|refusal| NotPublished::of_refusal(refusal, target))
                }
                Ok(None) => Err(NotPublished::Declaring),
                Err(error) => Err(NotPublished::Unavailable(error.to_string())),
            })
        }
    }?;
    let publish = Publish {
        channel: scope.host_channel(),
        sequence: Some(scope.connection.unconfirmed.next_sequence()),
        exchange: route.exchange.as_bytes(),
        routing_key: route.key.as_bytes(),
        properties: message.properties(),
        body: message.body(),
        native: message.native(),
        was_buffered: received.was_buffered,
    };
    match PublishAttempt::new(scope.host.publish(&publish), scope.host) {
        PublishAttempt::Taken {
            outcomes,
            has_queue,
        } => Ok(Routed {
            outcomes,
            // A direct reply is accepted even if its requester is gone.
            has_queue: has_queue || (route.exchange.is_empty() && is_reply_address(&route.key)),
        }),
        PublishAttempt::RetryLater => Err(NotPublished::Busy),
        PublishAttempt::RetryAuthorized => Err(NotPublished::Authorizing),
        PublishAttempt::Unavailable(reason) => Err(NotPublished::Unavailable(reason)),
        PublishAttempt::Refused(refusal) => Err(NotPublished::of_refusal(refusal, target)),
    }
}

#[inline]
fn parse<'a>(
    received: &ReceivedMessage<'a>,
    scope: &LinkScope<'_, impl Host>,
) -> std::result::Result<IncomingMessage<'a>, NotPublished> {
    if let format @ 1.. = received.envelope.format {
        let text = format!("message-format {format} is not supported");
        let failure = Failure::new(condition::NOT_IMPLEMENTED, text);
        return Err(NotPublished::Rejected(failure));
    }
    let message = IncomingMessage::parse(received.payload, scope.connection.config.frame_max)?;
    let may_impersonate = || scope.host.may_impersonate();
    if let Some(claimed) = message.user_id
        && let Err(refusal) = check_user_id(claimed, &scope.connection.user, may_impersonate)
    {
        let failure = Failure::new(condition::UNAUTHORIZED_ACCESS, refusal.text);
        return Err(NotPublished::LinkFailed(failure));
    }
    Ok(message)
}

/// Returns the route in a message's `to`, which may be any address of a target.
fn anonymous_route<'a>(
    message: &IncomingMessage<'a>,
    declare: impl FnOnce(&str) -> std::result::Result<(), NotPublished>,
) -> std::result::Result<Route<'a>, NotPublished> {
    let text = "anonymous terminus requires 'to' address to be set";
    let to = message.to.ok_or_else(|| NotPublished::invalid(text))?;
    if let Ok(borrowed) = parse_v2(to) {
        return Ok(borrowed);
    }
    match Address::parse(to) {
        Ok(Address::Queue(name)) => route("", Some(name), message),
        Ok(Address::DeclaredQueue(name)) => {
            declare(&name)?;
            route("", Some(name), message)
        }
        Ok(Address::Exchange { name, key }) => route(name, Some(key), message),
        Ok(Address::ExchangeV1 { name, key }) => route(name, key, message),
        Err(error) => Err(NotPublished::invalid(&format!("bad 'to' address: {error}"))),
    }
}

/// Returns a route whose key defaults to the message's subject.
#[inline]
fn route<'a>(
    exchange: impl Into<Cow<'a, str>>,
    key: Option<impl Into<Cow<'a, str>>>,
    message: &IncomingMessage<'a>,
) -> std::result::Result<Route<'a>, NotPublished> {
    let subject = || {
        let subject = str::from_utf8(message.subject.unwrap_or_default()).ok();
        subject
            .filter(|key| u8::try_from(key.len()).is_ok())
            .map(Cow::Borrowed)
    };
    let text = "the subject is the routing key, and must be UTF-8 of at most 255 bytes";
    let key = key.map(Into::into).or_else(subject);
    Ok(Route {
        exchange: exchange.into(),
        key: key.ok_or_else(|| NotPublished::invalid(text))?,
    })
}

impl From<MessageError> for NotPublished {
    fn from(error: MessageError) -> Self {
        let failure = |condition| Failure::new(condition, error.to_string());
        match error {
            MessageError::Decode(_) => Self::LinkFailed(failure(condition::DECODE_ERROR)),
            MessageError::InvalidCc => Self::Released(failure(condition::INVALID_FIELD)),
            MessageError::InvalidAnnotationKey => Self::Rejected(failure(condition::INVALID_FIELD)),
            MessageError::MetadataTooLarge { .. } => {
                Self::Rejected(failure(condition::MESSAGE_SIZE_EXCEEDED))
            }
        }
    }
}

impl NotPublished {
    fn invalid(text: &str) -> Self {
        Self::Rejected(Failure::new(condition::PRECONDITION_FAILED, text))
    }

    fn of_refusal(refusal: Refusal, target: &Target) -> Self {
        match refusal.code {
            ACCESS_REFUSED => Self::Unauthorized(refusal),
            NOT_FOUND if !matches!(target, Target::Anonymous) => {
                Self::Released(Failure::of_refusal(refusal))
            }
            _ => Self::Rejected(Failure::of_refusal(refusal)),
        }
    }

    /// Notifies the client, or arranges for a retry and returns false.
    #[cold]
    fn apply(
        self,
        message: &ReceivedMessage<'_>,
        scope: &mut LinkScope<'_, impl Host>,
    ) -> Result<bool> {
        let id = message.envelope.unsettled_id();
        let rejection = match self {
            Self::Busy => {
                scope.retry_later();
                return Ok(false);
            }
            Self::Authorizing => {
                scope.request(HostRequest::Authorize);
                return Ok(false);
            }
            Self::Declaring => return Ok(false),
            Self::Unauthorized(refusal) => return scope.ask_or_refuse(refusal).map(|()| false),
            Self::LinkFailed(failure) => return Err(ProtocolError::Link(failure)),
            Self::Released(failure) => {
                scope
                    .session
                    .report_outcome(id, Outcome::Released, scope.connection);
                return Err(ProtocolError::Link(failure));
            }
            // A settled message has no outcome, so only an error can report its loss.
            Self::Rejected(failure) if id.is_none() => {
                return Err(ProtocolError::Link(failure.with_info(OwnedMap::new(
                    |info| {
                        info.symbol("delivery-tag")
                            .value(Value::Binary(message.tag));
                    },
                ))));
            }
            Self::Unavailable(reason) if id.is_none() => {
                return Err(ProtocolError::connection(
                    condition::CONNECTION_FORCED,
                    reason,
                ));
            }
            Self::Rejected(failure) => failure,
            Self::Unavailable(reason) => Failure::new(condition::PRECONDITION_FAILED, reason)
                .with_info(OwnedMap::new(|info| {
                    info.symbol("reason")
                        .symbol(RejectReason::Unavailable.name());
                })),
        };
        scope
            .session
            .report_outcome(id, Outcome::Rejected(rejection), scope.connection);
        Ok(true)
    }
}
