//! Handlers for runtime parameters of virtual hosts: JSON values keyed by component and name.
//!
//! The components `operator_policy` and `vhost-limits` are stored as separate objects, but appear
//! in these listings as in RabbitMQ. Shovels and federation upstreams are validated and started.
//! A `migrating-queue` parameter suspends a queue's expiry. Parameters of all other components are
//! stored and have no effect. The internal `vhost-metadata` parameters are hidden.
//!
//! Administrators and policymakers may read and set parameters. Only administrators may change
//! operator policies and limits.

use crate::api::links::backlogs::check_edit_keeps_backlog;
use crate::api::links::control::put_commands;
use crate::api::topology::policies::{self, PolicyKind, PolicySource};
use crate::api::topology::{limits, vhosts};
use crate::api::{propose_change, put_status};
use crate::auth::access::Access;
use crate::error::Error;
use crate::json::footprint::nesting_depth;
use crate::names::check_name;
use crate::server::extract::{JsonBody, NodeState, PathParams, Scope};
use crate::server::listing::Listing;
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use serde_json::{Map, Value, json};
use warren_amqp091::MAX_NESTING;
use warren_model::Command;
use warren_model::command::ParameterKey;
use warren_model::link::{MIGRATION_OPTIONS, UPSTREAM_SET, is_startable};
use warren_node::Node;
use warren_routing::{MIGRATING_QUEUE, Table};

/// RabbitMQ stores policies as parameters of this component, but does not expose them as such.
const POLICY_COMPONENT: &str = "policy";

pub(crate) fn parameter_json((parameter, value): (&ParameterKey, &str)) -> Value {
    // The stored text was serialized from JSON, so it parses.
    let value: Value = serde_json::from_str(value).unwrap_or_default();
    json!({
        "vhost": parameter.vhost,
        "component": parameter.component,
        "name": parameter.name,
        "value": value,
    })
}

/// Hides the credentials in a link's parameter from all users but administrators and its author.
pub(crate) fn as_seen_by(node: &Node, table: &Table, access: &Access, mut row: Value) -> Value {
    let text = |field: &str| row[field].as_str().unwrap_or_default().to_owned();
    let key = parameter_key((text("component"), text("vhost"), text("name")));
    let is_of_link = is_startable(&key.component)
        || key.component == UPSTREAM_SET
        || key.name == MIGRATION_OPTIONS;
    let is_author = |author| node.access().is_author(&access.principal, author);
    if is_of_link
        && !access.is_administrator()
        && (table.is_author_deleted(&key) || !table.parameter_author(&key).is_some_and(is_author))
    {
        warren_links::hide_credentials(&mut row["value"]);
    }
    row
}

/// Parses a parameter's body into the commands that set it.
pub(crate) fn parse_parameter(
    parameter: ParameterKey,
    origin: PolicySource,
    body: &JsonBody,
) -> Result<Vec<Command>, Error> {
    let value = body.required("value")?;
    let ParameterKey {
        vhost,
        component,
        name,
    } = &parameter;
    check_name("parameter component", component)?;
    check_name("parameter name", name)?;
    match component.as_str() {
        POLICY_COMPONENT => Err(Error::bad_request(
            "policies are set under /api/policies, not as parameters",
        )),
        vhosts::COMPONENT => Err(Error::bad_request(
            "virtual host metadata is set under /api/vhosts, not as a parameter",
        )),
        limits::COMPONENT => limits::parse_limits_parameter(vhost, value),
        policies::OPERATOR_COMPONENT => {
            let Value::Object(fields) = value else {
                return Err(Error::bad_request(
                    "the value of an operator policy must be an object",
                ));
            };
            let fields = JsonBody(fields.clone());
            let policy = policies::parse_policy(
                PolicyKind::Operator,
                origin,
                vhost.clone(),
                name.clone(),
                &fields,
            )?;
            Ok(vec![Command::PutPolicy(policy)])
        }
        _ => Ok(vec![Command::PutParameter {
            value: value.to_string(),
            parameter,
        }]),
    }
}

/// Refuses a value that is nested too deeply. An export adds levels around the value, and must
/// stay within the depth that JSON parsers accept. Imports need no check for the same reason.
pub(crate) fn check_value_depth(body: &JsonBody) -> Result<(), Error> {
    if body.0.get("value").map_or(0, nesting_depth) <= MAX_NESTING {
        return Ok(());
    }
    Err(Error::bad_request(format!(
        "value is nested more than {MAX_NESTING} levels deep"
    )))
}

