//! Parses policies, and validates their keys and values as RabbitMQ does.

use crate::names::parse_pattern;
use crate::{Fields, Invalid, arguments};
use serde_json::{Map, Value};
use warren_model::command::{ApplyTo, Policy};
use warren_model::delivery_rate::DeliveryRate;
use warren_model::group_by::GroupBy;
use warren_routing::QUEUE_VERSION;

/// The two kinds of policies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PolicyKind {
    /// An ordinary policy.
    Policy,
    /// An operator policy, which sets limits that ordinary policies cannot relax.
    Operator,
}

impl PolicyKind {
    /// Whether this is [`Self::Operator`].
    pub fn is_operator(self) -> bool {
        self == Self::Operator
    }
}

/// The source of a policy, which determines how strictly it is validated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PolicySource {
    /// A direct API request.
    Request,
    /// An imported export. It may contain keys of older RabbitMQ releases or of plugins, which are
    /// stored but have no effect.
    Export,
}

/// The type of value that a policy key accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ValueType {
    /// An integer in an inclusive range.
    Number(i64, i64),
    /// Any number from 1 to 1000.
    Factor,
    /// The current queue version. Exports may also use version 1.
    QueueVersion,
    /// `true` or `false`.
    Flag,
    /// Any string.
    Text,
    /// An age such as `7D`.
    Age,
    /// The key of message groups.
    GroupBy,
    /// A delivery rate.
    Rate,
    /// One of the listed strings.
    OneOf(&'static [&'static str]),
}

/// An integer greater than or equal to `min`.
const fn at_least(min: i64) -> ValueType {
    ValueType::Number(min, i64::MAX)
}

/// All policy keys up to RabbitMQ 4.3, with their value types and whether operator policies may set
/// them.
const KEYS: [(&str, ValueType, bool); 37] = [
    ("alternate-exchange", ValueType::Text, false),
    ("federation-upstream", ValueType::Text, false),
    ("federation-upstream-set", ValueType::Text, false),
    ("federation-upstream-pattern", ValueType::Text, false),
    ("message-ttl", at_least(0), true),
    ("expires", at_least(1), true),
    ("max-length", at_least(0), true),
    ("max-length-bytes", at_least(0), true),
    ("max-in-memory-length", at_least(0), true),
    ("max-in-memory-bytes", at_least(0), true),
    // A negative value means unlimited.
    ("delivery-limit", at_least(i64::MIN), true),
    ("target-group-size", at_least(1), true),
    ("initial-cluster-size", at_least(0), false),
    ("dead-letter-exchange", ValueType::Text, false),
    ("dead-letter-routing-key", ValueType::Text, false),
    (
        "dead-letter-strategy",
        ValueType::OneOf(&["at-most-once", "at-least-once"]),
        false,
    ),
    (
        "overflow",
        ValueType::OneOf(&["drop-head", "reject-publish", "reject-publish-dlx"]),
        true,
    ),
    (
        "queue-leader-locator",
        ValueType::OneOf(&["client-local", "balanced", "random", "least-leaders"]),
        false,
    ),
    (
        "queue-master-locator",
        ValueType::OneOf(&[
            "client-local",
            "balanced",
            "random",
            "least-leaders",
            "min-masters",
        ]),
        true,
    ),
    ("queue-mode", ValueType::OneOf(&["default", "lazy"]), false),
    ("queue-version", ValueType::QueueVersion, true),
    ("consumer-timeout", at_least(0), true),
    ("consumer-disconnected-timeout", at_least(0), true),
    (
        "delayed-retry-type",
        ValueType::OneOf(&["all", "failed", "returned", "disabled"]),
        true,
    ),
    ("delayed-retry-min", at_least(1), true),
    ("delayed-retry-max", at_least(1), true),
    ("delayed-retry-multiplier", ValueType::Factor, true),
    ("x-message-deduplication", ValueType::Flag, false),
    (
        "x-cache-size",
        ValueType::Number(
            1,
            warren_model::queue_settings::Deduplication::KEYS_MAX as i64,
        ),
        false,
    ),
    ("x-cache-ttl", at_least(1), false),
    ("expiry", ValueType::OneOf(&["head", "exact"]), true),
    (GroupBy::POLICY_KEY, ValueType::GroupBy, false),
    (DeliveryRate::POLICY_KEY, ValueType::Rate, false),
    (
        DeliveryRate::BURST_POLICY_KEY,
        ValueType::Number(1, DeliveryRate::BURST_MAX as i64),
        false,
    ),
    ("max-age", ValueType::Age, false),
    ("stream-max-segment-size-bytes", at_least(0), false),
    (
        "stream-filter-size-bytes",
        ValueType::Number(16, 255),
        false,
    ),
];

