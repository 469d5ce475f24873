//! Policies and operator policies.
//!
//! Administrators make both; policymakers make policies in the virtual hosts that they have permissions in. Keys and values are checked here as RabbitMQ
//! checks them, so that a mistake is told at once. Which of them have an effect is known in [`crate::effects`].

use crate::access::Access;
use crate::error::Error;
use crate::extract::{Body, Names, Parameters};
use crate::{Shared, arguments, change, check_name, effects, listing, put_status};
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::{Extension, Json};
use serde::Serialize;
use serde_json::{Map, Value, json};
use warren_model::command::{ApplyTo, Policy};
use warren_model::{Command, Definition};
use warren_routing::{Effective, Pattern, QUEUE_VERSION};

/// The parameter component for operator policies in RabbitMQ's exports.
pub(crate) const OPERATOR_COMPONENT: &str = "operator_policy";

/// Which kind of policy a path is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Policy,
    Operator,
}

impl Kind {
    pub(crate) fn path(self) -> &'static str {
        match self {
            Self::Policy => "policies",
            Self::Operator => "operator-policies",
        }
    }

    fn is_operator(self) -> bool {
        self == Self::Operator
    }
}

/// Where a policy comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// Somebody makes it now.
    Request,
    /// An export, which may have keys that only earlier releases of RabbitMQ know, or that belong to its plugins: they are kept and have no effect.
    Export,
}

/// The kind of value that a key takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Takes {
    /// A whole number, from one to another.
    Number(i64, i64),
    /// Any number from 1 to 1000.
    Factor,
    /// The version of the store; in an export an earlier one, too.
    QueueVersion,
    /// A text.
    Text,
    /// One of these texts.
    OneOf(&'static [&'static str]),
}

/// A whole number from this on.
const fn from(least: i64) -> Takes {
    Takes::Number(least, i64::MAX)
}

/// All keys, up to those of RabbitMQ 4.3, and whether operators may set them.
const KEYS: [(&str, Takes, bool); 28] = [
    ("alternate-exchange", Takes::Text, false),
    ("message-ttl", from(0), true),
    ("expires", from(1), true),
    ("max-length", from(0), true),
    ("max-length-bytes", from(0), true),
    ("max-in-memory-length", from(0), true),
    ("max-in-memory-bytes", from(0), true),
    // Any negative one means that there is no limit.
    ("delivery-limit", from(i64::MIN), true),
    ("target-group-size", from(1), true),
    ("initial-cluster-size", from(0), false),
    ("dead-letter-exchange", Takes::Text, false),
    ("dead-letter-routing-key", Takes::Text, false),
    (
        "dead-letter-strategy",
        Takes::OneOf(&["at-most-once", "at-least-once"]),
        false,
    ),
    (
        "overflow",
        Takes::OneOf(&["drop-head", "reject-publish", "reject-publish-dlx"]),
        true,
    ),
    (
        "queue-leader-locator",
        Takes::OneOf(&["client-local", "balanced", "random", "least-leaders"]),
        false,
    ),
    (
        "queue-master-locator",
        Takes::OneOf(&["client-local", "min-masters", "random"]),
        true,
    ),
    ("queue-mode", Takes::OneOf(&["default", "lazy"]), false),
    ("queue-version", Takes::QueueVersion, true),
    ("consumer-timeout", from(0), true),
    ("consumer-disconnected-timeout", from(0), true),
    (
        "delayed-retry-type",
        Takes::OneOf(&["all", "failed", "returned", "disabled"]),
        true,
    ),
    ("delayed-retry-min", from(1), true),
    ("delayed-retry-max", from(1), true),
    ("delayed-retry-multiplier", Takes::Factor, true),
    ("expiry", Takes::OneOf(&["head", "exact"]), true),
    ("max-age", Takes::Text, false),
    ("stream-max-segment-size-bytes", from(0), false),
    ("stream-filter-size-bytes", Takes::Number(16, 255), false),
];

