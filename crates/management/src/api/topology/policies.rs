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
use warren_definitions::policies::{self, apply_to_name};
pub(crate) use warren_definitions::policies::{PolicyKind, PolicySource};
use warren_model::command::Policy;
use warren_model::{Command, Definition};
use warren_node::Node;

/// The parameter component that holds operator policies in RabbitMQ's exports.
pub(crate) const OPERATOR_COMPONENT: &str = "operator_policy";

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
    let policy = policies::parse_policy(kind, origin, vhost, name, body.fields())?;
    if origin == PolicySource::Request
        && let Some(Value::Object(definition)) = body.0.get("definition")
    {
        check_federation(definition)?;
    }
    Ok(policy)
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
    let policy = requested_policy(kind, vhost, name, &body)?;
    let level = node.metadata().table().level();
    let headers = effects::without_effect_header(&Definition::Policy(policy.clone()), level);
    let put = authorize::put_policy(&node, &access, policy).await?;
    propose_change(&node, put).await?;
    Ok((put_status(existed), headers))
}

pub(crate) async fn delete(
    State(node): NodeState,
    Extension(kind): Extension<PolicyKind>,
    Extension(access): Extension<Access>,
    PathParams((vhost, name)): PathParams<(String, String)>,
) -> Result<StatusCode, Error> {
    find_policy(&node, kind, &vhost, &name)?;
    node.access().check_no_forbidden_binding(
        &node.metadata().table().read(),
        &access.principal,
        &vhost,
    )?;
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
    kind: PolicyKind,
    vhost: String,
    name: String,
    body: &JsonBody,
) -> Result<Policy, Error> {
    check_name("policy name", &name)?;
    parse_policy(kind, PolicySource::Request, vhost, name, body)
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