/// Prefixes of the keys for mirrored queues (RabbitMQ 3.13 and earlier) and sharding.
const UNSUPPORTED_KEY_PREFIXES: [&str; 3] = ["ha-", "shards-per-node", "routing-key"];
/// RabbitMQ's names for the values of `apply-to`.
const APPLY_TO: [(&str, ApplyTo); 6] = [
    ("all", ApplyTo::All),
    ("exchanges", ApplyTo::Exchanges),
    ("queues", ApplyTo::Queues),
    ("classic_queues", ApplyTo::ClassicQueues),
    ("quorum_queues", ApplyTo::QuorumQueues),
    ("streams", ApplyTo::Streams),
];

/// Returns RabbitMQ's name for the objects that `policy` applies to.
pub fn apply_to_name(policy: &Policy) -> &'static str {
    let found = APPLY_TO.iter().find(|(_, value)| *value == policy.apply_to);
    found.map_or("all", |(name, _)| name)
}

/// Parses and validates a policy.
pub fn parse_policy(
    kind: PolicyKind,
    origin: PolicySource,
    vhost: String,
    name: String,
    body: Fields<'_>,
) -> Result<Policy, Invalid> {
    let pattern = body.required_str("pattern")?.to_owned();
    parse_pattern("pattern", &pattern)?;
    let requested = body.optional_str("apply-to")?.unwrap_or("all");
    let entry = APPLY_TO.iter().find(|(entry, _)| *entry == requested);
    let (_, apply_to) = entry.ok_or_else(|| {
        let names = APPLY_TO.map(|(name, _)| name).join(", ");
        Invalid::new(format!(
            "apply-to must be one of {names}, not '{requested}'"
        ))
    })?;
    let priority = match body.0.get("priority") {
        None | Some(Value::Null) => 0,
        Some(number) => whole_number(number)
            .ok_or_else(|| Invalid::new(format!("priority must be an integer, not {number}")))?,
    };
    let definition = match body.0.get("definition") {
        Some(Value::Object(definition)) if !definition.is_empty() => definition,
        None => return Err(Invalid::new("key_missing: definition")),
        Some(other) => {
            return Err(Invalid::new(format!(
                "definition must be an object with at least one key, not {other}"
            )));
        }
    };
    check_definition(kind, origin, definition)?;
    let rate_keys = [DeliveryRate::POLICY_KEY, DeliveryRate::BURST_POLICY_KEY];
    if *apply_to == ApplyTo::Streams
        && let Some(key) = rate_keys.iter().find(|key| definition.contains_key(**key))
    {
        return Err(Invalid::new(format!("streams do not support {key}")));
    }
    Ok(Policy {
        vhost,
        operator: kind.is_operator(),
        name,
        pattern,
        apply_to: *apply_to,
        priority,
        definition: arguments::to_table(definition)?,
    })
}

/// Returns the value of an integer, even if it is written as `1.0`, as some JSON encoders do.
fn whole_number(number: &Value) -> Option<i64> {
    let float = number.as_f64().filter(|float| float.fract() == 0.0);
    // Larger values are not exact as floats.
    let exact = float.filter(|float| float.abs() < 2f64.powi(53));
    number.as_i64().or(exact.map(|float| float as i64))
}