/// Keys of mirrored queues, which RabbitMQ had up to 3.13, of federation and of sharding begin so.
const FOREIGN: [&str; 4] = [
    "ha-",
    "federation-upstream",
    "shards-per-node",
    "routing-key",
];
/// RabbitMQ's names of what policies apply to.
const APPLY_TO: [(&str, ApplyTo); 6] = [
    ("all", ApplyTo::All),
    ("exchanges", ApplyTo::Exchanges),
    ("queues", ApplyTo::Queues),
    ("classic_queues", ApplyTo::ClassicQueues),
    ("quorum_queues", ApplyTo::QuorumQueues),
    ("streams", ApplyTo::Streams),
];

fn apply_to(policy: &Policy) -> &'static str {
    let known = APPLY_TO.iter().find(|(_, value)| *value == policy.apply_to);
    known.map_or("all", |(name, _)| name)
}

pub(crate) fn described(policy: &Policy) -> Value {
    json!({
        "vhost": policy.vhost,
        "name": policy.name,
        "pattern": policy.pattern,
        "apply-to": apply_to(policy),
        "definition": arguments::to_json(&policy.definition),
        "priority": policy.priority,
    })
}

/// As RabbitMQ exports operator policies.
pub(crate) fn as_parameter(policy: &Policy) -> Value {
    json!({
        "vhost": policy.vhost,
        "component": OPERATOR_COMPONENT,
        "name": policy.name,
        "value": {
            "pattern": policy.pattern,
            "apply-to": apply_to(policy),
            "definition": arguments::to_json(&policy.definition),
            "priority": policy.priority,
        },
    })
}

/// A row's fields on the policies that apply.
#[derive(Serialize)]
pub(crate) struct InRow<'a> {
    policy: Option<&'a str>,
    operator_policy: Option<&'a str>,
    effective_policy_definition: Value,
}

impl<'a> InRow<'a> {
    /// Nothing where none applies.
    pub(crate) fn of(effective: &Effective<'a>) -> Option<Self> {
        if effective.policy.is_none() && effective.operator_policy.is_none() {
            return None;
        }
        Some(Self {
            policy: effective.policy,
            operator_policy: effective.operator_policy,
            effective_policy_definition: arguments::to_json(&effective.definition),
        })
    }

    /// Says it in a row that is a value already.
    pub(crate) fn put(self, row: &mut Value) {
        row["policy"] = json!(self.policy);
        row["operator_policy"] = json!(self.operator_policy);
        row["effective_policy_definition"] = self.effective_policy_definition;
    }
}

