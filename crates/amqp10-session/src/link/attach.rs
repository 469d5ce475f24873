//! The `attach` frame: reads the client's, and writes the broker's response.

use super::incoming::{Destination, IncomingLink};
use super::outgoing::Origin;
use super::{LinkScope, OutgoingLink};
use crate::address::MANAGEMENT;
use crate::error::{ProtocolError, Result};
use crate::terminus::Terminus;
use warren_amqp10::{
    Attach, AttachTarget, DeliveryState, OUTCOMES, OwnedMap, Role, SenderSettleMode, Source,
    Symbols, Target, Value, condition, filter,
};
use warren_model::ConsumerOptions;
use warren_session_host::Host;

const TEMPORARY_QUEUE: &str = "temporary-queue";
const VOLATILE_QUEUE: &str = "rabbitmq:volatile-queue";
const LINK_DETACH: &str = "link-detach";
/// The descriptor of the lifetime policy `delete-on-close`.
const DELETE_ON_CLOSE: u64 = 0x2b;

/// Returns the terminus at the broker's end of the link, or `None` for a management link.
///
/// # Errors
/// Fails if the terminus is missing, or if the link needs an unsupported feature.
pub(super) fn broker_terminus<'a>(attach: &Attach<'a>) -> Result<Option<Terminus<'a>>> {
    let unsupported = |text| Err(ProtocolError::link(condition::NOT_IMPLEMENTED, text));
    let invalid = |text| Err(ProtocolError::link(condition::INVALID_FIELD, text));
    if !attach.unsettled.is_empty() || attach.incomplete_unsettled {
        return unsupported("link resumption is not supported");
    }
    let node = match (attach.role, attach.source, attach.target) {
        (_, _, Some(AttachTarget::Coordinator(_))) => {
            return unsupported("transactions are not supported");
        }
        (Role::Sender, _, Some(AttachTarget::Node(target))) => target,
        (Role::Sender, _, None) => return invalid("the link has no target"),
        (Role::Receiver, Some(source), _) => node_fields(&source),
        (Role::Receiver, None, _) => return invalid("the link has no source"),
    };
    let address = node.address.map(str::as_bytes);
    if address == Some(MANAGEMENT) {
        return match attach.properties.get(b"paired") == Some(Value::Bool(true)) {
            true => Ok(None),
            false => invalid("a management link needs the link property 'paired'"),
        };
    }
    // RabbitMQ's JavaScript library sends the second spelling.
    let expires_with_link = matches!(node.expiry_policy, Some(LINK_DETACH | "LINK_DETACH"));
    let source = attach.source.filter(|_| attach.role == Role::Receiver);
    Ok(Some(Terminus {
        address,
        is_durable: node.durable != 0,
        is_dynamic: node.dynamic,
        is_volatile: node.capabilities.contains(VOLATILE_QUEUE),
        ends_with_link: expires_with_link && node.timeout == 0,
        outlives_connection: node.expiry_policy == Some("never") || node.timeout > 0,
        is_browsing: source.as_ref().is_some_and(is_browsing),
        is_filtered: source.is_some_and(|source| filter::has_filters(source.filter)),
    }))
}

/// Qpid JMS also asks for copies on behalf of a topic's durable subscriber, which does consume.
fn is_browsing(source: &Source<'_>) -> bool {
    let is_subscriber = source.durable != 0 && source.capabilities.contains("topic");
    source.distribution_mode == Some("copy") && !is_subscriber
}

/// Returns the fields that a source has in common with a target.
fn node_fields<'a>(source: &Source<'a>) -> Target<'a> {
    Target {
        address: source.address,
        durable: source.durable,
        expiry_policy: source.expiry_policy,
        timeout: source.timeout,
        dynamic: source.dynamic,
        dynamic_node_properties: source.dynamic_node_properties,
        capabilities: source.capabilities,
    }
}

/// Reads a consumer's priority and timeout from the link properties.
pub(super) fn consumer_options(attach: &Attach<'_>) -> Result<ConsumerOptions> {
    Ok(ConsumerOptions {
        priority: integer_property(attach, "rabbitmq:priority")?.unwrap_or(0),
        timeout_ms: integer_property(attach, "rabbitmq:consumer-timeout")?,
        no_ack: attach.snd_settle_mode == SenderSettleMode::Settled,
    })
}

fn integer_property<T: TryFrom<i128>>(attach: &Attach<'_>, name: &str) -> Result<Option<T>> {
    let value = attach.properties.get(name.as_bytes());
    let parse = |value: Value<'_>| {
        let number = value.as_integer().and_then(|n| T::try_from(n).ok());
        number.ok_or_else(|| {
            let text = format!("link property '{name}' is not an integer in its range");
            ProtocolError::link(condition::INVALID_FIELD, text)
        })
    };
    value.filter(|v| *v != Value::Null).map(parse).transpose()
}

