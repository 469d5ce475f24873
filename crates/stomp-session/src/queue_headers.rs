//! The headers that describe the queue of a destination, and a subscription's consumer.

use crate::codec::{Frame, parse_number};
use crate::error::{Failure, Result};
use crate::md5;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use warren_amqp091::{OwnedValue, TableBuilder, Value};
use warren_model::delivery_rate::DeliveryRate;
use warren_session_host::{DeclareMode, Host, NAME_MAX, QueueDeclaration, Topology as _};

const SUBSCRIPTION_PREFIX: &str = "stomp-subscription-";
const SINGLE_ACTIVE: &str = "x-single-active-consumer";
const TEXT_ARGUMENTS: [&str; 6] = [
    "x-dead-letter-exchange",
    "x-dead-letter-routing-key",
    "x-dead-letter-strategy",
    "x-max-age",
    "x-overflow",
    "x-queue-type",
];
const NUMBER_ARGUMENTS: [&str; 9] = [
    DeliveryRate::BURST_ARGUMENT,
    "x-delivery-limit",
    "x-expires",
    "x-max-length",
    "x-max-length-bytes",
    "x-max-priority",
    "x-message-ttl",
    "x-stream-filter-size-bytes",
    "x-stream-max-segment-size-bytes",
];

/// Returns the `durable` header, or else its older spelling. In `SEND`, that describes the message.
pub(crate) fn durability(frame: &Frame<'_>) -> Option<bool> {
    let older = || {
        frame
            .flag("persistent")
            .filter(|_| frame.command != b"SEND")
    };
    frame.flag("durable").or_else(older)
}

/// Returns the declaration of a `/queue/` destination.
pub(crate) fn named_queue(
    frame: &Frame<'_>,
    vhost: &str,
    name: &str,
    host: &impl Host,
) -> Result<Box<QueueDeclaration>> {
    let mut queue = QueueDeclaration::new(
        vhost,
        name.to_owned(),
        host.session(),
        DeclareMode::Uncounted,
    );
    let is_durable = durability(frame).unwrap_or(true);
    queue.command.durable = is_durable;
    (queue.command.exclusive, queue.command.auto_delete) = (!is_durable, !is_durable);
    apply_headers(frame, queue)
}

/// Returns the declaration of the queue that a subscription binds with `key`. A `/topic/` destination names
/// no exchange.
pub(crate) fn subscription_queue(
    frame: &Frame<'_>,
    vhost: &str,
    key: &str,
    exchange: Option<&str>,
    host: &mut impl Host,
) -> Result<Box<QueueDeclaration>> {
    let (is_durable, chosen) = (
        durability(frame) == Some(true),
        frame.header("x-queue-name"),
    );
    let name = match (chosen, frame.header("id")) {
        (Some(name), _) => chosen_name(name)?,
        (None, Some(id)) if is_durable => {
            // RabbitMQ keeps the queue of an `/exchange/` destination only with this header.
            let is_importable = frame.flag("exclusive") == Some(false);
            durable_name(exchange.filter(|_| !is_importable), key.as_bytes(), id)
        }
        (None, _) => format!("{SUBSCRIPTION_PREFIX}{}", host.unique_name_suffix()),
    };
    let mut queue = QueueDeclaration::new(vhost, name, host.session(), DeclareMode::Uncounted);
    let is_shared = is_durable || (exchange.is_none() && chosen.is_some());
    (queue.command.durable, queue.command.exclusive) = (is_durable, !is_shared);
    // An omitted `auto-delete` must not make the declaration differ from a durable queue that exists.
    let existing = host.topology().describe_queue(&queue.command.name);
    queue.command.auto_delete = !is_durable || existing.is_some_and(|found| found.auto_delete);
    apply_headers(frame, queue)
}

