//! Validation of queue and consumer arguments, following RabbitMQ 4.3.
//!
//! Arguments unknown to every queue type are accepted and stored. An argument of another queue
//! type, or a known argument with an invalid value, is refused with 406.
//!
//! As in RabbitMQ, a queue without `x-queue-type` is classic. A queue's location, not its type,
//! determines whether it is replicated.

use crate::arguments::{as_name, as_text, parse};
use crate::command::aliases::KEY_HEADER;
use crate::policy::delivery_rate;
use crate::policy::restored_copy::is_restored_copy;
use crate::policy::stream_arguments::{
    self, CLUSTER_SIZE, CONSUMER_ARGUMENTS, FILTER_SIZE, MAX_AGE, SEGMENT_SIZE,
};
use crate::replay_rules;
use crate::text;
use warren_amqp091::{Table, Value};
use warren_model::command::DeclareQueue;
use warren_model::group_by::GroupBy;
use warren_model::queue_settings::{Deduplication, RESTORED_COPY};
use warren_model::{FeatureLevel, Refusal};

/// The argument that chooses the queue's type.
pub(crate) const TYPE: &str = "x-queue-type";
/// The argument that sets a quorum queue's replica count.
const GROUP_SIZE: &str = "x-quorum-initial-group-size";
/// The argument that chooses how a classic queue is stored.
const VERSION: &str = "x-queue-version";
/// The only supported value of `x-queue-version` and the policy key `queue-version`, as in RabbitMQ
/// 4.3.
pub const QUEUE_VERSION: i64 = 2;
pub(crate) const DEFAULT_TYPE: &str = "classic";
/// The type name of quorum queues.
pub const QUORUM: &str = "quorum";
/// The type name of streams.
pub const STREAM: &str = "stream";

/// Returns the names of the supported queue types.
pub fn queue_types() -> impl Iterator<Item = &'static str> {
    TYPES.iter().map(|queue_type| queue_type.name)
}

/// Returns whether queues of type `kind` may have these flags.
pub(crate) fn type_allows_flags(
    kind: &str,
    durable: bool,
    exclusive: bool,
    auto_delete: bool,
) -> bool {
    kind == DEFAULT_TYPE || (durable && !exclusive && !auto_delete)
}

/// RabbitMQ's maximum for durations: ten years.
const MILLISECONDS_MAX: i128 = 315_360_000_000;
const PRIORITY_MAX: i128 = 255;

/// A queue type: its name, the RabbitMQ module name used in error texts, and the arguments it
/// supports.
struct QueueType {
    name: &'static str,
    module: &'static str,
    arguments: &'static [&'static str],
}

const TYPES: [QueueType; 3] = [
    QueueType {
        name: "classic",
        module: "rabbit_classic_queue",
        arguments: &[
            "x-expires",
            "x-message-ttl",
            "x-dead-letter-exchange",
            "x-dead-letter-routing-key",
            "x-max-length",
            "x-max-length-bytes",
            "x-max-priority",
            "x-overflow",
            "x-queue-mode",
            VERSION,
            "x-single-active-consumer",
            TYPE,
            "x-queue-master-locator",
            "x-queue-leader-locator",
        ],
    },
    QueueType {
        name: QUORUM,
        module: "rabbit_quorum_queue",
        arguments: &[
            "x-dead-letter-exchange",
            "x-dead-letter-routing-key",
            "x-dead-letter-strategy",
            "x-expires",
            "x-max-length",
            "x-max-length-bytes",
            "x-max-in-memory-length",
            "x-max-in-memory-bytes",
            "x-overflow",
            "x-single-active-consumer",
            TYPE,
            GROUP_SIZE,
            "x-delivery-limit",
            "x-message-ttl",
            "x-queue-leader-locator",
            "x-consumer-timeout",
        ],
    },
    QueueType {
        name: STREAM,
        module: "rabbit_stream_queue",
        arguments: &[
            TYPE,
            "x-max-length-bytes",
            MAX_AGE,
            SEGMENT_SIZE,
            FILTER_SIZE,
            CLUSTER_SIZE,
            "x-queue-leader-locator",
        ],
    },
];

/// Arguments that classic and quorum queues support in addition to those in `TYPES`.
const COMMON_ARGUMENTS: [&str; 6] = [
    "x-consumer-timeout",
    "x-delayed-retry-type",
    "x-delayed-retry-min",
    "x-delayed-retry-max",
    "x-delayed-retry-multiplier",
    "x-expiry",
];

impl QueueType {
    fn supported_arguments(&self, level: FeatureLevel) -> impl Iterator<Item = &'static str> {
        let later = COMMON_ARGUMENTS
            .iter()
            .filter(move |_| replay_rules::knows_common_arguments(level));
        let latest = replay_rules::knows_disconnected_timeout(level)
            .then_some("x-consumer-disconnected-timeout");
        let is_queue = self.name != STREAM;
        let common = later.copied().chain(latest).filter(move |_| is_queue);
        self.arguments.iter().copied().chain(common)
    }
}