/// Returns the fields that all responses have. Clients compare the settle modes even in a refusal.
fn response_to<'a>(attach: &Attach<'a>) -> Attach<'a> {
    let is_outgoing = attach.role == Role::Receiver;
    Attach {
        name: attach.name,
        handle: attach.handle,
        role: if is_outgoing {
            Role::Sender
        } else {
            Role::Receiver
        },
        snd_settle_mode: attach.snd_settle_mode,
        rcv_settle_mode: attach.rcv_settle_mode,
        source: attach.source.filter(|_| !is_outgoing),
        target: attach.target.filter(|_| is_outgoing),
        initial_delivery_count: is_outgoing.then_some(0),
        ..Attach::default()
    }
}

/// Writes a response without the broker's terminus. A `detach` must follow.
pub(super) fn write_refusal(attach: &Attach<'_>, scope: &mut LinkScope<'_, impl Host>) -> Result {
    write(&response_to(attach), scope)
}

pub(super) fn write_incoming(
    attach: &Attach<'_>,
    link: &IncomingLink,
    scope: &mut LinkScope<'_, impl Host>,
) -> Result {
    let node_properties = dynamic_node_properties();
    let target = match attach.target {
        Some(AttachTarget::Node(target)) if target.dynamic => Some(AttachTarget::Node(Target {
            address: link.address.as_deref(),
            expiry_policy: Some(LINK_DETACH),
            dynamic: true,
            dynamic_node_properties: node_properties.elements(),
            capabilities: Symbols::new(&[TEMPORARY_QUEUE]),
            ..Target::default()
        })),
        target => target,
    };
    let properties = link_properties(matches!(link.destination, Destination::Management(_)));
    let response = Attach {
        target,
        max_message_size: Some(link.message_max),
        properties: properties.elements(),
        ..response_to(attach)
    };
    write(&response, scope)
}

pub(super) fn write_outgoing(
    attach: &Attach<'_>,
    link: &OutgoingLink,
    scope: &mut LinkScope<'_, impl Host>,
) -> Result {
    let node_properties = dynamic_node_properties();
    let is_stream = matches!(link.origin, Origin::Stream(_));
    let requested = match attach.source.unwrap_or_default() {
        source if source.dynamic => Source {
            expiry_policy: Some(LINK_DETACH),
            dynamic: true,
            dynamic_node_properties: node_properties.elements(),
            capabilities: match matches!(link.origin, Origin::DirectReplies(_)) {
                true => Symbols::new(&[VOLATILE_QUEUE]),
                false => Symbols::new(&[TEMPORARY_QUEUE]),
            },
            ..Source::default()
        },
        source => source,
    };
    let properties = link_properties(link.is_management());
    let response = Attach {
        snd_settle_mode: match link.is_settled {
            true => SenderSettleMode::Settled,
            false => SenderSettleMode::Unsettled,
        },
        source: Some(Source {
            address: Some(&link.address),
            distribution_mode: Some(if is_stream { "copy" } else { "move" }),
            filter: link.filter.elements(),
            default_outcome: Some(DeliveryState::Released),
            outcomes: OUTCOMES,
            ..requested
        }),
        max_message_size: link.message_max,
        offered_capabilities: match is_stream {
            true => filter::CAPABILITIES,
            false => Symbols::default(),
        },
        properties: properties.elements(),
        ..response_to(attach)
    };
    write(&response, scope)
}

fn write(response: &Attach<'_>, scope: &mut LinkScope<'_, impl Host>) -> Result {
    let channel = scope.session.channel;
    if scope
        .connection
        .write_if_it_fits(|out| response.encode(channel, out))
    {
        return Ok(());
    }
    let size = scope.connection.frame_max;
    let text = format!("the response to 'attach' does not fit the max-frame-size of {size} bytes");
    Err(ProtocolError::session(
        condition::FRAME_SIZE_TOO_SMALL,
        text,
    ))
}

fn dynamic_node_properties() -> OwnedMap {
    OwnedMap::new(|map| {
        map.symbol("lifetime-policy");
        map.descriptor(Value::Ulong(DELETE_ON_CLOSE)).list(|_| {});
        map.symbol("supported-dist-modes");
        map.symbol_array([&b"move"[..]].into_iter());
    })
}

fn link_properties(is_management: bool) -> OwnedMap {
    OwnedMap::new(|map| {
        if is_management {
            map.symbol("paired").value(Value::Bool(true));
        }
    })
}