fn apply_headers(
    frame: &Frame<'_>,
    mut queue: Box<QueueDeclaration>,
) -> Result<Box<QueueDeclaration>> {
    let mut arguments = TableBuilder::new();
    for name in TEXT_ARGUMENTS {
        if let Some(text) = frame.header(name) {
            arguments.put_value(name.as_bytes(), &Value::LongStr(text.trim_ascii()));
        }
    }
    for name in NUMBER_ARGUMENTS {
        if let Some(number) = frame.number(name)? {
            arguments.put_value(name.as_bytes(), &Value::I64(number));
        }
    }
    if let Some(text) = frame.header(DeliveryRate::ARGUMENT) {
        // A number must equal that of an AMQP client which declares the same queue.
        let number = frame.number(DeliveryRate::ARGUMENT).ok().flatten();
        let rate = number.map_or(Value::LongStr(text.trim_ascii()), Value::I64);
        arguments.put_value(DeliveryRate::ARGUMENT.as_bytes(), &rate);
    }
    if let Some(is_single) = strict_flag(frame, SINGLE_ACTIVE)? {
        arguments.put_value(SINGLE_ACTIVE.as_bytes(), &Value::Bool(is_single));
    }
    strict_flag(frame, "durable")?;
    let command = &mut queue.command;
    command.arguments = arguments.into_bytes();
    command.exclusive = strict_flag(frame, "exclusive")?.unwrap_or(command.exclusive);
    command.auto_delete = strict_flag(frame, "auto-delete")?.unwrap_or(command.auto_delete);
    Ok(queue)
}

/// Returns a boolean header that must be valid, because its default could lose messages.
fn strict_flag(frame: &Frame<'_>, name: &str) -> Result<Option<bool>> {
    match (frame.header(name), frame.flag(name)) {
        (Some(_), None) => Err(Failure::invalid_header(name, "true or false")),
        (_, flag) => Ok(flag),
    }
}

fn chosen_name(header: &[u8]) -> Result<String> {
    let is_valid =
        |name: &&str| (1..=NAME_MAX).contains(&name.len()) && !name.contains(['\r', '\n']);
    let name = str::from_utf8(header).ok().filter(is_valid);
    let invalid = || Failure::invalid_header("x-queue-name", "one line of 1 to 255 bytes of UTF-8");
    name.map(str::to_owned).ok_or_else(invalid)
}

/// Returns RabbitMQ's name for the queue of a durable subscription, so that imported queues are
/// found. It is a hash of the Erlang term `{Key, Id}`. An `exchange` is hashed too, which keeps the
/// subscriptions to two exchanges apart.
fn durable_name(exchange: Option<&str>, key: &[u8], id: &[u8]) -> String {
    const PAIR: [u8; 3] = [0x83, 0x68, 2];
    const EMPTY_STRING: u8 = 0x6A;
    const STRING: u8 = 0x6B;
    let mut term = PAIR.to_vec();
    for text in [key, id].into_iter().chain(exchange.map(str::as_bytes)) {
        if text.is_empty() {
            term.push(EMPTY_STRING);
        } else {
            term.push(STRING);
            term.extend((text.len() as u16).to_be_bytes());
            term.extend_from_slice(text);
        }
    }
    format!(
        "{SUBSCRIPTION_PREFIX}{}",
        URL_SAFE_NO_PAD.encode(md5::digest(term))
    )
}

/// Returns the consumer's arguments as raw field table entries. The host validates them.
pub(crate) fn consumer_arguments(frame: &Frame<'_>) -> Result<Vec<u8>> {
    let mut arguments = TableBuilder::new();
    if let Some(priority) = frame.number("x-priority")? {
        arguments.put_value(b"x-priority", &Value::I32(priority));
    }
    if let Some(offset) = frame.header("x-stream-offset") {
        arguments.put_value(b"x-stream-offset", &stream_offset(offset)?);
    }
    if let Some(filter) = frame.header("x-stream-filter") {
        let values = filter.split(|byte| *byte == b',');
        let values = values.map(|value| OwnedValue::LongStr(value.to_vec()));
        arguments.put("x-stream-filter", &OwnedValue::Array(values.collect()));
    }
    if let Some(matches) = strict_flag(frame, "x-stream-match-unfiltered")? {
        arguments.put_value(b"x-stream-match-unfiltered", &Value::Bool(matches));
    }
    Ok(arguments.into_bytes())
}

fn stream_offset(header: &[u8]) -> Result<Value<'_>> {
    let value = if let Some(offset) = header.strip_prefix(b"offset=") {
        parse_number(offset).map(Value::I64)
    } else if let Some(seconds) = header.strip_prefix(b"timestamp=") {
        parse_number(seconds).map(Value::Timestamp)
    } else {
        Some(Value::LongStr(header))
    };
    let must = "first, last, next, offset=NUMBER, timestamp=SECONDS or an age";
    value.ok_or_else(|| Failure::invalid_header("x-stream-offset", must))
}