/// Returns the commands that delete a parameter.
fn delete_commands(parameter: ParameterKey) -> Result<Vec<Command>, Error> {
    match parameter.component.as_str() {
        limits::COMPONENT => {
            limits::parse_limits_parameter(&parameter.vhost, &Value::Object(Map::new()))
        }
        policies::OPERATOR_COMPONENT => Ok(vec![Command::DeletePolicy {
            vhost: parameter.vhost,
            operator: true,
            name: parameter.name,
        }]),
        _ => Ok(vec![Command::DeleteParameter(parameter)]),
    }
}

/// Returns all visible parameters of a virtual host as JSON.
pub(crate) fn parameter_rows(table: &Table, vhost: &str) -> Vec<Value> {
    let operator = table.policies(vhost, true).map(policies::as_parameter);
    let others = table.parameters(vhost);
    let others = others.filter(|(parameter, _)| parameter.component != vhosts::COMPONENT);
    operator
        .chain(limits::as_parameter(table, vhost))
        .chain(others.map(parameter_json))
        .collect()
}

pub(crate) async fn list(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(scope): PathParams<Scope>,
    listing: Listing,
) -> Result<Json<Value>, Error> {
    listing.read_table(&node, |table| {
        let vhosts = access.listed_vhosts(table, scope.vhost.as_deref());
        let all = vhosts.iter().flat_map(|vhost| parameter_rows(table, vhost));
        let component = scope.component.as_deref();
        let of_component =
            |row: &Value| component.is_none_or(|component| row["component"] == component);
        Ok(all
            .filter(of_component)
            .map(|row| as_seen_by(&node, table, &access, row))
            .collect())
    })
}

/// Looks up a parameter and returns it as JSON.
fn find_parameter(table: &Table, parameter: &ParameterKey) -> Option<Value> {
    parameter_rows(table, &parameter.vhost)
        .into_iter()
        .find(|row| row["component"] == *parameter.component && row["name"] == *parameter.name)
}

pub(crate) fn parameter_key((component, vhost, name): (String, String, String)) -> ParameterKey {
    ParameterKey {
        vhost,
        component,
        name,
    }
}

pub(crate) async fn get(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(names): PathParams<(String, String, String)>,
) -> Result<Json<Value>, Error> {
    let parameter = parameter_key(names);
    let table = node.metadata().table().read();
    find_parameter(&table, &parameter)
        .map(|row| Json(as_seen_by(&node, &table, &access, row)))
        .ok_or_else(|| parameter_not_found(&parameter))
}

/// Requires an administrator for operator policies and limits, as their own routes do, and returns
/// whether the parameter exists.
fn authorize_and_check_exists(
    node: &Node,
    access: &Access,
    parameter: &ParameterKey,
) -> Result<bool, Error> {
    // A migrating queue is exempt from the `expires` of an operator policy.
    if [
        limits::COMPONENT,
        policies::OPERATOR_COMPONENT,
        MIGRATING_QUEUE,
    ]
    .contains(&parameter.component.as_str())
    {
        access.require_administrator()?;
    }
    let table = node.metadata().table().read();
    Ok(find_parameter(&table, parameter).is_some())
}

/// Sets a parameter. Responds with 201 if it is new, otherwise 204.
pub(crate) async fn put(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(names): PathParams<(String, String, String)>,
    body: JsonBody,
) -> Result<StatusCode, Error> {
    let parameter = parameter_key(names);
    let existed = authorize_and_check_exists(&node, &access, &parameter)?;
    check_value_depth(&body)?;
    let commands = parse_parameter(parameter.clone(), PolicySource::Request, &body)?;
    let value = body.0.get("value").unwrap_or(&Value::Null);
    let of_link = put_commands(&node, &access, &parameter, value).await?;
    check_edit_keeps_backlog(&node, &parameter, value).await?;
    for command in limits::without_unknown_clears(&node, of_link.unwrap_or(commands)) {
        propose_change(&node, command).await?;
    }
    Ok(put_status(existed))
}

pub(crate) async fn delete(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(names): PathParams<(String, String, String)>,
) -> Result<StatusCode, Error> {
    let parameter = parameter_key(names);
    if !authorize_and_check_exists(&node, &access, &parameter)? {
        return Err(parameter_not_found(&parameter));
    }
    for command in limits::without_unknown_clears(&node, delete_commands(parameter)?) {
        propose_change(&node, command).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

fn parameter_not_found(parameter: &ParameterKey) -> Error {
    Error::not_found(format!(
        "no parameter '{}' of component '{}' in vhost '{}'",
        parameter.name, parameter.component, parameter.vhost
    ))
}