/// The policy that a body describes.
pub(crate) fn read(
    kind: Kind,
    origin: Origin,
    vhost: String,
    name: String,
    body: &Body,
) -> Result<Policy, Error> {
    let pattern = body.text("pattern")?.to_owned();
    if let Err(error) = Pattern::new(&pattern) {
        return Err(Error::bad_request(format!(
            "pattern is no regular expression: {error}"
        )));
    }
    let given = body.optional_text("apply-to")?.unwrap_or("all");
    let known = APPLY_TO.iter().find(|(known, _)| *known == given);
    let (_, apply_to) = known.ok_or_else(|| {
        let names = APPLY_TO.map(|(name, _)| name).join(", ");
        Error::bad_request(format!("apply-to must be one of {names}, not '{given}'"))
    })?;
    let priority = match body.0.get("priority") {
        None | Some(Value::Null) => 0,
        Some(number) => number.as_i64().ok_or_else(|| {
            Error::bad_request(format!("priority must be a whole number, not {number}"))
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

fn check_definition(
    kind: Kind,
    origin: Origin,
    definition: &Map<String, Value>,
) -> Result<(), Error> {
    for (key, value) in definition {
        if origin == Origin::Export && FOREIGN.iter().any(|prefix| key.starts_with(prefix)) {
            continue;
        }
        let known = KEYS.iter().find(|(known, ..)| known == key);
        let Some((_, takes, operator)) = known else {
            return Err(Error::bad_request(format!(
                "'{key}' is not recognised in a policy"
            )));
        };
        if kind.is_operator() && !operator {
            return Err(Error::bad_request(format!(
                "'{key}' is not recognised in an operator policy"
            )));
        }
        let (fits, wanted) = match takes {
            Takes::Number(least, most) => (
                value
                    .as_i64()
                    .is_some_and(|number| (*least..=*most).contains(&number)),
                match (*least, *most) {
                    (i64::MIN, i64::MAX) => "a whole number".to_owned(),
                    (_, i64::MAX) => format!("a whole number from {least} on"),
                    _ => format!("a whole number from {least} to {most}"),
                },
            ),
            Takes::Factor => (
                value.as_f64().is_some_and(|n| (1.0..=1000.0).contains(&n)),
                "a number from 1 to 1000".to_owned(),
            ),
            Takes::QueueVersion => (
                *value == QUEUE_VERSION || origin == Origin::Export && *value == 1,
                QUEUE_VERSION.to_string(),
            ),
            Takes::Text => (value.is_string(), "a text".to_owned()),
            Takes::OneOf(texts) => (
                value.as_str().is_some_and(|text| texts.contains(&text)),
                format!("one of {}", texts.join(", ")),
            ),
        };
        if !fits {
            return Err(Error::bad_request(format!(
                "{key} must be {wanted}, not {value}"
            )));
        }
    }
    Ok(())
}

pub(crate) async fn list_all(
    State(node): Shared,
    Extension(access): Extension<Access>,
    Extension(kind): Extension<Kind>,
    parameters: Parameters,
) -> Result<Json<Value>, Error> {
    listed(&node, &access, kind, None, &parameters)
}

pub(crate) async fn list(
    State(node): Shared,
    Extension(access): Extension<Access>,
    Extension(kind): Extension<Kind>,
    Names(vhost): Names<String>,
    parameters: Parameters,
) -> Result<Json<Value>, Error> {
    listed(&node, &access, kind, Some(&vhost), &parameters)
}

fn listed(
    node: &warren_node::Node,
    access: &Access,
    kind: Kind,
    vhost: Option<&str>,
    parameters: &Parameters,
) -> Result<Json<Value>, Error> {
    listing::of_table(node, parameters, |table| {
        let vhosts = access.vhosts(table, vhost);
        let policies = vhosts
            .iter()
            .flat_map(|vhost| table.policies(vhost, kind.is_operator()));
        Ok(policies.map(described).collect())
    })
}

pub(crate) async fn get(
    State(node): Shared,
    Extension(kind): Extension<Kind>,
    Names((vhost, name)): Names<(String, String)>,
) -> Result<Json<Value>, Error> {
    let table = node.metadata().table().read();
    let found = table.policy(&vhost, kind.is_operator(), &name);
    found
        .map(|policy| Json(described(policy)))
        .ok_or_else(|| none(&vhost, &name))
}

/// Makes or replaces a policy: 201 if it is new, 204 if not. It applies from now on.
pub(crate) async fn put(
    State(node): Shared,
    Extension(kind): Extension<Kind>,
    Names((vhost, name)): Names<(String, String)>,
    body: Body,
) -> Result<(StatusCode, HeaderMap), Error> {
    check_name("name of the policy", &name)?;
    let known = {
        let table = node.metadata().table().read();
        table.policy(&vhost, kind.is_operator(), &name).is_some()
    };
    let policy = read(kind, Origin::Request, vhost, name, &body)?;
    let told = effects::told(&Definition::Policy(policy.clone()));
    change(&node, Command::PutPolicy(policy)).await?;
    Ok((put_status(known), told))
}

pub(crate) async fn delete(
    State(node): Shared,
    Extension(kind): Extension<Kind>,
    Names((vhost, name)): Names<(String, String)>,
) -> Result<StatusCode, Error> {
    {
        let table = node.metadata().table().read();
        if table.policy(&vhost, kind.is_operator(), &name).is_none() {
            return Err(none(&vhost, &name));
        }
    }
    let operator = kind.is_operator();
    let delete = Command::DeletePolicy {
        vhost,
        operator,
        name,
    };
    change(&node, delete).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn none(vhost: &str, name: &str) -> Error {
    Error::not_found(format!("no policy '{name}' in vhost '{vhost}'"))
}