/// Returns the key of which `key` is probably a misspelling, or the spelling as an argument.
fn closest_key(kind: PolicyKind, key: &str) -> Option<&'static str> {
    const EDITS_MAX: usize = 2;
    let key = key.to_ascii_lowercase().replace('_', "-");
    let key = key.trim_start_matches("x-");
    let candidates = KEYS.into_iter().filter_map(|(known, _, for_operators)| {
        let bare = known.trim_start_matches("x-");
        // Comparing the lengths first bounds the work for a long key.
        let is_candidate =
            (for_operators || !kind.is_operator()) && bare.len().abs_diff(key.len()) <= EDITS_MAX;
        is_candidate.then(|| (strsim::osa_distance(key, bare), known))
    });
    let (edits, known) = candidates.min()?;
    (edits <= EDITS_MAX).then_some(known)
}

fn check_definition(
    kind: PolicyKind,
    origin: PolicySource,
    definition: &Map<String, Value>,
) -> Result<(), Invalid> {
    for (key, value) in definition {
        if origin == PolicySource::Export
            && UNSUPPORTED_KEY_PREFIXES
                .iter()
                .any(|prefix| key.starts_with(prefix))
        {
            continue;
        }
        let entry = KEYS.iter().find(|(entry, ..)| entry == key);
        let Some((_, value_type, allowed_for_operators)) = entry else {
            let tip = closest_key(kind, key).map(|meant| format!("; did you mean '{meant}'?"));
            return Err(Invalid::new(format!(
                "'{key}' is not recognised in a policy{}",
                tip.unwrap_or_default()
            )));
        };
        if kind.is_operator() && !allowed_for_operators {
            return Err(Invalid::new(format!(
                "'{key}' is not recognised in an operator policy"
            )));
        }
        let (is_valid, expected) = match value_type {
            ValueType::Number(min, max) => (
                value
                    .as_i64()
                    .is_some_and(|number| (*min..=*max).contains(&number)),
                match (*min, *max) {
                    (i64::MIN, i64::MAX) => "an integer".to_owned(),
                    (_, i64::MAX) => format!("an integer of at least {min}"),
                    _ => format!("an integer from {min} to {max}"),
                },
            ),
            ValueType::Factor => (
                value.as_f64().is_some_and(|n| (1.0..=1000.0).contains(&n)),
                "a number from 1 to 1000".to_owned(),
            ),
            ValueType::QueueVersion => (
                *value == QUEUE_VERSION || origin == PolicySource::Export && *value == 1,
                QUEUE_VERSION.to_string(),
            ),
            ValueType::Flag => (value.is_boolean(), "true or false".to_owned()),
            ValueType::Text => (value.is_string(), "a string".to_owned()),
            ValueType::Age => (
                value
                    .as_str()
                    .and_then(|age| warren_model::stream::parse_age_ms(age.as_bytes()))
                    .is_some(),
                "a positive integer followed by one of Y, M, D, h, m, s".to_owned(),
            ),
            ValueType::GroupBy => (
                value
                    .as_str()
                    .is_some_and(|text| GroupBy::parse(text.as_bytes()).is_some()),
                GroupBy::accepted_values(),
            ),
            ValueType::Rate => (
                (value.as_str().and_then(DeliveryRate::parse))
                    .or_else(|| DeliveryRate::per_second(value.as_f64()?))
                    .is_some(),
                DeliveryRate::ACCEPTED_VALUES.to_owned(),
            ),
            ValueType::OneOf(texts) => (
                value.as_str().is_some_and(|text| texts.contains(&text)),
                format!("one of {}", texts.join(", ")),
            ),
        };
        if !is_valid {
            return Err(Invalid::new(format!(
                "{key} must be {expected}, not {value}"
            )));
        }
    }
    Ok(())
}