/// The reason why a value is invalid, formatted as the Erlang term that RabbitMQ prints.
pub(super) type Reason = String;

fn find_type(name: &[u8]) -> Option<&'static QueueType> {
    TYPES
        .iter()
        .find(|queue_type| queue_type.name.as_bytes() == name)
}

/// Returns the queue type selected by `arguments`, which were validated at declaration.
fn type_of(arguments: &[u8]) -> &'static QueueType {
    let named = Table::parse(arguments)
        .ok()
        .and_then(|table| table.get(TYPE))
        .and_then(|value| find_type(as_text(&value)?));
    named.unwrap_or(&TYPES[0])
}

/// The name of the type of a queue with these arguments.
pub(crate) fn type_name(arguments: &[u8]) -> &'static str {
    type_of(arguments).name
}

/// Returns the replica count requested in `arguments`, if any.
pub(crate) fn group_size(arguments: &[u8]) -> Option<u32> {
    if arguments.is_empty() {
        return None;
    }
    let table = Table::parse(arguments).ok()?;
    let size = non_negative(&table.get(GROUP_SIZE).or_else(|| table.get(CLUSTER_SIZE))?).ok()?;
    Some(u32::try_from(size).unwrap_or(u32::MAX))
}

/// Returns the arguments that must be equivalent when a queue is redeclared.
pub(crate) fn compared_arguments(arguments: &[u8], level: FeatureLevel) -> Vec<&'static str> {
    let grouping = replay_rules::compares_group_by(level).then_some(GroupBy::ARGUMENT);
    let rate = (level >= FeatureLevel::DELIVERY_RATE).then_some(delivery_rate::ARGUMENTS);
    type_of(arguments)
        .supported_arguments(level)
        .chain(grouping)
        .chain(rate.into_iter().flatten())
        .collect()
}

/// Returns whether `value` names the type that a queue without `x-queue-type` has.
pub(crate) fn is_default_type(value: &Value<'_>) -> bool {
    as_text(value) == Some(DEFAULT_TYPE.as_bytes())
}

/// Refuses (406) a server-named queue if its type requires an explicit name.
pub(crate) fn check_server_named(arguments: &[u8]) -> Result<(), Refusal> {
    let kind = type_of(arguments);
    if kind.name == DEFAULT_TYPE {
        return Ok(());
    }
    Err(Refusal::precondition_failed(format!(
        "Cannot declare a server-named queue for type {}",
        kind.module
    )))
}

/// Refuses (406) values that the broker would ignore. [`check`] must accept them because existing
/// logs contain them.
pub(crate) fn check_supported_values(declare: &DeclareQueue) -> Result<(), Refusal> {
    let table = parse(&declare.arguments)?;
    for argument in [
        VERSION,
        "x-queue-mode",
        "x-queue-master-locator",
        "x-message-deduplication",
        "x-cache-size",
        "x-cache-ttl",
    ] {
        if let Some(value) = table.get(argument) {
            check_supported_value(argument, &value)
                .map_err(|reason| invalid(declare, argument, &reason))?;
        }
    }
    for argument in [KEY_HEADER.alias, KEY_HEADER.native] {
        if table
            .get(argument)
            .is_some_and(|value| as_name(&value).is_none())
        {
            let reason = "\"expected a header name of 1 to 255 bytes\"";
            return Err(invalid(declare, argument, reason));
        }
    }
    if is_restored_copy(&declare.arguments) {
        let reason = "\"only a restore can create a restored copy\"";
        return Err(invalid(declare, RESTORED_COPY.0, reason));
    }
    if type_name(&declare.arguments) == STREAM
        && table.get("x-message-deduplication") == Some(Value::Bool(true))
    {
        let reason = "\"streams do not support this argument\"";
        return Err(invalid(declare, "x-message-deduplication", reason));
    }
    delivery_rate::check(declare)
}

fn check_supported_value(argument: &str, value: &Value<'_>) -> Result<(), Reason> {
    match argument {
        VERSION => match integer(value)? {
            version if version == i128::from(QUEUE_VERSION) => Ok(()),
            other => Err(unsupported_version(other)),
        },
        "x-queue-mode" => match text_value(value)? {
            b"default" | b"lazy" => Ok(()),
            other => {
                let other = String::from_utf8_lossy(other);
                Err(format!("\"unsupported queue mode '{other}'\""))
            }
        },
        "x-message-deduplication" if matches!(value, Value::Bool(_)) => Ok(()),
        "x-message-deduplication" => Err(unacceptable(value)),
        "x-cache-size" => positive_up_to(value, Deduplication::KEYS_MAX.into()),
        "x-cache-ttl" => positive_up_to(value, MILLISECONDS_MAX),
        _ => check_locator(value),
    }
}

