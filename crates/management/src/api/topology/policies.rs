//! Handlers for policies and operator policies.
//!
//! Administrators manage both kinds. Policymakers manage ordinary policies in the virtual hosts
//! where they have permissions. Keys and values are validated as in RabbitMQ, so that mistakes are
//! reported immediately. [`crate::api::topology::effects`] determines which keys have an effect.

use crate::api::links::authorize;
use crate::api::topology::effects;
use crate::api::{propose_change, put_status};
use crate::auth::access::Access;
use crate::error::Error;
use crate::json::arguments;
use crate::names::{check_name, parse_pattern};
use crate::server::extract::{JsonBody, NodeState, PathParams, Scope};
use crate::server::listing::Listing;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::{Extension, Json};
use serde_json::{Map, Value, json};
use warren_model::command::{ApplyTo, Policy};
use warren_model::group_by::GroupBy;
use warren_model::{Command, Definition};
use warren_node::Node;
use warren_routing::QUEUE_VERSION;

/// The parameter component that holds operator policies in RabbitMQ's exports.
pub(crate) const OPERATOR_COMPONENT: &str = "operator_policy";

/// Whether a route manages policies or operator policies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PolicyKind {
    Policy,
    Operator,
}

impl PolicyKind {
    fn is_operator(self) -> bool {
        self == Self::Operator
    }
}

/// The source of a policy, which determines how strictly it is validated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PolicySource {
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
    /// One of the listed strings.
    OneOf(&'static [&'static str]),
}

/// An integer greater than or equal to `min`.
const fn at_least(min: i64) -> ValueType {
    ValueType::Number(min, i64::MAX)
}

/// All policy keys up to RabbitMQ 4.3, with their value types and whether operator policies may set
/// them.
const KEYS: [(&str, ValueType, bool); 35] = [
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

fn apply_to_name(policy: &Policy) -> &'static str {
    let found = APPLY_TO.iter().find(|(_, value)| *value == policy.apply_to);
    found.map_or("all", |(name, _)| name)
}

pub(crate) fn policy_json(policy: &Policy) -> Value {
    json!({
        "vhost": policy.vhost,
        "name": policy.name,
        "pattern": policy.pattern,
        "apply-to": apply_to_name(policy),
        "definition": arguments::to_json(&policy.definition),
        "priority": policy.priority,
    })
}

/// Formats an operator policy as a parameter, as RabbitMQ exports it.
pub(crate) fn as_parameter(policy: &Policy) -> Value {
    json!({
        "vhost": policy.vhost,
        "component": OPERATOR_COMPONENT,
        "name": policy.name,
        "value": {
            "pattern": policy.pattern,
            "apply-to": apply_to_name(policy),
            "definition": arguments::to_json(&policy.definition),
            "priority": policy.priority,
        },
    })
}