fn positive_up_to(value: &Value<'_>, max: i128) -> Result<(), Reason> {
    match integer(value)? {
        number if (1..=max).contains(&number) => Ok(()),
        number => Err(format!(
            "\"expected an integer from 1 to {max}, got {number}\""
        )),
    }
}

fn check_locator(value: &Value<'_>) -> Result<(), Reason> {
    let locators = [
        "client-local",
        "balanced",
        "random",
        "least-leaders",
        "min-masters",
    ];
    one_of(value, &locators, "invalid_queue_locator_arg")
}

fn unsupported_version(version: i128) -> Reason {
    format!("\"unsupported queue version '{version}'\"")
}

pub(crate) fn invalid(declare: &DeclareQueue, argument: &str, reason: &str) -> Refusal {
    let queue = text::queue(&declare.vhost, &declare.name);
    Refusal::precondition_failed(format!("invalid arg '{argument}' for {queue}: {reason}"))
}

/// Validates the arguments of a new queue.
pub(crate) fn check(declare: &DeclareQueue, level: FeatureLevel) -> Result<(), Refusal> {
    let table = parse(&declare.arguments)?;
    let queue = text::queue(&declare.vhost, &declare.name);
    if let Some(value) = table
        .get("x-dead-letter-exchange")
        .filter(|value| as_text(value).is_none())
    {
        let kind = value.type_name();
        return Err(Refusal::precondition_failed(format!(
            "invalid type '{kind}' for arg 'x-dead-letter-exchange' in {queue}"
        )));
    }
    let kind = match table.get(TYPE) {
        None => &TYPES[0],
        Some(value) => named_type(&value).map_err(|reason| invalid(declare, TYPE, &reason))?,
    };
    if kind.name == STREAM {
        if !replay_rules::knows_streams(level) {
            let reason = "\"unsupported queue type 'stream'\"";
            return Err(invalid(declare, TYPE, reason));
        }
        stream_arguments::check_sizes(table)?;
    }
    for argument in kind.supported_arguments(level) {
        if let Some(value) = table.get(argument) {
            check_value(argument, &value, table)
                .map_err(|reason| invalid(declare, argument, &reason))?;
        }
    }
    let foreign = |key: &[u8]| {
        !kind
            .supported_arguments(level)
            .any(|argument| argument.as_bytes() == key)
            && is_argument_of_any_type(key)
    };
    if let Some((key, _)) = table.iter().find(|(key, _)| foreign(key.as_bytes())) {
        let key = String::from_utf8_lossy(key.as_bytes());
        return Err(Refusal::precondition_failed(format!(
            "invalid arg '{key}' for {queue} of queue type {}",
            kind.module
        )));
    }
    if kind.name != DEFAULT_TYPE {
        let property = [
            (declare.auto_delete, "auto-delete"),
            (declare.exclusive, "exclusive-owner"),
            (!declare.durable, "non-durable"),
        ];
        if let Some((_, property)) = property.iter().find(|(bad, _)| *bad) {
            return Err(Refusal::precondition_failed(format!(
                "invalid property '{property}' for {queue}"
            )));
        }
    }
    Ok(())
}

fn is_argument_of_any_type(key: &[u8]) -> bool {
    let mut all = TYPES.iter().flat_map(|queue_type| queue_type.arguments);
    all.any(|argument| argument.as_bytes() == key)
}