/// Parses and validates a policy from a request body.
pub(crate) fn parse_policy(
    kind: PolicyKind,
    origin: PolicySource,
    vhost: String,
    name: String,
    body: &JsonBody,
) -> Result<Policy, Error> {
    let pattern = body.required_str("pattern")?.to_owned();
    parse_pattern("pattern", &pattern)?;
    let requested = body.optional_str("apply-to")?.unwrap_or("all");
    let entry = APPLY_TO.iter().find(|(entry, _)| *entry == requested);
    let (_, apply_to) = entry.ok_or_else(|| {
        let names = APPLY_TO.map(|(name, _)| name).join(", ");
        Error::bad_request(format!(
            "apply-to must be one of {names}, not '{requested}'"
        ))
    })?;
    let priority = match body.0.get("priority") {
        None | Some(Value::Null) => 0,
        Some(number) => whole_number(number).ok_or_else(|| {
            Error::bad_request(format!("priority must be an integer, not {number}"))
        })?,
    };
    let definition = match body.0.get("definition") {
        Some(Value::Object(definition)) if !definition.is_empty() => definition,
        None => return Err(Error::bad_request("key_missing: definition")),
        Some(other) => {
            return Err(Error::bad_request(format!(
                "definition must be an object with at least one key, not {other}"
            )));
        }
    };
    check_definition(kind, origin, definition)?;
    if origin == PolicySource::Request {
        check_federation(definition)?;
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

fn check_definition(
    kind: PolicyKind,
    origin: PolicySource,
    definition: &Map<String, Value>,
) -> Result<(), Error> {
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
            return Err(Error::bad_request(format!(
                "'{key}' is not recognised in a policy"
            )));
        };
        if kind.is_operator() && !allowed_for_operators {
            return Err(Error::bad_request(format!(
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
            ValueType::OneOf(texts) => (
                value.as_str().is_some_and(|text| texts.contains(&text)),
                format!("one of {}", texts.join(", ")),
            ),
        };
        if !is_valid {
            return Err(Error::bad_request(format!(
                "{key} must be {expected}, not {value}"
            )));
        }
    }
    Ok(())
}

fn check_federation(definition: &Map<String, Value>) -> Result<(), Error> {
    let mut keys = warren_links::POLICY_KEYS
        .iter()
        .filter(|key| definition.contains_key(**key));
    if let (Some(first), Some(second)) = (keys.next(), keys.next()) {
        return Err(Error::bad_request(format!(
            "{first} cannot be combined with {second}"
        )));
    }
    let key = "federation-upstream-pattern";
    let pattern = definition.get(key).and_then(Value::as_str);
    pattern.map_or(Ok(()), |pattern| parse_pattern(key, pattern).map(drop))
}

pub(crate) async fn list(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    Extension(kind): Extension<PolicyKind>,
    PathParams(scope): PathParams<Scope>,
    listing: Listing,
) -> Result<Json<Value>, Error> {
    listing.read_table(&node, |table| {
        let vhosts = access.listed_vhosts(table, scope.vhost.as_deref());
        let policies = vhosts
            .iter()
            .flat_map(|vhost| table.policies(vhost, kind.is_operator()));
        Ok(policies.map(policy_json).collect())
    })
}

pub(crate) async fn get(
    State(node): NodeState,
    Extension(kind): Extension<PolicyKind>,
    PathParams((vhost, name)): PathParams<(String, String)>,
) -> Result<Json<Value>, Error> {
    Ok(Json(policy_json(&find_policy(&node, kind, &vhost, &name)?)))
}

/// Creates or replaces a policy, which takes effect immediately. Responds with 201 if it is new,
/// otherwise 204.
pub(crate) async fn put(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    Extension(kind): Extension<PolicyKind>,
    PathParams((vhost, name)): PathParams<(String, String)>,
    body: JsonBody,
) -> Result<(StatusCode, HeaderMap), Error> {
    let existed = find_policy(&node, kind, &vhost, &name).is_ok();
    let policy = requested_policy(&node, kind, vhost, name, &body)?;
    let headers = effects::without_effect_header(&Definition::Policy(policy.clone()));
    let put = authorize::put_policy(&node, &access, policy).await?;
    propose_change(&node, put).await?;
    Ok((put_status(existed), headers))
}

pub(crate) async fn delete(
    State(node): NodeState,
    Extension(kind): Extension<PolicyKind>,
    PathParams((vhost, name)): PathParams<(String, String)>,
) -> Result<StatusCode, Error> {
    find_policy(&node, kind, &vhost, &name)?;
    let operator = kind.is_operator();
    let delete = Command::DeletePolicy {
        vhost,
        operator,
        name,
    };
    propose_change(&node, delete).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Parses and validates the policy that a request sets.
pub(crate) fn requested_policy(
    node: &Node,
    kind: PolicyKind,
    vhost: String,
    name: String,
    body: &JsonBody,
) -> Result<Policy, Error> {
    check_name("policy name", &name)?;
    let policy = parse_policy(kind, PolicySource::Request, vhost, name, body)?;
    (node.metadata().table().read()).check_policy_grouping(&policy)?;
    Ok(policy)
}

pub(crate) fn find_policy(
    node: &Node,
    kind: PolicyKind,
    vhost: &str,
    name: &str,
) -> Result<Policy, Error> {
    let table = node.metadata().table().read();
    let found = table.policy(vhost, kind.is_operator(), name).cloned();
    found.ok_or_else(|| Error::not_found(format!("no policy '{name}' in vhost '{vhost}'")))
}