fn named_type(value: &Value<'_>) -> Result<&'static QueueType, Reason> {
    let name = text_value(value)?;
    find_type(name).ok_or_else(|| {
        format!(
            "\"unsupported queue type '{}'\"",
            String::from_utf8_lossy(name)
        )
    })
}

fn check_value(argument: &str, value: &Value<'_>, table: Table<'_>) -> Result<(), Reason> {
    match argument {
        "x-expires" => match integer(value)? {
            0 => Err("{value_zero,0}".to_owned()),
            time => milliseconds(time),
        },
        "x-message-ttl" | "x-delayed-retry-min" | "x-delayed-retry-max" => {
            milliseconds(integer(value)?)
        }
        "x-expiry" => one_of(value, &["head", "exact"], "invalid_expiry"),
        "x-delayed-retry-type" => one_of(
            value,
            &["disabled", "all", "failed", "returned"],
            "invalid_delayed_retry_type",
        ),
        "x-delayed-retry-multiplier" => {
            crate::policy::queue_settings::multiplier_thousandths(value)
                .map(drop)
                .ok_or_else(|| "\"expected a number from 1 to 1000\"".to_owned())
        }
        "x-max-length"
        | "x-max-length-bytes"
        | "x-max-in-memory-length"
        | "x-max-in-memory-bytes"
        | "x-consumer-disconnected-timeout"
        | "x-consumer-timeout" => non_negative(value).map(drop),
        "x-max-priority" => match non_negative(value)? {
            priority if priority > PRIORITY_MAX => {
                Err(format!("{{max_value_exceeded,{priority}}}"))
            }
            _ => Ok(()),
        },
        MAX_AGE => stream_arguments::check_age(value),
        SEGMENT_SIZE | FILTER_SIZE => non_negative(value).map(drop),
        GROUP_SIZE | CLUSTER_SIZE => match non_negative(value)? {
            0 => Err("{value_zero,0}".to_owned()),
            _ => Ok(()),
        },
        "x-delivery-limit" => integer(value).map(drop),
        // Existing logs and exports contain version 1 queues. See `check_supported_values`.
        VERSION => match non_negative(value)? {
            1 | 2 => Ok(()),
            other => Err(unsupported_version(other)),
        },
        "x-dead-letter-routing-key" => {
            text_value(value)?;
            table
                .get("x-dead-letter-exchange")
                .map(drop)
                .ok_or_else(|| "routing_key_but_no_dlx_defined".to_owned())
        }
        "x-dead-letter-strategy" => one_of(
            value,
            &["at-most-once", "at-least-once"],
            "invalid_dlx_strategy",
        ),
        "x-overflow" => one_of(
            value,
            &["drop-head", "reject-publish", "reject-publish-dlx"],
            "invalid_overflow",
        ),
        "x-queue-leader-locator" => check_locator(value),
        "x-single-active-consumer" => {
            if matches!(value, Value::Bool(_)) {
                Ok(())
            } else {
                Err(unacceptable(value))
            }
        }
        // The remaining arguments were checked earlier or accept any value.
        _ => Ok(()),
    }
}

fn integer(value: &Value<'_>) -> Result<i128, Reason> {
    value
        .as_integer()
        .ok_or_else(|| format!("\"expected integer, got {}\"", value.type_name()))
}

pub(super) fn non_negative(value: &Value<'_>) -> Result<i128, Reason> {
    match integer(value)? {
        number if number < 0 => Err(format!("{{value_negative,{number}}}")),
        number => Ok(number),
    }
}

/// Validates a consumer's raw argument table. Invalid values are refused with 406. Unknown
/// arguments are accepted, as in RabbitMQ.
pub fn check_consumer(
    vhost: &str,
    queue: &str,
    is_stream: bool,
    arguments: &[u8],
) -> Result<(), Refusal> {
    if arguments.is_empty() {
        return Ok(());
    }
    let table = parse(arguments)?;
    let invalid = |argument: &str, reason: &str| {
        Refusal::precondition_failed(format!(
            "invalid arg '{argument}' for {}: {reason}",
            text::queue(vhost, queue)
        ))
    };
    let expected = |type_name: &str, value: &Value<'_>| {
        format!("\"expected {type_name}, got {}\"", value.type_name())
    };
    if let Some(value) = table.get("x-priority")
        && integer(&value).is_err()
    {
        return Err(invalid("x-priority", &expected("integer", &value)));
    }
    if let Some(value) = table.get("x-consumer-timeout") {
        non_negative(&value).map_err(|reason| invalid("x-consumer-timeout", &reason))?;
    }
    if let Some(value) = table.get("x-cancel-on-ha-failover")
        && !matches!(value, Value::Bool(_))
    {
        let reason = expected("boolean", &value);
        return Err(invalid("x-cancel-on-ha-failover", &reason));
    }
    let of_streams = |argument: &&str| !is_stream && table.get(argument).is_some();
    if let Some(argument) = CONSUMER_ARGUMENTS.into_iter().find(of_streams) {
        return Err(invalid(argument, "the argument applies only to streams"));
    }
    Ok(())
}

fn milliseconds(time: i128) -> Result<(), Reason> {
    match time {
        time if time < 0 => Err(format!("{{value_negative,{time}}}")),
        time if time > MILLISECONDS_MAX => Err(format!("{{value_too_large,{time}}}")),
        _ => Ok(()),
    }
}

pub(super) fn text_value<'a>(value: &Value<'a>) -> Result<&'a [u8], Reason> {
    as_text(value).ok_or_else(|| unacceptable(value))
}

pub(super) fn unacceptable(value: &Value<'_>) -> Reason {
    format!("{{unacceptable_type,{}}}", value.type_name())
}

fn one_of(value: &Value<'_>, allowed: &[&str], reason: &str) -> Result<(), Reason> {
    let text = text_value(value)?;
    if allowed.iter().any(|allowed| allowed.as_bytes() == text) {
        Ok(())
    } else {
        Err(reason.to_owned())
    }
}
